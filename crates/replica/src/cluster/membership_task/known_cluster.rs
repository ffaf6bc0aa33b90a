//! The latest snapshot of the cluster that this node trusts: its view, its Raft group, its voters.

use std::collections::BTreeSet;
use std::time::Duration;

use membership::trust::{ReachableNode, SnapshotTrust};
use membership::{ClusterSnapshot, MembershipMessage, NodeStatus, RaftGroup, SnapshotVersion};
use protocol::{MemberName, View};
use tokio::time::Instant;
use transport::NodeName;

use super::MembershipTask;
use crate::cluster::peers::member_name;

/// Delay between two requests for a snapshot.
const REQUEST_INTERVAL: Duration = Duration::from_millis(200);

/// Time for a new process to start its voter, which reads the voters from the Raft log.
const START_GRACE: Duration = Duration::from_secs(5);

/// A node that is cut off from its voters still trusts only them for this many ticks: 10 s, time to
/// connect and to recover from an overload. Ticks do not pass while this process is paused.
const CUT_OFF_TICKS_MAX: u32 = 100;

#[derive(Default)]
pub(super) struct KnownCluster {
    snapshot: Option<ClusterSnapshot>,
    /// When a newer snapshot was last requested from a peer.
    requested: Option<Instant>,
    is_founded: bool,
    /// Consecutive ticks at which this node was cut off from its voters.
    cut_off_ticks: u32,
}

impl KnownCluster {
    pub(super) const fn snapshot(&self) -> Option<&ClusterSnapshot> {
        self.snapshot.as_ref()
    }

    pub(super) fn view(&self) -> Option<&View> {
        self.snapshot.as_ref().map(|snapshot| &snapshot.view)
    }

    pub(super) fn group(&self) -> Option<RaftGroup> {
        self.snapshot.as_ref().map(|snapshot| snapshot.group)
    }

    pub(super) fn version(&self) -> Option<SnapshotVersion> {
        self.snapshot.as_ref().map(ClusterSnapshot::version)
    }

    /// True once the founding voters have joined. It stays true when members leave later.
    pub(super) const fn is_founded(&self) -> bool {
        self.is_founded
    }

    /// Adopts a snapshot; false if it is malformed, not newer, or from another cluster.
    fn replace(&mut self, new: ClusterSnapshot, own_group: Option<RaftGroup>) -> bool {
        let is_foreign =
            |group: RaftGroup| group != new.group && group.generation >= new.group.generation;
        if !new.is_well_formed()
            || self.version() >= Some(new.version())
            || own_group.is_some_and(is_foreign)
            || self.group().is_some_and(is_foreign)
        {
            return false;
        }
        self.requested = None;
        self.is_founded |= is_founded(&new);
        self.snapshot = Some(new);
        true
    }
}

/// While a cluster is founded, its voters join one after another. Until all have joined, the first
/// members must not replace the others as voters.
fn is_founded(snapshot: &ClusterSnapshot) -> bool {
    // The first entry of the log names the founding voters.
    snapshot.voters_index > 0 || snapshot.view.members.len() >= snapshot.voters.len()
}

impl MembershipTask {
    /// Requests a newer snapshot from a trusted peer. It asks the peer whose status arrived last,
    /// so that one peer cannot keep this node from asking others.
    pub(super) fn request_newer_snapshot(&mut self) {
        let now = Instant::now();
        let is_requested =
            self.known.requested.is_some_and(|at| now.duration_since(at) < REQUEST_INTERVAL);
        let offers = self.peers.newer_snapshots(self.known.version());
        if is_requested || offers.is_empty() {
            return;
        }
        let Some(trust) = self.trust() else { return };
        let trusted = offers.into_iter().filter(|(name, group)| trust.accepts(name, *group));
        let mut peers = trusted.filter_map(|(name, _)| name.0.parse().ok());
        if peers.any(|peer| self.driver.send_message(&peer, &MembershipMessage::SnapshotRequest)) {
            self.known.requested = Some(now);
        }
    }

    /// Measures how long this node is cut off from its voters. While a peer has a newer snapshot,
    /// also probes them: in a large cluster, most of them send this node no heartbeats.
    pub(super) fn watch_voters(&mut self) {
        let is_cut_off = self.trust().is_none_or(|trust| trust.is_cut_off());
        let ticks = &mut self.known.cut_off_ticks;
        *ticks = if is_cut_off { ticks.saturating_add(1) } else { 0 };
        if let Some(known) = self.known.snapshot()
            && !self.peers.newer_snapshots(Some(known.version())).is_empty()
        {
            let voters = known.view.members.iter().filter(|member| known.is_voter(&member.name));
            self.driver.probe(&voters.filter_map(|voter| voter.incarnation).collect());
        }
    }

    pub(super) fn handle_snapshot(&mut self, peer: &NodeName, snapshot: ClusterSnapshot) {
        if self.known.version() >= Some(snapshot.version()) {
            return;
        }
        if self.trust().is_some_and(|trust| trust.accepts(&member_name(peer), snapshot.group)) {
            self.adopt_snapshot(snapshot);
        } else {
            self.driver.meters.cluster_snapshots_refused.count();
        }
    }

    /// Passes a snapshot to all parts, if it is newer than the known one.
    pub(super) fn adopt_snapshot(&mut self, snapshot: ClusterSnapshot) {
        let now_ms = self.now_ms();
        if !self.known.replace(snapshot, self.raft.group()) {
            return;
        }
        let Some(snapshot) = self.known.snapshot() else { return };
        self.suspected.handle_view(&snapshot.view, now_ms);
        self.discovery.handle_view(&snapshot.view, &snapshot.voters);
        self.driver.handle_view(&snapshot.view);
        if self.driver.is_member() {
            self.joining.note_member();
        }
    }

    /// The facts that decide whose snapshots this node accepts. `None` while a restarted node has
    /// yet to read its voters from the Raft log.
    // Rule voters-decide (V14).
    fn trust(&self) -> Option<SnapshotTrust<'_>> {
        let voter = self.raft.voter();
        if self.started.elapsed() < START_GRACE && voter.is_none() && self.raft.group().is_some() {
            return None;
        }
        let node = |status: &NodeStatus, leads| ReachableNode {
            raft_id: status.directory.as_ref().map(|(raft_id, _)| *raft_id),
            group: status.seen.map(|version| version.group),
            leads,
        };
        let (now, answering) = (Instant::now(), self.answering_peers());
        let peers = self.peers.iter();
        let peers = peers.filter(|(name, peer)| answering.contains(name) || !peer.is_silent(now));
        let peers = peers.map(|(name, peer)| (name.clone(), node(&peer.status, peer.leads())));
        let (local, status) = (self.local.member_name(), self.own_status());
        Some(SnapshotTrust {
            reachable: peers.chain([(local.clone(), node(&status, status.leads))]).collect(),
            local,
            known: self.known.snapshot(),
            logged: voter.and_then(|voter| voter.logged_voters()),
            is_cut_off_for_long: self.known.cut_off_ticks >= CUT_OFF_TICKS_MAX,
        })
    }

    /// Connected peers that the failure detector does not suspect. It works even while this task is
    /// too busy to read their statuses.
    fn answering_peers(&self) -> BTreeSet<MemberName> {
        let unreachable = self.driver.unreachable_members();
        let answers = |peer: &&NodeName| {
            self.driver.peers.incarnation_of(peer).is_none_or(|it| !unreachable.contains(&it))
        };
        self.driver.connected_peers().iter().filter(answers).map(member_name).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use membership::{RaftId, RaftNode};
    use protocol::{Copies, Member};

    use super::*;

    #[test]
    fn a_cluster_is_founded_once_its_members_are_as_many_as_its_voters() {
        let raft_node = |name: &str| RaftNode { name: name.into(), zone: "".into() };
        let voters: BTreeMap<_, _> =
            (1..).map(RaftId).zip(["n1", "n2", "n3"].map(raft_node)).collect();
        let is_founded = |members: &[&str], voters_index| {
            let members =
                members.iter().map(|name| Member::without_process((*name).into())).collect();
            let view = View { members, ..View::fixed([], Copies::All) };
            let group = RaftGroup { generation: 1, founder: RaftId(1) };
            is_founded(&ClusterSnapshot { group, view, voters: voters.clone(), voters_index })
        };
        assert!(!is_founded(&["n2"], 0));
        assert!(!is_founded(&["n2", "n4"], 0));
        assert!(is_founded(&["n2", "n3", "n4"], 0));
        assert!(is_founded(&["n2"], 5), "the voters have changed since");
    }
}
