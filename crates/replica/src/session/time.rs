//! The timeouts of a new session, and times as applications see them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use humantime_serde::re::humantime::format_duration;
use session::{ABSOLUTE_TIMEOUT_MS_MAX, ROLLING_LIFE_MS, Time};

use crate::cluster::driver::millis;
use crate::session::repository::Repository;

/// The first wire version whose nodes accept rolling sessions.
const ROLLING_SINCE: u8 = 7;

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
    RollingBeforeUpgrade,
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
            Self::RollingBeforeUpgrade => (
                "the life of a rolling login",
                "it needs wire version 7, so upgrade all nodes and run `replica-node upgrade`",
            ),
            Self::StoreExpiry => (
                "the expiry of a session",
                "ask for at most that time, and let each use renew it with \
                 ReplicaStore::with_rolling_sessions",
            ),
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

    /// The absolute timeout of a new session that should live as long as it is used.
    // Rule hard-deadline (T1).
    pub(super) fn rolling_life_ms(&self) -> u64 {
        if self.driver.peers.protocol() >= ROLLING_SINCE {
            return ROLLING_LIFE_MS;
        }
        self.warn_of_cut(TimeLimit::RollingBeforeUpgrade, ABSOLUTE_TIMEOUT_MS_MAX);
        ABSOLUTE_TIMEOUT_MS_MAX
    }

    /// Warns once for each limit, because every login repeats the mistake.
    pub(super) fn warn_of_cut(&self, limit: TimeLimit, granted_ms: u64) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Replica;

    /// An older node would disconnect the peer that sends it a rolling session.
    #[tokio::test]
    async fn a_rolling_token_lasts_for_30_days_until_the_upgrade() {
        let week = Duration::from_secs(7 * 24 * 3_600);
        let node = Replica::local().await.unwrap();
        node.repository.driver.peers.set_protocol(ROLLING_SINCE - 1);
        let mut token = node.create_rolling_refresh_token("ada", 2 * week, "phone").await.unwrap();
        for _ in 0..4 {
            node.advance_clock(week);
            token = node.refresh(&token.secret()).await.unwrap().token;
        }
        node.advance_clock(week);
        assert!(node.refresh(&token.secret()).await.is_err());
        let reported = node.repository.application.reported_limits.lock();
        assert!(reported.contains(&TimeLimit::RollingBeforeUpgrade));
    }
}
