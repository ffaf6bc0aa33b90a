//! Settings of a shard.

use serde::{Deserialize, Serialize};
use session::{Incarnation, SessionLimits, Slot};

use crate::ack::Ack;
use crate::limits::{
    HEARD_OWNER_WAIT_MS, OUTBOX_SESSIONS_MAX, REPAIR_BYTES_PER_SECOND, REPAIR_INTERVAL_MS,
    RETURN_WITHIN_MS,
};
use crate::membership::MemberName;

/// Limit for the sessions of one user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UserLimit {
    /// Number of sessions, at least 1.
    pub sessions_max: usize,
    /// True if a further session is refused. Otherwise it ends the oldest one.
    pub refuses: bool,
}

/// Settings of a shard, fixed when its process starts. Only a [join](crate::Node::handle_join)
/// replaces `incarnation` and `jitter_seed`, and an [agreement](crate::Node::handle_user_limit)
/// replaces `user_limit`.
#[derive(Clone, Debug, Hash)]
pub struct Options {
    /// Incarnation of this process.
    pub incarnation: Incarnation,
    /// Name of this member.
    pub name: MemberName,
    /// Number of this shard, below `shards`.
    pub shard: u16,
    /// Number of shards, a divisor of [`Slot::COUNT`] and a constant of the
    /// cluster.
    pub shards: u16,
    /// Seed of digests, the same on every node of a cluster.
    pub digest_seed: u64,
    /// Seed for choices that should differ between nodes, such as when to start repair. The shards of
    /// a process have the same one.
    pub jitter_seed: u64,
    /// Dirty sessions per peer beyond which the outbox stores slots instead (rule L1).
    pub outbox_sessions_max: usize,
    /// Interval between two comparisons with a peer, in milliseconds.
    pub repair_interval_ms: u64,
    /// Limit for answers to repair requests, in bytes per second.
    pub repair_bytes_per_second: u64,
    /// True if the transport delivers the messages of a lane completely and in order, as QUIC does
    /// (rule B7). Otherwise every overdue request counts as lost.
    pub has_reliable_lanes: bool,
    /// How long a commit waits for acknowledgements at most, in milliseconds.
    pub ack_timeout_ms: u64,
    /// A commit fails if it reaches neither this level nor its own (rule C2).
    pub required_ack: Ack,
    /// How long a member that does not answer is expected to return with its data, in milliseconds
    /// (rule V13).
    pub return_within_ms: u64,
    /// Limit for sessions and tombstones, in bytes. At the limit, this node creates no sessions.
    pub bytes_max: usize,
    /// True if keys of the Redis port that have an expiry are evicted like anonymous sessions.
    pub evicts_keys: bool,
    /// Limit for the sessions of one user; `None` for no limit.
    pub user_limit: Option<UserLimit>,
    /// True if the node reports [`Event::Session`](crate::Event::Session).
    pub session_events: bool,
    /// Limits of a single session.
    pub limits: SessionLimits,
}

impl Options {
    /// The options of a process with one shard, the default limits, no memory limit and fixed seeds:
    /// the base for simulations, tests and benchmarks.
    #[must_use]
    pub fn new(incarnation: Incarnation, name: MemberName) -> Self {
        Self {
            incarnation,
            name,
            shard: 0,
            shards: 1,
            digest_seed: 7,
            jitter_seed: 0,
            outbox_sessions_max: OUTBOX_SESSIONS_MAX,
            repair_interval_ms: REPAIR_INTERVAL_MS,
            repair_bytes_per_second: REPAIR_BYTES_PER_SECOND,
            has_reliable_lanes: false,
            ack_timeout_ms: 1_000,
            required_ack: Ack::Local,
            return_within_ms: RETURN_WITHIN_MS,
            bytes_max: usize::MAX,
            evicts_keys: false,
            user_limit: None,
            session_events: false,
            limits: SessionLimits::default(),
        }
    }

    /// How long a guarded commit waits for an owner that it still hears, in milliseconds.
    // Rule ack-level (C1).
    pub(crate) const fn guarded_wait_ms(&self) -> u64 {
        self.ack_timeout_ms.saturating_add(HEARD_OWNER_WAIT_MS)
    }

    /// The first slot of this shard, and the number of its slots.
    pub(crate) const fn slots(&self) -> (u16, u16) {
        let count = Slot::COUNT / self.shards;
        (count * self.shard, count)
    }
}
