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
//! [`Node`] owns the parts and calls them; no part knows it. A part that needs another one gets it
//! as an argument, and only one from a lower row:
//!
//! ```text
//! node
//! read  locks                         what the answers of the owners prove; who has a key
//! commit  repair  handoff  memory     who executes, compares, drops, evicts
//! outbox  reporter  unsynced          what peers lack, who reports, what waits for the log
//! users  ends  touches                what ends together, who counts an end, which uses wait
//! unavailable                         why a request gets "unavailable"
//! cluster  store                      who owns, who answers, what to trust; the sessions
//! ```
//!
//! A *token* is the version token of a client. A refresh token is always called that.
//!
//! Time, random seeds, views and messages are arguments; messages and events are results.
//! `handle_*` never fails: a protocol error of a peer becomes an [`Event::Violation`].
//! `docs/internals/protocol.md` defines the rules that the code cites.
//!
//! [`Standing`] runs once per process, beside the shards. It decides from heartbeats, pauses and
//! the list of members whether the process may serve.

mod ack;
mod capacity;
mod cluster;
pub mod codec;
mod commit;
mod counters;
mod ends;
mod event;
mod fencing;
#[cfg(test)]
mod fixtures;
mod handoff;
mod lanes;
pub mod limits;
mod liveness;
mod locks;
mod member_list;
mod membership;
mod memory;
mod message;
mod node;
mod numbers;
mod options;
mod outbox;
pub mod persistence;
mod profile;
mod range;
mod read;
mod repair;
mod reporter;
mod retry_budget;
mod session_events;
mod standing;
mod store;
mod touches;
mod unavailable;
mod unsynced;
mod users;
mod violation;
pub mod wire;
mod wire_version;

pub use ack::{Ack, AckReport};
pub use capacity::SurplusGuard;
pub use cluster::{ReasonToAsk, TrustChange};
pub use counters::Counters;
pub use ends::{EndOrigin, SessionEnd};
pub use event::{CommitOutcome, CommitReceipt, Event, OpenOutcome, Ticket, UserSession};
pub use fencing::{Census, Fencing, FencingPolicy, SeedListing, Withdrawal};
pub use handoff::HandoffProgress;
pub use liveness::{
    ClockState, Heartbeat, Liveness, LivenessEvent, neighbours, next_heartbeat_after,
};
pub use locks::LockState;
pub use member_list::{ListReport, ListStanding, ListState, ListedMember, MemberList, PeerNeed};
pub use membership::{
    AbsentMember, CommandError, Copies, Layout, Member, MemberName, MembershipCommand,
    MembershipState, Placement, View, Zone,
};
pub use message::{
    Batch, Commit, DeltaRefusal, Envelope, GroupedWrite, Lane, Lifecycle, LockRequest,
    MemoryPressure, Message, Supply, Transmit, send_in_order,
};
pub use node::{CopyUse, Lag, Node, OverduePeer, OwnCopies};
pub use options::{Options, UserLimit};
pub use profile::{AppliedLimit, MemoryUse, NodeProfile};
pub use range::{KeyRange, RangePage};
pub use session_events::{SessionChange, SessionDetails, SessionEvent};
pub use standing::{Standing, StandingEvent};
pub use store::{ApplyOutcome, Digest, StateRef, Store};
pub use touches::TouchedCopy;
pub use unavailable::UnavailableReason;
pub use violation::Violation;
