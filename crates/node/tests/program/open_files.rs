//! A node with more connections than its limit for open files.

use std::net::{SocketAddr, TcpStream};

use test_support::client::Client;
use test_support::process::Process;
use test_support::program::NodeProgram;

use super::support::{Cluster, start};

const FILES_MAX: usize = 64;

/// `flags` are those of `ulimit`.
fn start_with_limit(cluster: &Cluster, flags: &str) -> (Process, SocketAddr) {
    let node = cluster.node("n1");
    let script = format!("ulimit {flags} {FILES_MAX} && exec \"$0\" \"$@\"");
    let mut shell = NodeProgram::at("sh").command(["-c", &script]);
    start(shell.arg(node.get_program()).args(node.get_args()))
}

fn use_up_files(http: SocketAddr) -> Vec<TcpStream> {
    (0..FILES_MAX).map(|_| TcpStream::connect(http).unwrap()).collect()
}

#[test]
fn a_soft_limit_is_raised() {
    let cluster = Cluster::new(1);
    let (_node, http) = start_with_limit(&cluster, "-Sn");
    let _connections = use_up_files(http);
    assert_eq!(Client::new().get(http, "/live").unwrap().status, 200);
}

#[test]
fn a_hard_limit_is_logged_with_its_remedy_and_the_node_recovers() {
    let cluster = Cluster::new(1);
    let (node, http) = start_with_limit(&cluster, "-n");
    let connections = use_up_files(http);
    node.wait_for_error("ulimit -n").unwrap();
    drop(connections);
    assert_eq!(Client::new().get(http, "/live").unwrap().status, 200);
}
