//! Reads `[session]`.

use std::time::Duration;

use humantime_serde::re::humantime::format_duration;
use session::{ABSOLUTE_TIMEOUT_MS_MAX, ATTRIBUTES_MAX, SESSION_BYTES_MAX, SessionLimits};

use super::check::Checker;
use super::cookie;
use super::section::{AtMax, SessionSection};
use super::units::{HOUR, MINUTE};

/// Clocks may differ by half of this, so shorter timeouts are meaningless.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_millis(ABSOLUTE_TIMEOUT_MS_MAX);

/// Maximum of `session.max_per_user`. The check reads all sessions of the user.
const PER_USER_MAX: usize = 1_000;

/// Minimum size limit of a session: room for one attribute with the longest name, and some data.
const SESSION_BYTES_MIN: u64 = 1 << 10;

pub(super) fn read(checker: &mut Checker<'_>) -> SessionSection {
    let idle_key = "session.idle_timeout";
    let absolute_key = "session.absolute_timeout";
    let idle_timeout = checker.duration(idle_key, 30 * MINUTE, TIMEOUT_MIN..=TIMEOUT_MAX);
    let absolute_timeout = checker.duration(absolute_key, 24 * HOUR, TIMEOUT_MIN..=TIMEOUT_MAX);
    if idle_timeout > absolute_timeout {
        checker.contradict(
            (idle_key, &format_duration(idle_timeout), "is longer than"),
            (absolute_key, &format_duration(absolute_timeout), "is shorter than"),
            "a session ends at the absolute timeout; the idle timeout must not exceed it",
        );
    }
    SessionSection {
        idle_timeout,
        anonymous_idle_timeout: checker.duration(
            "session.anonymous_idle_timeout",
            idle_timeout,
            TIMEOUT_MIN..=absolute_timeout,
        ),
        absolute_timeout,
        is_absolute_timeout_set: checker.is_set(absolute_key),
        max_per_user: checker.count("session.max_per_user", 1..=PER_USER_MAX),
        at_max: checker.get("session.at_max").unwrap_or(AtMax::EndOldest),
        limits: SessionLimits {
            attributes_max: checker
                .count("session.attributes_max", 1..=ATTRIBUTES_MAX)
                .unwrap_or(ATTRIBUTES_MAX),
            session_bytes_max: checker
                .size("session.session_bytes_max", SESSION_BYTES_MIN..=SESSION_BYTES_MAX as u64)
                .unwrap_or(SESSION_BYTES_MAX),
        },
        token_keys: checker.path("session.token_keys", "token.keys"),
        cookie: cookie::read(checker),
    }
}
