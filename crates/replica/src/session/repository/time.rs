//! The timeouts of a new session, and times as applications see them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use humantime_serde::re::humantime::format_duration;
use session::{ABSOLUTE_TIMEOUT_MS_MAX, Time};

use crate::cluster::driver::millis;
use crate::session::repository::Repository;

/// Clocks may differ by half of this, so shorter timeouts are meaningless.
const TIMEOUT_MS_MIN: u64 = 1_000;

/// The timeouts of a new session in milliseconds; `None` for the configured ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lifetime {
    pub(crate) idle_ms: Option<u64>,
    pub(crate) absolute_ms: Option<u64>,
}

/// Why a session or a refresh token gets less time than the application has asked for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TimeLimit {
    Timeout,
    IdleBeyondAbsolute,
    RefreshToken,
    RollingPause,
    StoreExpiry,
}

impl TimeLimit {
    /// What is shortened, and the remedy.
    const fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Timeout => {
                ("the timeout of a session", "for longer logins, use SignIn::remember_rolling")
            }
            Self::IdleBeyondAbsolute => (
                "the idle timeout of a session",
                "the session ends at its absolute timeout, so raise that too, with \
                 SignIn::absolute_timeout, set_absolute_timeout or session.absolute_timeout",
            ),
            Self::RefreshToken => (
                "the life of a refresh token",
                "let each use renew it, with SignIn::remember_rolling or \
                 create_rolling_refresh_token",
            ),
            Self::RollingPause => (
                "the pause between two uses of a rolling refresh token",
                "ask for at most that time",
            ),
            Self::StoreExpiry => {
                ("the expiry of a session", "ask for at most that time, and let each use renew it")
            }
        }
    }
}

impl Repository {
    /// The nearest time that a session can have, in milliseconds.
    pub(crate) fn clamp_ms(&self, asked: Duration, limit: TimeLimit) -> u64 {
        let asked_ms = millis(asked);
        if asked_ms > ABSOLUTE_TIMEOUT_MS_MAX {
            self.warn_of_cut(limit, ABSOLUTE_TIMEOUT_MS_MAX);
        }
        asked_ms.clamp(TIMEOUT_MS_MIN, ABSOLUTE_TIMEOUT_MS_MAX)
    }

    /// Warns once for each limit, because every login repeats the mistake.
    pub(in crate::session) fn warn_of_cut(&self, limit: TimeLimit, granted_ms: u64) {
        if self.application.reported_limits.lock().insert(limit) {
            let (what, remedy) = limit.describe();
            let granted = format_duration(Duration::from_secs(granted_ms / 1_000));
            tracing::warn!("{what} is cut to {granted}: {remedy}");
        }
    }
}

pub(crate) fn system_time(time: Time) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(time.0)
}
