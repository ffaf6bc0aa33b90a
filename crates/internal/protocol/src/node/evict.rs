//! Evicts sessions while an owner is short of memory.

use std::collections::BTreeSet;

use session::{EndReason, Slot, Time};

use super::Node;
use crate::limits::{EVICT_PER_TICK_MAX, EVICT_SEARCH_MAX};
use crate::rules::Rule;
use crate::store::{BudgetSpent, LastUse};

impl Node {
    /// Evicts anonymous sessions, the least recently used first, while an owner has less than a
    /// tenth of its memory left. Owners that evict at the same time choose the same sessions.
    /// Sessions of signed-in users are never evicted; at the memory limit, no session is created.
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
            queue.extend(self.store.least_recent(slot, &mut budget)?);
        }
        let is_reversed = self.options.rules.off(Rule::LeastRecentFirst);
        let mut evicted = 0;
        while evicted < EVICT_PER_TICK_MAX {
            let next = if is_reversed { queue.pop_last() } else { queue.pop_first() };
            let Some(LastUse { key, .. }) = next else { break };
            if self.evicts_from(key.slot(), now) {
                // Repair would bring back a copy that was only deleted.
                self.end_session(key, EndReason::Evicted, now);
                self.memory.note_eviction(&self.cluster, key, now);
                self.counters.evicted += 1;
                evicted += 1;
                queue.extend(self.store.least_recent(key.slot(), &mut budget)?);
            }
        }
        Ok(())
    }

    fn evicts_from(&self, slot: Slot, now: Time) -> bool {
        self.memory.evicts_from(&self.store, &self.cluster, slot, now)
    }
}
