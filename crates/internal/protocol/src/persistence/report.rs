//! What nodes tell each other about their logs.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use session::Time;

use super::Processes;

/// What sessions that may yet return from a log mean for a session that no member has. Each level
/// includes the one before.
// Rule unrestored-is-not-absent (J7).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Unrestored {
    /// No session can return.
    #[default]
    Nothing,
    /// Its logout leaves a tombstone.
    Possible,
    /// A client with its token gets "unavailable".
    Awaited,
    /// So does a client without a token: the cluster lacks the sessions from before its stop.
    Needed,
}

/// Part of the status of a node that has a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogReport {
    /// What this node asks of all nodes.
    pub unrestored: Unrestored,
    /// The time of its latest stop whose sessions it restores, or may be about to.
    pub restoring: Option<Time>,
    /// Sessions that it has set aside, unless the cluster has gone on without a loss.
    pub sessions: u64,
    /// The processes whose logs it lacks.
    pub missing: Processes,
    /// Until when it waits for them, in cluster time; `None` unless it waits, as a member.
    pub waits_until: Option<Time>,
    /// Identifies the views of its stops in which each logout was on the disks of two members.
    pub redundant_views: BTreeSet<u64>,
    /// True once it has served while no sessions were [needed](Unrestored::Needed).
    pub is_established: bool,
    /// True if each logout that it confirms is on another node too.
    pub has_copies: bool,
    /// False while its disk fails.
    pub is_written: bool,
}

impl LogReport {
    /// True if a starting node should keep its requests waiting: the sessions are about to return.
    #[must_use]
    pub fn holds_requests(&self) -> bool {
        self.unrestored == Unrestored::Needed && self.restoring.is_some()
    }
}
