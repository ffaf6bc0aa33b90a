//! Timestamps of writes: hybrid time, then the writer. They are totally ordered.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Incarnation, Time};

/// A reading of a hybrid logical clock: 48 bits of milliseconds, 16 bits of counter.
///
/// Both parts share one integer: a full counter carries into the next millisecond.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HybridTime(pub u64);

impl HybridTime {
    /// The earliest reading of the millisecond `time`, which is capped at 48 bits (year 10889).
    #[must_use]
    pub const fn at(time: Time) -> Self {
        let last = u64::MAX >> 16;
        Self(if time.0 < last { time.0 } else { last } << 16)
    }

    /// The millisecond of this reading.
    #[must_use]
    pub const fn time(self) -> Time {
        Time(self.0 >> 16)
    }

    /// The next possible reading.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Debug for HybridTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0 >> 16, self.0 & 0xffff)
    }
}

/// The timestamp of one commit: unique, and ordered for last-writer-wins (rule H1). The CRDT
/// literature calls it a *dot*.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Timestamp {
    /// Hybrid time of the commit. Compared first.
    pub hlc: HybridTime,
    /// The writer. Breaks ties between writers.
    pub incarnation: Incarnation,
}

impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}@{:?}", self.hlc, self.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests rule hybrid-clock (H1).
    #[test]
    fn stamps_are_ordered_by_time_then_counter_then_writer() {
        let stamp = |ms, counter: u64, incarnation| Timestamp {
            hlc: HybridTime(HybridTime::at(Time(ms)).0 + counter),
            incarnation: Incarnation(incarnation),
        };
        let ascending = [stamp(1, 0, 9), stamp(1, 1, 1), stamp(1, 1, 2), stamp(2, 0, 1)];
        assert!(ascending.is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn a_time_beyond_48_bits_is_capped() {
        let last = Time(u64::MAX >> 16);
        assert_eq!(HybridTime::at(last).time(), last);
        assert_eq!(HybridTime::at(last.plus(1)), HybridTime::at(last));
        assert_eq!(HybridTime(u64::MAX).next(), HybridTime(u64::MAX));
    }
}
