//! Checks `[session]`.

use std::time::Duration;

use humantime_serde::re::humantime::format_duration;
use session::{ABSOLUTE_TIMEOUT_MS_MAX, ATTRIBUTES_MAX, SESSION_BYTES_MAX};

use super::check::Checker;
use super::section::SessionSection;
use super::{cookie, raw};

/// Clocks may differ by half of this, so shorter timeouts are meaningless.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
const ABSOLUTE_TIMEOUT_MAX: Duration = Duration::from_millis(ABSOLUTE_TIMEOUT_MS_MAX);

/// Maximum of `session.max_per_user`. The check reads all sessions of the user.
const PER_USER_MAX: u64 = 1_000;

/// Minimum size limit of a session: room for one attribute with the longest name, and some data.
const SESSION_BYTES_MIN: u64 = 1 << 10;

/// Returns `None` if a value was refused.
pub(super) fn check(checker: &mut Checker<'_>, raw: &raw::Session) -> Option<SessionSection> {
    let (idle_key, absolute_key) = ("session.idle_timeout", "session.absolute_timeout");
    let (idle, absolute) = (raw.idle_timeout, raw.absolute_timeout);
    let idle_timeout = checker.duration(idle_key, idle, TIMEOUT_MIN, ABSOLUTE_TIMEOUT_MAX);
    let absolute_timeout =
        checker.duration(absolute_key, absolute, TIMEOUT_MIN, ABSOLUTE_TIMEOUT_MAX);
    if idle_timeout > absolute_timeout {
        checker.contradict(
            (idle_key, &format_duration(idle), "is longer than"),
            (absolute_key, &format_duration(absolute), "is shorter than"),
            "a session ends at the absolute timeout; the idle timeout must not exceed it",
        );
    }
    let anonymous = raw.anonymous_idle_timeout.map(|anonymous| {
        checker.duration("session.anonymous_idle_timeout", anonymous, TIMEOUT_MIN, absolute_timeout)
    });
    let attributes = raw.attributes_max;
    let (bytes, bytes_max) = (raw.session_bytes_max, SESSION_BYTES_MAX as u64);
    let limits = session::SessionLimits {
        attributes_max: checker.count(
            "session.attributes_max",
            attributes,
            1,
            ATTRIBUTES_MAX as u64,
        ),
        session_bytes_max: checker.size(
            "session.session_bytes_max",
            bytes,
            SESSION_BYTES_MIN,
            bytes_max,
        ),
    };
    let token_keys = checker.path("session.token_keys", &raw.token_keys);
    let cookie = cookie::check(checker, &raw.cookie)?;
    let max_per_user =
        raw.max_per_user.map(|max| checker.count("session.max_per_user", max, 1, PER_USER_MAX));
    Some(SessionSection {
        idle_timeout,
        anonymous_idle_timeout: anonymous.unwrap_or(idle_timeout),
        absolute_timeout,
        max_per_user,
        at_max: raw.at_max,
        limits,
        token_keys,
        cookie,
    })
}
