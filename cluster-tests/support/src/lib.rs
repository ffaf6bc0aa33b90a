//! What the tests of whole nodes share, real or simulated: they start programs, send requests, wait,
//! and check the history of the requests.
#![allow(missing_docs, reason = "only tests use this crate; most names need no explanation")]

pub mod addresses;
pub mod balancer;
#[cfg(target_os = "linux")]
pub mod broken_log;
pub mod check;
pub mod client;
mod excuse;
pub mod history;
pub mod load;
pub mod ports;
pub mod process;
pub mod program;
pub mod redis;
pub mod resp;
pub mod visitor;
pub mod wait;
