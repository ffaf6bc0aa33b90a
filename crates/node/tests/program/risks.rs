//! What `/health`, `status`, the metrics and `drain` say when sessions are in danger.

use std::fs::File;
use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::time::{Duration, SystemTime};

use serde_json::Value;
use test_support::client::Client;
use test_support::ports::free_udp_ports;
use test_support::process::{self, Process};
use test_support::wait::wait_until;

use super::secret::{new_secret, node, with_log};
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
    assert_eq!(
        process::output(&mut operate(&["drain", "--check"])).unwrap().status.code(),
        Some(1)
    );
    assert!(refused(&mut operate(&["drain"])).contains("--accept-loss"));
    assert!(page(http, "/health").starts_with("ok"));
    process::run(&mut operate(&["drain", "--accept-loss"])).unwrap();
    assert_eq!(exit_code(&mut first), Some(0));
}

#[test]
fn visitors_of_a_separate_cluster_with_the_same_secret_are_a_risk() {
    let secret = new_secret();
    let addresses = free_udp_ports(2).unwrap();
    let [(_old, old_http), (new, new_http)] =
        [0, 1].map(|index| start(&mut node(&secret, &[addresses[index]], addresses[index])));
    assert_eq!(page(new_http, "/health"), "ok");
    // Only a write from well after the founding shows another cluster.
    wait_until("a visitor gets 503", || {
        let mut ada = Client::logged_in(old_http, "ada").unwrap();
        ada.get(new_http, "/count").unwrap().status == 503
    })
    .unwrap();
    let health = page(new_http, "/health");
    assert!(health.starts_with("ok, but some requests get 503: nodes outside"), "{health}");
    new.wait_for_error("have just written their sessions").unwrap();
}

#[test]
fn members_remove_ends_the_report_of_a_dead_node_on_every_member() {
    let secret = new_secret();
    let seeds = free_udp_ports(3).unwrap();
    let [first, second, third] = [0, 1, 2].map(|number| {
        let mut command = node(&secret, &seeds, seeds[number]);
        Process::start(command.env("REPLICA__NODE__NAME", format!("n{}", number + 1))).unwrap()
    });
    let survivors = [&first, &second].map(wait_until_ready);
    let status = |http| serde_json::from_str::<Value>(&page(http, "/status.json")).unwrap();
    for http in survivors {
        wait_until("three nodes vote", || status(http)["voters"].as_array().unwrap().len() == 3)
            .unwrap();
    }
    drop(third);
    // A machine that is off does not even refuse.
    let _silent = UdpSocket::bind(seeds[2]).unwrap();
    for http in survivors {
        wait_until("n3 is missing", || page(http, "/health").contains("(n3 at ")).unwrap();
    }
    let remove = |name| operate(&secret, seeds[0], &["members", "remove", name]);
    assert!(refused(&mut remove("n4")).contains("n4 is not a member"));
    process::run(&mut remove("n3")).unwrap();
    for http in survivors {
        wait_until("the report ends", || page(http, "/health") == "ok").unwrap();
    }
}

#[test]
fn a_restore_fails_while_the_node_is_in_no_cluster() {
    let secret = new_secret();
    let address = free_udp_ports(1).unwrap()[0];
    let mut command = node(&secret, &[address], address);
    let waiting = Process::start(command.env("REPLICA__CLUSTER__EXPECT", "2")).unwrap();
    waiting.wait_for_error("waiting for nodes").unwrap();
    let refusal = refused(&mut operate(&secret, address, &["restore", "--yes"]));
    assert!(refusal.contains("in no cluster") && refusal.contains("1 of 2 are up"), "{refusal}");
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

/// Tests rule join-with-room (M3). With a copy of every session, each node would be above 90 %.
#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn a_change_of_the_mode_is_refused_without_room() {
    let secret = new_secret();
    let seeds = free_udp_ports(3).unwrap();
    let nodes = [0, 1, 2].map(|number| {
        let mut command = node(&secret, &seeds, seeds[number]);
        command.env("REPLICA__REPLICATION__MODE", "primary-backup");
        Process::start(command.env("REPLICA__LIMITS__MEMORY", "16MiB")).unwrap()
    });
    let [http, ..] = nodes.each_ref().map(wait_until_ready);
    let status = || serde_json::from_str::<Value>(&page(http, "/status.json")).unwrap();
    wait_until("all have their share", || {
        let status = status();
        status["members"].as_array().unwrap().len() == 3 && status["is_in_transition"] == false
    })
    .unwrap();
    let cart = "x".repeat(40_000);
    for user in 0.. {
        assert!(user < 5_000, "the nodes do not fill: {}", status());
        // One shard may be full before the others, and refuse the login.
        Client::new().get(http, &format!("/login?user=u{user}&cart={cart}")).unwrap();
        let status = status();
        let members = status["members"].as_array().unwrap();
        if members.iter().all(|member| member["bytes"].as_u64() > Some(11 << 20)) {
            break;
        }
    }
    let refusal = refused(&mut operate(&secret, seeds[0], &["mode", "all-to-all"]));
    assert!(refusal.contains("has no room for more copies"), "{refusal}");
    assert_eq!(status()["backups"], 1);
}

#[test]
fn a_node_with_a_new_secret_founds_a_cluster_only_for_an_operator() {
    let seeds = free_udp_ports(2).unwrap();
    let _old = start(&mut node(&new_secret(), &seeds[..1], seeds[0]));
    let secret = new_secret();
    let new = Process::start(&mut node(&secret, &seeds, seeds[1])).unwrap();
    new.wait_for_error("not bootstrapping one: another cluster runs at its seeds").unwrap();
    process::run(&mut operate(&secret, seeds[1], &["members", "recover", "--yes"])).unwrap();
    wait_until_ready(&new);
}

/// Tests rule no-second-cluster (G11): this is how an operator replaces a secret that has leaked.
#[test]
fn a_log_with_another_key_is_set_aside_only_for_an_operator() {
    let dir = tempfile::tempdir().unwrap();
    let address = free_udp_ports(1).unwrap()[0];
    let node_with = |secret: &str| {
        let mut command = node(secret, &[address], address);
        with_log(&mut command, dir.path()).env("REPLICA__NODE__NAME", "n1");
        command
    };
    drop(start(&mut node_with(&new_secret())));
    let log = || std::fs::read(dir.path().join("n1/sessions.log")).unwrap();
    let old_log = log();

    let secret = new_secret();
    let new = Process::start(&mut node_with(&secret)).unwrap();
    new.wait_for_error("not bootstrapping one: its session log in persistence.dir has another key")
        .unwrap();
    assert_eq!(log(), old_log);
    process::run(&mut operate(&secret, address, &["members", "recover", "--yes"])).unwrap();
    let http = wait_until_ready(&new);
    assert!(page(http, "/health").starts_with("ok, but the sessions on disk are not restored"));
    assert_ne!(log(), old_log);
}

/// Tests rule no-second-cluster (G11).
#[test]
fn an_expired_log_with_another_key_holds_no_node_back() {
    let dir = tempfile::tempdir().unwrap();
    let address = free_udp_ports(1).unwrap()[0];
    let mut command = node(&new_secret(), &[address], address);
    with_log(&mut command, dir.path()).env("REPLICA__NODE__NAME", "n1");
    drop(start(&mut command));
    let log = File::options().write(true).open(dir.path().join("n1/sessions.log")).unwrap();
    log.set_modified(SystemTime::now() - Duration::from_secs(2 * 3_600)).unwrap();
    start(command.env("REPLICA__CLUSTER__SECRET", new_secret()));
}

#[test]
fn an_empty_variable_for_the_seeds_is_named() {
    let (node, http) = start(&mut node(&new_secret(), &[], free_udp_ports(1).unwrap()[0]));
    node.wait_for_error("REPLICA__CLUSTER__SEEDS is empty").unwrap();
    assert!(page(http, "/health").starts_with("ok, but REPLICA__CLUSTER__SEEDS is empty"));
}
