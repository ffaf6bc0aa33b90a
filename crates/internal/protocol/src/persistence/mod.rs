//! Sessions on disk, without the disk: what a log stores, which output waits for it, and which logs
//! are restored after a full stop.
//!
//! ```text
//!  Store ── take_changes ──► the driver appends and syncs ── handle_synced ──► Store
//!    │                                                                           │
//!    └── an end is not synced yet: its confirmation waits ◄──────────────────────┘
//! ```
//!
//! A log cannot know of ends after its last write. So a starting node brings only the ends of its
//! log, and sets the sessions aside. They return once the cluster has the ends of every process that
//! may have run longer ([`OwnLog`]).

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
