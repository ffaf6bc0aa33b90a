//! The tombstones of one slot, packed, because a node may have to remember millions of them.

use session::{EndReason, SessionKey, Time, Tombstone};

use super::sorted_list::{Keyed, SortedList};

/// Memory of one tombstone, in bytes. The list of a slot has room for up to an eighth more.
pub(super) const TOMBSTONE_BYTES: usize = size_of::<PackedTombstone>();

const _: () = assert!(TOMBSTONE_BYTES == 24);

/// A key and its tombstone, without padding.
#[derive(Clone, Copy, Hash)]
struct PackedTombstone {
    key: SessionKey,
    /// The deadline without its highest byte, which is zero for two million years.
    deadline: [u8; 7],
    reason: EndReason,
}

impl PackedTombstone {
    fn new(key: SessionKey, tombstone: Tombstone) -> Self {
        let [deadline @ .., _] = tombstone.deadline.0.to_le_bytes();
        Self { key, deadline, reason: tombstone.reason }
    }

    fn tombstone(&self) -> Tombstone {
        let mut deadline = [0; 8];
        deadline[..7].copy_from_slice(&self.deadline);
        Tombstone { deadline: Time(u64::from_le_bytes(deadline)), reason: self.reason }
    }
}

impl Keyed for PackedTombstone {
    type Key = SessionKey;

    fn key(&self) -> SessionKey {
        self.key
    }
}

/// The tombstones of one slot.
#[derive(Clone, Default, Hash)]
pub(super) struct Tombstones {
    list: SortedList<PackedTombstone>,
    /// A lower bound of all deadlines.
    earliest: Time,
}

impl Tombstones {
    pub(super) const fn len(&self) -> usize {
        self.list.len()
    }

    /// A lower bound of all deadlines; `None` if there are no tombstones.
    pub(super) fn earliest(&self) -> Option<Time> {
        (self.list.len() > 0).then_some(self.earliest)
    }

    pub(super) fn get(&self, key: SessionKey) -> Option<Tombstone> {
        self.list.get(key).map(PackedTombstone::tombstone)
    }

    /// Inserts a tombstone, or replaces the one under the same key.
    pub(super) fn insert(&mut self, key: SessionKey, tombstone: Tombstone) {
        self.earliest = self.earliest().map_or(tombstone.deadline, |e| e.min(tombstone.deadline));
        self.list.insert(PackedTombstone::new(key, tombstone));
    }

    pub(super) fn remove(&mut self, key: SessionKey) -> Option<Tombstone> {
        self.list.remove(key).map(|packed| packed.tombstone())
    }

    /// The tombstones after the key `after`, in key order.
    pub(super) fn after(
        &self,
        after: Option<SessionKey>,
    ) -> impl Iterator<Item = (SessionKey, Tombstone)> + '_ {
        self.list.after(after).map(|packed| (packed.key, packed.tombstone()))
    }

    /// Removes and returns up to `max` tombstones with a deadline before `time`.
    pub(super) fn remove_before(&mut self, time: Time, max: usize) -> Vec<(SessionKey, Tombstone)> {
        let mut removed = Vec::new();
        let mut earliest = None::<Time>;
        self.list.retain(|packed| {
            let tombstone = packed.tombstone();
            if tombstone.deadline < time && removed.len() < max {
                removed.push((packed.key, tombstone));
                return false;
            }
            earliest = Some(earliest.map_or(tombstone.deadline, |e| e.min(tombstone.deadline)));
            true
        });
        self.earliest = earliest.unwrap_or_default();
        removed
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::fixtures::{NOW, key};

    fn tombstone(ms: u64) -> Tombstone {
        Tombstone { deadline: NOW.plus(ms), reason: EndReason::Logout }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn tombstones_are_a_map(steps in prop::collection::vec((0_u32..20, 0_u64..50, 0..5), 0..60)) {
            let (mut tombstones, mut model) = (Tombstones::default(), BTreeMap::new());
            for (number, ms, step) in steps {
                let key = key(0, number);
                match step {
                    0 => prop_assert_eq!(tombstones.remove(key), model.remove(&key)),
                    1 => {
                        let removed = tombstones.remove_before(NOW.plus(ms), 3);
                        let over = model.values().filter(|t| t.deadline < NOW.plus(ms)).count();
                        prop_assert_eq!(removed.len(), over.min(3));
                        for (key, tombstone) in removed {
                            prop_assert!(tombstone.deadline < NOW.plus(ms));
                            prop_assert_eq!(model.remove(&key), Some(tombstone));
                        }
                    }
                    _ => {
                        tombstones.insert(key, tombstone(ms));
                        model.insert(key, tombstone(ms));
                    }
                }
                let earliest = model.values().map(|tombstone| tombstone.deadline).min();
                prop_assert!(tombstones.earliest() <= earliest);
                prop_assert_eq!(tombstones.earliest().is_some(), earliest.is_some());
                prop_assert_eq!(tombstones.get(key), model.get(&key).copied());
                prop_assert!(tombstones.after(None).eq(model.iter().map(|(k, t)| (*k, *t))));
                let rest = model.iter().filter(|(other, _)| **other > key);
                prop_assert!(tombstones.after(Some(key)).eq(rest.map(|(k, t)| (*k, *t))));
            }
        }
    }
}
