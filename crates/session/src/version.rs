//! Version vectors: which writes a copy includes.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::{Deref, DerefMut};

use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{HybridTime, Incarnation, Timestamp};

type Entry = (Incarnation, HybridTime);

/// A version vector: for each writer, the newest timestamp that a copy includes. The copy includes
/// all earlier writes of that writer as well (I-COV).
///
/// Entries are sorted by writer, one for each writer. One highest timestamp would not do: with two
/// writers, "newest timestamp ≥ t" does not mean "all writes up to t" (Terry et al., PDIS '94).
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct VersionVector(Entries);

/// A list that needs no allocation for one entry. Most sessions have one writer, and every request
/// copies several version vectors.
#[derive(Clone)]
enum Entries {
    One([Entry; 1]),
    Many(Vec<Entry>),
}

const _: () = assert!(size_of::<Entries>() == size_of::<Vec<Entry>>());

impl Entries {
    fn insert(&mut self, at: usize, entry: Entry) {
        match self {
            Self::Many(entries) if entries.is_empty() => *self = Self::One([entry]),
            Self::Many(entries) => entries.insert(at, entry),
            Self::One([held]) => {
                let mut entries = vec![*held, entry];
                entries.rotate_right(1 - at);
                *self = Self::Many(entries);
            }
        }
    }
}

impl Deref for Entries {
    type Target = [Entry];

    fn deref(&self) -> &[Entry] {
        match self {
            Self::One(entry) => entry,
            Self::Many(entries) => entries,
        }
    }
}

impl DerefMut for Entries {
    fn deref_mut(&mut self) -> &mut [Entry] {
        match self {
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
        Self(Entries::Many(Vec::new()))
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
            Ok(at) => self.0[at].1 = self.0[at].1.max(stamp.hlc),
            Err(at) => self.0.insert(at, (stamp.incarnation, stamp.hlc)),
        }
    }

    /// Appends an entry whose writer sorts after all others.
    fn push(&mut self, entry: Entry) -> Result<(), UnsortedEntries> {
        if self.0.last().is_some_and(|last| last.0 >= entry.0) {
            return Err(UnsortedEntries);
        }
        self.0.insert(self.len(), entry);
        Ok(())
    }

    /// Merges: the entry-wise maximum.
    pub fn join(&mut self, other: &Self) {
        if self.is_empty() {
            *self = other.clone();
            return;
        }
        for (incarnation, hlc) in other.iter() {
            self.insert(Timestamp { hlc, incarnation });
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
        let mut combined = Self::new();
        while let Some(writer) =
            own.peek().into_iter().chain(others.peek()).map(|(writer, _)| *writer).min()
        {
            let own = own.next_if(|entry| entry.0 == writer).map(|entry| entry.1);
            let other = others.next_if(|entry| entry.0 == writer).map(|entry| entry.1);
            if let Some(hlc) = combine(own, other) {
                combined.0.insert(combined.len(), (writer, hlc));
            }
        }
        combined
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
        self.0.sort_unstable_by_key(|&(incarnation, hlc)| (std::cmp::Reverse(hlc), incarnation));
        *self = self.iter().take(count).collect();
    }

    pub(crate) const fn heap_bytes(&self) -> usize {
        match &self.0 {
            Entries::One(_) => 0,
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

impl Default for VersionVector {
    fn default() -> Self {
        Self::new()
    }
}

impl From<Timestamp> for VersionVector {
    fn from(stamp: Timestamp) -> Self {
        Self(Entries::One([(stamp.incarnation, stamp.hlc)]))
    }
}

impl FromIterator<Entry> for VersionVector {
    fn from_iter<I: IntoIterator<Item = Entry>>(entries: I) -> Self {
        let mut version = Self::new();
        for (incarnation, hlc) in entries {
            version.insert(Timestamp { hlc, incarnation });
        }
        version
    }
}

impl TryFrom<Vec<Entry>> for VersionVector {
    type Error = UnsortedEntries;

    fn try_from(entries: Vec<Entry>) -> Result<Self, UnsortedEntries> {
        let mut version = Self::new();
        entries.into_iter().try_for_each(|entry| version.push(entry))?;
        Ok(version)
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
                let mut version = VersionVector::new();
                while let Some(entry) = seq.next_element::<Entry>()? {
                    version.push(entry).map_err(de::Error::custom)?;
                }
                Ok(version)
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnsortedEntries;

impl fmt::Display for UnsortedEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("entries are not in strictly increasing order")
    }
}

impl std::error::Error for UnsortedEntries {}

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
