//! The keys of the Redis port of `replica-node`: strings, hashes, sets and sorted sets, stored as
//! replicated sessions on a [`Host`]. Not a stable API.
//!
//! The value of a key is in *records*: usually one, but several in a large set, or after two nodes
//! have created the key at once.
//! Clients have no tokens, so every write waits for all owners.
//!
//! A read is ready at its first poll on an owner. Poll a write to its end: some have several steps.
//! Rare steps are boxed, because every command allocates and moves its whole future.
//!
//! ```text
//! commands   keys, strings, hashes, sets, sorted_sets, additions, locks, events
//!            migration and inspection serve a move from a Redis, and operators
//! atomicity  turns lets the scripts, transactions and deciding commands of one key run one at a time
//!            leases passes the turns from node to node
//!            deferred lets the next of them run before the other owners have answered
//!            snapshots does that for a node without a copy
//!            claims takes a turn for one command, batches for a script or a transaction
//!            provisional keeps their keys from staying without an expiry
//!            own_writes lets them read what they have written
//! records    reading and writing find and change them; sweep and upgrade replace them
//!            large_sets finds the few that matter among hundreds
//!            eviction tells the node which of them are read
//! meaning    entry: what the records of a name mean together
//! layout     record, elements, counters, number: the attributes of a record
//! host       sessions maps keys and records onto users and sessions; host is the node that has them
//! released   former_names keeps the methods that programs may still call
//! ```

mod atomicity;
mod commands;
mod former_names;
mod host;
mod layout;
mod limits;
mod meaning;
mod records;
mod scope;
#[cfg(test)]
mod test_host;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use session::Time;
use tokio::sync::Mutex;
use tokio::time::Instant;

pub use self::atomicity::batches::{Batch, Turns};
pub use self::atomicity::turns::Turn;
pub use self::commands::inspection::{KeyCount, RecordSummary};
pub use self::commands::locks::SharedLock;
pub use self::commands::sorted_sets::{ScoreCounts, ScoreIf};
pub use self::host::{Host, NewSession, Settings};
pub use self::limits::{DATABASES, MESSAGES_WAITING_MAX, NAME_BYTES_MAX, TURNS_MAX};
pub use self::records::access::RecordId;
pub use self::records::events::Message;

/// The keys of all databases. Clones share them, and keep the node running.
#[derive(Clone)]
pub struct Keyspace<H: Host> {
    inner: Arc<Inner<H>>,
    scope: Scope,
}

/// How the commands of one handle run.
#[derive(Clone, Default)]
struct Scope {
    /// The time at which the clock of a [`Batch`] has stopped.
    now: Option<Time>,
    turns: atomicity::turns::TurnPolicy,
    /// See [`Keyspace::taking_over_if`].
    takes_over: bool,
    /// True if a new lease need only reach its first owner, with which it may be lost.
    skips_backups: bool,
    /// True while it takes the turns of several keys.
    has_several_keys: bool,
    command: Option<Arc<scope::command::CommandState>>,
    /// Only the handle of a [`Batch`] has it.
    provisional: Option<Arc<parking_lot::Mutex<scope::provisional::Provisional>>>,
}

/// A handle that keeps neither the keyspace nor its node running.
pub struct WeakKeyspace<H: Host>(Weak<Inner<H>>);

/// What all handles of a node share.
struct Inner<H: Host> {
    host: H,
    settings: Settings,
    is_final: Box<NameFilter>,
    /// An addition holds one of these, chosen by its key, from its read until its acknowledgements.
    additions: Vec<Mutex<()>>,
    queues: atomicity::turns::Queues<H>,
    snapshots: records::snapshots::Snapshots,
    /// When an owner has last refused a write for lack of memory.
    last_full: parking_lot::Mutex<Option<Instant>>,
    yielded: atomicity::leases::YieldedLeases,
    lease_creation_time: parking_lot::Mutex<Duration>,
    large_sets: records::large_sets::LargeSets,
    writes_missing_an_owner: AtomicU64,
    writes_dropped_as_final: AtomicU64,
    expired: AtomicU64,
    messages_dropped: AtomicU64,
}

type NameFilter = dyn Fn(&[u8]) -> bool + Send + Sync;

/// A name in a database. `Debug` hides the name, which may contain a session id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key<'a> {
    /// Below [`DATABASES`].
    pub database: u8,
    /// At most [`NAME_BYTES_MAX`] bytes.
    pub name: &'a [u8],
}

/// What a key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Bytes.
    String,
    /// Fields with values.
    Hash,
    /// Members.
    Set,
    /// Members with scores.
    SortedSet,
}

/// When a key is to expire. A time in the past deletes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// Not at all.
    Never,
    /// As before.
    Keep,
    /// After this many milliseconds.
    InMs(i64),
    /// At this Unix time in milliseconds.
    AtMs(i64),
}

/// When a write takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// In any case.
    Always,
    /// If the key does not exist.
    IfAbsent,
    /// If the key exists.
    IfPresent,
}

/// Conditions for a new expiry. All that are set must hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpireIf {
    /// The key has no expiry.
    pub nx: bool,
    /// The key has an expiry.
    pub xx: bool,
    /// The new one is later.
    pub gt: bool,
    /// The new one is earlier.
    pub lt: bool,
}

/// When a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// There is no such key.
    Absent,
    /// It has no expiry.
    Never,
    /// It has one.
    Expires {
        /// Milliseconds from now.
        in_ms: u64,
        /// Unix time in milliseconds.
        at_ms: u64,
    },
}

/// Result of [`Keyspace::get_and_set`].
#[derive(Clone, PartialEq, Eq)]
pub struct SetOutcome {
    /// False if the condition did not hold.
    pub is_written: bool,
    /// The value before.
    pub previous: Option<Vec<u8>>,
}

/// Result of [`Keyspace::scan`].
#[derive(Clone, PartialEq, Eq)]
pub struct ScanPage {
    /// Where the scan continues; 0 at its end.
    pub cursor: u64,
    /// Names, and what they hold.
    pub keys: Vec<(Vec<u8>, Kind)>,
}

/// Counts since the start of this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceCounts {
    /// Writes that succeeded without an owner, which may have served old data afterwards.
    pub writes_missing_an_owner: u64,
    /// Writes to a final name after its deletion.
    pub writes_dropped_as_final: u64,
    /// Expired keys that this node has removed.
    pub expired: u64,
    /// Messages that could not be sent to a member.
    pub messages_dropped: u64,
}

/// Why a command failed. No message contains a name or a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyspaceError {
    /// The state of the key is not known after `resp.wait_max`, so nothing was written to it.
    #[error("this node is starting, or a node that may have this key does not answer; try again")]
    NotReady,
    /// A write was not confirmed. It may have taken effect.
    #[error("a node that may have this key does not answer; try again")]
    Unavailable,
    /// An owner has no memory left.
    #[error(
        "memory for sessions is full; raise limits.memory, or let the application expire its \
         sessions earlier"
    )]
    Full,
    /// The key holds another kind of value.
    #[error("Operation against a key holding the wrong kind of value")]
    WrongType,
    /// The source of a renaming does not exist. Spring Session matches the text.
    #[error("no such key")]
    NoSuchKey,
    /// A limit would be exceeded. Nothing was written.
    #[error("{0}")]
    TooLarge(String),
    /// An addition was not confirmed. Unlike other writes, it is not safe to repeat.
    #[error("a node did not confirm the addition, which may or may not count; read the value")]
    Uncertain,
    /// The stored value is not an integer.
    #[error("value is not an integer or out of range")]
    NotAnInteger,
    /// A value or an amount is no decimal number, or has more than 21 digits before its point.
    #[error("value is not a valid float")]
    NotAFloat,
    /// A sum is out of range.
    #[error("increment or decrement would overflow")]
    Overflow,
}

/// The result of a command.
pub type Result<T> = std::result::Result<T, KeyspaceError>;

/// The configuration limits the sessions of a user, which would also limit the records of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the Redis port cannot be used with session.max_per_user; remove one of them")]
pub struct KeyspaceStartError;

impl<H: Host> Keyspace<H> {
    /// Starts to remove expired keys, until the last clone is dropped. Call it once for a node.
    /// After the deletion of a name for which `is_final` is true, writes to it are dropped for ten
    /// minutes.
    ///
    /// # Errors
    /// `session.max_per_user` is set.
    pub fn start(
        host: &H,
        is_final: impl Fn(&[u8]) -> bool + Send + Sync + 'static,
    ) -> std::result::Result<Self, KeyspaceStartError> {
        let settings = host.settings();
        if settings.has_user_limit {
            return Err(KeyspaceStartError);
        }
        let inner = Arc::new(Inner {
            host: host.clone(),
            settings,
            is_final: Box::new(is_final),
            additions: (0..limits::ADDITION_LOCKS).map(|_| Mutex::new(())).collect(),
            queues: atomicity::turns::Queues::default(),
            snapshots: records::snapshots::Snapshots::default(),
            last_full: None.into(),
            yielded: atomicity::leases::YieldedLeases::default(),
            lease_creation_time: Duration::ZERO.into(),
            large_sets: records::large_sets::LargeSets::default(),
            writes_missing_an_owner: AtomicU64::new(0),
            writes_dropped_as_final: AtomicU64::new(0),
            expired: AtomicU64::new(0),
            messages_dropped: AtomicU64::new(0),
        });
        host.register(WeakKeyspace(Arc::downgrade(&inner)));
        tokio::spawn(records::sweep::run(WeakKeyspace(Arc::downgrade(&inner))));
        Ok(Self { inner, scope: Scope::default() })
    }

    /// The counts of this node.
    #[must_use]
    pub fn counts(&self) -> KeyspaceCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        KeyspaceCounts {
            writes_missing_an_owner: read(&self.inner.writes_missing_an_owner),
            writes_dropped_as_final: read(&self.inner.writes_dropped_as_final),
            expired: read(&self.inner.expired),
            messages_dropped: read(&self.inner.messages_dropped),
        }
    }

    /// A handle whose commands take no turns and belong to no batch.
    fn plain(&self) -> Self {
        self.with_scope(Scope::default())
    }

    fn with_scope(&self, scope: Scope) -> Self {
        Self { inner: self.inner.clone(), scope }
    }

    fn host(&self) -> &H {
        &self.inner.host
    }

    fn now(&self) -> Time {
        self.scope.now.unwrap_or_else(|| self.host().cluster_time())
    }
}

impl<H: Host> WeakKeyspace<H> {
    /// The keyspace, unless its last clone was dropped.
    #[must_use]
    pub fn upgrade(&self) -> Option<Keyspace<H>> {
        Some(Keyspace { inner: self.0.upgrade()?, scope: Scope::default() })
    }
}

impl Expiry {
    /// The time that it names for a key that would expire at `before`.
    fn resolve(self, before: Time, now: Time, host: &impl Host) -> Time {
        match self {
            Self::Never => layout::record::NEVER,
            Self::Keep => before,
            Self::InMs(ms) => Time(now.0.saturating_add_signed(ms)),
            Self::AtMs(ms) => Time(ms.saturating_sub(host.wall_jump_ms()).try_into().unwrap_or(0)),
        }
    }
}

impl<H: Host + fmt::Debug> fmt::Debug for Keyspace<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyspace").field(&self.inner.host).finish()
    }
}

impl fmt::Debug for Key<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").field("database", &self.database).finish_non_exhaustive()
    }
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
