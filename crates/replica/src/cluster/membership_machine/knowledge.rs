//! Everything that this node has heard, and what follows from it directly. The parts that decide
//! only read it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use membership::{RaftGroup, RaftId, RaftNode, SnapshotVersion};
use protocol::clusters::ReachedNode;
use protocol::wire::{WIRE_VERSION, WIRE_VERSION_MIN};
use protocol::{Member, MemberName, Rule, Rules};
use session::Incarnation;

use super::inputs::{Connection, LocalNode, LocalVoter, Observation, Stage};
use super::known_cluster::{KnownCluster, is_plausible};
use super::member_record::MemberRecord;
use super::missing_nodes::MissingNodes;
use super::peer_statuses::{PeerStatus, PeerStatuses};
use super::seeds::Seeds;
use super::shard_view::ShardView;
use super::suspected_members::SuspectedMembers;
use crate::config::{ClusterSection, WithoutMajority};

pub(super) struct Knowledge {
    pub(super) local: LocalNode,
    pub(super) config: ClusterSection,
    pub(super) record: MemberRecord,
    pub(super) stage: Stage,
    pub(super) observed: Observation,
    pub(super) voter: Option<LocalVoter>,
    pub(super) seeds: Seeds,
    pub(super) missing: MissingNodes,
    pub(super) peers: PeerStatuses,
    pub(super) suspected: SuspectedMembers,
    pub(super) cluster: KnownCluster,
    pub(super) shard_view: ShardView,
}

/// Where a proposal goes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// To the voter of this node, which leads.
    OwnVoter,
    /// To these voters of the group, in turn.
    Voters(RaftGroup, BTreeMap<RaftId, RaftNode>),
}

impl Knowledge {
    pub(super) fn new(local: LocalNode, config: ClusterSection, record: MemberRecord) -> Self {
        Self {
            seeds: Seeds::new(&local.name, &config.seeds, &record.released_peers),
            local,
            config,
            record,
            stage: Stage::Serving,
            observed: Observation::default(),
            voter: None,
            missing: MissingNodes::default(),
            peers: PeerStatuses::default(),
            suspected: SuspectedMembers::default(),
            cluster: KnownCluster::default(),
            shard_view: ShardView::default(),
        }
    }

    pub(super) const fn now(&self) -> Duration {
        self.observed.now
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stage > Stage::Serving
    }

    /// True if the shards run as a member.
    pub(super) const fn is_member(&self) -> bool {
        self.shard_view.incarnation().is_some()
    }

    /// The incarnation under which the known view lists this process.
    pub(super) fn listed_incarnation(&self) -> Option<Incarnation> {
        self.own_entry()?.incarnation
    }

    /// The same, if the process must not use it. A generation may continue an old view, with an
    /// incarnation that the process has given up; or a forged one, with a wrong entry.
    // Rule no-incarnation-reuse (G6).
    pub(super) fn retired_incarnation(&self) -> Option<Incarnation> {
        let own = self.own_entry()?;
        let is_usable = self.shard_view.is_usable(own, &self.local.address, self.is_stopping());
        own.incarnation.filter(|_| !is_usable && !Rules::default().off(Rule::IncarnationGivenUp))
    }

    fn own_entry(&self) -> Option<&Member> {
        self.cluster.entry_of(&self.local.name, self.local.start)
    }

    /// True if this process is a member of the known view, and speaks its wire version.
    pub(super) fn can_continue_view(&self) -> bool {
        let versions = WIRE_VERSION_MIN..=WIRE_VERSION;
        self.listed_incarnation().is_some()
            && self.retired_incarnation().is_none()
            && self.cluster.view().is_some_and(|view| versions.contains(&view.protocol))
    }

    pub(super) fn leads(&self) -> bool {
        self.voter.as_ref().and_then(LocalVoter::as_leader).is_some()
    }

    /// The leader of this node's group, if it is this node or in reach. The local Raft log may name
    /// a stale one: a voter that has lost its vote hears of no later leader.
    pub(super) fn leader(&self) -> Option<&MemberName> {
        if self.leads() {
            return Some(&self.local.name);
        }
        self.peers.leaders(self.cluster.group()?).next()
    }

    pub(super) fn has_leader(&self) -> bool {
        self.leader().is_some()
    }

    /// To the voter that says that it leads, or else to all others. `None` if there are none: a
    /// founder is the only voter, and leads in a moment.
    pub(super) fn route(&self) -> Option<Route> {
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

    pub(super) fn is_plausible(&self, version: SnapshotVersion) -> bool {
        is_plausible(version, self.observed.session_time)
    }

    /// The connected nodes that send their status. While there is a leader, distant members send
    /// it rarely; they count unless they are suspected.
    pub(super) fn reached_nodes(&self) -> BTreeMap<MemberName, ReachedNode> {
        let has_leader = self.has_leader();
        let reached = |(name, connection): (&MemberName, &Connection)| {
            let peer = self.peers.get(name)?;
            let entry = self.cluster.entry_of(name, connection.start);
            let is_trusted = entry.is_some_and(|member| self.suspected.answers(member));
            let node = ReachedNode {
                generation: peer.generation(),
                leads: peer.leads(),
                has_leader: peer.details.is_some_and(|details| details.has_leader),
                is_member: is_trusted && peer.details.is_none_or(|details| details.is_member),
                // It would wait for the log of this node, which takes part in no such restore.
                takes_part: peer.details.is_some()
                    && self.peers.released_log(name).is_none_or(|log| !log.waits()),
            };
            (!peer.is_silent || has_leader && is_trusted).then(|| (name.clone(), node))
        };
        self.observed.connections.iter().filter_map(reached).collect()
    }

    pub(super) fn needs_majority(&self) -> bool {
        self.config.without_majority == WithoutMajority::Refuse
    }

    /// True if the nodes in reach are a majority of this node's last cluster, or else all that are
    /// expected. False unless the cluster needs a majority.
    pub(super) fn has_founding_majority(&self) -> bool {
        if !self.needs_majority() {
            return false;
        }
        let mut names: BTreeSet<MemberName> = self.reached_nodes().into_keys().collect();
        names.insert(self.local.name.clone());
        self.record.is_majority(&names, self.config.expect)
    }

    /// The wire version for a new cluster with the nodes in reach.
    pub(super) fn founding_version(&self) -> u8 {
        let version_of = |name| self.peers.details(&name).map(|it| it.founding_version);
        let names = self.reached_nodes().into_keys();
        let versions = names.map(|name| version_of(name).unwrap_or(WIRE_VERSION_MIN));
        versions.fold(self.record.founding_version(), u8::min).max(WIRE_VERSION_MIN)
    }
}
