//! Replication of sessions: one shard of one node as a state machine without I/O.
//!
//! ```text
//!            open · commit                               poll_event
//!  application ───────────►┌───────────────────────────┐───────────► application
//!                          │ Node   reads    commits   │
//!                          │        forwards outbox    │
//!            handle_*      │        store    repair    │  poll_transmit
//!  network, clock ────────►└───────────────────────────┘───────────► network
//! ```
//!
//! Data arrives in two ways: as *deltas* right after a write, and by *repair*, which compares
//! digests and requests what differs. Both end in [`Store::apply`], like local writes.
//!
//! Time, random seeds, views and messages are arguments; messages and events are results.
//! `handle_*` never fails: a protocol error of a peer becomes an [`Event::Violation`].
//! `docs/protocol.md` defines the rules that the code cites.
//!
//! [`Liveness`] runs once per process, beside the shards: heartbeats, suspicion, clock offsets.

pub mod codec;
mod commit;
mod counters;
mod event;
#[cfg(test)]
mod fixtures;
mod handoff;
mod lanes;
pub mod limits;
mod liveness;
mod membership;
mod memory;
mod message;
#[cfg(feature = "mutants")]
mod mutants;
mod node;
mod options;
pub mod persistence;
mod read;
mod rejoin;
mod repair;
mod replicate;
mod retry_budget;
mod rules;
mod session_events;
mod store;
mod users;
mod violation;
pub mod wire;

pub use counters::Counters;
pub use event::{
    Ack, AckReport, CommitOutcome, CommitReceipt, Event, OpenOutcome, Ticket, UserSession,
};
pub use handoff::HandoffProgress;
pub use liveness::{ClockState, Heartbeat, Liveness, LivenessEvent, neighbours};
pub use membership::{
    AbsentMember, CommandError, Copies, Layout, Member, MemberName, MembershipCommand,
    MembershipState, Placement, View, Zone, clusters,
};
pub use message::{
    Batch, Commit, DeltaRefusal, Envelope, Lane, Lifecycle, MemoryPressure, Message, Supply,
};
pub use node::{Lag, Node, Transmit};
pub use options::Options;
pub use read::{KeyRange, RangePage};
pub use rejoin::Snapshot;
pub use rules::{Rule, Rules};
pub use session_events::{SessionChange, SessionDetails, SessionEvent};
pub use store::{ApplyOutcome, Digest, StateRef, Store};
pub use users::{
    EXPIRES_AT, LABEL, MADE_FROM, NAMESPACE, REFRESH_TOKEN, RENEWED, SOLE, STARTED_BY, UserLimit,
};
pub use violation::Violation;
