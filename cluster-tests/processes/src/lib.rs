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
#![cfg(target_os = "linux")]
#![allow(missing_docs, reason = "no other crate uses this one; most names need no explanation")]

pub mod applications;
pub mod callbacks;
pub mod chaos;
pub mod cluster;
pub mod compat;
pub mod compose;
pub mod forms;
pub mod hostile;
mod latency;
pub mod navigation;
pub mod node_program;
pub mod proxy;
pub mod scenario;
mod system_faults;
pub mod tomcat;
pub mod webdriver;

pub use test_support::{
    addresses, balancer, check, client, history, load, ports, process, redis, resp, visitor, wait,
};
