//! Decides whether this process may trust its own copies, and tells the shards of each change.
//!
//! Writers stop waiting for a silent owner (rule C1). So a node that hears too few peers must assume
//! that it misses writes. It cannot tell whether it has paused or is cut off, and need not.
//!
//! ```text
//!            hears too few peers          hears enough again
//!  trusts ───────────────────────► silence ─────────────────► catches up
//!    ▲                               │  │                        │   ▲
//!    │   2 s, if it needs no peers   │  └──► withdrawn ──────────│───┘
//!    └───────────────────────────────┴───────────────────────────┘
//!                                   has compared with each awaited member, or given it up
//! ```
//!
//! Each shard compares by itself, in `cluster/doubts.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use session::{Incarnation, Time};

use crate::cluster::TrustChange;
use crate::limits::NEIGHBOURS_PER_SIDE;
use crate::liveness::{HEARTBEAT_LATE_MS, Liveness};
use crate::member_list::PeerNeed;

#[derive(Debug, Default)]
pub(super) struct Trust {
    /// The processes of the other members.
    pub(super) peers: BTreeSet<Incarnation>,
    /// `None` unless this process has clients without tokens.
    need: Option<PeerNeed>,
    is_withdrawn: bool,
    /// See [`TrustChange::Contact`].
    contact: Option<Time>,
    /// True once a silence is noticed, until it ends.
    is_silence: bool,
    changes: VecDeque<TrustChange>,
}

// Rule catch-up-after-silence (N7).
impl Trust {
    pub(super) const fn need(&self) -> Option<&PeerNeed> {
        self.need.as_ref()
    }

    pub(super) fn set_need(&mut self, need: PeerNeed) {
        self.need = Some(need.clone());
        self.changes.push_back(TrustChange::Need(need));
    }

    pub(super) fn set_withdrawn(&mut self, is_withdrawn: bool) {
        if std::mem::replace(&mut self.is_withdrawn, is_withdrawn) != is_withdrawn {
            self.changes.push_back(TrustChange::Withdrawn(is_withdrawn));
        }
    }

    /// The process has yet to hear the members of its new cluster. Each shard knows that by its join.
    pub(super) const fn handle_join(&mut self) {
        (self.contact, self.is_silence) = (None, false);
    }

    /// A pause does not count as the silence of a member.
    pub(super) fn notice_time(&mut self, liveness: &Liveness, pause_ms: Option<u64>, now: Time) {
        self.changes.extend(pause_ms.map(TrustChange::Resumed));
        if !self.is_silence && self.contact.is_some() && !self.has_contact(now) {
            self.is_silence = true;
            let heard = if pause_ms.is_some() { now } else { now.minus(HEARTBEAT_LATE_MS) };
            let peers = self.answering_peers(liveness);
            self.changes.push_back(TrustChange::SilenceBegan { peers, heard });
        }
    }

    /// Call it when a peer was heard, or the links, the peers or the need for them have changed.
    pub(super) fn review(
        &mut self,
        liveness: &Liveness,
        heartbeat_of: Option<Incarnation>,
        now: Time,
    ) {
        // If too few peers are reachable, the silence has no beginning.
        let never = self.contact.and(Some(Time(0))).filter(|_| !self.peers.is_empty());
        self.set_contact(self.last_contact(liveness).or(never));
        if self.is_silence && self.has_contact(now) {
            self.is_silence = false;
            let peers = self.answering_peers(liveness);
            self.changes.push_back(TrustChange::SilenceEnded { peers, heartbeat_of });
        }
        self.notice_time(liveness, None, now);
    }

    pub(super) fn poll_change(&mut self) -> Option<TrustChange> {
        self.changes.pop_front()
    }

    fn answering_peers(&self, liveness: &Liveness) -> Vec<Incarnation> {
        liveness.answering().filter(|process| self.peers.contains(process)).collect()
    }

    fn has_contact(&self, now: Time) -> bool {
        self.contact.is_some_and(|heard| now.since(heard) <= HEARTBEAT_LATE_MS)
    }

    fn set_contact(&mut self, contact: Option<Time>) {
        self.is_silence &= contact.is_some();
        if std::mem::replace(&mut self.contact, contact) != contact {
            self.changes.push_back(TrustChange::Contact(contact));
        }
    }

    /// The latest time since which one reachable peer has been heard, or those that this node needs.
    /// In a large cluster only the neighbours send heartbeats, so they stand for all peers.
    fn last_contact(&self, liveness: &Liveness) -> Option<Time> {
        let signs = liveness.last_signs().filter(|(process, _)| self.peers.contains(process));
        let Some(need) = self.need.as_ref().filter(|need| !need.is_empty()) else {
            return signs.map(|(_, heard)| heard).max();
        };
        let signs: BTreeMap<Incarnation, Time> = signs.collect();
        let peers = self.peers.len();
        need.met_since(|peer| signs.get(&peer).copied(), peers.min(2 * NEIGHBOURS_PER_SIDE), peers)
    }
}
