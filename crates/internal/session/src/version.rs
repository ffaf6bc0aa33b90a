//! Version vectors: which writes a copy includes.

use std::cmp::Reverse;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{HybridTime, Incarnation, Timestamp};

type Entry = (Incarnation, HybridTime);

/// A version vector: for each writer, the newest timestamp that a copy includes. The copy includes
/// all earlier writes of that writer as well (I-COV).
///
/// Entries are sorted by writer, one for each writer. One highest timestamp would not do: with two
/// writers, "newest timestamp ≥ t" does not mean "all writes up to t" (Terry et al., PDIS '94).
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct VersionVector(Entries);

/// A list whose clones need no allocation, because every request copies several version vectors.
/// Most sessions have one writer.
#[derive(Clone, Default)]
enum Entries {
    #[default]
    None,
    One([Entry; 1]),
    Many(Arc<[Entry]>),
}

const _: () = assert!(size_of::<Entries>() == size_of::<Vec<Entry>>());

impl FromIterator<Entry> for Entries {
    fn from_iter<I: IntoIterator<Item = Entry>>(entries: I) -> Self {
        /// Fewer entries than this need only one allocation.
        const FEW: usize = 8;
        let (mut entries, mut len) = (entries.into_iter(), 0);
        let mut few = [(Incarnation(0), HybridTime(0)); FEW];
        while len < FEW
            && let Some(entry) = entries.next()
        {
            few[len] = entry;
            len += 1;
        }
        match len {
            0 => Self::None,
            1 => Self::One([few[0]]),
            2..FEW => Self::Many(few[..len].into()),
            _ => Self::Many(few.into_iter().chain(entries).collect()),
        }
    }
}

impl Entries {
    fn are_sorted(&self) -> bool {
        self.is_sorted_by(|one, next| one.0 < next.0)
    }

    /// Uses its own memory again if it can, as an [`AttributeMap`](crate::AttributeMap) does.
    fn replace(&mut self, other: &Self) {
        if let Self::Many(entries) = self
            && let Some(own) = Arc::get_mut(entries).filter(|own| own.len() == other.len())
        {
            return own.copy_from_slice(other);
        }
        *self = other.clone();
    }

    fn make_mut(&mut self) -> &mut [Entry] {
        match self {
            Self::None => &mut [],
            Self::One(entry) => entry,
            Self::Many(entries) => Arc::make_mut(entries),
        }
    }
}

impl Deref for Entries {
    type Target = [Entry];

    fn deref(&self) -> &[Entry] {
        match self {
            Self::None => &[],
            Self::One(entry) => entry,
            Self::Many(entries) => entries,
        }
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Entries {}

impl Hash for Entries {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl VersionVector {
    /// The empty version vector: no writes.
    #[must_use]
    pub const fn new() -> Self {
        Self(Entries::None)
    }

    /// True if no write is included.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Number of writers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// The newest included write of the writer `incarnation`.
    #[must_use]
    pub fn get(&self, incarnation: Incarnation) -> Option<HybridTime> {
        let at = self.0.binary_search_by_key(&incarnation, |entry| entry.0).ok()?;
        Some(self.0[at].1)
    }

    /// Writers and their newest included writes, sorted by writer.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Entry> + '_ {
        self.0.iter().copied()
    }

    /// True if the write with this timestamp is included.
    #[must_use]
    pub fn covers(&self, stamp: Timestamp) -> bool {
        if let Entries::One([(incarnation, hlc)]) = self.0 {
            return incarnation == stamp.incarnation && hlc >= stamp.hlc;
        }
        self.get(stamp.incarnation).is_some_and(|hlc| hlc >= stamp.hlc)
    }

    /// True if `self ≥ other` in every entry.
    #[must_use]
    pub fn covers_all(&self, other: &Self) -> bool {
        let mut mine = self.0.iter();
        other.0.iter().all(|theirs| {
            mine.find(|entry| entry.0 >= theirs.0)
                .is_some_and(|entry| entry.0 == theirs.0 && entry.1 >= theirs.1)
        })
    }

    /// Includes this write, and all earlier writes of its writer.
    pub fn insert(&mut self, stamp: Timestamp) {
        match self.0.binary_search_by_key(&stamp.incarnation, |entry| entry.0) {
            Ok(at) if self.0[at].1 >= stamp.hlc => {}
            Ok(at) => self.0.make_mut()[at].1 = stamp.hlc,
            Err(at) => {
                let (before, after) = self.0.split_at(at);
                let entry = (stamp.incarnation, stamp.hlc);
                self.0 = before.iter().chain([&entry]).chain(after).copied().collect();
            }
        }
    }

    /// A version vector of untrusted entries.
    pub(crate) fn from_sorted(
        entries: impl IntoIterator<Item = Entry>,
    ) -> Result<Self, UnsortedEntries> {
        let entries = Entries::from_iter(entries);
        if entries.are_sorted() { Ok(Self(entries)) } else { Err(UnsortedEntries) }
    }

    /// Merges: the entry-wise maximum.
    pub fn join(&mut self, other: &Self) {
        if other.covers_all(self) {
            self.0.replace(&other.0);
        } else if !self.covers_all(other) {
            *self = self.zip(other, Option::max);
        }
    }

    /// The entries of `other` that this version vector does not cover.
    #[must_use]
    pub fn missing_from(&self, other: &Self) -> Self {
        let missing = |&(incarnation, hlc): &Entry| !self.covers(Timestamp { hlc, incarnation });
        other.0.iter().copied().filter(missing).collect()
    }

    /// The entries that differ from `base`. A writer that only `base` has gets a zero.
    pub(crate) fn changes_since(&self, base: &Self) -> Self {
        self.zip(base, |own, base| (own != base).then(|| own.unwrap_or_default()))
    }

    /// The inverse of [`Self::changes_since`].
    pub(crate) fn from_changes(base: &Self, changes: &Self) -> Self {
        base.zip(changes, |base, change| match change {
            Some(hlc) => (hlc != HybridTime::default()).then_some(hlc),
            None => base,
        })
    }

    /// Combines the entries of each writer. Linear, however many writers a peer sends.
    fn zip(
        &self,
        other: &Self,
        combine: impl Fn(Option<HybridTime>, Option<HybridTime>) -> Option<HybridTime>,
    ) -> Self {
        let (mut own, mut others) = (self.iter().peekable(), other.iter().peekable());
        let next = || loop {
            let writer = own.peek().into_iter().chain(others.peek()).map(|entry| entry.0).min()?;
            let own = own.next_if(|entry| entry.0 == writer).map(|entry| entry.1);
            let other = others.next_if(|entry| entry.0 == writer).map(|entry| entry.1);
            if let Some(hlc) = combine(own, other) {
                return Some((writer, hlc));
            }
        };
        Self(std::iter::from_fn(next).collect())
    }

    /// Keeps the writers for which `keep` is true.
    pub fn retain(&mut self, mut keep: impl FnMut(Incarnation) -> bool) {
        *self = self.iter().filter(|entry| keep(entry.0)).collect();
    }

    /// Keeps the `count` newest entries.
    pub fn keep_newest(&mut self, count: usize) {
        if self.len() <= count {
            return;
        }
        self.0.make_mut().sort_unstable_by_key(|&(incarnation, hlc)| (Reverse(hlc), incarnation));
        *self = self.iter().take(count).collect();
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        match &self.0 {
            Entries::None | Entries::One(_) => 0,
            Entries::Many(entries) => entries.len() * size_of::<Entry>(),
        }
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.0.len() * 16
    }

    /// The newest write of any writer; zero if empty.
    #[must_use]
    pub fn newest(&self) -> HybridTime {
        self.0.iter().map(|entry| entry.1).max().unwrap_or_default()
    }
}

impl From<Timestamp> for VersionVector {
    fn from(stamp: Timestamp) -> Self {
        Self(Entries::One([(stamp.incarnation, stamp.hlc)]))
    }
}

impl FromIterator<Entry> for VersionVector {
    fn from_iter<I: IntoIterator<Item = Entry>>(entries: I) -> Self {
        let entries = Entries::from_iter(entries);
        if entries.are_sorted() {
            return Self(entries);
        }
        let mut entries = entries.to_vec();
        entries.sort_unstable_by_key(|&(incarnation, hlc)| (incarnation, Reverse(hlc)));
        entries.dedup_by_key(|entry| entry.0);
        Self(entries.into_iter().collect())
    }
}

impl Serialize for VersionVector {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (*self.0).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for VersionVector {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct SortedVisitor;
        impl<'de> Visitor<'de> for SortedVisitor {
            type Value = VersionVector;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("entries sorted by writer")
            }

            // The length is untrusted, so do not preallocate.
            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<VersionVector, A::Error> {
                let entries = std::iter::from_fn(|| seq.next_element::<Entry>().transpose());
                let entries: Entries = entries.collect::<Result<_, _>>()?;
                if !entries.are_sorted() {
                    return Err(de::Error::custom(UnsortedEntries));
                }
                Ok(VersionVector(entries))
            }
        }
        deserializer.deserialize_seq(SortedVisitor)
    }
}

impl fmt::Debug for VersionVector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.0.iter().copied()).finish()
    }
}

/// Received entries are not sorted, or one occurs twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("entries are not in strictly increasing order")]
pub struct UnsortedEntries;

#[cfg(test)]
mod tests {
    use super::*;

    fn version(entries: &[(u64, u64)]) -> VersionVector {
        entries
            .iter()
            .map(|&(incarnation, hlc)| (Incarnation(incarnation), HybridTime(hlc)))
            .collect()
    }

    #[test]
    fn covering_is_entry_by_entry() {
        let both = version(&[(1, 5), (2, 7)]);
        assert!(both.covers_all(&version(&[(1, 5)])));
        assert!(both.covers_all(&version(&[(2, 7)])));
        assert!(both.covers_all(&VersionVector::new()));
        assert!(!both.covers_all(&version(&[(1, 6)])), "writers are compared separately");
        assert!(!both.covers_all(&version(&[(3, 1)])));
        assert!(!version(&[(2, 9)]).covers_all(&both));
        assert_eq!(version(&[(2, 9)]).missing_from(&both), version(&[(1, 5)]));
    }

    #[test]
    fn a_version_is_restored_from_its_changes() {
        let [none, old, new] =
            [version(&[]), version(&[(1, 5), (2, 7)]), version(&[(1, 6), (3, 1)])];
        assert_eq!(new.changes_since(&none), new);
        assert_eq!(old.changes_since(&old), none);
        assert_eq!(new.changes_since(&old).len(), 3);
        for base in [&none, &old, &new] {
            for version in [&none, &old, &new] {
                let changes = version.changes_since(base);
                assert_eq!(VersionVector::from_changes(base, &changes), *version);
            }
        }
    }

    #[test]
    fn a_change_leaves_clones_as_they_were() {
        for writers in 0..12 {
            let entries: Vec<_> = (0..writers).map(|writer| (2 * writer, 5)).collect();
            let original = version(&entries);
            for writer in 0..2 * writers + 1 {
                let stamp = Timestamp { hlc: HybridTime(6), incarnation: Incarnation(writer) };
                let (mut inserted, mut joined) = (original.clone(), original.clone());
                inserted.insert(stamp);
                joined.join(&stamp.into());
                assert_eq!(inserted, version(&[&[(writer, 6)], &entries[..]].concat()));
                assert_eq!(inserted, joined);
                assert!(joined.covers(stamp) && joined.covers_all(&original));
                assert!(original.iter().map(|(it, hlc)| (it.0, hlc.0)).eq(entries.clone()));
            }
        }
    }

    #[test]
    fn the_newest_entries_are_kept() {
        let mut many = version(&[(1, 50), (2, 10), (3, 40)]);
        many.keep_newest(2);
        assert_eq!(many, version(&[(1, 50), (3, 40)]));
    }

    #[test]
    fn received_entries_must_be_ordered() {
        let read = |text| serde_json::from_str::<VersionVector>(text).ok();
        assert_eq!(read("[[1,1],[2,1]]"), Some(version(&[(1, 1), (2, 1)])));
        assert_eq!(read("[[2,1],[1,1]]"), None);
        assert_eq!(read("[[1,1],[1,2]]"), None);
    }
}
