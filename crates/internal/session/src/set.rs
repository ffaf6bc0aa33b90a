//! An observed-remove set: an addition wins over a concurrent removal.

use serde::{Deserialize, Serialize};

use crate::packing::{Packer, Unpacker};
use crate::{EncodedValue, Timestamp, UnsortedEntries, VersionVector};

/// An observed-remove set without tombstones (optimised OR-set, Bieniusa et al. 2012).
///
/// Each element has the timestamps (dots) of the additions that keep it. If a copy's version covers
/// an addition that the copy does not have, the element was removed there. So a merge needs no
/// tombstones, only the version vectors of both sides. `changed` has each writer's last change,
/// removals included; it tells whether a peer needs this set at all.
///
/// Invariants: elements are sorted and unique. Each has at least one dot; dots are sorted and
/// covered by `changed`, which the session's version covers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Parts")]
pub struct OrSet {
    elements: Vec<(EncodedValue, Vec<Timestamp>)>,
    changed: VersionVector,
}

/// A set that a peer has sent.
#[derive(Deserialize)]
pub(crate) struct Parts {
    pub(crate) elements: Vec<(EncodedValue, Vec<Timestamp>)>,
    pub(crate) changed: VersionVector,
}

impl TryFrom<Parts> for OrSet {
    type Error = UnsortedEntries;

    fn try_from(Parts { elements, changed }: Parts) -> Result<Self, UnsortedEntries> {
        let sorted = |stamps: &[Timestamp]| {
            !stamps.is_empty() && stamps.windows(2).all(|pair| pair[0] < pair[1])
        };
        let ordered = elements.windows(2).all(|pair| pair[0].0 < pair[1].0)
            && elements.iter().all(|(_, stamps)| sorted(stamps));
        if ordered { Ok(Self { elements, changed }) } else { Err(UnsortedEntries) }
    }
}

impl OrSet {
    /// The last change of each writer.
    pub(crate) const fn changed(&self) -> &VersionVector {
        &self.changed
    }

    /// The elements, sorted by their bytes.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &EncodedValue> {
        self.elements.iter().map(|(element, _)| element)
    }

    /// The elements, each with the dots of its additions.
    pub fn iter_stamps(&self) -> impl ExactSizeIterator<Item = (&EncodedValue, &[Timestamp])> {
        self.elements.iter().map(|(element, stamps)| (element, stamps.as_slice()))
    }

    fn find(&self, element: &EncodedValue) -> Result<usize, usize> {
        self.elements.binary_search_by(|(held, _)| held.cmp(element))
    }

    /// Adds `element`. The new dot replaces those that the writer had `seen`.
    ///
    /// Unseen dots stay: a later edit of the same commit may remove only what the writer had seen.
    pub(crate) fn insert(
        &mut self,
        element: &EncodedValue,
        stamp: Timestamp,
        seen: &VersionVector,
    ) {
        let at = self.find(element).unwrap_or_else(|at| {
            self.elements.insert(at, (element.clone(), Vec::new()));
            at
        });
        let dots = &mut self.elements[at].1;
        dots.retain(|&dot| !seen.covers(dot));
        if let Err(index) = dots.binary_search(&stamp) {
            dots.insert(index, stamp);
        }
        self.changed.insert(stamp);
    }

    /// Removes the dots of `element` that the writer had `seen` or made in this commit. Concurrent
    /// additions stay. Returns false if nothing was removed.
    // Rule remove-only-seen (A3).
    pub(crate) fn remove(
        &mut self,
        element: &EncodedValue,
        stamp: Timestamp,
        seen: &VersionVector,
    ) -> bool {
        let Ok(at) = self.find(element) else {
            return false;
        };
        let before = self.elements[at].1.len();
        self.elements[at].1.retain(|&dot| dot != stamp && !seen.covers(dot));
        let removed = self.elements[at].1.len() < before;
        if self.elements[at].1.is_empty() {
            self.elements.remove(at);
        }
        if removed {
            self.changed.insert(stamp);
        }
        removed
    }

    /// Merges `other`. `mine` and `theirs` are the version vectors of the two sessions.
    ///
    /// A dot on both sides stays. A dot on one side stays only if the other side has not seen it;
    /// otherwise it was removed there.
    pub(crate) fn join(&mut self, other: &Self, mine: &VersionVector, theirs: &VersionVector) {
        for (element, dots) in &mut self.elements {
            let there = other.find(element).map_or(&[][..], |at| &other.elements[at].1);
            dots.retain(|dot| there.contains(dot) || !theirs.covers(*dot));
        }
        for (element, dots) in &other.elements {
            let unseen = dots.iter().copied().filter(|&dot| !mine.covers(dot));
            match self.find(element) {
                Ok(at) => {
                    let held = &mut self.elements[at].1;
                    for dot in unseen {
                        if let Err(index) = held.binary_search(&dot) {
                            held.insert(index, dot);
                        }
                    }
                }
                Err(at) => {
                    let unseen: Vec<Timestamp> = unseen.collect();
                    if !unseen.is_empty() {
                        self.elements.insert(at, (element.clone(), unseen));
                    }
                }
            }
        }
        self.elements.retain(|(_, dots)| !dots.is_empty());
        self.changed.join(&other.changed);
    }

    /// True if `version` covers every change of this set, removals included.
    pub(crate) fn is_covered_by(&self, version: &VersionVector) -> bool {
        version.covers_all(&self.changed)
    }

    /// True if `changed` covers every dot. [`OrSet::is_covered_by`] looks only at `changed`.
    pub(crate) fn is_well_formed(&self) -> bool {
        let mut dots = self.elements.iter().flat_map(|(_, dots)| dots);
        dots.all(|&dot| self.changed.covers(dot))
    }

    pub(crate) fn size_bytes(&self) -> usize {
        let elements: usize =
            self.elements.iter().map(|(e, dots)| 8 + e.bytes().len() + dots.len() * 16).sum();
        elements + self.changed.size_bytes()
    }

    pub(crate) fn pack(&self, packer: &mut Packer) {
        packer.number(self.elements.len() as u64);
        for (element, dots) in &self.elements {
            packer.slice(element.bytes());
            packer.number(dots.len() as u64);
            dots.iter().for_each(|dot| packer.timestamp(*dot));
        }
        for (incarnation, hlc) in self.changed.iter() {
            packer.timestamp(Timestamp { hlc, incarnation });
        }
    }

    /// The elements of a packed set. Unlike [`unpack`](Self::unpack), this allocates nothing.
    pub(crate) fn packed_elements(mut packed: Unpacker<'_>) -> impl Iterator<Item = &[u8]> {
        (0..packed.number()).map(move |_| {
            let element = packed.slice();
            for _ in 0..packed.number() {
                packed.timestamp();
            }
            element
        })
    }

    /// Reads up to the end.
    pub(crate) fn unpack(mut packed: Unpacker<'_>) -> Self {
        let count = packed.number();
        let element = |_| {
            let (element, dots) = (packed.slice().into(), packed.number());
            (element, (0..dots).map(|_| packed.timestamp()).collect())
        };
        let elements = (0..count).map(element).collect();
        let stamps = std::iter::from_fn(|| (!packed.bytes.is_empty()).then(|| packed.timestamp()));
        let changed = stamps.map(|stamp| (stamp.incarnation, stamp.hlc)).collect();
        Self { elements, changed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{HybridTime, Incarnation};

    fn stamp(hlc: u64, incarnation: u64) -> Timestamp {
        Timestamp { hlc: HybridTime(hlc), incarnation: Incarnation(incarnation) }
    }

    fn version(stamps: &[Timestamp]) -> VersionVector {
        stamps.iter().map(|stamp| (stamp.incarnation, stamp.hlc)).collect()
    }

    #[test]
    fn elements_are_unique_and_sorted_by_their_bytes() {
        let mut set = OrSet::default();
        for (hlc, element) in [(1, "b"), (2, "a"), (3, "b")] {
            set.insert(&element.into(), stamp(hlc, 1), &version(&[stamp(hlc - 1, 1)]));
        }
        assert!(set.iter().eq([&EncodedValue::from("a"), &EncodedValue::from("b")]));
        assert!(set.find(&"a".into()).is_ok() && set.find(&"c".into()).is_err());
    }

    /// Tests rule remove-only-seen (A3).
    #[test]
    fn a_removal_deletes_only_additions_that_were_seen() {
        let (x, seen, unseen, own) = ("x".into(), stamp(1, 1), stamp(2, 2), stamp(3, 3));
        let mut set = OrSet::default();
        set.insert(&x, seen, &VersionVector::new());
        set.insert(&x, unseen, &VersionVector::new());
        assert!(set.remove(&x, own, &version(&[seen])));
        assert!(set.find(&x).is_ok());
        assert!(!set.remove(&x, own, &version(&[seen])), "nothing is left to remove");
        assert!(set.remove(&x, own, &version(&[unseen])));
        assert!(set.find(&x).is_err());
        assert!(!set.remove(&x, own, &version(&[unseen])));
        assert!(set.is_covered_by(&version(&[seen, unseen, own])));
        assert!(!set.is_covered_by(&version(&[seen, unseen])), "a removal is a change");
    }

    /// Replaces the additions that the writer has seen, so that a set does not grow with its
    /// writes.
    #[test]
    fn an_addition_replaces_the_additions_that_were_seen() {
        let (x, mut set, mut seen) = ("x".into(), OrSet::default(), VersionVector::new());
        for hlc in 1..100 {
            set.insert(&x, stamp(hlc, hlc % 2), &seen);
            seen.insert(stamp(hlc, hlc % 2));
        }
        assert_eq!(set.elements[0].1, [stamp(99, 1)]);
    }

    /// Tests rule attribute-join (A2): an element that one side has seen but does not have was
    /// removed there.
    #[test]
    fn merging_keeps_elements_that_the_other_copy_has_not_seen() {
        let (added, removed, fresh) = (stamp(1, 1), stamp(2, 2), stamp(3, 1));
        let mut here = OrSet::default();
        here.insert(&"old".into(), added, &VersionVector::new());
        let mut there = here.clone();
        there.remove(&"old".into(), removed, &version(&[added]));
        here.insert(&"new".into(), fresh, &version(&[added]));
        here.join(&there, &version(&[fresh]), &version(&[added, removed]));
        assert!(here.iter().eq([&EncodedValue::from("new")]));
        assert!(here.is_well_formed());
    }
}
