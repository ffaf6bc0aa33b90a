//! Rule outbox-overflow (L1): whole slots replace single sessions until the peer has compared them.

use std::collections::BTreeSet;

use session::{SessionKey, Slot, Time};

use super::{PeerComparison, PeerOutbox};
use crate::counters::Counters;
use crate::limits::ROUND_STALL_MS;

impl PeerOutbox {
    /// Replaces the single sessions of a slot by the slot: repair will find them.
    // Rule outbox-overflow (L1).
    pub(super) fn degrade(&mut self, slot: Slot, counters: &mut Counters) {
        for key in self.dirty_in(slot) {
            self.dirty.remove(&key);
        }
        if self.slots.insert(slot) {
            counters.slots_degraded += 1;
        }
    }

    fn dirty_in(&self, slot: Slot) -> Vec<SessionKey> {
        self.dirty.range(slot.keys()).map(|(key, _)| *key).collect()
    }

    pub(super) fn forget(&mut self, slot: Slot) {
        for key in self.dirty_in(slot) {
            self.dirty.remove(&key);
        }
        self.slots.remove(&slot);
        if let Some(comparing) = &mut self.comparing {
            comparing.slots.remove(&slot);
        }
    }

    pub(super) fn may_lack_slot(&self, slot: Slot) -> bool {
        self.waits_for_comparison(slot) || !self.dirty_in(slot).is_empty()
    }

    pub(super) fn degrade_all(&mut self, counters: &mut Counters) {
        let slots: BTreeSet<Slot> = self.dirty.keys().map(|key| key.slot()).collect();
        counters.slots_degraded += slots.len() as u64;
        self.slots.extend(slots);
        self.dirty.clear();
        self.queue.clear();
        self.postponed.clear();
    }

    /// The peer starts comparison `round`. It will list what this node holds from now on. So the
    /// slots are clean unless the comparison fails, and later writes are tracked as single
    /// sessions.
    pub(crate) fn begin_comparison(&mut self, round: u64, now: Time) {
        // Late copies of an old start and of its end would make slots clean that were never
        // compared.
        if round <= self.last_round {
            return;
        }
        self.last_round = round;
        self.fail_comparison();
        let slots = std::mem::take(&mut self.slots);
        let has_gained_slots = std::mem::take(&mut self.has_gained_slots);
        self.comparing = Some(PeerComparison { round, slots, began: now, has_gained_slots });
    }

    /// The peer starts comparison `round`, which must not make any slot clean. Neither must a
    /// repeated start: the peer may use the answer to the first one, and that does not cover slots
    /// noted since.
    pub(crate) fn skip_comparison(&mut self, round: u64) {
        self.last_round = self.last_round.max(round);
    }

    /// The peer has everything that was listed. Returns how many slots are clean now.
    pub(crate) fn end_comparison(&mut self, round: u64) -> usize {
        let ended = self.comparing.take_if(|comparing| comparing.round == round);
        ended.map_or(0, |comparing| comparing.slots.len())
    }

    pub(super) fn fail_comparison(&mut self) {
        if let Some(comparing) = self.comparing.take() {
            self.slots.extend(comparing.slots);
            self.has_gained_slots |= comparing.has_gained_slots;
        }
    }

    /// True if the peer should be asked to compare with this node: it lacks whole slots, was not
    /// asked within the last second, and is not comparing. A long comparison may have failed on its
    /// side; if not, asking costs one extra comparison. `is_lost` judges the previous request by the
    /// time when it was sent.
    pub(crate) fn wants_pull(&mut self, now: Time, is_lost: impl FnOnce(Time) -> bool) -> bool {
        let due = self.asked_to_pull.is_none_or(|asked| now.since(asked) >= 1_000);
        let waits = match &self.comparing {
            None => !self.slots.is_empty(),
            Some(comparing) => now.since(comparing.began) > ROUND_STALL_MS,
        };
        let wants = due
            && waits
            && self.unreachable_since.is_none()
            && self.asked_to_pull.is_none_or(is_lost);
        if wants {
            self.asked_to_pull = Some(now);
        }
        wants
    }

    /// True if the slot waits for a comparison or is being compared.
    pub(super) fn waits_for_comparison(&self, slot: Slot) -> bool {
        let comparing = self.comparing.as_ref();
        self.slots.contains(&slot) || comparing.is_some_and(|c| c.slots.contains(&slot))
    }
}
