//! Memory limits: which sessions an owner evicts when memory runs short, and which it does not
//! create.

use std::collections::BTreeSet;

use session::{EndReason, Incarnation, Session, SessionKey, Slot, Time, Tombstone, purge_after};

use crate::limits::{
    EVICT_ABOVE_PERCENT, EVICT_PER_TICK_MAX, EVICT_SEARCH_MAX, EVICTED_KEPT_MS, EXPIRED_KEPT_MS,
    MEMORY_PRESSURE_VALID_MS, RECORD_KEPT_MS, RESERVED_ABOVE_PERCENT, TOMBSTONES_PERCENT,
};
use crate::message::MemoryPressure;
use crate::node::Node;
use crate::rules::Rule;
use crate::store::{BudgetSpent, LastUse};
use crate::users::expires_at;

/// A peer that is short of memory.
#[derive(Clone, Hash)]
pub(crate) struct PeerPressure {
    memory_pressure: MemoryPressure,
    /// When it last reported this.
    at: Time,
    /// Number of sessions to evict for it in this round.
    round: usize,
    /// Evictions left in this round.
    left: usize,
    /// The last session that was evicted for it.
    last: Option<SessionKey>,
}

impl PeerPressure {
    fn is_current(&self, now: Time) -> bool {
        now.since(self.at) < MEMORY_PRESSURE_VALID_MS
    }
}

impl Node {
    /// Memory pressure of this node.
    // Rule memory-pressure (M1).
    #[must_use]
    pub fn memory_pressure(&self) -> MemoryPressure {
        let (bytes, max) = (self.store.bytes(), self.options.bytes_max);
        if bytes >= max {
            MemoryPressure::Full
        } else if bytes >= max / 100 * RESERVED_ABOVE_PERCENT {
            MemoryPressure::Reserved
        } else if bytes >= max / 100 * EVICT_ABOVE_PERCENT {
            MemoryPressure::High
        } else {
            MemoryPressure::Low
        }
    }

    /// Notes the memory pressure that every message of a peer carries.
    pub(crate) fn note_memory_pressure(
        &mut self,
        peer: Incarnation,
        memory_pressure: MemoryPressure,
        now: Time,
    ) {
        if memory_pressure > MemoryPressure::Low {
            let first = PeerPressure { memory_pressure, at: now, round: 1, left: 1, last: None };
            let pressure = self.peer_pressures.entry(peer).or_insert(first);
            (pressure.memory_pressure, pressure.at) = (memory_pressure, now);
        } else if !self.options.rules.off(Rule::PressureCleared) {
            self.peer_pressures.remove(&peer);
        }
    }

    /// The tombstone of a session that ends now. It is kept until no copy can be alive, which is
    /// the hard deadline. Three exceptions keep tombstones from filling the memory.
    // Rule keep-tombstones (T3).
    pub(crate) fn tombstone_of(
        &self,
        session: &Session,
        reason: EndReason,
        now: Time,
    ) -> Tombstone {
        let tombstone = Tombstone { deadline: session.header.tombstone_deadline(now), reason };
        let kept_until = if reason == EndReason::Evicted {
            now.plus(EVICTED_KEPT_MS)
        } else if let Some(expiry) = expires_at(session) {
            // Rule tombstone-until-expiry (T6).
            let is_off = self.options.rules.off(Rule::TombstoneOutlastsExpiry);
            if is_off { now } else { expiry.max(now) }.plus(EXPIRED_KEPT_MS)
        } else if !self.has_many_tombstones() {
            return tombstone;
        } else if session.header.is_record() {
            now.plus(RECORD_KEPT_MS)
        } else {
            // By then, every copy that was not used since has been dropped.
            purge_after(&session.header, now)
        };
        Tombstone { deadline: tombstone.deadline.min(kept_until), ..tombstone }
    }

    /// True if tombstones use more than their share of the memory.
    pub(crate) const fn has_many_tombstones(&self) -> bool {
        self.store.tombstone_bytes() > self.options.bytes_max / 100 * TOMBSTONES_PERCENT
    }

    /// The highest memory pressure among the known owners of the slot. Each owner stores what any
    /// of them accepts, whatever its own limit is.
    // Rule memory-pressure (M1).
    pub(crate) fn memory_pressure_of(&self, slot: Slot, now: Time) -> MemoryPressure {
        let others =
            self.placement.owners(slot).filter_map(|owner| self.peer_pressures.get(&owner));
        let known = others.filter(|pressure| pressure.is_current(now));
        known
            .map(|pressure| pressure.memory_pressure)
            .fold(self.memory_pressure(), MemoryPressure::max)
    }

    /// Bytes by which sessions of the slot may grow, or with which a new one may begin. Data that
    /// other owners have accepted is never refused, so that the copies stay equal.
    // Rule memory-pressure (M1).
    pub(crate) fn growth_left(&self, slot: Slot, is_sign_in: bool, now: Time) -> usize {
        let max = self.options.bytes_max;
        let (limit, pressure_max) = match is_sign_in {
            true => (max, MemoryPressure::Reserved),
            false => (max / 100 * RESERVED_ABOVE_PERCENT, MemoryPressure::High),
        };
        if self.memory_pressure_of(slot, now) > pressure_max {
            0
        } else {
            limit.saturating_sub(self.store.bytes())
        }
    }

    /// Starts the next round of evictions for each peer under pressure that has acknowledged the
    /// last round; that acknowledgement reports its current pressure. Each round is twice as large
    /// as the one before, so that evictions keep up with a flood and at least about half of them
    /// are needed.
    // Rule memory-pressure (M1).
    fn start_eviction_rounds(&mut self) {
        for (peer, pressure) in &mut self.peer_pressures {
            let lacks = |last| self.outbox.peer(*peer).is_some_and(|outbox| outbox.may_lack(last));
            if pressure.left == 0 && !pressure.last.is_some_and(lacks) {
                pressure.round = (2 * pressure.round).min(EVICT_PER_TICK_MAX);
                pressure.left = pressure.round;
            }
        }
    }

    /// The other owners of the slot that need an eviction now.
    fn peers_needing_eviction(&self, slot: Slot, now: Time) -> impl Iterator<Item = Incarnation> {
        let is_short = move |pressure: &PeerPressure| pressure.left > 0 && pressure.is_current(now);
        let owners = self.placement.owners(slot);
        owners.filter(move |owner| self.peer_pressures.get(owner).is_some_and(is_short))
    }

    /// True if this node evicts from the slot now, for itself or for another owner.
    fn evicts_from(&self, slot: Slot, now: Time) -> bool {
        if self.options.rules.off(Rule::EvictsFromAllSlots)
            && self.placement.owners(slot).next() != Some(self.options.incarnation)
        {
            return false;
        }
        self.catch_up.is_authoritative_for(slot)
            && !self.removed
            && (self.memory_pressure() > MemoryPressure::Low
                || self.peers_needing_eviction(slot, now).next().is_some())
    }

    /// Evicts anonymous sessions, the least recently used first, while an owner has less than a
    /// tenth of its memory left. Owners that evict at the same time choose the same sessions.
    /// Sessions of signed-in users are never evicted; at the memory limit, no session is created.
    // Rule memory-pressure (M1).
    pub(crate) fn tick_evict(&mut self, now: Time) {
        let is_short = self.memory_pressure() > MemoryPressure::Low
            || self.peer_pressures.values().any(|pressure| pressure.is_current(now));
        if !is_short || !self.catch_up.is_authoritative_for_any() || self.has_clock_fault() {
            return;
        }
        self.start_eviction_rounds();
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
                self.evict(key, now);
                evicted += 1;
                queue.extend(self.store.least_recent(key.slot(), &mut budget)?);
            }
        }
        Ok(())
    }

    /// Ends the session, because repair would restore a copy that was only deleted.
    fn evict(&mut self, key: SessionKey, now: Time) {
        let peers: Vec<Incarnation> = self.peers_needing_eviction(key.slot(), now).collect();
        self.end_session(key, EndReason::Evicted, now);
        self.counters.evicted += 1;
        for (_, pressure) in self.peer_pressures.iter_mut().filter(|(peer, _)| peers.contains(peer))
        {
            pressure.left -= 1;
            pressure.last = Some(key);
        }
    }
}
