//! The operator commands.

use test_support::process::Process;
use test_support::program::ready_field;

use super::support::{Cluster, run_ok};

/// A running node, and the arguments with which an operator reaches it.
fn node_with_operator(cluster: &Cluster) -> (Process, [String; 4]) {
    let (ca, operator) = (cluster.path("ca"), cluster.path("operator"));
    let [ca, operator] = [ca, operator].map(|path| path.to_str().unwrap().to_owned());
    run_ok(["cert", "operator", "ann", "--ca", &ca, "--out", &operator]);
    let node = Process::start(&mut cluster.node("n1")).unwrap();
    let quic = ready_field(&node.wait_for_line("ready ").unwrap(), "quic").unwrap().to_owned();
    (node, ["--node".to_owned(), quic, "--as".to_owned(), operator])
}

/// A node serves eight operators at once.
#[test]
fn each_command_closes_its_connection() {
    let cluster = Cluster::new(1);
    let (_node, to_node) = node_with_operator(&cluster);
    for _ in 0..10 {
        let status = run_ok(["status"].into_iter().chain(to_node.iter().map(String::as_str)));
        assert!(status.starts_with("n1 of cluster test: ok\n"), "{status}");
        assert!(status.contains("\nmode      all-to-all\n"), "{status}");
    }
}

#[test]
fn a_mode_that_needs_more_nodes_is_reported() {
    let cluster = Cluster::new(1);
    let (node, to_node) = node_with_operator(&cluster);
    let to_node = || to_node.iter().map(String::as_str);
    let expected = "primary-backup, backups: 5 (there are only enough nodes for 0)";
    let changed = run_ok(["mode", "primary-backup", "--backups", "5"].into_iter().chain(to_node()));
    assert!(changed.contains(expected), "{changed}");
    let status = run_ok(["status"].into_iter().chain(to_node()));
    assert!(status.contains(expected), "{status}");
    node.wait_for_error(
        "replication.backups = 5, but there are only enough nodes for 0: start more",
    )
    .unwrap();
}
