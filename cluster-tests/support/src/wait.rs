//! Waiting for conditions.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Default time limit. Reached only if something is wrong.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Many conditions ask a node for its status, which takes milliseconds without optimisation.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A crash of all nodes may lose the writes of the last second (P15). The rest is for a busy machine.
pub const UNSAVED_TIME: Duration = Duration::from_secs(3);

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

/// Runs `work` on several threads while `act` runs, and returns the results of both. Each thread
/// gets its number, and a function that says whether `act` has ended.
pub fn in_background<W: Send, T>(
    threads: usize,
    work: impl Fn(usize, IsOver<'_>) -> W + Sync,
    act: impl FnOnce() -> T,
) -> (Vec<W>, T) {
    let flag = AtomicBool::new(false);
    let (work, is_over) = (&work, &|| flag.load(Ordering::Relaxed));
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..threads).map(|number| scope.spawn(move || work(number, is_over))).collect();
        // The threads must also end after a panic, because the scope waits for them.
        let result = catch_unwind(AssertUnwindSafe(act));
        flag.store(true, Ordering::Relaxed);
        let results = threads.into_iter().map(|thread| thread.join().expect("a thread panicked"));
        (results.collect(), result.unwrap_or_else(|panic| resume_unwind(panic)))
    })
}

pub type IsOver<'f> = &'f (dyn Fn() -> bool + Sync);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic = "the test has failed"]
    fn background_threads_end_after_a_panic() {
        in_background::<(), ()>(
            1,
            |_, is_over| while !is_over() {},
            || panic!("the test has failed"),
        );
    }
}
