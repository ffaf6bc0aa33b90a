//! Measures the duration of writes, to detect a slow disk.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Write times of one store. It has its own lock, because it is read during a write.
#[derive(Debug, Default)]
pub(super) struct WriteTimer(Mutex<Writes>);

#[derive(Debug, Default)]
struct Writes {
    /// Start of the current write.
    since: Option<Instant>,
    /// Duration and end of the last write.
    last: Option<(Duration, Instant)>,
}

impl WriteTimer {
    /// Runs and times a write, successful or not.
    pub(super) fn timed<T>(&self, write: impl FnOnce() -> T) -> T {
        let begin = Instant::now();
        self.0.lock().since = Some(begin);
        let done = write();
        let end = Instant::now();
        *self.0.lock() = Writes { since: None, last: Some((end.duration_since(begin), end)) };
        done
    }

    /// Duration of the last write, or of the current one if that is longer. A write that ended more
    /// than `max_age` ago does not count.
    pub(super) fn latest(&self, max_age: Duration) -> Duration {
        let Writes { since, last } = *self.0.lock();
        let last = last.filter(|(_, end)| end.elapsed() <= max_age).map(|(took, _)| took);
        let current = since.map(|since| since.elapsed());
        last.max(current).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_write_is_reported_during_and_shortly_after_it() {
        let (write_timer, hour) = (WriteTimer::default(), Duration::from_secs(3_600));
        assert_eq!(write_timer.latest(hour), Duration::ZERO);
        let slow = Duration::from_millis(2);
        write_timer.timed(|| {
            let begin = Instant::now();
            while begin.elapsed() < slow {
                std::hint::spin_loop();
            }
            assert!(write_timer.latest(Duration::ZERO) >= slow, "a write in progress counts");
        });
        assert!(write_timer.latest(hour) >= slow);
        let end = Instant::now();
        while end.elapsed().is_zero() {
            std::hint::spin_loop();
        }
        assert_eq!(write_timer.latest(Duration::ZERO), Duration::ZERO);
    }
}
