//! Decides how a process becomes a member of a cluster, stays one, and leaves.
//!
//! [`MembershipMachine`] is a state machine without a clock, randomness, task, lock, socket or file.
//! The membership task of `replica` drives the machine, and the crate `membership` runs Raft for it.
//!
//! # The states of a process
//!
//! ```text
//!            founds a cluster (`founding`), or hears of one
//!  Searching ──────────────────────────────────► Joining ◄─────────────────┐
//!      │                                            │ the view lists       │ is removed, or
//!      │                                            ▼ this process         │ follows another
//!      │          recovers without a leader, ┌─► Member ───────────────────┘ cluster
//!      │          or above a smaller cluster └──────┤
//!      │                                            ▼ `drain`
//!      │                                         Draining
//!      │ `leave`                                    │ `leave`, and the sessions are handed over or kept
//!      └─────────────────────────────────────────► Left
//! ```
//!
//! No field holds the state. A process searches while it has no snapshot, is a member while the view
//! of its shards lists it, and drains by its [`Stage`].
//!
//! # The parts
//!
//! ```text
//!  inputs ─► Knowledge ─► the parts that decide ─► actions
//!
//!  seeds               what the seeds have answered    founding          whether to begin a cluster
//!  peer_statuses       what each peer has said         healing           recover, merge
//!  suspected_members   who does not answer             joining           join, catch up
//!  known_cluster       the latest snapshots            admission         the first requests
//!  shard_view          the view of the shards          departure         drain, leave, exit
//!  missing_nodes       who should be a member          leader            remove, choose voters
//!  census              what fencing must know          other_clusters    sessions elsewhere
//!  kept_shares         who stops without a handover    restore           sessions in logs
//!                                                      share             hand over, or keep
//!                                                      discovery         whom to connect with
//!                                                      status_broadcast  what to tell the peers
//!                                                      progress          what to tell operators
//!                                                      idle              when ticks may be rare
//! ```
//!
//! Only the machine changes the knowledge. Each part reads the knowledge, and owns its own state.

mod admission;
mod backups;
mod census;
mod clusters;
mod debounced;
mod departure;
mod discovery;
mod founding;
mod healing;
mod idle;
mod inputs;
mod joining;
mod kept_shares;
mod knowledge;
mod known_cluster;
mod leader;
mod machine;
mod message;
mod missing_nodes;
mod new_group;
mod other_clusters;
mod output;
mod peer_statuses;
mod progress;
mod proposals;
mod raft;
mod restore;
mod restore_progress;
mod seeds;
mod shard_view;
mod share;
mod status_broadcast;
mod suspected_members;
pub mod suspects;
#[cfg(test)]
mod tests;
pub mod voters;

pub use backups::Backups;
pub use clusters::RECOVER_AFTER_MS;
pub use discovery::Wanted;
pub use founding::LISTEN_MS;
pub use inputs::{
    LocalLog, LocalNode, Observation, ObservedConnection, Settings, ShardStatus, Stage, Stop,
    StopCause, TICK, millis,
};
pub use joining::too_little_memory;
pub use knowledge::Route;
pub use machine::MembershipMachine;
pub use message::{
    ClusterSnapshot, MembershipMessage, NodeStatus, Retired, SnapshotVersion, VoterGroup,
};
pub use missing_nodes::ROLLOUT_GRACE;
pub use new_group::NewGroup;
pub use output::Action;
pub use progress::{MemberSettings, Progress};
pub use proposals::ProposalKind;
pub use raft::{
    AccessDenied, LocalVoter, ProposeError, RaftGroup, RaftId, RaftNode, RaftStatus, RequestSender,
    VoterStatus,
};
pub use restore::LogSurroundings;
pub use restore_progress::RestoreProgress;
pub use seeds::{Answer, LookupError, SearchResults};
