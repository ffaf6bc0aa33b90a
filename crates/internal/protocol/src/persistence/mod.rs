//! Sessions on disk, without the disk: what a log stores, which output waits for it, and which logs
//! are restored after a full stop.
//!
//! ```text
//!  Store ── take_changes ──► the driver appends and syncs ── handle_synced ──► Store
//!    │                                                                           │
//!    └── an end is not synced yet: its confirmation waits ◄──────────────────────┘
//! ```
//!
//! # Restore
//!
//! A log lacks the *ends* (logouts, for example) that other nodes confirmed after its last write.
//! If a restarted node simply served its sessions, it would undo those logouts. So a starting node
//! brings only its tombstones into the cluster, and sets its sessions aside in a file. [`OwnLog`]
//! decides when they return, by rules J4 to J10 of `docs/internals/protocol.md`.
//!
//! ## Terms
//!
//! A *process* is one run of a node, known by its random start number. A *stop* (`Stop`) is what a
//! new process notes about the previous one: its last view, when it last served, and how many
//! sessions it left. For a stop, each known process that is not a member now is one of these:
//!
//! - *Settled*: nobody waits for it. It has left in order, a new process has taken over or
//!   borrowed its log, or the members have [given that log up](OwnLog::give_up). Members tell each
//!   other in a [`ProcessList`].
//! - *Outlived*: it was removed before the stop, and no list has seen it after the stop. The stopped
//!   process already served without its ends, so the restore does not wait for them. If it had only
//!   just gone, it is also *expected*: its log may bring further sessions.
//! - *Missing*: any other, even one that joined after the stop. Only its log may have some end.
//!
//! ## Invariant
//!
//! The sessions of a stop reach the shards only while no process is missing, the view is *stable*
//! (no transition runs), and all members with a log have sent their lists in that view. The owners
//! then have the tombstones, which win the merge. The file stays until the sessions have *spread*
//! to their owners, or until `max_age_ms` after the stop. A node whose last view had no other
//! member has nobody to wait for, and keeps its sessions at once, unless its clock has gone back
//! or its log may be written off.
//!
//! A view is *redundant* if each logout was on two disks. If it had three members or more, and all
//! but one are back from a stop in that view, they give the last log up after `SPARE_WAIT_MS`.
//! With `persistence.without_all_logs = "restore"`, they give up any missing log after `wait_ms`.
//! An operator can do so at any time. Both can undo the logouts that only that log has.
//!
//! Nodes that share a volume may return in a smaller number. So a starting process *borrows* each log
//! that it needs and that no process uses: it copies the ends and the stops, and settles the writers.
//!
//! Members that have served with all sessions for an hour *write off* the logs of the absent nodes.
//! Such a log still brings its ends, but no sessions.
//!
//! ## Requests in the meantime
//!
//! A session that no member has may yet return, so the request for it gets "unavailable" during a
//! restore, and for `wait_ms` while a process is missing or expected. [`Unrestored`] has the
//! levels. Two facts lower the level, but neither lifts the invariant:
//!
//! - A stop is *superseded* if a process of its last view is still a member, and no slot was lost.
//!   The cluster then has the sessions anyway, so no request fails because of a missing process.
//! - A node is *established* once it has served below the level `Needed`. A log that arrives after
//!   that raises the level only to `Awaited`, unless a slot was lost.
//!
//! ## Example
//!
//! Nodes a and b run as the processes a1 and b1. a1 crashes. b1 confirms Ada's logout, and crashes
//! before it has removed a1.
//!
//! 1. a2 takes over the log of a1, which settles a1. It sets the sessions aside, Ada's among them,
//!    and founds a cluster. b1 is missing, so a2 reports `Needed`.
//! 2. b2 does the same with the log of b1, joins, and hands over Ada's tombstone.
//! 3. The view becomes stable. The list of b2 settles b1 for a2, and the list of a2 settles a1 for
//!    b2.
//! 4. Both read their files. Ada's session loses against its tombstone, and the others spread. Both
//!    nodes delete their files, and are established.

mod history;
mod own_log;
mod processes;
mod report;

mod stop;

use serde::{Deserialize, Serialize};
use session::{Delta, SessionKey};

pub use history::{LogHistory, LoggedView};
pub use own_log::{FoundLog, ListId, LogSummary, Observed, OwnLog, RestorePolicy, Verdict};
pub use processes::{KnownProcesses, ProcessList, Processes};
pub use report::{LogReport, Unrestored};
use stop::Stop;

/// The state of one key. The last record of a key in a log is the one that counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogRecord {
    /// A whole session, or a tombstone.
    Stored(Delta),
    /// Nothing is stored any more: it has expired, or other nodes own it.
    Dropped(SessionKey),
}

/// What has changed in a store since the last changes were taken. A log must store all of the
/// records or none: the end of a user's sessions, for example, is several of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// For [`Store::handle_synced`](crate::Store::handle_synced).
    pub number: u64,
    /// The changed keys, each once.
    pub records: Vec<LogRecord>,
    /// True if a confirmation depends on them.
    pub is_awaited: bool,
    /// False if there were too many to remember. The log must then be written anew.
    pub is_complete: bool,
}
