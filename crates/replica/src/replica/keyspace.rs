//! Runs the crate `keyspace` on a node, for the Redis port of `replica-node`. Not a stable API.

use std::sync::OnceLock;
use std::time::Duration;

pub use ::keyspace::{
    Condition, DATABASES, ExpireIf, Expiry, Key, KeyspaceCounts, KeyspaceError, KeyspaceStartError,
    Kind, Message, NAME_BYTES_MAX, Result, ScanPage, ScoreIf, SetOutcome, Ttl,
};
use ::keyspace::{Host, NewSession, Settings, WeakKeyspace};
use protocol::{Ack, Commit, CommitOutcome, KeyRange, Node, OpenOutcome, RangePage};
use session::{SessionKey, Time};
use tokio::sync::broadcast::Receiver;

use crate::cluster::driver::Creation;
use crate::replica::Replica;

/// The keys of a node.
pub type Keyspace = ::keyspace::Keyspace<Replica>;

/// How operators reach the keyspace of a node, once it has started.
#[derive(Default)]
pub(crate) struct KeyspaceLink {
    keyspace: OnceLock<WeakKeyspace<Replica>>,
    has_keys: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
}

impl KeyspaceLink {
    pub(crate) fn keyspace(&self) -> Option<Keyspace> {
        self.keyspace.get()?.upgrade()
    }

    /// True while a Redis may have the keys.
    pub(crate) fn is_moving(&self) -> bool {
        self.has_keys.get().is_some_and(|has_keys| !has_keys())
    }
}

/// Tells a node when the cluster has the keys, and not a Redis. Call it at most once.
pub fn refuse_operators_unless(
    replica: &Replica,
    has_keys: impl Fn() -> bool + Send + Sync + 'static,
) {
    replica.shared.keyspace.has_keys.get_or_init(|| Box::new(has_keys));
}

/// Tells this cluster from others, also after it has lost all data. It follows from the key that
/// signs tokens. `None` for a single node, which may have a new key at each start.
#[must_use]
pub fn cluster_mark(replica: &Replica) -> Option<u64> {
    let is_alone = replica.config().cluster().members.len() == 1;
    let derived = replica.shared.keys.read().derive("mark of the cluster");
    derived.first_chunk().filter(|_| !is_alone).map(|bytes| u64::from_be_bytes(*bytes))
}

#[doc(hidden)]
impl Host for Replica {
    fn settings(&self) -> Settings {
        let config = self.config();
        Settings {
            wait_max: config.resp().wait_max,
            key_bytes_max: config.resp().key_bytes_max,
            frame_bytes_max: config.limits().frame_bytes_max,
            ack_required: config.replication().ack_required,
            session_limits: config.session().limits,
            has_user_limit: config.session().user_limit().is_some(),
        }
    }

    fn register(&self, keyspace: WeakKeyspace<Self>) {
        self.shared.keyspace.keyspace.get_or_init(|| keyspace);
    }

    fn local_time(&self) -> Time {
        self.shared.driver.clock.now()
    }

    fn cluster_time(&self) -> Time {
        self.shared.driver.clock.cluster_time()
    }

    fn wall_jump_ms(&self) -> i64 {
        self.shared.driver.clock.wall_jump_ms()
    }

    fn wire_version(&self) -> u8 {
        self.shared.driver.peers.protocol()
    }

    fn is_closed(&self) -> bool {
        self.shared.driver.is_closed()
    }

    fn may_restore_sessions(&self) -> bool {
        self.shared.driver.may_restore_sessions()
    }

    fn read_own_copies<R>(&self, key: SessionKey, read: impl FnOnce(&Node) -> R) -> Option<R> {
        self.shared.driver.read_own_copies(key, read)
    }

    async fn read_range(&self, range: &KeyRange) -> Result<RangePage> {
        let driver = &self.shared.driver;
        if !driver.await_first_membership().await {
            return Err(KeyspaceError::NotReady);
        }
        if !driver.peers.serves_keys() {
            return Err(KeyspaceError::OldWireVersion);
        }
        driver.read_range(range).await.ok_or(KeyspaceError::NotReady)
    }

    async fn read_session(&self, key: SessionKey) -> OpenOutcome {
        self.shared.driver.open(key, None).await
    }

    async fn create_session(&self, new: NewSession<'_>, timeout: Duration) -> CommitOutcome {
        let creation = Creation {
            user: Some(new.user),
            absolute_ms: new.life_ms,
            deadline: None,
            idle_ms: new.life_ms,
            replaces: None,
        };
        self.shared.driver.create_once(new.key, &creation, new.edits, Ack::All, timeout).await.1
    }

    fn commit(&self, commit: Commit, timeout: Duration) -> impl Future<Output = CommitOutcome> {
        self.shared.driver.commit_within(commit, timeout)
    }

    fn commit_detached(&self, commit: Commit) {
        self.shared.driver.commit_detached(commit);
    }

    fn publish(&self, channel: &[u8], payload: &[u8]) -> u64 {
        self.shared.driver.publish(channel, payload)
    }

    fn subscribe(&self) -> Receiver<Message> {
        self.shared.driver.messages()
    }
}
