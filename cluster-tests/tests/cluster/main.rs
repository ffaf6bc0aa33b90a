//! Promises on real processes: each test starts its own nodes on loopback.

// A failure in a helper fails the test.
#![allow(clippy::unwrap_used)]

mod certificates;
mod cookies;
mod drain;
mod ending;
mod forged_snapshots;
mod hostile;
mod load;
mod operators;
mod parallel;
mod session_libraries;
mod smoke;

use cluster_tests::client::{Client, CookieJar};
use cluster_tests::cluster::{Cluster, Nodes as _};
use cluster_tests::node_program::NodeProgram;
use tokio::runtime::Runtime;

fn program() -> NodeProgram {
    NodeProgram::at(env!("CARGO_BIN_EXE_test_node"))
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// Whether every node refuses these cookies.
fn is_ended(cluster: &Cluster, jar: &CookieJar) -> bool {
    (0..cluster.node_count()).all(|node| {
        let response = Client::with_jar(jar.clone()).get(cluster.http(node), "/count").unwrap();
        response.status == 401
    })
}
