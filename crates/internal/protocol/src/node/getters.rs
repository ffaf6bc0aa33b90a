//! What the driver and the checkers can ask a shard.

use session::{Incarnation, SessionKey, Time, VersionVector};

use super::Node;
use crate::counters::Counters;
use crate::liveness::ClockState;
use crate::membership::{MemberName, View};
use crate::message::MemoryPressure;
use crate::store::Store;
use crate::unavailable::{Claim, UnavailableReason};

/// How much a peer lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    /// The peer.
    pub peer: Incarnation,
    /// Sessions with changes that it lacks.
    pub sessions: usize,
    /// Slots in which it may lack any session.
    pub slots: usize,
    /// False while the peer is suspected.
    pub reachable: bool,
}

impl Node {
    /// The incarnation of this process.
    #[must_use]
    pub const fn incarnation(&self) -> Incarnation {
        self.cluster.local
    }

    /// False before the first join, and from a removal until the next join.
    #[must_use]
    pub const fn is_member(&self) -> bool {
        self.cluster.is_member()
    }

    /// True if this node has caught up since its start: under a fixed view with every member that
    /// answers, under an agreed view with all that it owns in some layout. This stays true when the
    /// node becomes an owner of more slots; it asks other owners until it has their data.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.cluster.is_synced()
    }

    /// Number of members that this node still has to catch up with.
    #[must_use]
    pub fn sync_pending(&self) -> usize {
        self.cluster.sync_pending()
    }

    /// The members that this node still has to catch up with; none under a fixed view.
    pub fn sync_sources(&self) -> impl Iterator<Item = &MemberName> {
        self.cluster.sources().iter().filter_map(|source| self.cluster.view.name_of(*source))
    }

    /// True if this node owns the slot of `key` and has all acknowledged writes to it.
    #[must_use]
    pub fn is_authoritative_for(&self, key: SessionKey) -> bool {
        self.cluster.is_authoritative_for(key)
    }

    /// Why a session that no reachable owner has would be unavailable now, and not lost.
    #[must_use]
    pub fn unavailable_reason(&self, now: Time) -> Option<UnavailableReason> {
        let no_writes = VersionVector::new();
        self.outside_holders.why_uncertain(Claim::SessionLost(&no_writes), &self.cluster, now)
    }

    /// True while this node refuses writes. The majority may create and prolong sessions meanwhile.
    // Rule unknown-is-not-absent (V16).
    #[must_use]
    pub const fn is_minority(&self) -> bool {
        self.cluster.is_minority()
    }

    /// True after a silence or a refusal, until this node has caught up.
    // Rule catch-up-after-silence (N7).
    #[must_use]
    pub fn may_have_missed_writes(&self, now: Time) -> bool {
        self.cluster.may_have_missed_writes(now)
    }

    /// True if the slot of `key` has lost its owners, and a member that has just joined may bring its
    /// sessions back. That member knows of no sign-out at the new owners.
    // Rule sign-out-everywhere (D8).
    #[must_use]
    pub fn may_get_returning_copy(&self, key: SessionKey) -> bool {
        !self.cluster.placement.newcomers().is_empty()
            && self.cluster.view.losses.contains_key(&key.slot())
    }

    /// Memory pressure of this node.
    // Rule memory-pressure (M1).
    #[must_use]
    pub fn memory_pressure(&self) -> MemoryPressure {
        self.memory.pressure(&self.store)
    }

    /// State of this process's clock.
    #[must_use]
    pub const fn clock(&self) -> ClockState {
        self.cluster.clock_state
    }

    /// The sessions and tombstones of this shard.
    #[must_use]
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// Counters since the last join.
    #[must_use]
    pub const fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The last view in which this process was a member.
    #[must_use]
    pub const fn view(&self) -> &View {
        &self.cluster.view
    }

    /// How much each other process lacks.
    pub fn lags(&self) -> impl Iterator<Item = Lag> + '_ {
        self.outbox.iter().map(|(peer, outbox)| Lag {
            peer,
            sessions: outbox.dirty_count(),
            slots: outbox.slot_count(),
            reachable: self.cluster.is_reachable(peer),
        })
    }

    /// True if no other process is known to lack anything.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.outbox.iter().all(|(_, outbox)| outbox.is_clean())
    }

    /// Numbers of pending reads, pending commits and forwarded commits.
    #[must_use]
    pub fn waiting(&self) -> (usize, usize, usize) {
        (self.pending_reads.len(), self.pending_commits.len(), self.forwarded_commits.len())
    }

    /// True if this shard owns the slot of `key`, synced or not.
    #[must_use]
    pub fn owns(&self, key: SessionKey) -> bool {
        self.cluster.owns(key)
    }

    /// The owners of the slot of `key`, most preferred first.
    #[must_use]
    pub fn owners(&self, key: SessionKey) -> Vec<Incarnation> {
        self.cluster.placement.owners(key.slot()).collect()
    }

    /// True if `peer` is another member, and not suspected.
    #[must_use]
    pub fn is_reachable(&self, peer: Incarnation) -> bool {
        self.cluster.is_reachable(peer)
    }

    /// True if `peer` may lack changes of the session, according to the outbox.
    #[must_use]
    pub fn may_lack(&self, peer: Incarnation, key: SessionKey) -> bool {
        self.outbox.peer(peer).is_some_and(|outbox| outbox.may_lack(key))
    }

    /// When another process last left the view, since [`report_ends`](Self::report_ends).
    #[must_use]
    pub const fn last_departure(&self) -> Option<Time> {
        self.ends.last_departure
    }

    /// The store, for logs and checkers that take its changes.
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }
}
