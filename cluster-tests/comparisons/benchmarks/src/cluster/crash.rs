//! What clients notice when a node is killed.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use processes::client::Client;
use processes::cluster::{Cluster, Nodes as _};
use processes::wait::run_for;
use serde::Serialize;

use crate::load::quantile_ms;

/// Clients that watch the crash of a node.
pub(super) const WATCHERS: usize = 8;

/// How long they watch before the crash, and once the node is known to be down.
const WATCH_TIME: Duration = Duration::from_secs(2);

/// A node is suspected after 2 s, and requests then give it 1 s to reconnect.
const KNOWN_DOWN_AFTER: Duration = Duration::from_millis(3_100);

/// Times in milliseconds: before the crash, until the node is known to be down, and afterwards.
pub(super) type Phases = [f64; 3];

#[derive(Debug, Serialize)]
pub(super) struct Waits {
    /// Of a successful write.
    pub(super) median_ms: Phases,
    pub(super) longest_ms: Phases,
    /// Until a client has a successful response, with its attempts on other nodes.
    pub(super) longest_with_retries_ms: Phases,
}

/// A write of a client.
struct Write {
    began: Instant,
    /// The attempt that succeeded.
    success: Range<Instant>,
}

/// Kills a node while clients write on all nodes. A client that gets no response asks the next node.
pub(super) fn measure(cluster: &mut Cluster) -> Result<Waits> {
    let addresses = cluster.addresses();
    let is_over = AtomicBool::new(false);
    let watch = |watcher: usize| -> Result<Vec<Write>> {
        let mut client = Client::logged_in(addresses.of(0), &format!("watcher{watcher}"))?;
        let mut writes = Vec::new();
        let mut began = Instant::now();
        let mut node = 0;
        while !is_over.load(Ordering::Relaxed) {
            let sent = Instant::now();
            node += 1;
            if client.get_ok(addresses.of(node % addresses.node_count()), "/incr").is_ok() {
                writes.push(Write { began, success: sent..Instant::now() });
                (began, node) = (Instant::now(), fastrand::usize(..addresses.node_count()));
            }
        }
        Ok(writes)
    };
    std::thread::scope(|scope| {
        let watch = &watch;
        let watchers: Vec<_> =
            (0..WATCHERS).map(|watcher| scope.spawn(move || watch(watcher))).collect();
        run_for(WATCH_TIME);
        let killed_at = Instant::now();
        let killed = cluster.kill(1);
        run_for(KNOWN_DOWN_AFTER + WATCH_TIME);
        is_over.store(true, Ordering::Relaxed);
        killed?;
        let mut phases: [Vec<Write>; 3] = Default::default();
        for watcher in watchers {
            let mut phase = 0;
            for write in watcher.join().ok().context("a client panicked")?? {
                phase = usize::from(write.success.end >= killed_at)
                    + usize::from(write.began >= killed_at + KNOWN_DOWN_AFTER);
                phases[phase].push(write);
            }
            ensure!(phase == 2, "a client got no response after the crash");
        }
        let quantile = |per_mille, since: fn(&Write) -> Instant| {
            phases.each_ref().map(|writes| {
                let mut times: Vec<_> =
                    writes.iter().map(|it| it.success.end - since(it)).collect();
                times.sort_unstable();
                quantile_ms(&times, per_mille)
            })
        };
        Ok(Waits {
            median_ms: quantile(500, |write| write.success.start),
            longest_ms: quantile(1_000, |write| write.success.start),
            longest_with_retries_ms: quantile(1_000, |write| write.began),
        })
    })
}
