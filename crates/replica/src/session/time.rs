//! The timeouts of a new session, and times as applications see them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use session::{ABSOLUTE_TIMEOUT_MS_MAX, Time};

use crate::cluster::driver::millis;

/// The timeouts of a new session in milliseconds; `None` for the configured ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lifetime {
    pub(crate) idle_ms: Option<u64>,
    pub(crate) absolute_ms: Option<u64>,
}

pub(crate) fn clamp_timeout_ms(timeout: Duration) -> u64 {
    millis(timeout).clamp(1_000, ABSOLUTE_TIMEOUT_MS_MAX)
}

pub(crate) fn system_time(time: Time) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(time.0)
}
