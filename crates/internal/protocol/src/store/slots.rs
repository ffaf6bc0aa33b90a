//! Operations on whole slots: digests, lists, and dropping them.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use session::{HybridTime, SKEW_MS_MAX, Session, SessionKey, Slot, Time};

use super::Store;
use crate::store::Digest;

impl Store {
    /// The live sessions of the user with this key, in key order.
    // Rule keys-by-user (D3).
    pub fn sessions_of(&self, user: SessionKey) -> impl Iterator<Item = (SessionKey, &Session)> {
        let is_any = user == user.any_user();
        let is_asked = move |own: SessionKey| is_any || own == user;
        self.sessions_in(user.prefix_range())
            .filter(move |(_, it)| it.user_key().is_some_and(is_asked))
    }

    /// The live sessions with these keys, as far as they are in the slot of the first.
    pub fn sessions_in(
        &self,
        keys: RangeInclusive<SessionKey>,
    ) -> impl Iterator<Item = (SessionKey, &Session)> {
        let slot = self.index(keys.start().slot()).map(|index| &self.slots[index]);
        let entries = slot.map(|slot| slot.sessions.range(keys)).into_iter().flatten();
        entries.map(|entry| (entry.key, &*entry.session))
    }

    /// True if `slot` has neither sessions nor tombstones.
    #[must_use]
    pub fn is_empty(&self, slot: Slot) -> bool {
        self.count(slot) == 0
    }

    /// The slots that are not empty, in order.
    pub(crate) fn filled_slots(&self) -> impl Iterator<Item = Slot> {
        let numbers = self.is_filled.iter().zip(self.first_slot..);
        numbers.filter(|(is_filled, _)| **is_filled).filter_map(|(_, number)| Slot::new(number))
    }

    /// True if the store has neither sessions nor tombstones.
    #[must_use]
    pub fn is_vacant(&self) -> bool {
        self.sessions() + self.tombstones() == 0
    }

    /// Number of live sessions with a signed-in user.
    #[must_use]
    pub const fn signed_in(&self) -> usize {
        self.signed_in
    }

    /// Number of sessions and tombstones in `slot`.
    #[must_use]
    pub fn count(&self, slot: Slot) -> usize {
        self.index(slot).map_or(0, |index| {
            let slot = &self.slots[index];
            slot.sessions.len() + slot.tombstones.len()
        })
    }

    /// Drops all data of these slots. Returns the number of sessions and tombstones.
    // Rules drop-after-handoff (V9), writer-edition (E4).
    pub(crate) fn drop_slots(&mut self, slots: &BTreeSet<Slot>, now: Time) -> usize {
        let mut dropped = 0;
        // A tombstone does not tell when its session began. Assume the latest possible time.
        let latest = HybridTime::at(now.plus(SKEW_MS_MAX + 1));
        for slot in slots {
            let Some(index) = self.index(*slot) else { continue };
            let keys: Vec<SessionKey> =
                self.slots[index].sessions.iter().map(|entry| entry.key).collect();
            dropped += keys.len();
            for key in keys {
                self.remove(index, key);
            }
            let tombstones = std::mem::take(&mut self.slots[index].tombstones);
            dropped += tombstones.len();
            for (key, tombstone) in tombstones.after(None) {
                self.note_removed(index, key, tombstone);
            }
            let edition = self.slots[index].edition;
            self.slots[index].forget(latest, edition);
        }
        dropped
    }

    /// This process has a new incarnation, under which nothing has been written yet.
    // Rule return-with-data (V11).
    pub(crate) fn forget_editions(&mut self) {
        for slot in &mut self.slots {
            slot.forgotten = HybridTime(0);
            slot.edition = 0;
            slot.editions.clear();
        }
    }

    /// Digest of all data.
    #[must_use]
    pub const fn root(&self) -> Digest {
        self.root
    }

    /// Digest of all data in these slots.
    #[must_use]
    pub fn root_of(&self, slots: impl Iterator<Item = Slot>) -> Digest {
        slots.map(|slot| self.digest(slot)).fold(Digest::default(), Digest::toggle)
    }

    /// Digest of one slot; empty if the slot belongs to another shard.
    #[must_use]
    pub fn digest(&self, slot: Slot) -> Digest {
        self.index(slot).map(|index| self.slots[index].digest).unwrap_or_default()
    }

    /// Up to `max` keys of `slot` after `after`, each with its short hash, and whether there are
    /// more.
    #[must_use]
    pub fn list(
        &self,
        slot: Slot,
        after: Option<SessionKey>,
        max: usize,
    ) -> (Vec<(SessionKey, u64)>, bool) {
        let Some(index) = self.index(slot) else {
            return (Vec::new(), false);
        };
        let slot = &self.slots[index];
        let mut entries =
            slot.after(after).map(|(key, state)| (key, self.hash(key, state).short()));
        let page: Vec<_> = entries.by_ref().take(max).collect();
        let more = entries.next().is_some();
        (page, more)
    }
}

#[cfg(test)]
mod tests {
    use session::{Delta, DeltaBody, EndReason, UserName};

    use super::*;
    use crate::fixtures::{NOW, key, session, store, whole, written};

    fn filled() -> Store {
        let mut store = store();
        for slot in 0..3 {
            for number in 0..4 {
                store.apply(whole(&session(1, NOW), key(slot, number)), NOW);
            }
            let body = DeltaBody::End(session(1, NOW).end(EndReason::Logout));
            store.apply(Delta { key: key(slot, 9), body }, NOW);
        }
        store
    }

    fn slots(numbers: &[u16]) -> BTreeSet<Slot> {
        numbers.iter().filter_map(|number| Slot::new(*number)).collect()
    }

    /// Tests rule drop-after-handoff (V9): a dropped slot leaves nothing behind, and other slots
    /// are not affected.
    #[test]
    fn dropped_slots_leave_nothing_behind() {
        let mut store = filled();
        let (bytes, one) = (store.bytes(), store.digest(key(1, 0).slot()));
        store.keep_journal();
        assert_eq!(store.drop_slots(&slots(&[0, 2, 77]), NOW), 10);
        assert_eq!(store.drain_journal().len(), 10, "the journal has every dropped key");
        assert_eq!((store.sessions(), store.tombstones()), (4, 1));
        assert_eq!((store.bytes(), store.root()), (bytes / 3, one));
        assert_eq!(store.root(), store.recomputed_root());
        assert!(store.is_empty(key(0, 0).slot()) && store.count(key(1, 0).slot()) == 5);
        assert_eq!(store.drop_slots(&slots(&[0, 2]), NOW), 0);
        let swept = store.sweep(NOW.plus(4_000_000), 100);
        assert_eq!((swept.len(), store.tombstones()), (4, 0));
        assert_eq!(store.sweep(NOW.plus(4_000_000), 100), []);
    }

    #[test]
    fn a_signed_in_session_counts_until_it_is_gone() {
        let (mut store, mut login) = (filled(), session(1, NOW));
        login.header.user = UserName::new("ada").ok();
        for (slot, number) in [1, 1, 1, 20, 21, 22].into_iter().zip(20..) {
            store.apply(whole(&login, key(slot, number)), NOW);
        }
        store.apply(whole(&written(login.clone(), 2, NOW, 5), key(1, 20)), NOW);
        assert_eq!((store.signed_in(), store.sessions()), (6, 18));
        let body = DeltaBody::End(login.end(EndReason::Logout));
        store.apply(Delta { key: key(1, 20), body }, NOW);
        assert_eq!((store.signed_in(), store.sessions()), (5, 17));
        store.drop_slots(&slots(&[1]), NOW);
        assert_eq!((store.signed_in(), store.sessions()), (3, 11));
        store.sweep(NOW.plus(4_000_000), 100);
        assert_eq!((store.signed_in(), store.sessions()), (0, 0));
    }

    /// Tests rule writer-edition (E4): if this process may have written to a session and forgotten
    /// it, later writes use another edition.
    #[test]
    fn writes_to_a_forgotten_copy_use_the_next_edition() {
        let mut store = filled();
        let (early, later) = (session(1, NOW), NOW.plus(700_000));
        let edition = |store: &Store, key| store.edition(key, early.header.created.hlc);
        assert_eq!(edition(&store, key(0, 0)), 0);
        assert_eq!(store.sweep(later, 100).len(), 12);
        store.apply(whole(&early, key(0, 0)), NOW);
        store.apply(whole(&session(1, later), key(0, 1)), later);
        assert_eq!(edition(&store, key(0, 0)), 1);
        assert_eq!(edition(&store, key(0, 1)), 0, "created after the sweep");
        assert_eq!(edition(&store, key(0, 2)), 1, "a forgotten session that may return");
        store.drop_slots(&slots(&[0]), later);
        store.apply(whole(&early, key(0, 0)), NOW);
        assert_eq!(edition(&store, key(0, 0)), 2);
        store.apply(whole(&session(1, later.plus(9_000)), key(0, 3)), later.plus(9_000));
        assert_eq!(edition(&store, key(0, 3)), 0);
        assert_eq!(edition(&store, key(1, 0)), 1, "another slot is not affected");
        store.forget_editions();
        assert_eq!(edition(&store, key(0, 0)), 0, "a new incarnation starts at edition 0");
    }

    /// Tests rule writer-edition (E4): a session whose tombstone was dropped may come back alive
    /// from an owner that does not know of the end.
    #[test]
    fn a_dropped_tombstone_counts_as_a_forgotten_copy() {
        let mut store = filled();
        store.drop_slots(&slots(&[0]), NOW);
        store.apply(whole(&session(1, NOW), key(0, 9)), NOW);
        assert_eq!(store.edition(key(0, 9), session(1, NOW).header.created.hlc), 1);
    }

    #[test]
    fn a_slot_is_filled_from_its_first_entry_until_its_last_one_is_gone() {
        let mut store = filled();
        assert_eq!(BTreeSet::from_iter(store.filled_slots()), slots(&[0, 1, 2]));
        store.drop_slots(&slots(&[1]), NOW);
        let body = DeltaBody::End(session(1, NOW).end(EndReason::Logout));
        store.apply(Delta { key: key(5, 0), body }, NOW);
        assert_eq!(BTreeSet::from_iter(store.filled_slots()), slots(&[0, 2, 5]));
        store.sweep(Time(u64::MAX), usize::MAX);
        assert_eq!(store.filled_slots().next(), None);
    }

    /// Tests rule pull-repair (R1): the digest of some slots equals the root of a store with only
    /// these slots.
    #[test]
    fn root_of_covers_only_the_given_slots() {
        let mut store = filled();
        let some = store.root_of(slots(&[0, 2, 5]).into_iter());
        assert_eq!(store.root_of(slots(&[0, 1, 2]).into_iter()), store.root());
        assert_eq!(store.root_of(std::iter::empty()), Digest::default());
        store.drop_slots(&slots(&[1]), NOW);
        assert_eq!(store.root(), some);
    }
}
