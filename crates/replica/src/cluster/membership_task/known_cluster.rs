//! The latest snapshot of the cluster that this node trusts: its view, its Raft group, its voters.

use std::collections::BTreeSet;
use std::time::Duration;

use membership::{
    ClusterSnapshot, MembershipMessage, RaftGroup, SnapshotVersion, VoterReachability,
};
use protocol::{MemberName, View};
use tokio::time::Instant;
use transport::NodeName;

use super::MembershipTask;
use crate::cluster::peers::member_name;

/// Delay between two requests for a snapshot.
const REQUEST_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct KnownCluster {
    snapshot: Option<ClusterSnapshot>,
    /// When a newer snapshot was last requested from a peer.
    requested: Option<Instant>,
    is_founded: bool,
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
    /// Requests the snapshot of a peer that knows a newer one, if this node would trust it.
    pub(super) fn request_newer_snapshot(&mut self, peer: &NodeName, version: SnapshotVersion) {
        let now = Instant::now();
        let is_requested =
            self.known.requested.is_some_and(|at| now.duration_since(at) < REQUEST_INTERVAL);
        if self.known.version() < Some(version)
            && !is_requested
            && self.trusts(peer, version.group)
            && self.driver.send_message(peer, &MembershipMessage::SnapshotRequest)
        {
            self.known.requested = Some(now);
        }
    }

    pub(super) fn handle_snapshot(&mut self, peer: &NodeName, snapshot: ClusterSnapshot) {
        if self.known.version() >= Some(snapshot.version()) {
            return;
        }
        if self.trusts(peer, snapshot.group) {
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

    /// True if this node accepts a snapshot of `group` from that peer.
    // Rule voters-decide (V14).
    fn trusts(&self, peer: &NodeName, group: RaftGroup) -> bool {
        let Some(known) = self.known.snapshot() else { return true };
        known.accepts_snapshot(&member_name(peer), group, self.contact(known))
    }

    /// True if this node acts on a report that the node `name` belongs to `group`. A later
    /// generation means that the Raft directory of this node is outdated. A sole voter always leads
    /// its own group and contacts no other voter, so it must accept such a report from any member
    /// it knows.
    // Rule voters-decide (V14).
    pub(super) fn trusts_group_of(&self, name: &MemberName, group: Option<RaftGroup>) -> bool {
        let (Some(group), Some(known), true) =
            (group, self.known.snapshot(), self.raft.has_voter())
        else {
            return true;
        };
        if Some(group) == self.raft.group() {
            return true;
        }
        let mut contact = self.contact(known);
        if contact == VoterReachability::Leader && known.voters.len() == 1 {
            contact = VoterReachability::Quorum;
        }
        known.accepts_snapshot(name, group, contact)
    }

    /// Whether this node reaches the leader, a majority of the voters, or neither.
    fn contact(&self, known: &ClusterSnapshot) -> VoterReachability {
        let own = self.local.member_name();
        let leads = |name: &MemberName| {
            let peer = self.peers.get(name).filter(|peer| peer.leads());
            let version = peer.and_then(|peer| peer.status.seen);
            (*name == own && self.raft.leads())
                || version.is_some_and(|version| version.group == known.group)
        };
        let connected: BTreeSet<MemberName> =
            self.driver.connected_peers().iter().map(member_name).collect();
        known.reachability(leads, |name| *name == own || connected.contains(name))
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
