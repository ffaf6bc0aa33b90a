//! What the machine knows of Raft, as plain data. The crate `membership` runs Raft itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use protocol::{CommandError, MemberName, Zone};
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use crate::message::SnapshotVersion;

/// Random id of one voter. A process has a new one in each group, so it never votes twice.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RaftId(pub u64);

impl fmt::Debug for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Display for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl From<u64> for RaftId {
    fn from(id: u64) -> Self {
        Self(id)
    }
}

/// The node behind a Raft id.
// The test suite of openraft requires a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftNode {
    /// Name of the node, used to reach it.
    pub name: MemberName,
    /// Failure zone.
    pub zone: Zone,
}

/// A Raft group. Messages of other groups are rejected, so neither another cluster of the same name
/// nor a remnant of an earlier generation can interfere.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RaftGroup {
    /// Cluster generation in which it was founded.
    pub generation: u64,
    /// Raft id of the founder.
    pub founder: RaftId,
}

/// The voter of this node. It only listens until the leader gives it a vote.
#[derive(Clone, Debug)]
pub struct LocalVoter {
    /// The group in which it runs.
    pub group: RaftGroup,
    /// What it says about itself.
    pub status: VoterStatus,
    /// The version of the snapshot that its Raft log yields.
    pub version: Option<SnapshotVersion>,
}

impl LocalVoter {
    /// The Raft status, if this voter leads.
    pub(crate) fn as_leader(&self) -> Option<&RaftStatus> {
        self.status.raft.as_ref().filter(|raft| is_leading(raft))
    }
}

/// Status of a voter, for operators and for the choice of voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterStatus {
    /// Raft id of this voter.
    pub raft_id: RaftId,
    /// Status of Raft; `None` while it is not running.
    pub raft: Option<RaftStatus>,
    /// Why Raft has stopped. It does not start again; start a new voter.
    pub problem: Option<SmolStr>,
}

/// Status of the Raft instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    /// The leader, if this voter knows one.
    pub leader: Option<RaftId>,
    /// True if this voter leads and has a quorum.
    pub is_leader: bool,
    /// Current term.
    pub term: u64,
    /// Index of the last applied entry.
    pub applied: Option<u64>,
    /// True while the voters are in a joint configuration.
    pub is_joint: bool,
    /// The voters.
    pub voters: BTreeMap<RaftId, RaftNode>,
    /// The learners.
    pub learners: BTreeMap<RaftId, RaftNode>,
    /// For a leader: nodes whose log is nearly complete.
    pub caught_up: BTreeSet<RaftId>,
    /// For a leader: other nodes that have not confirmed the last entry.
    pub lagging: BTreeSet<RaftId>,
}

/// The authenticated sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestSender {
    /// Node name in its certificate.
    pub name: MemberName,
    /// Start number of its process, or why that process cannot join now.
    pub process: Result<u64, AccessDenied>,
}

/// Why a voter denies a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AccessDenied {
    /// A node that does not vote asked for a change to another node. Ask a voter.
    #[error("a node that does not vote can only change its own membership; ask a voter")]
    NotAVoter,
    /// The node was removed repeatedly and may join again later (rule D6).
    #[error("this node was removed repeatedly; wait before it joins again")]
    Quarantined,
}

/// Why a proposal failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// It changed nothing. `why` says what to do instead.
    #[error("refused: {why}")]
    Refused {
        /// The log index at which that was decided.
        index: u64,
        /// The reason.
        why: CommandError,
    },
    /// It was not proposed: there is no leader, or the leader cannot be reached. Try again.
    #[error("there is no leader; nothing was changed. Try again")]
    NoLeader,
    /// It was proposed with unknown outcome and may still be committed. Check the view or propose
    /// it again; repeated commands are recognised.
    #[error("the leader did not answer in time; the change may still be made. Check the members")]
    Unknown,
    /// The leader denied it to this node. [`AccessDenied`] says what to do instead.
    #[error("not allowed: {0}")]
    Denied(AccessDenied),
}

/// True if a voter leads. A leader that has given its vote away only finishes that change: if it
/// added itself as a learner, it would never step down.
fn is_leading(raft: &RaftStatus) -> bool {
    let votes = raft.leader.is_some_and(|leader| raft.voters.contains_key(&leader));
    raft.is_leader && votes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_leads_only_while_it_votes() {
        let status = |is_leader, leader| RaftStatus {
            leader: Some(RaftId(leader)),
            is_leader,
            term: 1,
            applied: None,
            is_joint: false,
            voters: [(RaftId(0), RaftNode::default())].into(),
            learners: BTreeMap::new(),
            caught_up: [].into(),
            lagging: [].into(),
        };
        assert!(is_leading(&status(true, 0)));
        assert!(!is_leading(&status(false, 0)));
        assert!(!is_leading(&status(true, 9)));
    }
}
