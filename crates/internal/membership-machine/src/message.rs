//! Membership messages between nodes: status, cluster snapshots, and requests to voters with their
//! responses. Any message may be lost: the status is sent periodically, a snapshot is requested
//! again.

use std::collections::{BTreeMap, BTreeSet};

use protocol::limits::{ABSENT_MAX, LAYOUTS_MAX};
use protocol::persistence::{LogReport, ProcessList};
use protocol::wire::WIRE_VERSION_MIN;
use protocol::{Copies, Layout, Member, MemberName, View};
use serde::{Deserialize, Serialize};
use session::Incarnation;

use crate::raft::{RaftGroup, RaftId, RaftNode};

/// A message to one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipMessage {
    /// Not sent.
    Retired0(Retired),
    /// Asks for the latest cluster snapshot.
    SnapshotRequest,
    /// The latest cluster snapshot of the sender.
    ClusterSnapshot(Box<ClusterSnapshot>),
    /// A request to a voter: a Raft message or a proposal.
    Request {
        /// Request number, chosen by the sender.
        number: u64,
        /// Encoded request.
        request: Vec<u8>,
    },
    /// The response to a request.
    Response {
        /// Number of the request.
        number: u64,
        /// Encoded response.
        answer: Vec<u8>,
    },
    /// Not sent.
    Retired5(Retired),
    /// Not sent.
    Retired6(Retired),
    /// Status of the sender.
    Status(Box<NodeStatus>),
    /// The processes that the sender's log knows, for a member that has reported a log.
    ProcessList(Box<ProcessList>),
}

/// Keeps the number of a variant that is no longer sent, because the encoding numbers variants by
/// their position. It has no value, so such a variant cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Retired {}

/// Status of a node. Sent to every connected node when it changes, and periodically: often to the
/// nodes that watch this one, rarely to the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its Raft id and group; `None` if it cannot vote.
    pub voter: Option<(RaftId, VoterGroup)>,
    /// Version of its latest cluster snapshot.
    pub seen: Option<SnapshotVersion>,
    /// Members that do not answer this node.
    pub suspects: BTreeSet<Incarnation>,
    /// True if it is the Raft leader.
    pub leads: bool,
    /// The number of copies in its configuration.
    pub configured: Copies,
    /// The number of copies that all members last had in their configurations.
    pub last_unanimous: Option<Copies>,
    /// The latest wire version with which a cluster may be founded for it.
    pub founding_version: u8,
    /// Always true. This release does not read it, but the wire has it.
    pub agrees_to_founding: bool,
    /// True if it accepts its entry in its view, and so could continue that view.
    pub is_member: bool,
    /// True if it is a member of any cluster, or has kept sessions from one.
    pub may_hold_sessions: bool,
    /// Its `cluster.expect`, less the nodes that have left (rule G14); 0 if it does not tell.
    pub planned_size: usize,
    /// True once it is about to stop.
    pub is_stopping: bool,
    /// True for some time after it has founded a cluster although not all seeds had answered.
    pub has_founded_without_all_seeds: bool,
    /// True if it leads its group, or reaches the leader.
    pub has_leader: bool,
    /// The leaving members on which its requests still depend, and the other members that the cluster
    /// waits for because they keep their share (rule M4).
    pub needed: BTreeSet<Incarnation>,
    /// `None` if it has no log of sessions.
    pub log: Option<LogReport>,
}

/// A node that has just started with the default settings.
impl Default for NodeStatus {
    fn default() -> Self {
        Self {
            voter: None,
            seen: None,
            suspects: BTreeSet::new(),
            leads: false,
            configured: Copies::All,
            last_unanimous: None,
            founding_version: WIRE_VERSION_MIN,
            agrees_to_founding: true,
            is_member: false,
            may_hold_sessions: false,
            planned_size: 0,
            is_stopping: false,
            has_founded_without_all_seeds: false,
            has_leader: false,
            needed: BTreeSet::new(),
            log: None,
        }
    }
}

/// The Raft group of a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VoterGroup {
    /// Not sent.
    Retired0(Retired),
    /// The voter is in this group.
    Joined(RaftGroup),
}

/// Version of a cluster snapshot. Later snapshots compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SnapshotVersion {
    /// Raft group. A later generation replaces an earlier one.
    pub group: RaftGroup,
    /// Epoch of its view.
    pub epoch: u64,
    /// Index of the log entry that set the voters.
    pub voters_index: u64,
}

/// The members and voters of a cluster, as every node has to know them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSnapshot {
    /// The Raft group of its voters.
    pub group: RaftGroup,
    /// The members.
    pub view: View,
    /// The voters.
    pub voters: BTreeMap<RaftId, RaftNode>,
    /// Index of the log entry that set these voters.
    pub voters_index: u64,
}

impl ClusterSnapshot {
    /// Version of this snapshot.
    #[must_use]
    pub const fn version(&self) -> SnapshotVersion {
        SnapshotVersion {
            group: self.group,
            epoch: self.view.epoch,
            voters_index: self.voters_index,
        }
    }

    /// Whether this node is a voter.
    #[must_use]
    pub fn is_voter(&self, name: &MemberName) -> bool {
        self.voters.values().any(|raft_node| raft_node.name == *name)
    }

    /// Checks that the view is ordered and within its limits. No voter sends one that is not.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        let View { generation, epoch, members, layouts, losses, absent, protocol } = &self.view;
        let in_order = |members: &[Member]| {
            members.len() as u64 <= Incarnation::MEMBERS_MAX
                && members.is_sorted_by(|a, b| a.name < b.name)
                && members.iter().all(|member| {
                    member.incarnation.is_some_and(|incarnation| incarnation.0 <= *epoch)
                })
        };
        let fits = |layout: &Layout| layout.epoch <= *epoch && in_order(&layout.members);
        *generation > 0
            && *generation == self.group.generation
            && *protocol > 0
            && in_order(members)
            && layouts.len() <= LAYOUTS_MAX
            && layouts.is_sorted_by(|a, b| a.epoch < b.epoch)
            && layouts.iter().all(fits)
            && losses.values().all(|at| at <= epoch)
            && absent.len() <= ABSENT_MAX
            && absent.iter().all(|member| member.incarnation.0 <= *epoch)
            && !self.voters.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use protocol::MembershipCommand;

    use super::*;
    use crate::tests::node::{after, cluster};

    /// Two members, one of which is leaving.
    fn cluster_snapshot() -> ClusterSnapshot {
        let stable = cluster(1, &["a", "b"]);
        let incarnation = stable.view.members[1].incarnation.unwrap();
        after(&stable, &MembershipCommand::Drain { incarnation })
    }

    #[test]
    fn an_unordered_cluster_snapshot_is_malformed() {
        assert!(cluster_snapshot().is_well_formed());
        let corruptions: [fn(&mut ClusterSnapshot); 8] = [
            |snapshot| snapshot.view.generation = 0,
            |snapshot| snapshot.view.members.reverse(),
            |snapshot| snapshot.view.members.push(snapshot.view.members[1].clone()),
            |snapshot| snapshot.view.members[0].incarnation = None,
            |snapshot| snapshot.view.members[0].incarnation = Some(Incarnation(99)),
            |snapshot| snapshot.view.layouts.reverse(),
            |snapshot| snapshot.view.layouts[0].epoch = 99,
            |snapshot| snapshot.voters.clear(),
        ];
        for (number, corrupt) in corruptions.iter().enumerate() {
            let mut cluster_snapshot = cluster_snapshot();
            assert_eq!(cluster_snapshot.view.layouts.len(), 2);
            corrupt(&mut cluster_snapshot);
            assert!(!cluster_snapshot.is_well_formed(), "{number}");
        }
    }

    #[test]
    fn a_later_snapshot_has_a_greater_version() {
        let seen = cluster_snapshot().version();
        assert!(SnapshotVersion { epoch: 99, voters_index: 0, ..seen } > seen);
        assert!(SnapshotVersion { voters_index: 2, ..seen } > seen);
        let recovered = RaftGroup { generation: 2, founder: RaftId(1) };
        assert!(SnapshotVersion { group: recovered, epoch: 0, voters_index: 0 } > seen);
    }
}
