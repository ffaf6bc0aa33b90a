//! Time since the machine started, including sleep. On Linux, `std::time::Instant` stops while the
//! machine sleeps, so a process could not notice a sleep. Where the system has a clock that
//! continues, this module reads it.

use std::time::Duration;

/// The time since a fixed point in the past. It never goes back.
#[cfg(target_os = "linux")]
pub(crate) fn uptime() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::Boottime).try_into().unwrap_or_default()
}

/// The time since a fixed point in the past. It never goes back.
#[cfg(not(target_os = "linux"))]
pub(crate) fn uptime() -> Duration {
    static START: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    START.get_or_init(std::time::Instant::now).elapsed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_passes() {
        let before = uptime();
        while uptime() <= before {
            std::hint::spin_loop();
        }
    }
}
