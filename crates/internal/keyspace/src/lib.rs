//! The keys of the Redis port of `replica-node`: strings, hashes, sets and sorted sets, stored as
//! replicated sessions on a [`Host`]. Not a stable API.
//!
//! The value of a key is in *records*: usually one, but several in a large set, or after two nodes
//! have created the key at once. An *owner* is a node that keeps a copy of them. A Redis client
//! carries no token that names its last write, so every write waits for all owners.
//!
//! On an owner, a read is ready at its first poll. Poll a write to its end, because some writes
//! have several steps. Rare steps are boxed, because every command allocates and moves its whole
//! future.
//!
//! Each layer is a folder. It may use [`Keyspace`] and the layers below it; `cargo x tidy` checks
//! the imports.
//!
//! ```text
//! commands   what the Redis port calls: strings, hashes, sets, locks, expiries
//! atomicity  turns, which let the scripts and deciding commands of one key run one at a time
//! records    finds, writes and sweeps the records of a key
//! scope      what a running command or script remembers: its drafts, and what its reply waits for
//! meaning    what the records of a key mean together
//! layout     the attributes of one record
//! host       the node, and how keys and records map onto its users and sessions
//! ```
//!
//! All layers share `limits`, `error` and `types`.

mod atomicity;
mod commands;
mod error;
mod host;
mod layout;
mod limits;
mod meaning;
mod records;
mod scope;
#[cfg(test)]
mod test_host;
mod types;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use session::Time;
use tokio::time::Instant;

pub use self::atomicity::batches::Batch;
pub use self::commands::inspection::{KeyCount, RecordSummary};
pub use self::commands::sorted_sets::{ScoreCounts, ScoreIf};
pub use self::error::{KeyspaceError, KeyspaceStartError, Result};
pub use self::host::sessions::RecordId;
pub use self::host::{Host, Lock, Message, NewSession, Settings};
pub use self::limits::{DATABASES, MESSAGES_WAITING_MAX, NAME_BYTES_MAX, TURNS_MAX};
pub use self::types::{Condition, ExpireIf, Expiry, Key, Kind, ScanPage, SetOutcome, Ttl};

/// The keys of all databases. Clones share them, and keep the node running.
#[derive(Clone)]
pub struct Keyspace<H: Host> {
    inner: Arc<Inner<H>>,
    scope: Scope,
}

/// How the commands of one handle run.
#[derive(Clone, Default)]
struct Scope {
    /// The time at which the clock of a [`Batch`] or an addition has stopped.
    now: Option<Time>,
    turns: scope::command::TurnPolicy,
    /// See [`Keyspace::setting_expiry`].
    expiry: Option<Expiry>,
    command: Option<Arc<scope::command::Command>>,
}

/// A handle that keeps neither the keyspace nor its node running.
pub struct WeakKeyspace<H: Host>(Weak<Inner<H>>);

/// What all handles of a node share.
struct Inner<H: Host> {
    host: H,
    settings: Settings,
    is_final: Box<NameFilter>,
    on_dropped_write: OnceLock<Box<NameListener>>,
    queues: atomicity::turns::Queues<H>,
    outboxes: records::forwarding::Outboxes,
    /// When an owner has last refused a write for lack of memory.
    last_full: parking_lot::Mutex<Option<Instant>>,
    large_sets: records::large_sets::LargeSets,
    writes_missing_an_owner: AtomicU64,
    writes_dropped_as_final: AtomicU64,
    expired: AtomicU64,
    messages_dropped: AtomicU64,
}

type NameFilter = dyn Fn(&[u8]) -> bool + Send + Sync;
type NameListener = dyn Fn(&[u8]) + Send + Sync;

/// Counts since the start of this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceCounts {
    /// Writes that succeeded although an owner did not answer. That owner may have served old data
    /// afterwards.
    pub writes_missing_an_owner: u64,
    /// Writes to a final name after its deletion.
    pub writes_dropped_as_final: u64,
    /// Expired keys that this node has removed.
    pub expired: u64,
    /// Messages that could not be sent to a member.
    pub messages_dropped: u64,
}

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
            on_dropped_write: OnceLock::new(),
            queues: atomicity::turns::Queues::default(),
            outboxes: records::forwarding::Outboxes::default(),
            last_full: None.into(),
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

    /// Calls `listener` with the name of each write that is dropped after a deletion. Only the first
    /// listener counts.
    pub fn on_dropped_write(&self, listener: impl Fn(&[u8]) + Send + Sync + 'static) {
        self.inner.on_dropped_write.get_or_init(|| Box::new(listener));
    }

    /// The largest size of a string or a hash, by the lowest of the settings that limit it.
    #[must_use]
    pub fn key_bytes_max(&self) -> usize {
        let Settings { key_bytes_max, frame_bytes_max, session_limits, .. } = self.inner.settings;
        key_bytes_max.min(frame_bytes_max / 2).min(session_limits.for_records().session_bytes_max)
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

    /// A handle whose `SET`, `GETEX` and `HSET` give their key this expiry, in the same step.
    #[must_use]
    pub fn setting_expiry(&self, expiry: Expiry) -> Self {
        self.with_scope(Scope { expiry: Some(expiry), ..self.scope.clone() })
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

impl<H: Host + fmt::Debug> fmt::Debug for Keyspace<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyspace").field(&self.inner.host).finish()
    }
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
