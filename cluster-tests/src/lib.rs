//! Tests on real processes: clusters on loopback or in containers, clients that record every call,
//! faults, and a checker that reads the recorded history.
//!
//! ```text
//!  load ──► Client ──HTTP──► node n1 ══ n2 ══ n3   processes (cluster) or containers (compose)
//!    │         │                    ▲   ▲
//!    │         │                    │   └── packet loss, delay, partitions (proxy)
//!    │         ▼                    └── kill -9, SIGSTOP (scenario, chaos), attacks (hostile)
//!    └──► History ──► check ──► report
//! ```
#![allow(missing_docs, reason = "no other crate uses this one; most names need no explanation")]

pub mod addresses;
pub mod applications;
pub mod balancer;
pub mod chaos;
pub mod check;
pub mod cluster;
pub mod compat;
pub mod compose;
pub mod forms;
pub mod history;
pub mod hostile;
mod latency;
pub mod load;
pub mod node_program;
pub mod proxy;
pub mod scenario;
mod system_faults;
pub mod webdriver;

pub use test_support::{client, ports, process, resp, wait};
