//! A PN-counter: each writer keeps its own totals; the value is their sum.

use serde::{Deserialize, Serialize};

use crate::packing::{Packer, Unpacker};
use crate::{HybridTime, Incarnation, Timestamp, UnsortedEntries, VersionVector};

/// What one writer has added and subtracted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WriterTotals {
    /// Hybrid time of its newest addition or subtraction.
    pub hlc: HybridTime,
    /// Sum of its additions.
    pub plus: u64,
    /// Sum of its subtractions, as a positive number.
    pub minus: u64,
}

/// A PN-counter (Shapiro et al. 2011): all concurrent additions count.
///
/// Invariants: sorted by writer, one entry for each. A writer's totals only grow, so the later of
/// two entries of one writer includes the earlier.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Vec<(Incarnation, WriterTotals)>")]
pub struct PnCounter(Vec<(Incarnation, WriterTotals)>);

impl PnCounter {
    /// The value, clamped to `i64`.
    #[must_use]
    pub fn value(&self) -> i64 {
        let sum: i128 = self.0.iter().map(|(_, t)| i128::from(t.plus) - i128::from(t.minus)).sum();
        i64::try_from(sum).unwrap_or(if sum < 0 { i64::MIN } else { i64::MAX })
    }

    /// The totals of all writers, sorted by writer.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (Incarnation, WriterTotals)> + '_ {
        self.0.iter().copied()
    }

    /// This counter after its writer adds `amount`; `None` if a total would overflow.
    #[must_use]
    pub(crate) fn with(&self, stamp: Timestamp, amount: i64) -> Option<Self> {
        let at = self.0.binary_search_by_key(&stamp.incarnation, |entry| entry.0);
        let mut totals =
            at.map_or(WriterTotals { hlc: stamp.hlc, plus: 0, minus: 0 }, |at| self.0[at].1);
        totals.hlc = stamp.hlc;
        let sum = if amount < 0 { &mut totals.minus } else { &mut totals.plus };
        *sum = sum.checked_add(amount.unsigned_abs())?;
        let mut counter = self.clone();
        match at {
            Ok(at) => counter.0[at].1 = totals,
            Err(at) => counter.0.insert(at, (stamp.incarnation, totals)),
        }
        Some(counter)
    }

    /// Merges: for each writer, the later totals.
    pub(crate) fn join(&mut self, other: &Self) {
        for &(incarnation, theirs) in &other.0 {
            match self.0.binary_search_by_key(&incarnation, |entry| entry.0) {
                Ok(at) if self.0[at].1.hlc < theirs.hlc => self.0[at].1 = theirs,
                Ok(_) => {}
                Err(at) => self.0.insert(at, (incarnation, theirs)),
            }
        }
    }

    /// True if `version` covers every change of this counter.
    pub(crate) fn is_covered_by(&self, version: &VersionVector) -> bool {
        self.0.iter().all(|&(incarnation, totals)| {
            version.covers(Timestamp { hlc: totals.hlc, incarnation })
        })
    }

    pub(crate) const fn size_bytes(&self) -> usize {
        self.0.len() * 32
    }

    pub(crate) fn pack(&self, packer: &mut Packer) {
        for &(incarnation, WriterTotals { hlc, plus, minus }) in &self.0 {
            packer.timestamp(Timestamp { hlc, incarnation });
            packer.number(plus);
            packer.number(minus);
        }
    }

    /// Reads up to the end.
    pub(crate) fn unpack(mut packed: Unpacker<'_>) -> Self {
        let mut entries = Vec::new();
        while !packed.bytes.is_empty() {
            let Timestamp { hlc, incarnation } = packed.timestamp();
            let (plus, minus) = (packed.number(), packed.number());
            entries.push((incarnation, WriterTotals { hlc, plus, minus }));
        }
        Self(entries)
    }
}

impl TryFrom<Vec<(Incarnation, WriterTotals)>> for PnCounter {
    type Error = UnsortedEntries;

    fn try_from(entries: Vec<(Incarnation, WriterTotals)>) -> Result<Self, UnsortedEntries> {
        let ordered = entries.windows(2).all(|pair| pair[0].0 < pair[1].0);
        if ordered { Ok(Self(entries)) } else { Err(UnsortedEntries) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(hlc: u64, incarnation: u64) -> Timestamp {
        Timestamp { hlc: HybridTime(hlc), incarnation: Incarnation(incarnation) }
    }

    fn counted(amounts: &[(u64, u64, i64)]) -> PnCounter {
        amounts.iter().fold(PnCounter::default(), |counter, &(hlc, incarnation, amount)| {
            counter.with(stamp(hlc, incarnation), amount).expect("in range")
        })
    }

    #[test]
    fn additions_and_subtractions_of_all_writers_count() {
        assert_eq!(counted(&[(1, 1, 5), (2, 2, -7), (3, 1, -1), (3, 1, 2)]).value(), -1);
        assert_eq!(counted(&[(1, 1, i64::MIN), (2, 2, i64::MAX)]).value(), -1);
    }

    /// The value is clamped to `i64`; the totals stay exact.
    #[test]
    fn a_counter_value_is_clamped_and_its_totals_stay_exact() {
        let high = counted(&[(1, 1, i64::MAX), (2, 1, 9)]);
        assert_eq!(high.value(), i64::MAX);
        assert_eq!(high.with(stamp(3, 2), -10).expect("in range").value(), i64::MAX - 1);
        assert_eq!(counted(&[(1, 1, i64::MIN), (2, 2, -9)]).value(), i64::MIN);
    }

    #[test]
    fn a_sum_that_would_overflow_is_refused() {
        let full = counted(&[(1, 1, i64::MAX), (2, 1, i64::MAX), (3, 1, 1)]);
        assert_eq!(full.with(stamp(4, 1), 1), None);
        assert!(full.with(stamp(4, 1), -1).is_some(), "subtractions have their own total");
        assert!(full.with(stamp(4, 2), 1).is_some(), "each writer has its own totals");
    }

    /// Tests rule attribute-join (A2): of two totals of one writer, the later includes the earlier.
    #[test]
    fn merging_counts_nothing_twice() {
        let early = counted(&[(1, 1, 5)]);
        let mut late = counted(&[(1, 1, 5), (2, 1, 5), (3, 2, 1)]);
        let before = late.clone();
        late.join(&early);
        assert_eq!(late, before);
        let mut joined = early;
        joined.join(&late);
        assert_eq!(joined.value(), 11);
    }
}
