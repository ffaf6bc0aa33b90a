//! What the machine is told about its own process, as plain data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use membership::{RaftGroup, RaftStatus, SnapshotVersion, VoterStatus};
use protocol::persistence::ListId;
use protocol::{MemberName, MemoryUse, Zone};
use session::{Incarnation, Time};

use crate::config::ReplicationSection;

/// The time between two ticks.
pub(crate) const TICK: Duration = Duration::from_millis(100);

/// This node, as it introduces itself to the cluster.
#[derive(Clone, Debug)]
pub(crate) struct LocalNode {
    pub(crate) name: MemberName,
    /// Where the others reach it.
    pub(crate) address: String,
    pub(crate) zone: Zone,
    /// Random number of this start of the process.
    pub(crate) start: u64,
    pub(crate) replication: ReplicationSection,
    /// True if it has started with a log that its keys do not open.
    pub(crate) has_foreign_log: bool,
}

/// How far the application has asked this process to go towards its stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Serving,
    /// It hands over its sessions, and still serves them.
    Draining,
    /// It serves no more, and may leave the cluster.
    Leaving,
}

/// The times and the connections at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observation {
    /// The time since the machine was made. It measures all waits.
    pub(crate) now: Duration,
    /// The time by which sessions expire. It limits the indexes of Raft logs.
    pub(crate) session_time: Time,
    pub(crate) connections: BTreeMap<MemberName, Connection>,
    pub(crate) memory: MemoryUse,
    /// True if a connected node has another `cluster.voters`.
    pub(crate) are_voters_disputed: bool,
}

/// The connection with a process of another node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connection {
    /// The start number of that process.
    pub(crate) start: u64,
    /// The latest wire version that both ends support.
    pub(crate) version: u8,
    /// True if the view of the shards lists that process.
    pub(crate) is_member: bool,
    pub(crate) exchanges_heartbeats: bool,
    /// `None` for a release before wire version 7.
    pub(crate) memory: Option<MemoryUse>,
}

/// The voter of this node. It only listens until the leader gives it a vote.
#[derive(Clone, Debug)]
pub(crate) struct LocalVoter {
    pub(crate) group: RaftGroup,
    pub(crate) status: VoterStatus,
    /// The version of the snapshot that its Raft log yields.
    pub(crate) version: Option<SnapshotVersion>,
}

impl LocalVoter {
    /// The Raft status, if this voter leads.
    pub(super) fn as_leader(&self) -> Option<&RaftStatus> {
        self.status.raft.as_ref().filter(|raft| is_leading(raft))
    }
}

/// What the shards of this process hold and need.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShardStatus {
    /// The epochs of the layouts with which all shards have caught up.
    pub(crate) synced_epochs: Vec<u64>,
    /// The leaving members on which requests still depend.
    pub(crate) needed_leavers: BTreeSet<Incarnation>,
    /// True once no other member needs a session from this process. Read only when it is leaving.
    pub(crate) has_handed_over: bool,
    /// True if this process is not a member and holds sessions or ends that the others may lack.
    pub(crate) has_data_to_return: bool,
    /// The same without the ends.
    pub(crate) has_sessions_to_return: bool,
}

/// The state of this node's log of sessions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalLog {
    /// Identifies its list of processes; `None` unless the view is stable.
    pub(crate) list: Option<ListId>,
    /// True once it has noted that each logout is on the disks of two members.
    pub(crate) is_redundant: bool,
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// True if a voter leads and others have confirmed it. A leader that has given its vote away only
/// finishes that change: if it added itself as a learner, it would never step down.
fn is_leading(raft: &RaftStatus) -> bool {
    let votes = raft.leader.is_some_and(|leader| raft.voters.contains_key(&leader));
    raft.is_leader && votes && (raft.voters.len() == 1 || raft.quorum_ack_ms.is_some())
}

#[cfg(test)]
mod tests {
    use membership::{RaftId, RaftNode};

    use super::*;

    #[test]
    fn a_leader_leads_when_a_majority_has_answered() {
        let raft_node = RaftNode { name: "n".into(), zone: "".into() };
        let voters = |count| (0..count).map(|id| (RaftId(id), raft_node.clone())).collect();
        let status = |is_leader, count, quorum_ack_ms| RaftStatus {
            leader: Some(RaftId(0)),
            is_leader,
            term: 1,
            applied: None,
            quorum_ack_ms,
            is_joint: false,
            voters: voters(count),
            learners: BTreeMap::new(),
            caught_up: [].into(),
        };
        assert!(!is_leading(&status(true, 3, None)));
        assert!(is_leading(&status(true, 3, Some(0))));
        assert!(is_leading(&status(true, 1, None)));
        assert!(!is_leading(&status(false, 1, None)));
        assert!(!is_leading(&RaftStatus { leader: Some(RaftId(9)), ..status(true, 3, Some(0)) }));
    }
}
