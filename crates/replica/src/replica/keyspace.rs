//! Runs the crate `keyspace` on a node, for the Redis port of `replica-node`. Not a stable API.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub use ::keyspace::{
    Condition, DATABASES, ExpireIf, Expiry, Key, KeyspaceCounts, KeyspaceError, KeyspaceStartError,
    Kind, Message, NAME_BYTES_MAX, Result, ScanPage, ScoreIf, SetOutcome, Ttl,
};
use ::keyspace::{Host, Lock, NewSession, Settings, WeakKeyspace};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use protocol::{
    Ack, Commit, CommitOutcome, CopyUse, KeyRange, OpenOutcome, OwnCopies, RangePage, ReasonToAsk,
};
use session::{SessionKey, Time, Timestamp};
use tokio::sync::broadcast::Receiver;

use crate::cluster::driver::{Creation, IfWithdrawn};
use crate::replica::Replica;

/// The keys of a node.
pub type Keyspace = ::keyspace::Keyspace<Replica>;

/// For this many milliseconds after a write that an owner has missed, the log of that owner counts as
/// absent. That covers the rest of a command, and its repetition by the client.
const MISSED_WRITE_MS: u64 = 10_000;

/// What a node keeps for its keyspace, and how operators reach that once it has started.
#[derive(Default)]
pub(crate) struct KeyspaceLink {
    keyspace: OnceLock<WeakKeyspace<Replica>>,
    has_keys: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    risk: Mutex<Option<PortRisk>>,
    /// When an owner last missed a write, if this node has a log.
    missed_write: Mutex<Option<Time>>,
}

/// What is wrong with `resp.move_from` on this node or on another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PortRisk {
    /// This port would serve an empty store, or old keys.
    #[error(
        "a Redis has the keys of this cluster, and this node does not use it; set resp.move_from \
         on all nodes until `replica-node move-in` has run"
    )]
    LacksMoveFrom,
    /// This port would pass commands to a Redis that lacks the keys.
    #[error(
        "resp.move_from would hide the keys that the cluster has; use resp.move_to to move them to \
         the Redis, or set resp.move_from on all nodes to abandon them"
    )]
    HidesKeys,
    /// The counterpart of `HidesKeys`, on the nodes that go on serving.
    #[error(
        "another node has resp.move_from, while this one serves the keys of the cluster; give all \
         nodes the same setting"
    )]
    OtherPortForwards,
    /// The move is over.
    #[error(
        "the keys have moved in; remove resp.move_from, or the Redis port needs that Redis again \
         after a restart of all nodes without logs"
    )]
    MoveFromLeft,
}

impl PortRisk {
    /// True if the port refuses all commands for keys, and the node is not ready.
    #[must_use]
    pub const fn stops_port(self) -> bool {
        matches!(self, Self::LacksMoveFrom | Self::HidesKeys)
    }
}

impl KeyspaceLink {
    pub(crate) fn keyspace(&self) -> Option<Keyspace> {
        self.keyspace.get()?.upgrade()
    }

    pub(crate) fn risk(&self) -> Option<PortRisk> {
        *self.risk.lock()
    }

    /// True while a Redis may have the keys.
    pub(crate) fn is_moving(&self) -> bool {
        self.risk().is_some_and(PortRisk::stops_port)
            || self.has_keys.get().is_some_and(|has_keys| !has_keys())
    }
}

/// Tells a node when the cluster has the keys, and not a Redis. Call it at most once.
pub fn refuse_operators_unless(
    replica: &Replica,
    has_keys: impl Fn() -> bool + Send + Sync + 'static,
) {
    replica.shared.keyspace.has_keys.get_or_init(|| Box::new(has_keys));
}

/// Replaces the entry of the Redis port in the node's list of risks.
pub fn report_port_risk(replica: &Replica, risk: Option<PortRisk>) {
    let before = std::mem::replace(&mut *replica.shared.keyspace.risk.lock(), risk);
    if let Some(new) = risk
        && risk != before
    {
        tracing::warn!("{new}");
    }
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
            evicts_keys: config.resp().evicts_keys(),
            frame_bytes_max: config.limits().frame_bytes_max,
            session_limits: config.session().limits,
            has_user_limit: config.session().user_limit().is_some(),
        }
    }

    fn register(&self, keyspace: WeakKeyspace<Self>) {
        self.shared.keyspace.keyspace.get_or_init(|| keyspace);
        self.serve_without_tokens();
    }

    fn cluster_time(&self) -> Time {
        self.shared.driver.clock.cluster_time()
    }

    fn wall_jump_ms(&self) -> i64 {
        self.shared.driver.clock.wall_jump_ms()
    }

    fn is_closed(&self) -> bool {
        self.shared.driver.is_closed()
    }

    fn may_restore_sessions(&self) -> bool {
        let missed_write = *self.shared.keyspace.missed_write.lock();
        self.shared.driver.may_restore_sessions()
            || missed_write.is_some_and(|at| self.cluster_time().since(at) < MISSED_WRITE_MS)
    }

    fn read_own_copies<R>(
        &self,
        key: SessionKey,
        copy_use: CopyUse,
        now: Time,
        read: impl FnOnce(OwnCopies<'_>) -> R,
    ) -> std::result::Result<R, ReasonToAsk> {
        self.shared.driver.read_own_copies(key, copy_use, now, read)
    }

    async fn lock(&self, key: SessionKey, stops_writes: bool) -> Result<Arc<dyn Lock>> {
        let lock = self.shared.driver.lock(key, stops_writes).await;
        Ok(Arc::new(lock.ok_or(KeyspaceError::NotReady)?))
    }

    fn next_timestamp(&self, key: SessionKey) -> Timestamp {
        self.shared.driver.next_timestamp(key)
    }

    async fn read_range(&self, range: &KeyRange) -> Result<RangePage> {
        let driver = &self.shared.driver;
        if !driver.await_first_membership().await {
            return Err(KeyspaceError::NotReady);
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
        let outcome = self.shared.driver.commit_within(commit, timeout, IfWithdrawn::Refuse);
        // Rule unrestored-is-not-absent (J7): that owner may have crashed, and is not removed yet.
        outcome.inspect(|outcome| {
            let is_missed = *outcome == CommitOutcome::Unknown
                || matches!(outcome, CommitOutcome::Done(it) if !it.report.is_reached());
            if is_missed && self.shared.log.is_some() {
                *self.shared.keyspace.missed_write.lock() = Some(self.cluster_time());
            }
        })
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
