//! Memory limits: which sessions an owner evicts when memory runs short, and which it does not
//! create.

use std::collections::BTreeMap;

use session::{EndReason, Incarnation, Session, SessionKey, Slot, Time, Tombstone, purge_after};

use crate::cluster::Cluster;
use crate::limits::{
    EVICT_ABOVE_PERCENT, EVICT_PER_TICK_MAX, EVICTED_KEPT_MS, EXPIRED_KEPT_MS,
    MEMORY_PRESSURE_VALID_MS, RECORD_KEPT_MS, RESERVED_ABOVE_PERCENT, SURPLUS_KEPT_PERCENT,
    TOMBSTONES_PERCENT,
};
use crate::message::MemoryPressure;
use crate::outbox::Outbox;
use crate::store::Store;
use crate::users::expires_at;

/// The memory limit of this shard, and the pressure that its peers report.
#[derive(Clone, Hash)]
pub(crate) struct Memory {
    bytes_max: usize,
    /// Peers that are short of memory.
    peers: BTreeMap<Incarnation, PeerPressure>,
}

/// A peer that is short of memory.
#[derive(Clone, Hash)]
struct PeerPressure {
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

    fn needs_eviction(&self, now: Time) -> bool {
        self.left > 0 && self.is_current(now)
    }
}

impl Memory {
    pub(crate) const fn new(bytes_max: usize) -> Self {
        Self { bytes_max, peers: BTreeMap::new() }
    }

    pub(crate) const fn set_limit(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// Memory pressure of this node.
    // Rule memory-pressure (M1).
    pub(crate) fn pressure(&self, store: &Store) -> MemoryPressure {
        let bytes = store.bytes();
        let max = self.bytes_max;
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
    pub(crate) fn note_pressure(
        &mut self,
        peer: Incarnation,
        memory_pressure: MemoryPressure,
        now: Time,
    ) {
        if memory_pressure > MemoryPressure::Low {
            let first = PeerPressure { memory_pressure, at: now, round: 1, left: 1, last: None };
            let pressure = self.peers.entry(peer).or_insert(first);
            pressure.memory_pressure = memory_pressure;
            pressure.at = now;
        } else {
            self.peers.remove(&peer);
        }
    }

    /// The process has lost its membership.
    pub(crate) fn forget(&mut self, peer: Incarnation) {
        self.peers.remove(&peer);
    }

    /// The tombstone of a session that ends now. It is kept until no copy can be alive, which is
    /// the hard deadline. Three exceptions keep tombstones from filling the memory.
    // Rule keep-tombstones (T3).
    pub(crate) fn tombstone_of(
        &self,
        store: &Store,
        session: &Session,
        reason: EndReason,
        now: Time,
    ) -> Tombstone {
        let tombstone = Tombstone { deadline: session.header.tombstone_deadline(now), reason };
        let kept_until = if reason == EndReason::Evicted && session.header.user.is_none() {
            now.plus(EVICTED_KEPT_MS)
        } else if let Some(expiry) = expires_at(session) {
            // Rule tombstone-until-expiry (T6).
            expiry.max(now).plus(EXPIRED_KEPT_MS)
        } else if !self.has_many_tombstones(store) {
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
    pub(crate) const fn has_many_tombstones(&self, store: &Store) -> bool {
        store.tombstone_bytes() > self.bytes_max / 100 * TOMBSTONES_PERCENT
    }

    /// False once tombstones take half of the memory. An evicted key leaves one until its expiry, and
    /// they must not crowd out all keys.
    // Rule memory-pressure (M1).
    pub(crate) const fn has_room_to_evict_keys(&self, store: &Store) -> bool {
        store.tombstone_bytes() < self.bytes_max / 2
    }

    /// Bytes by which sessions of the slot may grow, or with which a new one may begin. Data that
    /// other owners have accepted is never refused, so that the copies stay equal.
    // Rule memory-pressure (M1).
    pub(crate) fn growth_left(
        &self,
        store: &Store,
        cluster: &Cluster,
        slot: Slot,
        is_sign_in: bool,
        now: Time,
    ) -> usize {
        let max = self.bytes_max;
        let (limit, pressure_max) = match is_sign_in {
            true => (max, MemoryPressure::Reserved),
            false => (max / 100 * RESERVED_ABOVE_PERCENT, MemoryPressure::High),
        };
        if self.pressure_of(store, cluster, slot, now) > pressure_max {
            0
        } else {
            limit.saturating_sub(store.bytes())
        }
    }

    /// True while the eviction of a surplus goes on. Tombstones cannot be evicted, and must not
    /// crowd out all sessions.
    // Rule keep-what-fits (M2).
    pub(crate) const fn has_surplus(&self, store: &Store) -> bool {
        store.bytes() > self.bytes_max / 100 * SURPLUS_KEPT_PERCENT
            && store.bytes() - store.tombstone_bytes() > self.bytes_max / 2
    }

    /// True if this node or a peer is short of memory.
    pub(crate) fn is_short(&self, store: &Store, now: Time) -> bool {
        self.pressure(store) > MemoryPressure::Low
            || self.peers.values().any(|pressure| pressure.is_current(now))
    }

    /// Starts the next round of evictions for each peer under pressure that has acknowledged the
    /// last round; that acknowledgement reports its current pressure. Each round is twice as large
    /// as the one before, so that evictions keep up with a flood and at least about half of them
    /// are needed.
    // Rule memory-pressure (M1).
    pub(crate) fn start_eviction_rounds(&mut self, outbox: &Outbox) {
        for (peer, pressure) in &mut self.peers {
            let lacks = |last| outbox.peer(*peer).is_some_and(|outbox| outbox.may_lack(last));
            if pressure.left == 0 && !pressure.last.is_some_and(lacks) {
                pressure.round = (2 * pressure.round).min(EVICT_PER_TICK_MAX);
                pressure.left = pressure.round;
            }
        }
    }

    /// True if this node evicts from the slot now, for itself or for another owner.
    pub(crate) fn evicts_from(
        &self,
        store: &Store,
        cluster: &Cluster,
        slot: Slot,
        now: Time,
    ) -> bool {
        let needs_eviction =
            |owner| self.peers.get(&owner).is_some_and(|peer| peer.needs_eviction(now));
        cluster.is_authoritative_in(slot)
            && (self.pressure(store) > MemoryPressure::Low
                || cluster.placement.owners(slot).any(needs_eviction))
    }

    /// Counts the eviction of `key` for each other owner that needs one.
    pub(crate) fn note_eviction(&mut self, cluster: &Cluster, key: SessionKey, now: Time) {
        for owner in cluster.placement.owners(key.slot()) {
            if let Some(peer) = self.peers.get_mut(&owner).filter(|peer| peer.needs_eviction(now)) {
                peer.left -= 1;
                peer.last = Some(key);
            }
        }
    }

    /// The highest memory pressure among the known owners of the slot. Each owner stores what any
    /// of them accepts, whatever its own limit is.
    // Rule memory-pressure (M1).
    fn pressure_of(
        &self,
        store: &Store,
        cluster: &Cluster,
        slot: Slot,
        now: Time,
    ) -> MemoryPressure {
        let others = cluster.placement.owners(slot).filter_map(|owner| self.peers.get(&owner));
        let known = others.filter(|pressure| pressure.is_current(now));
        known
            .map(|pressure| pressure.memory_pressure)
            .fold(self.pressure(store), MemoryPressure::max)
    }
}
