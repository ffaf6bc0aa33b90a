//! What all tests of real processes share: they start programs, send requests, and wait.
#![allow(missing_docs, reason = "only tests use this crate; most names need no explanation")]

pub mod client;
pub mod ports;
pub mod process;
pub mod program;
pub mod resp;
pub mod wait;
