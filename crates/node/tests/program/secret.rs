//! Nodes and operators that have a secret and no files.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use test_support::client::Client;
use test_support::ports::free_udp_ports;
use test_support::process::{self, Process, Signal};
use test_support::program::{LOG_FOLDER, WITHOUT_LOGS};
use test_support::wait::wait_for;

use super::support::{exit_code, program, refused, run_ok, start, wait_until_ready};

pub fn new_secret() -> String {
    run_ok(["secret"]).trim().to_owned()
}

pub fn node(secret: &str, seeds: &[SocketAddr], listen: SocketAddr) -> Command {
    let seeds: Vec<String> = seeds.iter().map(ToString::to_string).collect();
    let mut command = program(["run"]);
    command.env("REPLICA__CLUSTER__SECRET", secret).env("REPLICA__CLUSTER__SEEDS", seeds.join(","));
    command
        .env("REPLICA__NODE__LISTEN", listen.to_string())
        .env("REPLICA__APP__HTTP", "127.0.0.1:0");
    command.envs([WITHOUT_LOGS]);
    command
}

/// Gives a [`node`] a session log.
pub fn with_log<'c>(command: &'c mut Command, folder: &Path) -> &'c mut Command {
    command.env_remove(WITHOUT_LOGS.0).env(LOG_FOLDER, folder)
}

fn status(secret: &str, node: SocketAddr) -> Command {
    let mut command = program(["status", "--node", &node.to_string()]);
    command.env("REPLICA__CLUSTER__SECRET", secret);
    command
}

#[test]
fn three_nodes_share_sessions_and_show_their_secret_nowhere() {
    let secret = new_secret();
    let seeds = free_udp_ports(3).unwrap();
    let level = "debug,hyper=info,quinn=info,quinn_proto=info,rustls=info,openraft=info";
    let start = |listen: &SocketAddr| {
        Process::start(node(&secret, &seeds, *listen).env("RUST_LOG", level)).unwrap()
    };
    let nodes: Vec<Process> = seeds.iter().map(start).collect();
    let http: Vec<SocketAddr> = nodes.iter().map(wait_until_ready).collect();
    let mut client = Client::new();
    assert_eq!(client.get(http[0], "/login?user=ada").unwrap().status, 200);
    assert_eq!(client.get(http[0], "/set?k=theme&v=dark").unwrap().status, 200);
    let mut texts = vec![process::run(&mut status(&secret, seeds[1])).unwrap()];
    for (node, http) in nodes.iter().zip(http) {
        assert_eq!(client.get(http, "/get?k=theme").unwrap().body.trim(), "dark");
        for path in ["/", "/health", "/metrics", "/status.json"] {
            texts.push(client.get(http, path).unwrap().body);
        }
        texts.extend(node.error_lines());
    }
    assert_eq!(texts.iter().find(|text| text.contains(&secret[..16])), None);
}

#[test]
fn the_status_shows_who_has_a_log_and_a_pending_change_of_mode() {
    let secret = new_secret();
    let seeds = free_udp_ports(2).unwrap();
    let logs = tempfile::tempdir().unwrap();
    let mut first = node(&secret, &[], seeds[0]);
    with_log(&mut first, logs.path()).env("REPLICA__NODE__NAME", "n1");
    let _first = start(&mut first);
    let mut second = node(&secret, &seeds, seeds[1]);
    second.env("REPLICA__NODE__NAME", "n2").env("REPLICA__REPLICATION__MODE", "primary-backup");
    let _second = start(&mut second);
    let printed = wait_for("the status has a pending change", || {
        process::run(&mut status(&secret, seeds[0])).ok().filter(|it| it.contains("\npending "))
    })
    .unwrap();
    assert!(printed.contains(" on n2; it applies once all members have changed"), "{printed}");
    for columns in ["REACHABLE LOG", "self      yes", "yes       no "] {
        assert!(printed.contains(columns), "{columns} in {printed}");
    }
}

#[test]
fn a_wrong_or_retired_secret_admits_nobody_and_is_named() {
    let [current, accepted, retired] = [new_secret(), new_secret(), new_secret()];
    let addresses = free_udp_ports(2).unwrap();
    let mut first = node(&format!("{current},{accepted}"), &[], addresses[0]);
    let _first = start(first.env("REPLICA__CLUSTER__RETIRED_SECRETS", &retired));
    process::run(&mut status(&format!("{accepted},{current}"), addresses[0])).unwrap();

    let second = Process::start(&mut node(&retired, &addresses[..1], addresses[1])).unwrap();
    second.wait_for_error("another cluster.secret").unwrap();
    let printed = refused(&mut status(&retired, addresses[0]));
    assert!(printed.contains("another cluster.secret"), "{printed}");
    // This operator trusts the node, so it is the node that refuses.
    let printed = refused(&mut status(&format!("{retired},{current}"), addresses[0]));
    assert!(printed.contains("refuses this certificate"), "{printed}");
}

#[test]
fn a_node_with_seeds_starts_only_after_a_choice_about_persistence() {
    let (secret, address) = (new_secret(), free_udp_ports(1).unwrap()[0]);
    let mut run = node(&secret, &[address], address);
    let printed = refused(run.env_remove(WITHOUT_LOGS.0));
    for line in ["REPLICA__PERSISTENCE__DIR=/", "REPLICA__PERSISTENCE__ENABLED=false"] {
        assert!(printed.contains(line), "{printed}");
    }
    let mut check = program(["check"]);
    check.env("REPLICA__CLUSTER__SECRET", &secret).env("REPLICA__CLUSTER__SEEDS", "app");
    assert_eq!(refused(check.env("REPLICA__APP__HTTP", "127.0.0.1:0")), printed);

    // The shell of an operator has the file of the node, but not its variables.
    let _node = start(run.envs([WITHOUT_LOGS]));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("cluster.seeds = ['{address}']")).unwrap();
    process::run(status(&secret, address).arg("--config").arg(file.path())).unwrap();
}

#[test]
fn check_needs_no_file_and_prints_the_mode() {
    let mut check = program(["check"]);
    check.env("REPLICA__CLUSTER__SECRET", new_secret()).env("REPLICA__CLUSTER__SEEDS", "app");
    check.envs([WITHOUT_LOGS]);
    let printed = process::run(check.env("REPLICA__REPLICATION__MODE", "primary-backup")).unwrap();
    for part in [
        "the environment is valid",
        "app:7001",
        "\"primary-backup\"",
        "cluster.secret = (hidden)",
        "# environment variable REPLICA__REPLICATION__MODE",
    ] {
        assert!(printed.contains(part), "{part} in {printed}");
    }
}

#[test]
fn check_prints_the_keys_that_are_set_before_the_defaults() {
    let mut check = program(["check"]);
    check.env_clear().env("REPLICA__APP__HTTP", "127.0.0.1:0");
    check.env("REPLICA__RESP__LISTEN", "127.0.0.1:0");
    let printed = process::run(check.env("REPLICA__SESSION__IDLE_TIMEOUT", "7m")).unwrap();
    let paragraphs: Vec<&str> = printed.split("\n\n").collect();
    let [_summary, set, defaults] = paragraphs[..] else { panic!("{printed}") };
    let keys: Vec<&str> = set.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(keys, ["app.http", "resp.listen", "session.idle_timeout"], "{printed}");
    assert!(defaults.contains("session.absolute_timeout = "), "{printed}");
}

#[test]
fn check_prints_warnings_and_how_many_nodes_are_expected() {
    let mut check = program(["check"]);
    check.env("REPLICA__CLUSTER__SECRET", new_secret()).envs([
        ("REPLICA__CLUSTER__SEEDS", ""),
        ("REPLICA__CLUSTER__EXPECT", "3"),
        ("REPLICA__NODE__LISTEN", "127.0.0.1:0"),
        ("REPLICA__APP__HTTP", "127.0.0.1:0"),
        ("REPLICA_NODE_ZONE", "eu-1"),
    ]);
    let output = process::output(&mut check).unwrap();
    let warnings = String::from_utf8(output.stderr).unwrap();
    assert!(warnings.starts_with("warning: environment variable REPLICA_NODE_ZONE"), "{warnings}");
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(printed.contains("expects  3 nodes") && !printed.contains("alone"), "{printed}");
}

#[test]
fn a_start_and_a_rolling_restart_log_no_warning_and_no_internal_number() {
    let secret = new_secret();
    let seeds = free_udp_ports(3).unwrap();
    let start = |listen: &SocketAddr| {
        let mut command = node(&secret, &seeds, *listen);
        Process::start(command.env("REPLICA__NODE__DRAIN_GRACE", "0s")).unwrap()
    };
    let mut nodes = vec![start(&seeds[0])];
    nodes[0].wait_for_error("looking for a cluster").unwrap();
    nodes.extend(seeds[1..].iter().map(start));
    for node in &nodes {
        wait_until_ready(node);
    }
    for (old, listen) in seeds.iter().enumerate() {
        nodes[old].signal(Signal::TERM).unwrap();
        assert_eq!(exit_code(&mut nodes[old]), Some(0));
        let new = start(listen);
        wait_until_ready(&new);
        nodes.push(new);
    }
    let is_internal = |word: &str| word.parse().is_ok_and(|number: u64| number > 1 << 24);
    for node in &nodes {
        // A busy machine causes this warning, and deserves it.
        for line in node.error_lines().iter().filter(|line| !line.contains("was paused")) {
            let is_plain = line.contains(" INFO ") && !line.split([' ', ',']).any(is_internal);
            assert!(is_plain && !line.contains("openraft"), "{line}\n{}", node.errors());
            if line.contains("is reachable") || line.contains(": link with") {
                let names_address = seeds.iter().any(|seed| line.contains(&format!("\"{seed}\"")));
                assert!(names_address, "{line}");
            }
        }
    }
}

#[test]
fn the_lines_of_raft_can_be_turned_on() {
    for (filter, line) in
        [("info,openraft::unmute=debug", "INFO openraft::"), ("info,openraft=debug", "DEBUG")]
    {
        let seeds = free_udp_ports(1).unwrap();
        let mut command = node(&new_secret(), &seeds, seeds[0]);
        let node = Process::start(command.env("RUST_LOG", filter)).unwrap();
        node.wait_for_error(line).unwrap();
    }
}
