//! Bounded exhaustive exploration: every order of events in a cluster of two or three real nodes
//! with one session, up to a number of events.
//!
//! ```text
//! plan      the scenario, and the maximum number of events of each kind
//! cluster   one state: real nodes, messages in flight, the membership log
//! step      the events and their effects
//! ledger    the history of a state, and the invariants
//! converge  the cluster must converge if nothing more happens
//! search    breadth-first over hashed states, so that traces are as short as possible
//! ```
//!
//! Storms ([`crate::run`]) reach distant states but miss many near ones; the exploration
//! visits all near ones. A message in flight may arrive at any later time and in any order.
//! Dropping it only makes room for another message.

mod cluster;
mod converge;
mod fingerprint;
mod ledger;
mod plan;
mod search;
mod step;

pub(crate) use fingerprint::StateHasher;
pub use plan::{EventBudget, Plan, PlannedChange};
pub use search::{Bounds, Counterexample, Explored, explore};
