//! What the keyspace needs from the node that it runs on.
//!
//! It is the lowest layer, and may use only `limits`, `error` and `types`, as every layer may.
//!
//! - `sessions`: maps keys and records onto the users and sessions of that node.
//! - `outcomes`: how a write can end.

pub(crate) mod outcomes;
pub(crate) mod sessions;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use protocol::{
    Commit, CommitOutcome, CopyUse, KeyRange, LockState, OpenOutcome, OwnCopies, RangePage,
    ReasonToAsk,
};
use session::{Edit, SessionKey, SessionLimits, Time, Timestamp, UserName};
use tokio::sync::broadcast::Receiver;

use crate::WeakKeyspace;
use crate::error::Result;

/// A handle of a running node, which stores and replicates sessions. `replica` implements it.
pub trait Host: Clone + Send + Sync + 'static {
    /// The part of its configuration that concerns keys. It never changes.
    fn settings(&self) -> Settings;

    /// Hands the node its keyspace, so that the commands of operators can reach the keys. From now
    /// on, the node has clients without tokens.
    fn register(&self, keyspace: WeakKeyspace<Self>);

    /// The time of the cluster, by which keys expire.
    fn cluster_time(&self) -> Time;

    /// How far the wall clock has jumped ahead of the cluster time, in milliseconds.
    fn wall_jump_ms(&self) -> i64;

    /// True once the node has stopped.
    fn is_closed(&self) -> bool;

    /// True while sessions may yet return from a log.
    fn may_restore_sessions(&self) -> bool;

    /// Calls `read` under the lock of a shard, unless there is a reason to ask other nodes for the
    /// slot of `key`. `now` is the cluster time.
    fn read_own_copies<R>(
        &self,
        key: SessionKey,
        copy_use: CopyUse,
        now: Time,
        read: impl FnOnce(OwnCopies<'_>) -> R,
    ) -> std::result::Result<R, ReasonToAsk>;

    /// Waits for the lock of the key whose records belong to the user `key`, without a time limit.
    /// With `stops_writes`, the owners refuse plain writes meanwhile.
    fn lock(
        &self,
        key: SessionKey,
        stops_writes: bool,
    ) -> impl Future<Output = Result<Arc<dyn Lock>>> + Send;

    /// The stamp for the header of a new session.
    fn next_timestamp(&self, key: SessionKey) -> Timestamp;

    /// Reads the first page of a range from the nodes that may have a part of it.
    fn read_range(&self, range: &KeyRange) -> impl Future<Output = Result<RangePage>> + Send;

    /// Reads one session.
    fn read_session(&self, key: SessionKey) -> impl Future<Output = OpenOutcome> + Send;

    /// Creates a session. `timeout` limits the search for an owner.
    fn create_session(
        &self,
        new: NewSession<'_>,
        timeout: Duration,
    ) -> impl Future<Output = CommitOutcome> + Send;

    /// Edits or ends a session. `timeout` limits the search for an owner.
    fn commit(
        &self,
        commit: Commit,
        timeout: Duration,
    ) -> impl Future<Output = CommitOutcome> + Send;

    /// Starts a commit, and ignores its outcome.
    fn commit_detached(&self, commit: Commit);

    /// Sends a message to all members. Returns the number of members to which it could not be sent.
    fn publish(&self, channel: &[u8], payload: &[u8]) -> u64;

    /// The messages of all members from now on.
    fn subscribe(&self) -> Receiver<Message>;
}

/// The lock of a key. Dropping it ends the lock.
pub trait Lock: Send + Sync {
    /// What has become of it.
    fn state(&self) -> LockState;
}

/// The settings of a [`Host`].
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// `resp.wait_max`
    pub wait_max: Duration,
    /// `resp.key_bytes_max`
    pub key_bytes_max: usize,
    /// True if `resp.maxmemory_policy` evicts keys.
    pub evicts_keys: bool,
    /// `limits.frame_bytes_max`
    pub frame_bytes_max: usize,
    /// `session.attributes_max` and `session.session_bytes_max`
    pub session_limits: SessionLimits,
    /// True if `session.max_per_user` is set.
    pub has_user_limit: bool,
}

/// A session that is about to begin.
#[derive(Debug)]
pub struct NewSession<'a> {
    /// Its key.
    pub key: SessionKey,
    /// Its user.
    pub user: UserName,
    /// Its absolute and its idle timeout, in milliseconds.
    pub life_ms: u64,
    /// Its first edits.
    pub edits: &'a [Edit],
}

/// A published message, or an event of a key.
#[derive(Clone, PartialEq, Eq)]
pub struct Message {
    /// Its channel.
    pub channel: Bytes,
    /// Its content.
    pub payload: Bytes,
}
