//! Shutdown: what a draining node waits for.

use std::io;
use std::process;
use std::time::{Duration, Instant};

use replica::Replica;

/// Exit status if standard input was closed, with `--end-with-stdin`.
const STATUS_ABANDONED: i32 = 4;

/// How often a drain checks whether the other nodes have everything.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often a long drain logs what it waits for.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Ends this process when its standard input is closed, because the program that started it is
/// gone.
pub(super) fn end_with_stdin() {
    std::thread::spawn(|| {
        // An error also means that the input is gone.
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        super::log::finish();
        process::exit(STATUS_ABANDONED)
    });
}

/// Waits until every reachable member has all writes of this node. There is no timeout, because
/// ending earlier would lose writes; a second signal can force it.
pub(super) async fn flushed(replica: &Replica) {
    let mut logged_at = Instant::now();
    loop {
        let peers = replica.status().peers;
        let behind = peers.iter().filter(|peer| peer.reachable);
        let mut behind = behind.filter(|peer| peer.lag_sessions + peer.lag_slots > 0).peekable();
        if behind.peek().is_none() {
            return;
        }
        if logged_at.elapsed() >= LOG_INTERVAL {
            let names: Vec<&str> = behind.map(|peer| peer.name.as_str()).collect();
            let names = names.join(", ");
            tracing::error!(
                "still draining: some writes have not reached {names}; a second signal exits now \
                 and loses them"
            );
            logged_at = Instant::now();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
