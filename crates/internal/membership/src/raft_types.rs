//! Types that parameterise openraft, and the identities of voters.

use std::fmt;

use protocol::{CommandError, MemberName, MembershipCommand, MembershipState, Zone};
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftNode {
    /// Name of the node, used to reach it.
    pub name: MemberName,
    /// Failure zone.
    pub zone: Zone,
}

// openraft requires a default but uses it only in its own tests.
impl Default for RaftNode {
    fn default() -> Self {
        Self { name: MemberName(SmolStr::new_static("")), zone: Zone::default() }
    }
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

/// Result of applying a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandResult {
    /// Its log index, which also identifies what the command created.
    pub index: u64,
    /// Why the command changed nothing; `None` if it did, or for entries of Raft itself.
    pub refused: Option<CommandError>,
}

openraft::declare_raft_types!(
    /// Type configuration for openraft.
    pub TypeConfig:
        D = MembershipCommand,
        R = CommandResult,
        NodeId = RaftId,
        Node = RaftNode,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = MembershipState,
);

pub(crate) type Entry = openraft::Entry<TypeConfig>;
pub(crate) type LogId = openraft::LogId<RaftId>;
pub(crate) type Vote = openraft::Vote<RaftId>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<RaftId, RaftNode>;
pub(crate) type Membership = openraft::StoredMembership<RaftId, RaftNode>;
pub(crate) type RaftStorageError = openraft::StorageError<RaftId>;
