//! The hybrid logical clock, the only source of timestamps.

use crate::limits::SKEW_MS_MAX;
use crate::{HybridTime, Incarnation, Time, Timestamp, VersionVector};

/// A hybrid logical clock of one writer (Kulkarni, Demirbas et al. 2014; rules H1 and H4).
///
/// Invariant: `last` only grows. Each new timestamp is greater than all that were observed before.
#[derive(Clone, Debug, Hash)]
pub struct HybridClock {
    incarnation: Incarnation,
    last: HybridTime,
}

impl HybridClock {
    /// The clock of a writer that has written nothing yet.
    #[must_use]
    pub const fn new(incarnation: Incarnation) -> Self {
        Self { incarnation, last: HybridTime(0) }
    }

    /// The clock of a process that joins again as `incarnation`. It continues from the `earlier`
    /// clock, because that one may have run ahead of the time.
    #[must_use]
    pub const fn resume(incarnation: Incarnation, earlier: &Self) -> Self {
        Self { incarnation, last: earlier.last }
    }

    /// The next timestamp: at least `now`, and greater than everything observed.
    // Rule hybrid-clock (H1).
    pub fn next_timestamp(&mut self, now: Time) -> Timestamp {
        self.last = self.last.next().max(HybridTime::at(now));
        Timestamp { hlc: self.last, incarnation: self.incarnation }
    }

    /// Advances this clock past received timestamps.
    ///
    /// Check [`HybridClock::is_skewed`] first: a timestamp from the far future would drag this
    /// clock along.
    // Rule hybrid-clock (H1). A valid token and the context of a commit are receive events too.
    pub fn observe(&mut self, version: &VersionVector) {
        self.last = self.last.max(version.newest());
    }

    /// True if `reading` is ahead of `now` by more than the tolerated clock skew.
    // Rule refuse-future (H4).
    #[must_use]
    pub fn is_skewed(reading: Time, now: Time) -> bool {
        reading > now.plus(SKEW_MS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests rule hybrid-clock (H1).
    #[test]
    fn timestamps_increase_and_exceed_all_observed_ones() {
        let mut clock = HybridClock::new(Incarnation(1));
        let first = clock.next_timestamp(Time(10));
        let second = clock.next_timestamp(Time(10));
        let back = clock.next_timestamp(Time(3));
        assert!(first < second && second < back);
        let seen = VersionVector::from(Timestamp {
            hlc: HybridTime::at(Time(99)),
            incarnation: Incarnation(2),
        });
        clock.observe(&seen);
        assert!(clock.next_timestamp(Time(11)).hlc > HybridTime::at(Time(99)));
    }

    /// Tests rule return-with-data (V11).
    #[test]
    fn a_resumed_clock_stays_ahead() {
        let mut before = HybridClock::new(Incarnation(1));
        before.observe(
            &Timestamp { hlc: HybridTime::at(Time(99)), incarnation: Incarnation(2) }.into(),
        );
        let stamp = HybridClock::resume(Incarnation(3), &before).next_timestamp(Time(10));
        assert!(stamp.hlc > HybridTime::at(Time(99)) && stamp.incarnation == Incarnation(3));
    }

    /// Tests rule hybrid-clock (H1): a full counter carries into the next millisecond.
    #[test]
    fn a_full_counter_continues_in_the_next_millisecond() {
        assert_eq!(HybridTime((7 << 16) | 0xffff).next(), HybridTime::at(Time(8)));
    }

    /// Tests rule refuse-future (H4).
    #[test]
    fn half_a_second_ahead_is_tolerated_and_more_is_not() {
        assert!(!HybridClock::is_skewed(Time(1_500), Time(1_000)));
        assert!(HybridClock::is_skewed(Time(1_501), Time(1_000)));
    }
}
