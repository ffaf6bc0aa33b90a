//! Signals with which users and process managers stop a program.

/// Exit status if a second signal ended the process.
#[cfg(unix)]
const STATUS_INTERRUPTED: i32 = 3;

/// Listens for Ctrl-C and SIGTERM from this call on, and completes on the first of them. The next
/// one ends the process at once with status 3, even while its threads are blocked. On non-Unix
/// systems, only the first Ctrl-C has an effect.
///
/// # Panics
/// Outside of a tokio runtime with I/O enabled, or if the process cannot listen for signals.
pub fn shutdown_signal() -> impl Future<Output = ()> + Send + 'static {
    let signal = first_signal();
    async {
        signal.await;
        tracing::info!("stopping; a second signal ends this process at once");
    }
}

#[cfg(unix)]
fn first_signal() -> impl Future<Output = ()> + Send + 'static {
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;

    use signal_hook::consts::{SIGINT, SIGTERM};
    use signal_hook::flag;
    use tokio::signal::unix::{SignalKind, signal};

    let is_stopping = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        // In this order, so that the first signal only sets the flag.
        flag::register_conditional_shutdown(signal, STATUS_INTERRUPTED, Arc::clone(&is_stopping))
            .and_then(|_| flag::register(signal, Arc::clone(&is_stopping)))
            .expect("cannot register signal handlers");
    }
    let mut terminate = signal(SignalKind::terminate()).expect("cannot listen for SIGTERM");
    let mut interrupt = signal(SignalKind::interrupt()).expect("cannot listen for Ctrl-C");
    async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
}

#[cfg(not(unix))]
async fn first_signal() {
    tokio::signal::ctrl_c().await.expect("cannot listen for Ctrl-C");
}
