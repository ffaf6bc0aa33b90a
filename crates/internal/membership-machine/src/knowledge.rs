//! Everything that this node has heard, and what follows from it directly. The parts that decide
//! only read it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use protocol::wire::{WIRE_VERSION, WIRE_VERSION_MIN};
use protocol::{Member, MemberName, View};
use session::Incarnation;

use crate::census::PlannedSize;
use crate::clusters::ReachedNode;
use crate::inputs::{LocalNode, Observation, ObservedConnection, Settings, Stage};
use crate::kept_shares::KeptShares;
use crate::known_cluster::{KnownCluster, is_plausible};
use crate::message::SnapshotVersion;
use crate::missing_nodes::MissingNodes;
use crate::peer_statuses::{PeerStatus, PeerStatuses};
use crate::raft::{LocalVoter, RaftGroup, RaftId, RaftNode};
use crate::seeds::Seeds;
use crate::shard_view::ShardView;
use crate::suspected_members::SuspectedMembers;

pub(crate) struct Knowledge {
    pub(crate) local: LocalNode,
    pub(crate) settings: Settings,
    pub(crate) planned_size: PlannedSize,
    pub(crate) stage: Stage,
    pub(crate) observed: Observation,
    /// True if this node has a session log, and its disk works.
    pub(crate) writes_log: bool,
    pub(crate) voter: Option<LocalVoter>,
    pub(crate) seeds: Seeds,
    pub(crate) missing: MissingNodes,
    pub(crate) peers: PeerStatuses,
    pub(crate) suspected: SuspectedMembers,
    pub(crate) kept_shares: KeptShares,
    pub(crate) cluster: KnownCluster,
    pub(crate) shard_view: ShardView,
}

/// Where a proposal goes.
#[derive(Debug, PartialEq, Eq)]
pub enum Route {
    /// To the voter of this node, which leads.
    OwnVoter,
    /// To these voters of the group, in turn.
    Voters(RaftGroup, BTreeMap<RaftId, RaftNode>),
}

impl Knowledge {
    pub(crate) fn new(local: LocalNode, settings: Settings) -> Self {
        Self {
            seeds: Seeds::new(&local.name, &local.same_name_remedy, &settings.seeds),
            planned_size: PlannedSize::new(settings.expect),
            local,
            settings,
            stage: Stage::Serving,
            observed: Observation::default(),
            writes_log: false,
            voter: None,
            missing: MissingNodes::default(),
            peers: PeerStatuses::default(),
            suspected: SuspectedMembers::default(),
            kept_shares: KeptShares::default(),
            cluster: KnownCluster::default(),
            shard_view: ShardView::default(),
        }
    }

    pub(crate) const fn now(&self) -> Duration {
        self.observed.now
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stage > Stage::Serving
    }

    /// True if that member hands its sessions over, or keeps its share.
    pub(crate) fn is_departing(&self, member: &Member) -> bool {
        member.leaving || self.kept_shares.contains(member)
    }

    /// The suspected members, except those for which the cluster waits.
    // Rule keep-share-without-room (M4).
    pub(crate) fn removable_suspects(&self) -> BTreeSet<Incarnation> {
        self.suspected.get() - self.kept_shares.awaited()
    }

    /// True if the shards run as a member.
    pub(crate) const fn is_member(&self) -> bool {
        self.shard_view.incarnation().is_some()
    }

    /// The incarnation under which the known view lists this process.
    pub(crate) fn listed_incarnation(&self) -> Option<Incarnation> {
        self.own_entry()?.incarnation
    }

    /// The same, if the process must not use it. A generation may continue an old view, with an
    /// incarnation that the process has given up; or a forged one, with a wrong entry.
    // Rule no-incarnation-reuse (G6).
    pub(crate) fn retired_incarnation(&self) -> Option<Incarnation> {
        let own = self.own_entry()?;
        let is_usable = self.shard_view.is_usable(own, &self.local.address, self.is_stopping());
        own.incarnation.filter(|_| !is_usable)
    }

    fn own_entry(&self) -> Option<&Member> {
        self.cluster.entry_of(&self.local.name, self.local.start)
    }

    /// True if this process is a member of the known view, and speaks its wire version.
    pub(crate) fn can_continue_view(&self) -> bool {
        self.listed_incarnation().is_some()
            && self.retired_incarnation().is_none()
            && self.cluster.view().is_some_and(speaks_version_of)
    }

    pub(crate) fn leads(&self) -> bool {
        self.voter.as_ref().and_then(LocalVoter::as_leader).is_some()
    }

    /// The leader of this node's group, if it is this node or in reach. The local Raft log may name
    /// a stale one: a voter that has lost its vote hears of no later leader.
    pub(crate) fn leader(&self) -> Option<&MemberName> {
        if self.leads() {
            return Some(&self.local.name);
        }
        self.peers.leaders(self.cluster.group()?).next()
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.leader().is_some()
    }

    /// To the voter that says that it leads, or else to all others. `None` if there are none: a
    /// founder is the only voter, and leads in a moment.
    pub(crate) fn route(&self) -> Option<Route> {
        if self.leads() {
            return Some(Route::OwnVoter);
        }
        let snapshot = self.cluster.snapshot()?;
        let leads = |voter: &RaftNode| self.peers.get(&voter.name).is_some_and(PeerStatus::leads);
        let mut voters = snapshot.voters.clone();
        voters.retain(|_, voter| voter.name != self.local.name);
        if voters.values().any(leads) {
            voters.retain(|_, voter| leads(voter));
        }
        (!voters.is_empty()).then_some(Route::Voters(snapshot.group, voters))
    }

    pub(crate) fn is_plausible(&self, version: SnapshotVersion) -> bool {
        is_plausible(version, self.observed.session_time)
    }

    /// The connected nodes that send their status. While there is a leader, distant members send
    /// it rarely; they count unless they are suspected.
    pub(crate) fn reached_nodes(&self) -> BTreeMap<MemberName, ReachedNode> {
        let has_leader = self.has_leader();
        let reached = |(name, connection): (&MemberName, &ObservedConnection)| {
            let peer = self.peers.get(name)?;
            let entry = self.cluster.entry_of(name, connection.start);
            let is_trusted = entry.is_some_and(|member| self.suspected.answers(member));
            let node = ReachedNode {
                generation: peer.generation(),
                leads: peer.leads(),
                has_leader: peer.status.has_leader,
                is_member: is_trusted && peer.status.is_member,
            };
            (!peer.is_silent || has_leader && is_trusted).then(|| (name.clone(), node))
        };
        self.observed.connections.iter().filter_map(reached).collect()
    }

    /// True while the log of this node has another key, and may have sessions that have not expired.
    pub(crate) fn has_foreign_log(&self) -> bool {
        self.local.foreign_log_expires.is_some_and(|expires| self.observed.session_time < expires)
    }
}

/// True if this release can be a member of that view.
pub(crate) fn speaks_version_of(view: &View) -> bool {
    (WIRE_VERSION_MIN..=WIRE_VERSION).contains(&view.protocol)
}
