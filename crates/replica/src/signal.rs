//! Signals with which users and process managers stop a program.

use std::io::{self, IsTerminal as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::system::{StopSignal, StopSignals};

/// Exit status if a second signal ended the process.
const STATUS_INTERRUPTED: i32 = 3;

/// Signals within this time of the first one are copies of it. Supervisors such as GNU `timeout`
/// signal a process and then its group, and wrappers pass on a Ctrl-C that the process has got too.
const COPIES_WITHIN: Duration = Duration::from_millis(500);

static IS_STOPPED_FROM_TERMINAL: AtomicBool = AtomicBool::new(false);

/// Waits for Ctrl-C or SIGTERM, for the graceful shutdown of your own server.
///
/// See the example of [`Replica::drain_on`](crate::Replica::drain_on).
///
/// It listens from this call on. A second signal, at least half a second later, ends the process at
/// once with status 3, even while its threads are blocked. On Windows, Ctrl-Break and the shutdown
/// of the system count as SIGTERM.
///
/// # Panics
/// If the process cannot listen for signals.
pub fn shutdown_signal() -> impl Future<Output = ()> + Send + 'static {
    shutdown_signal_with(|| ())
}

/// Like [`shutdown_signal`], and calls `before_exit` when a second signal ends the process.
///
/// # Panics
/// If the process cannot listen for signals.
#[doc(hidden)]
pub fn shutdown_signal_with(before_exit: fn()) -> impl Future<Output = ()> + Send + 'static {
    let (first, signalled) = oneshot::channel();
    listen(first, before_exit).expect("cannot listen for signals");
    async {
        // The thread drops the sender only by using it.
        let _ = signalled.await;
        tracing::info!("stopping; a second signal ends this process at once");
    }
}

/// True if somebody has pressed Ctrl-C. Without a terminal, SIGINT comes from a process manager.
pub(crate) fn is_stopped_from_terminal() -> bool {
    IS_STOPPED_FROM_TERMINAL.load(Ordering::Relaxed)
}

/// Uses a thread and a runtime of its own, because those of the application may be blocked.
fn listen(first: oneshot::Sender<()>, before_exit: fn()) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let signals = {
        let _context = runtime.enter();
        StopSignals::listen()?
    };
    let thread = std::thread::Builder::new().name("replica-signals".to_owned());
    thread.spawn(move || runtime.block_on(handle(signals, first, before_exit))).map(drop)
}

async fn handle(mut signals: StopSignals, first: oneshot::Sender<()>, before_exit: fn()) {
    let signal = signals.next().await;
    let received = Instant::now();
    let has_terminal = io::stdin().is_terminal() || io::stderr().is_terminal();
    if signal == StopSignal::Interrupt && has_terminal {
        IS_STOPPED_FROM_TERMINAL.store(true, Ordering::Relaxed);
    }
    // The application may have stopped waiting.
    let _ = first.send(());
    loop {
        signals.next().await;
        if received.elapsed() >= COPIES_WITHIN {
            before_exit();
            std::process::exit(STATUS_INTERRUPTED);
        }
    }
}
