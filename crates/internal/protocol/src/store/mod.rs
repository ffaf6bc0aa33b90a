//! Data of this shard: sessions and tombstones by slot, and everything derived from them.

mod digest;
mod entry;
mod journal;
mod least_recent;
mod links;
mod slots;
mod sorted_list;
mod state_ref;
mod sweep;
mod tombstones;

use std::collections::BTreeMap;

use session::reserved::{MADE_FROM, REFRESH_TOKEN};
use session::{
    Delta, DeltaBody, EndReason, HybridClock, HybridTime, Incarnation, SKEW_MS_MAX, Session,
    SessionFragment, SessionHeader, SessionKey, Slot, Time, Tombstone, VersionVector, purge_after,
};

pub use digest::Digest;
use entry::{Due, Entry, memory_of};
pub(crate) use journal::Journal;
use least_recent::Candidates;
pub(crate) use least_recent::{BudgetSpent, EvictionClass, LastUse, is_exempt};
use links::Links;
use sorted_list::SortedList;
pub use state_ref::StateRef;
use tombstones::{TOMBSTONE_BYTES, Tombstones};

/// Result of applying a delta.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyOutcome {
    /// It is merged, with this effect.
    Merged(Effect),
    /// It builds on a version that is missing here; this copy has the given one. Nothing changed.
    MissingBase(VersionVector),
    /// The session has ended here. Nothing changed.
    Ended(Tombstone),
    /// Its stamp is in the future. Nothing changed.
    FromFuture,
    /// The session has expired. Nothing changed.
    Expired,
}

/// Effect of a merged delta.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Nothing changed: it was already included.
    None,
    /// The session is new here.
    Created,
    /// The session was updated.
    Updated,
    /// The session has ended, whether it was held here or not.
    Ended,
}

#[derive(Clone, Default, Hash)]
struct SlotState {
    sessions: SortedList<Entry>,
    /// The editions under which this process writes to them, unless they are 0.
    editions: BTreeMap<SessionKey, u16>,
    tombstones: Tombstones,
    digest: Digest,
    /// The latest creation time among the copies that this process has forgotten.
    forgotten: HybridTime,
    /// The edition for writes to copies that this process may have forgotten before.
    edition: u16,
    /// The latest deadline among the tombstones that this process has forgotten.
    ended_until: Time,
    /// The next sessions to evict; `None` until memory runs short.
    candidates: Option<Box<Candidates>>,
}

impl SlotState {
    /// The edition for an arriving copy of a session that began at `created`. If this process may
    /// have held, written to and forgotten the session before, it needs a new edition: the copy may
    /// lack some of those writes, and the next stamp of the same writer would claim them.
    // Rule writer-edition (E4).
    fn edition_for(&self, created: HybridTime) -> u16 {
        if created <= self.forgotten { self.edition } else { 0 }
    }

    /// Sessions and tombstones after the key `after`, in key order.
    fn after(
        &self,
        after: Option<SessionKey>,
    ) -> impl Iterator<Item = (SessionKey, StateRef<'_>)> + '_ {
        let sessions = self.sessions.after(after);
        let mut sessions =
            sessions.map(|entry| (entry.key, StateRef::Alive(&entry.session))).peekable();
        let mut tombstones = self.tombstones.after(after).peekable();
        std::iter::from_fn(move || match (sessions.peek(), tombstones.peek()) {
            (Some((session, _)), Some((tombstone, _))) if session <= tombstone => sessions.next(),
            (_, None) => sessions.next(),
            _ => tombstones.next().map(|(key, tombstone)| (key, StateRef::Ended(tombstone))),
        })
    }

    /// Notes that copies of sessions that began at or before `created` are forgotten, one of them
    /// with `edition`.
    fn forget(&mut self, created: HybridTime, edition: u16) {
        self.forgotten = self.forgotten.max(created);
        if edition == self.edition {
            self.edition = (self.edition + 1).min(Incarnation::EDITION_MAX);
        }
    }
}

/// The sessions of one shard.
///
/// Only [`apply`](Self::apply) adds or changes data, and only `sweep` and `drop_slots` remove it,
/// except while a log is loaded.
/// Invariants: the digest of a slot combines the hashes of its sessions and tombstones, and `root`
/// combines those of the slots; every live session is in `due` once, no later than it expires; no
/// tombstone has a deadline before `tombstones_due`.
#[derive(Clone, Hash)]
pub struct Store {
    first_slot: u16,
    seed: u64,
    slots: Vec<SlotState>,
    /// True for each slot that is not empty. A tick reads these few cache lines instead of `slots`.
    is_filled: Vec<bool>,
    root: Digest,
    due: SortedList<Due>,
    links: Links,
    tombstones_due: Time,
    bytes: usize,
    signed_in: usize,
    tombstones: usize,
    /// Keys that changed, if a journal was requested.
    journal: Option<Journal>,
}

impl Store {
    /// An empty store for `slot_count` slots, beginning with `first_slot`. Only digests with the
    /// same `seed` can be compared.
    #[must_use]
    pub fn new(first_slot: u16, slot_count: u16, seed: u64) -> Self {
        Self {
            first_slot,
            seed,
            slots: (0..slot_count).map(|_| SlotState::default()).collect(),
            is_filled: vec![false; usize::from(slot_count)],
            root: Digest::default(),
            due: SortedList::default(),
            links: Links::default(),
            tombstones_due: Time(u64::MAX),
            bytes: 0,
            signed_in: 0,
            tombstones: 0,
            journal: None,
        }
    }

    /// True if `slot` belongs to this shard.
    #[must_use]
    pub fn holds(&self, slot: Slot) -> bool {
        self.index(slot).is_some()
    }

    fn index(&self, slot: Slot) -> Option<usize> {
        let index = usize::from(slot.number().checked_sub(self.first_slot)?);
        (index < self.slots.len()).then_some(index)
    }

    /// The session or tombstone under `key`.
    #[must_use]
    pub fn get(&self, key: SessionKey) -> Option<StateRef<'_>> {
        let slot = &self.slots[self.index(key.slot())?];
        match slot.sessions.get(key) {
            Some(entry) => Some(StateRef::Alive(&entry.session)),
            None => slot.tombstones.get(key).map(StateRef::Ended),
        }
    }

    /// The live session under `key`.
    #[must_use]
    pub fn session(&self, key: SessionKey) -> Option<&Session> {
        let slot = &self.slots[self.index(key.slot())?];
        slot.sessions.get(key).map(|entry| &*entry.session)
    }

    /// The tombstone under `key`, if there is one.
    #[must_use]
    pub fn tombstone(&self, key: SessionKey) -> Option<Tombstone> {
        self.slots[self.index(key.slot())?].tombstones.get(key)
    }

    /// The live sessions that name this device or refresh token.
    pub(crate) fn linked_to(
        &self,
        target: SessionKey,
    ) -> impl Iterator<Item = (SessionKey, &Session)> {
        self.links.to(target).filter_map(|key| Some((key, self.session(key)?)))
    }

    /// The edition under which this process writes to the session `key`, which began at `created`.
    // Rule writer-edition (E4).
    #[must_use]
    pub fn edition(&self, key: SessionKey, created: HybridTime) -> u16 {
        let Some(index) = self.index(key.slot()) else { return 0 };
        let slot = &self.slots[index];
        if slot.edition == 0 && slot.editions.is_empty() {
            return 0;
        }
        match slot.editions.get(&key) {
            Some(edition) => *edition,
            None if slot.sessions.get(key).is_some() => 0,
            None => slot.edition_for(created),
        }
    }

    /// The version of the session under `key`; empty if there is none, or a tombstone.
    #[must_use]
    pub fn version(&self, key: SessionKey) -> VersionVector {
        self.session(key).map(|session| session.version.clone()).unwrap_or_default()
    }

    /// Merges a delta, whatever its origin, or tells why not. Everything derived is updated too:
    /// digests, `due`, `links` and the counts.
    // Rules merge-needs-base (R3), fragments-create-nothing (U), dead-on-arrival (T2),
    // refuse-future (H4).
    pub fn apply(&mut self, delta: Delta, now: Time) -> ApplyOutcome {
        let Some(index) = self.index(delta.key.slot()) else {
            return ApplyOutcome::Expired;
        };
        match delta.body {
            DeltaBody::End(tombstone) => self.end(index, delta.key, tombstone, now),
            DeltaBody::Fragment(change) => self.change(index, delta.key, change, now),
        }
    }

    fn end(&mut self, index: usize, key: SessionKey, end: Tombstone, now: Time) -> ApplyOutcome {
        if now > end.deadline {
            return ApplyOutcome::Expired;
        }
        let held = self.slots[index].tombstones.get(key);
        let merged = held.map_or(end, |held| held.join(end));
        if held == Some(merged) {
            return ApplyOutcome::Merged(Effect::None);
        }
        self.put_tombstone(index, key, merged);
        ApplyOutcome::Merged(Effect::Ended)
    }

    fn change(
        &mut self,
        index: usize,
        key: SessionKey,
        change: SessionFragment,
        now: Time,
    ) -> ApplyOutcome {
        if HybridClock::is_skewed(change.newest(), now) {
            return ApplyOutcome::FromFuture;
        }
        let session = match self.get(key) {
            None => return self.create(index, key, change, now),
            Some(StateRef::Ended(tombstone)) => return ApplyOutcome::Ended(tombstone),
            Some(StateRef::Alive(session)) => session,
        };
        let other_header = change.header.as_ref().filter(|header| **header != session.header);
        // Rule creator-sets-header (A5): an id may return after its session has expired, and the
        // owners do not forget that session at the same moment.
        if let Some(header) = other_header
            && succeeds(header, &session.header, session.last_access)
        {
            self.forget_session(index, key);
            return self.create(index, key, change, now);
        }
        if session.is_past_deadline(now) {
            return ApplyOutcome::Expired;
        }
        if let Some(header) = other_header {
            if succeeds(&session.header, header, change.last_access) {
                return ApplyOutcome::Expired;
            }
            let tombstone = session.conflict_with(header);
            self.put_tombstone(index, key, tombstone);
            return ApplyOutcome::Merged(Effect::Ended);
        }
        if !session.version.covers_all(&change.base) {
            return ApplyOutcome::MissingBase(session.version.clone());
        }
        if session.last_access >= change.last_access && session.version.covers_all(&change.version)
        {
            return ApplyOutcome::Merged(Effect::None);
        }
        self.update(index, key, &change);
        // The exchange of a refresh token ends its old secret. Rule ends-synced-first (J2).
        if let Some(journal) = self.log_journal()
            && change.attributes.register(REFRESH_TOKEN).is_some()
        {
            journal.await_all();
        }
        ApplyOutcome::Merged(Effect::Updated)
    }

    /// Rule fragments-create-nothing (U): only a whole session creates an unknown one.
    fn create(
        &mut self,
        index: usize,
        key: SessionKey,
        change: SessionFragment,
        now: Time,
    ) -> ApplyOutcome {
        let Some(session) = change.into_session() else {
            return ApplyOutcome::MissingBase(VersionVector::new());
        };
        if self.is_over(key, StateRef::Alive(&session), now) {
            return ApplyOutcome::Expired;
        }
        let is_successor =
            self.journal.is_some() && session.attributes.register(MADE_FROM).is_some();
        self.put_session(index, key, Box::new(session));
        // The end of its predecessor is about to be synced, and a crash must not take both.
        if let Some(journal) = self.log_journal().filter(|_| is_successor) {
            journal.await_all();
        }
        ApplyOutcome::Merged(Effect::Created)
    }

    /// True if an arriving `state` no longer matters. This includes sessions whose tombstone may
    /// have been here: if the clock was ahead for a moment, this process has forgotten tombstones
    /// too early.
    // Rules dead-on-arrival (T2), keep-tombstones (T3) and forget-idle (E2).
    #[must_use]
    pub fn is_over(&self, key: SessionKey, state: StateRef<'_>, now: Time) -> bool {
        match state {
            StateRef::Ended(tombstone) => now > tombstone.deadline,
            StateRef::Alive(session) => {
                let ended_until = self.index(key.slot()).map(|index| self.slots[index].ended_until);
                session.is_past_deadline(now)
                    || now > session.purge_after()
                    || ended_until.is_some_and(|deadline| session.header.hard_deadline <= deadline)
            }
        }
    }

    /// Merges a change into a live session, and updates everything derived.
    fn update(&mut self, index: usize, key: SessionKey, change: &SessionFragment) {
        let slot = &mut self.slots[index];
        let Some(entry) = slot.sessions.get_mut(key) else {
            return;
        };
        let hash = |session: &Session| digest::of_state(self.seed, key, StateRef::Alive(session));
        let old = hash(&entry.session);
        let bytes = memory_of(&entry.session);
        let class = slot.candidates.as_ref().map(|it| it.class_of(&entry.session));
        if Links::depend_on(&change.attributes) {
            self.bytes -= self.links.remove(key, &entry.session);
            entry.session.merge_unchecked(change);
            self.bytes += self.links.insert(key, &entry.session);
        } else {
            entry.session.merge_unchecked(change);
        }
        debug_assert!(entry.session.last_access >= change.last_access, "a merge is a join");
        let change = old.toggle(hash(&entry.session));
        slot.digest = slot.digest.toggle(change);
        self.root = self.root.toggle(change);
        self.bytes = self.bytes + memory_of(&entry.session) - bytes;
        // Stores write a hash first, and its expiry next.
        if let Some(candidates) = &mut slot.candidates
            && let Some(entry) = slot.sessions.get(key)
            && Some(candidates.class_of(&entry.session)) < class
        {
            candidates.offer(candidates.last_use(key, &entry.session, &slot.sessions));
        }
        self.journal.iter_mut().for_each(|journal| journal.note(key));
    }

    /// Stores a session under a free key, and updates everything derived.
    fn put_session(&mut self, index: usize, key: SessionKey, session: Box<Session>) {
        debug_assert!(self.get(key).is_none(), "a key holds one session or one tombstone");
        let hash = self.hash(key, StateRef::Alive(&session));
        let due = session.purge_after();
        self.due.insert((due, key));
        self.bytes += memory_of(&session) + self.links.insert(key, &session);
        self.signed_in += usize::from(session.header.user.is_some());
        let slot = &mut self.slots[index];
        let edition = slot.edition_for(session.header.created.hlc);
        if edition > 0 {
            slot.editions.insert(key, edition);
        }
        if let Some(candidates) = &mut slot.candidates {
            candidates.offer(candidates.last_use(key, &session, &slot.sessions));
        }
        slot.sessions.insert(Entry { key, session, due });
        self.toggle(index, key, hash);
    }

    /// Stores a tombstone in place of whatever is under the key, and updates everything derived.
    fn put_tombstone(&mut self, index: usize, key: SessionKey, tombstone: Tombstone) {
        let signed_in_before = self.signed_in;
        if let Some((session, edition)) = self.remove(index, key)
            && tombstone.deadline < session.header.hard_deadline
        {
            // A copy from beyond a partition may return after the tombstone is gone.
            self.slots[index].forget(session.header.created.hlc, edition);
        }
        let hash = self.hash(key, StateRef::Ended(tombstone));
        self.bytes += TOMBSTONE_BYTES;
        self.tombstones += 1;
        self.tombstones_due = self.tombstones_due.min(tombstone.deadline);
        self.slots[index].tombstones.insert(key, tombstone);
        self.toggle(index, key, hash);
        // An anonymous session that was evicted may return. Rule ends-synced-first (J2).
        let must_last = tombstone.reason != EndReason::Evicted || self.signed_in < signed_in_before;
        if must_last && let Some(journal) = self.log_journal() {
            journal.await_all();
        }
    }

    /// Removes what is under `key`, and updates everything derived. Returns a removed session with
    /// its edition.
    fn remove(&mut self, index: usize, key: SessionKey) -> Option<(Box<Session>, u16)> {
        let slot = &mut self.slots[index];
        if let Some(Entry { session, due, .. }) = slot.sessions.remove(key) {
            let edition = slot.editions.remove(&key).unwrap_or_default();
            self.due.remove((due, key));
            self.bytes -= memory_of(&session) + self.links.remove(key, &session);
            self.signed_in -= usize::from(session.header.user.is_some());
            let hash = self.hash(key, StateRef::Alive(&session));
            self.toggle(index, key, hash);
            return Some((session, edition));
        }
        if let Some(tombstone) = slot.tombstones.remove(key) {
            self.note_removed(index, key, tombstone);
        }
        None
    }

    /// Removes an expired session without a tombstone, and returns it.
    fn forget_session(&mut self, index: usize, key: SessionKey) -> Option<Box<Session>> {
        let (session, edition) = self.remove(index, key)?;
        self.slots[index].forget(session.header.created.hlc, edition);
        Some(session)
    }

    /// Updates everything derived after a tombstone was removed.
    fn note_removed(&mut self, index: usize, key: SessionKey, tombstone: Tombstone) {
        self.bytes -= TOMBSTONE_BYTES;
        self.tombstones -= 1;
        debug_assert!(self.bytes >= self.tombstone_bytes(), "bytes counts every tombstone");
        let hash = self.hash(key, StateRef::Ended(tombstone));
        self.toggle(index, key, hash);
    }

    /// Notes in the digests and in the journal that an item with this hash was added or removed.
    fn toggle(&mut self, index: usize, key: SessionKey, hash: Digest) {
        let slot = &mut self.slots[index];
        self.is_filled[index] = slot.sessions.len() + slot.tombstones.len() > 0;
        slot.digest = slot.digest.toggle(hash);
        self.root = self.root.toggle(hash);
        self.journal.iter_mut().for_each(|journal| journal.note(key));
    }

    /// The short hash of the session or tombstone under `key`.
    #[must_use]
    pub fn short_hash(&self, key: SessionKey) -> Option<u64> {
        self.get(key).map(|state| self.hash(key, state).short())
    }

    fn hash(&self, key: SessionKey, state: StateRef<'_>) -> Digest {
        digest::of_state(self.seed, key, state)
    }

    /// Changes that a copy at version `base` lacks of the session `key`; `None` if nothing is held.
    #[must_use]
    pub fn extract(&self, key: SessionKey, base: &VersionVector) -> Option<Delta> {
        Some(match self.get(key)? {
            StateRef::Alive(session) => session.extract(key, base),
            StateRef::Ended(tombstone) => Delta { key, body: DeltaBody::End(tombstone) },
        })
    }

    /// Memory of all sessions and tombstones, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Memory of all tombstones, in bytes.
    #[must_use]
    pub const fn tombstone_bytes(&self) -> usize {
        self.tombstones * TOMBSTONE_BYTES
    }

    /// Number of live sessions.
    #[must_use]
    pub fn sessions(&self) -> usize {
        self.due.len()
    }

    /// Number of tombstones.
    #[must_use]
    pub const fn tombstones(&self) -> usize {
        self.tombstones
    }

    /// All sessions and tombstones, in key order; for checkers.
    pub fn iter(&self) -> impl Iterator<Item = (SessionKey, StateRef<'_>)> {
        // The simulators check small stores after every tick, and most of their slots are empty.
        let used = self.slots.iter().filter(|slot| slot.sessions.len() + slot.tombstones.len() > 0);
        used.flat_map(|slot| slot.after(None))
    }

    /// The root computed from scratch; equal to [`root`](Self::root) (invariant I-DIGEST).
    #[must_use]
    pub fn recomputed_root(&self) -> Digest {
        self.iter().fold(Digest::default(), |root, (key, state)| root.toggle(self.hash(key, state)))
    }
}

/// True if the session with the header `new` began when a node with the earliest clock could have
/// forgotten the session `old`. It does not depend on this node's clock, so all owners agree.
fn succeeds(new: &SessionHeader, old: &SessionHeader, old_last_access: Time) -> bool {
    new.created > old.created
        && new.created.hlc.time().plus(2 * SKEW_MS_MAX) >= purge_after(old, old_last_access)
}

#[cfg(test)]
mod tests;
