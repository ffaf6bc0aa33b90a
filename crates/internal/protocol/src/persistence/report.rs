//! What nodes tell each other about their logs. The [parent module](super) explains the terms.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use session::Time;

use super::Processes;

/// How nodes treat a session that no member has, but that may yet return from a log. Each level
/// includes the one before.
// Rule unrestored-is-not-absent (J7).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Unrestored {
    /// No session can return.
    #[default]
    Nothing,
    /// A logout of such a session leaves a tombstone, so that no restore brings the session back.
    Possible,
    /// A client with a version token for the session gets "unavailable".
    Awaited,
    /// So does a client without a token: the cluster lacks the sessions of a whole `Stop`.
    Needed,
}

/// Part of the status of a node that has a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogReport {
    /// The level that this node asks for. All nodes apply the highest level in reach.
    pub unrestored: Unrestored,
    /// The latest `Stop::served` of the stops that this node restores, or may be about to restore.
    pub restoring: Option<Time>,
    /// How many sessions this node has set aside. Superseded stops do not count.
    pub sessions: u64,
    /// The missing processes, and the expected ones until `waits_until`. Superseded stops do not
    /// count.
    pub missing: Processes,
    /// Until when requests get "unavailable" because of `missing`, in cluster time. `None` before
    /// this node is a member, and after the wait.
    pub waits_until: Option<Time>,
    /// The `Stop::redundant_view` of each stop that has one.
    pub redundant_views: BTreeSet<u64>,
    /// True once this node has served while no sessions were [needed](Unrestored::Needed).
    pub is_established: bool,
    /// True if each logout that this node confirms is on another node too.
    pub has_copies: bool,
    /// False while the disk of this node fails.
    pub is_written: bool,
}

impl LogReport {
    /// True if a starting node should keep its requests waiting: the sessions are about to return.
    #[must_use]
    pub fn holds_requests(&self) -> bool {
        self.unrestored == Unrestored::Needed && self.restoring.is_some()
    }
}
