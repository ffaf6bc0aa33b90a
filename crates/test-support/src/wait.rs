//! Waiting for conditions.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Default time limit. Reached only if something is wrong.
pub const TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Polls until there is a result.
pub fn wait_for<T>(what: &str, poll: impl FnMut() -> Option<T>) -> Result<T> {
    wait_for_within(what, TIMEOUT, POLL_INTERVAL, poll)
}

/// Like [`wait_for`], with another time limit and interval.
pub fn wait_for_within<T>(
    what: &str,
    timeout: Duration,
    interval: Duration,
    mut poll: impl FnMut() -> Option<T>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        if let Some(result) = poll() {
            return Ok(result);
        }
        if started.elapsed() > timeout {
            bail!("timed out after {timeout:?}: {what}");
        }
        std::thread::sleep(interval);
    }
}

pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) -> Result<()> {
    wait_for(what, || condition().then_some(()))
}

/// Lets a fault or a measurement last for a while. Never use this to wait for a condition.
pub fn run_for(length: Duration) {
    std::thread::sleep(length);
}

/// Polls on another thread while `act` runs, and once more after it.
pub fn while_polling<T>(
    interval: Duration,
    mut poll: impl FnMut() + Send,
    act: impl FnOnce() -> T,
) -> T {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut is_last = false;
            while !is_last {
                is_last = is_over.load(Ordering::Relaxed);
                poll();
                std::thread::sleep(interval);
            }
        });
        let result = act();
        is_over.store(true, Ordering::Relaxed);
        result
    })
}
