//! Promises on real processes: each test starts its own nodes on loopback.

#![cfg(target_os = "linux")]
// A failure in a helper fails the test.
#![allow(clippy::unwrap_used)]

mod carts;
mod certificates;
mod ending;
mod forged_snapshots;
mod hostile;
mod load;
mod operators;
mod session_libraries;
mod systemd;

use processes::node_program::NodeProgram;
use tokio::runtime::Runtime;

fn program() -> NodeProgram {
    NodeProgram::at(env!("CARGO_BIN_EXE_processes"))
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}
