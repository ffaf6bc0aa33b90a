//! What `/health`, `status`, the metrics and `drain` say when sessions are in danger.

use std::net::SocketAddr;
use std::process::Command;

use test_support::client::Client;
use test_support::ports::free_udp_ports;
use test_support::process::{self, Process};
use test_support::wait::wait_until;

use super::secret::{new_secret, node};
use super::support::{exit_code, program, refused, start, wait_until_ready};

fn operate(secret: &str, node: SocketAddr, args: &[&str]) -> Command {
    let mut command = program(args);
    command.args(["--node", &node.to_string()]).env("REPLICA__CLUSTER__SECRET", secret);
    command
}

fn page(node: SocketAddr, path: &str) -> String {
    Client::new().get(node, path).unwrap().body
}

/// Two nodes with one session, once it is safe to stop the first.
fn pair(secret: &str, seeds: &[SocketAddr]) -> ([Process; 2], SocketAddr) {
    let nodes = [0, 1].map(|number| {
        let mut command = node(secret, seeds, seeds[number]);
        command.env("REPLICA__NODE__NAME", format!("n{}", number + 1));
        command.env("REPLICA__LIMITS__MEMORY", "32MiB");
        Process::start(command.env("REPLICA__NODE__DRAIN_GRACE", "0s")).unwrap()
    });
    let [http, _] = nodes.each_ref().map(wait_until_ready);
    Client::new().get_ok(http, "/login?user=ada").unwrap();
    let is_safe = || process::run(&mut operate(secret, seeds[0], &["drain", "--check"])).is_ok();
    wait_until("it is safe to stop n1", is_safe).unwrap();
    (nodes, http)
}

#[test]
fn the_last_copy_is_reported_and_drained_only_with_consent() {
    let secret = new_secret();
    let seeds = free_udp_ports(2).unwrap();
    let ([mut first, second], http) = pair(&secret, &seeds);
    let operate = |args| operate(&secret, seeds[0], args);
    let status = process::run(&mut operate(&["status"])).unwrap();
    let columns = format!("{:<7} 0/32 MiB", env!("CARGO_PKG_VERSION"));
    assert_eq!(status.matches(&columns).count(), 2, "{status}");

    drop(second);
    first.wait_for_error("sessions have only one copy").unwrap();
    wait_until("/health warns", || {
        page(http, "/health").starts_with("ok, but sessions have only one")
    })
    .unwrap();
    assert!(page(http, "/metrics").contains("replica_risk{kind=\"few_copies\"} 1"));
    assert_eq!(operate(&["drain", "--check"]).output().unwrap().status.code(), Some(1));
    assert!(refused(&mut operate(&["drain"])).contains("--accept-loss"));
    assert!(page(http, "/health").starts_with("ok"));
    process::run(&mut operate(&["drain", "--accept-loss"])).unwrap();
    assert_eq!(exit_code(&mut first), Some(0));
}

#[test]
fn a_drain_succeeds_if_another_member_takes_over() {
    let secret = new_secret();
    let seeds = free_udp_ports(2).unwrap();
    let ([_first, mut second], http) = pair(&secret, &seeds);
    process::run(&mut operate(&secret, seeds[1], &["drain"])).unwrap();
    assert_eq!(exit_code(&mut second), Some(0));
    assert_eq!(page(http, "/health"), "ok");
}

#[test]
fn a_node_with_a_new_secret_founds_a_cluster_only_for_an_operator() {
    let seeds = free_udp_ports(2).unwrap();
    let _old = start(&mut node(&new_secret(), &seeds[..1], seeds[0]));
    let secret = new_secret();
    let new = Process::start(&mut node(&secret, &seeds, seeds[1])).unwrap();
    new.wait_for_error("founding none: another cluster runs at its seeds").unwrap();
    process::run(&mut operate(&secret, seeds[1], &["members", "recover", "--yes"])).unwrap();
    wait_until_ready(&new);
}

#[test]
fn an_empty_variable_for_the_seeds_is_named() {
    let (node, http) = start(&mut node(&new_secret(), &[], free_udp_ports(1).unwrap()[0]));
    node.wait_for_error("REPLICA__CLUSTER__SEEDS is empty").unwrap();
    assert!(page(http, "/health").starts_with("ok, but REPLICA__CLUSTER__SEEDS is empty"));
}
