//! Evicts sessions while an owner is short of memory.

use std::collections::BTreeSet;

use session::{EndReason, SessionKey, Slot, Time};

use super::Node;
use crate::limits::{
    EVICT_PER_TICK_MAX, EVICT_SEARCH_MAX, SURPLUS_EVICTIONS_MAX, SURPLUS_SEARCH_MAX,
};
use crate::store::{BudgetSpent, EvictionClass, LastUse, is_exempt};

impl Node {
    /// Replaces [`Options::bytes_max`](crate::Options::bytes_max).
    // Rule join-with-room (M3).
    pub fn handle_memory_limit(&mut self, bytes_max: usize) {
        self.options.bytes_max = bytes_max;
        self.memory.set_limit(bytes_max);
    }

    /// Evicts some sessions, if need be of signed-in users, unless this shard has room for new ones.
    /// Returns true if more must follow. Call it only when [`SurplusGuard`](crate::SurplusGuard)
    /// says so.
    // Rule keep-what-fits (M2).
    pub fn evict_surplus(&mut self, now: Time) -> bool {
        if self.memory.has_surplus(&self.store)
            && self.is_member()
            && !self.cluster.has_clock_fault()
        {
            let (Ok(()) | Err(BudgetSpent)) = self.evict_of_all_classes(now);
        }
        self.memory.has_surplus(&self.store)
    }

    /// Evicts anonymous sessions, the least recently used first, while an owner has less than a
    /// tenth of its memory left. Owners that evict at the same time choose the same sessions.
    /// With `evicts_keys`, keys with an expiry count as anonymous sessions.
    /// Sessions of signed-in users stay; at the memory limit, no session is created.
    // Rule memory-pressure (M1).
    pub(super) fn tick_evict(&mut self, now: Time) {
        let is_short = self.memory.is_short(&self.store, now);
        if !is_short || !self.cluster.is_authoritative_for_any() || self.cluster.has_clock_fault() {
            return;
        }
        self.memory.start_eviction_rounds(&self.outbox);
        // The store keeps what it has found, so the next tick gets further.
        let (Ok(()) | Err(BudgetSpent)) = self.evict_least_recent(now);
    }

    fn evict_least_recent(&mut self, now: Time) -> Result<(), BudgetSpent> {
        let slots: Vec<Slot> =
            self.store.slots_in_use().filter(|slot| self.evicts_from(*slot, now)).collect();
        let mut budget = EVICT_SEARCH_MAX;
        // One session of each slot.
        let mut queue = BTreeSet::new();
        for slot in slots {
            queue.extend(self.least_recent_anonymous(slot, &mut budget)?);
        }
        let mut evicted = 0;
        while evicted < EVICT_PER_TICK_MAX {
            let Some(LastUse { key, .. }) = queue.pop_first() else { break };
            if self.evicts_from(key.slot(), now) {
                // Repair would bring back a copy that was only deleted.
                self.evict_whole(key, now);
                self.memory.note_eviction(&self.cluster, key, now);
                evicted += 1;
                queue.extend(self.least_recent_anonymous(key.slot(), &mut budget)?);
            }
        }
        Ok(())
    }

    /// A new owner evicts too: it could not hold all sessions until it is authoritative.
    fn evict_of_all_classes(&mut self, now: Time) -> Result<(), BudgetSpent> {
        let evicts_keys = self.options.evicts_keys;
        let mut budget = SURPLUS_SEARCH_MAX;
        let mut queue = BTreeSet::new();
        for slot in Vec::from_iter(self.store.slots_in_use()) {
            queue.extend(self.store.least_recent(slot, evicts_keys, &mut budget)?);
        }
        for _ in 0..SURPLUS_EVICTIONS_MAX {
            let Some(LastUse { class, key, .. }) = queue.pop_first() else { break };
            if class == EvictionClass::Exempt || !self.memory.has_surplus(&self.store) {
                break;
            }
            self.evict_whole(key, now);
            queue.extend(self.store.least_recent(key.slot(), evicts_keys, &mut budget)?);
        }
        Ok(())
    }

    /// Evicts a session, or all records of a key: the rest would read as an older or a partial value.
    fn evict_whole(&mut self, key: SessionKey, now: Time) {
        let Some(session) = self.store.session(key) else { return };
        let mut keys = BTreeSet::from([key]);
        if session.header.is_record()
            && let Some(name) = session.user_key()
        {
            let records = self.store.sessions_of(name).filter(|(_, it)| !is_exempt(it));
            keys.extend(records.map(|(record, _)| record));
        }
        let sessions_before = self.store.sessions();
        let signed_in_before = self.store.signed_in();
        for key in keys {
            self.end_session(key, EndReason::Evicted, now);
        }
        self.counters.evicted += (sessions_before - self.store.sessions()) as u64;
        self.counters.evicted_signed_in += (signed_in_before - self.store.signed_in()) as u64;
    }

    fn least_recent_anonymous(
        &mut self,
        slot: Slot,
        budget: &mut usize,
    ) -> Result<Option<LastUse>, BudgetSpent> {
        let first = self.store.least_recent(slot, self.options.evicts_keys, budget)?;
        let Some(first) = first.filter(|first| first.class == EvictionClass::Anonymous) else {
            return Ok(None);
        };
        let is_key = self.store.session(first.key).is_some_and(|it| it.header.is_record());
        Ok((!is_key || self.memory.has_room_to_evict_keys(&self.store)).then_some(first))
    }

    fn evicts_from(&self, slot: Slot, now: Time) -> bool {
        self.memory.evicts_from(&self.store, &self.cluster, slot, now)
    }
}
