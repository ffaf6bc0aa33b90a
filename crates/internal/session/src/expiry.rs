//! Idle expiry. Every node computes it from replicated data, without messages.

use crate::limits::SKEW_MS_MAX;
use crate::{SessionHeader, Time};

/// Shortest interval at which the last access of a session is replicated, in milliseconds (`g` in
/// the rules): a twentieth of the idle timeout, between 5 s and 60 s. Idle expiry is late by at
/// most `g`.
#[must_use]
pub fn touch_granularity_ms(idle_ms: u64) -> u64 {
    (idle_ms / 20).clamp(5_000, 60_000)
}

/// When a session that was last used at `last_access` stops being served.
#[must_use]
pub(crate) fn idle_deadline(header: &SessionHeader, last_access: Time) -> Time {
    last_access.plus(header.idle_ms).plus(touch_granularity_ms(header.idle_ms))
}

/// When a copy may be deleted without a tombstone. By then every node finds the session idle,
/// whatever its clock skew.
#[must_use]
pub fn purge_after(header: &SessionHeader, last_access: Time) -> Time {
    idle_deadline(header, last_access).plus(2 * SKEW_MS_MAX).min(header.hard_deadline)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{HybridTime, Incarnation, Session, Timestamp};

    const MINUTE_MS: u64 = 60_000;

    fn session(idle_ms: u64, lifetime_ms: u64) -> Session {
        let start = Time(1_000_000);
        let created = Timestamp { hlc: HybridTime::at(start), incarnation: Incarnation(1) };
        let hard_deadline = start.plus(lifetime_ms);
        Session::new(SessionHeader { created, hard_deadline, idle_ms, user: None })
    }

    #[test]
    fn touches_come_every_twentieth_of_the_idle_time_within_bounds() {
        for (idle_ms, expected) in [
            (0, 5_000),
            (100_000, 5_000),
            (100_020, 5_001),
            (20 * MINUTE_MS, MINUTE_MS),
            (u64::MAX, MINUTE_MS),
        ] {
            assert_eq!(touch_granularity_ms(idle_ms), expected, "{idle_ms}");
        }
    }

    #[test]
    fn a_touch_is_needed_only_after_the_granularity() {
        let session = session(30 * MINUTE_MS, 24 * 60 * MINUTE_MS);
        assert!(!session.needs_touch(session.last_access.plus(MINUTE_MS)));
        assert!(session.needs_touch(session.last_access.plus(MINUTE_MS + 1)));
        assert!(!session.needs_touch(Time(0)), "a lagging clock causes no touch");
    }

    /// A session counts as idle well before any copy of it is deleted.
    #[test]
    fn a_copy_is_deleted_two_skews_after_the_idle_deadline() {
        let session = session(30 * MINUTE_MS, 24 * 60 * MINUTE_MS);
        let idle = session.last_access.plus(31 * MINUTE_MS);
        assert!(!session.is_idle(idle.minus(1)));
        assert!(session.is_idle(idle));
        assert_eq!(session.purge_after(), idle.plus(2 * SKEW_MS_MAX));
    }

    /// Tests rules hard-deadline (T1) and dead-on-arrival (T2): the session is still valid at the
    /// deadline itself.
    #[test]
    fn a_session_ends_at_its_hard_deadline() {
        let session = session(30 * MINUTE_MS, 10 * MINUTE_MS);
        let deadline = session.header.hard_deadline;
        assert!(!session.is_past_deadline(deadline));
        assert!(session.is_past_deadline(deadline.plus(1)));
        assert_eq!(session.purge_after(), deadline);
    }

    #[test]
    fn the_longest_idle_time_does_not_overflow() {
        let session = session(u64::MAX, MINUTE_MS);
        assert!(!session.is_idle(session.header.hard_deadline));
        assert_eq!(session.purge_after(), session.header.hard_deadline);
    }
}
