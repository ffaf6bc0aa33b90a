//! What the machine is told about its own process, as plain data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use protocol::persistence::ListId;
use protocol::{Copies, MemberName, MemoryUse, Zone};
use session::{Incarnation, Time};

/// The time between two ticks.
pub const TICK: Duration = Duration::from_millis(100);

/// This node, as it introduces itself to the cluster.
#[derive(Clone, Debug)]
pub struct LocalNode {
    /// The name in its certificate.
    pub name: MemberName,
    /// What the operator must do if another process has that name.
    pub same_name_remedy: String,
    /// Where the others reach it.
    pub address: String,
    /// True until the seeds or the answer of a peer have confirmed that address.
    pub is_address_guessed: bool,
    /// Its failure zone.
    pub zone: Zone,
    /// Random number of this start of the process.
    pub start: u64,
    /// If its keys do not open its log: when that log no longer keeps it from founding a cluster.
    pub foreign_log_expires: Option<Time>,
    /// True if its log shows that it was the only member when it stopped.
    pub ran_alone: bool,
    /// True if its log shows that it may go on as the only member, as it was before its stop.
    pub resumes_alone: bool,
}

/// The part of the configuration that concerns membership.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `cluster.seeds`, each as `host:port`.
    pub seeds: Vec<String>,
    /// `cluster.expect`
    pub expect: usize,
    /// False if `expect` has its default.
    pub is_expect_set: bool,
    /// `cluster.voters`
    pub voters: usize,
    /// `cluster.voter_replace_after`
    pub voter_replace_after: Duration,
    /// `cluster.return_within`
    pub return_within: Duration,
    /// The number of copies in `[replication]`.
    pub configured: Copies,
    /// `replication.ack_required`
    pub ack_required: bool,
    /// How long a commit may wait for another node.
    pub commit_timeout: Duration,
    /// How long the first requests wait until this process is a member.
    pub first_join_timeout: Duration,
}

/// How far the application has asked this process to go towards its stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// It is not asked to stop.
    Serving,
    /// It hands over its sessions, and still serves them.
    Draining,
    /// It serves no more, and may leave the cluster.
    Leaving,
}

/// What a process knows when it begins to stop.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stop {
    /// Why it stops.
    pub cause: StopCause,
    /// If it evicts anonymous sessions already: its memory without those.
    pub lasting_bytes: Option<u64>,
}

/// Why this process stops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StopCause {
    /// A signal or the application. The node may be back soon, and the others may stop next.
    #[default]
    Shutdown,
    /// An operator drains the node, and has checked that the others have room.
    Operator,
}

/// The times and the connections at one moment.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The time since the machine was made. It measures all waits.
    pub now: Duration,
    /// The time by which sessions expire. It limits the indexes of Raft logs.
    pub session_time: Time,
    /// The links that are up.
    pub connections: BTreeMap<MemberName, ObservedConnection>,
    /// The memory of the sessions of this node.
    pub memory: MemoryUse,
    /// True if a connected node has another `cluster.voters`.
    pub are_voters_disputed: bool,
    /// True if this node, or a connected one, serves only with a quorum of the list.
    pub needs_quorum: bool,
    /// True if the nodes in reach are a quorum of the newest list that they know.
    pub holds_list: bool,
    /// Whether each running node in reach, this one too, has a quorum. Empty unless a node needs one.
    pub quorums: BTreeMap<MemberName, bool>,
}

/// The connection with a process of another node.
#[derive(Clone, Copy, Debug)]
pub struct ObservedConnection {
    /// The start number of that process.
    pub start: u64,
    /// True if the view of the shards lists that process.
    pub is_member: bool,
    /// True if the two nodes watch each other.
    pub exchanges_heartbeats: bool,
    /// `None` until the peer has sent its profile.
    pub memory: Option<MemoryUse>,
}

/// What the shards of this process hold and need.
#[derive(Clone, Debug, Default)]
pub struct ShardStatus {
    /// The epochs of the layouts with which all shards have caught up.
    pub synced_epochs: Vec<u64>,
    /// The leaving members on which requests still depend.
    pub needed_leavers: BTreeSet<Incarnation>,
    /// True once no other member needs a session from this process. Read only when it is leaving.
    pub has_handed_over: bool,
    /// True if this process is not a member and holds sessions or ends that the others may lack.
    pub has_data_to_return: bool,
    /// The same without the ends.
    pub has_sessions_to_return: bool,
}

/// The state of this node's log of sessions.
#[derive(Clone, Copy, Debug)]
pub struct LocalLog {
    /// Identifies its list of processes; `None` unless the view is stable.
    pub list: Option<ListId>,
    /// True once it has noted that each logout is on the disks of two members.
    pub is_redundant: bool,
}

/// Whole milliseconds, at most `u64::MAX`.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
