//! Types that parameterise openraft.

use membership_machine::{RaftId, RaftNode};
use protocol::{CommandError, MembershipCommand, MembershipState};
use serde::{Deserialize, Serialize};

use crate::muting::RaftRuntime;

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
        AsyncRuntime = RaftRuntime,
);

pub(crate) type Entry = openraft::Entry<TypeConfig>;
pub(crate) type LogId = openraft::LogId<RaftId>;
pub(crate) type Vote = openraft::Vote<RaftId>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<RaftId, RaftNode>;
pub(crate) type Membership = openraft::StoredMembership<RaftId, RaftNode>;
pub(crate) type RaftStorageError = openraft::StorageError<RaftId>;
