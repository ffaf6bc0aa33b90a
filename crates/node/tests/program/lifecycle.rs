//! The life cycle of a node: ready, healthy, draining, ended.

use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use test_support::client::Client;
use test_support::ports::free_tcp_ports;
use test_support::process::{self, Process};
use test_support::program::ready_field;
use test_support::wait::{run_for, wait_for, wait_until};

use super::support::{Cluster, exit_code, program, run_ok, start, wait_until_ready};

#[test]
fn the_version_includes_the_wire_version() {
    let version = run_ok(["--version"]);
    assert!(version.starts_with("replica-node ") && version.contains("(wire "), "{version}");
}

#[test]
#[ignore = "needs git and a clone; `cargo x ci test` runs it"]
fn the_version_names_the_commit() {
    let head =
        process::output(Command::new("git").args(["rev-parse", "--short=8", "HEAD"])).unwrap();
    assert!(head.status.success(), "this source is not in a git repository");
    let commit = format!("(commit {}", String::from_utf8(head.stdout).unwrap().trim());
    for version in [run_ok(["--version"]), run_ok(["run", "--version"])] {
        assert!(version.contains(&commit), "no {commit:?} in {version:?}");
    }
}

#[test]
fn shells_can_complete_commands() {
    for shell in ["bash", "zsh", "fish"] {
        let script = run_ok(["completions", shell]);
        assert!(script.contains("replica-node") && script.contains("backups"), "{script}");
    }
}

#[test]
fn a_node_is_ready_healthy_and_ends_with_status_0() {
    let cluster = Cluster::new(1);
    let mut command = cluster.node("n1");
    command.env("REPLICA__APP__HTTP", free_tcp_ports(1).unwrap()[0].to_string());
    let mut node = Process::start(&mut command).unwrap();
    // Without --end-with-stdin, this does not end the node.
    node.close_stdin();
    let line = node.wait_for_line("ready ").unwrap();
    assert_eq!(ready_field(&line, "name").unwrap(), "n1");
    let quic = ready_field(&line, "quic").unwrap();
    let text = std::fs::read_to_string(cluster.config("n1")).unwrap();
    assert!(text.contains(&format!("listen = \"{quic}\"")), "{quic} in {text}");
    let http = ready_field(&line, "http").unwrap();
    assert_eq!(run_ok(["health", "--http", http]), "ok\n");
    // The command needs neither the seeds nor the secret.
    let with_variable = process::run(program(["health"]).env("REPLICA__APP__HTTP", http));
    assert_eq!(with_variable.unwrap(), "ok\n");
    node.signal(Signal::TERM).unwrap();
    assert_eq!(exit_code(&mut node), Some(0));
    let down = process::output(&mut program(["health", "--http", http])).unwrap();
    assert_eq!(down.status.code(), Some(1));
}

/// Starts a node that would serve for five minutes after a signal.
fn start_with_long_grace(command: &mut Command) -> (Process, SocketAddr) {
    start(command.env("REPLICA__NODE__DRAIN_GRACE", "5m"))
}

fn wait_until_draining(http: SocketAddr) {
    wait_until("draining", || Client::new().get(http, "/health").unwrap().status == 503).unwrap();
}

#[cfg(target_os = "linux")]
#[test]
fn ctrl_c_in_a_terminal_waits_for_no_balancer() {
    let cluster = Cluster::new(1);
    let node = cluster.node("n1");
    let mut in_terminal = Command::new("sh");
    in_terminal.args(["-c", r#"exec "$@" </dev/ptmx"#, "sh"]);
    in_terminal.arg(node.get_program()).args(node.get_args());
    let (mut node, _) = start_with_long_grace(&mut in_terminal);
    node.signal(Signal::INT).unwrap();
    assert_eq!(exit_code(&mut node), Some(0));
}

/// Some process managers stop a service with SIGINT.
#[test]
fn a_draining_node_serves_until_a_second_signal_ends_it() {
    for signal in [Signal::TERM, Signal::INT] {
        let cluster = Cluster::new(1);
        let (mut node, http) = start_with_long_grace(&mut cluster.node("n1"));
        let mut client = Client::new();
        client.get_ok(http, "/login?user=u").unwrap();
        node.signal(signal).unwrap();
        wait_until_draining(http);
        assert_eq!(client.get(http, "/health").unwrap().body, "draining");
        assert_eq!(client.get_ok(http, "/live").unwrap().body, "ok");
        let written = client.get(http, "/incr").unwrap();
        assert_eq!((written.body.as_str(), written.header("connection")), ("1", Some("close")));
        let ended = wait_for("a later signal ends it", || {
            node.signal(signal).unwrap();
            node.wait_for_exit(Duration::ZERO).ok()
        });
        assert_eq!(ended.unwrap().code(), Some(3));
    }
}

/// GNU `timeout` signals the process, and then its group.
#[test]
fn a_signal_that_arrives_twice_is_one_signal() {
    let cluster = Cluster::new(1);
    let (mut node, _) = start(cluster.node("n1").env("REPLICA__NODE__DRAIN_GRACE", "1s"));
    node.signal(Signal::TERM).unwrap();
    // The system would merge the second one with a first one that is still pending.
    node.wait_for_error("stopping").unwrap();
    node.signal(Signal::TERM).unwrap();
    assert_eq!(exit_code(&mut node), Some(0));
}

/// Starts a node, and returns its HTTP address before it is ready.
fn start_listening(command: &mut Command) -> (Process, SocketAddr) {
    let node = Process::start(command).unwrap();
    let line = node.wait_for_error(" serves http://").unwrap();
    let http = line.split("http://").nth(1).unwrap().trim_end_matches('/').parse().unwrap();
    (node, http)
}

/// nginx sends requests to every port that is open.
#[test]
fn a_request_to_a_starting_node_waits_until_the_node_has_joined() {
    let cluster = Cluster::new(2);
    let (_first, http) = start_listening(&mut cluster.node("n1"));
    assert_eq!(Client::new().get(http, "/health").unwrap().status, 503);
    assert_eq!(Client::new().get_ok(http, "/live").unwrap().body, "ok");
    let login = std::thread::spawn(move || Client::logged_in(http, "u"));
    // Longer than a request waits for a member that is disconnected.
    run_for(Duration::from_millis(1_500));
    let _second = start(&mut cluster.node("n2"));
    login.join().unwrap().unwrap();
}

/// The first thing that a new user does.
#[test]
fn a_waiting_node_names_its_missing_peer_and_stops_at_the_first_signal() {
    let cluster = Cluster::new(2);
    let mut command = cluster.node("n1");
    command.env("REPLICA__NODE__DRAIN_GRACE", "5m");
    let mut node = Process::start(&mut command).unwrap();
    node.wait_for_error("n1 serves http://127.0.0.1:").unwrap();
    let line =
        node.wait_for_error("waiting for nodes: 1 of 2 are up (no answer from 127.").unwrap();
    let other = std::fs::read_to_string(cluster.config("n2")).unwrap();
    let missing = line.split("no answer from ").nth(1).unwrap().split(": ").next().unwrap();
    assert!(other.contains(&format!("listen = \"{missing}\"")), "{missing} in {other}");
    node.signal(Signal::INT).unwrap();
    assert_eq!(exit_code(&mut node), Some(0));
}

#[test]
fn a_node_ends_when_its_standard_input_is_closed() {
    let cluster = Cluster::new(1);
    let mut command = cluster.node("n1");
    command.arg("--end-with-stdin");
    command.env("REPLICA__APP__HTTP", free_tcp_ports(1).unwrap()[0].to_string());
    let (mut node, http) = start(&mut command);
    node.close_stdin();
    assert_eq!(exit_code(&mut node), Some(4));
    assert!(TcpStream::connect(http).is_err());
}

#[test]
fn an_ordinary_stop_is_logged_in_words_and_warns_about_nobody() {
    let cluster = Cluster::new(3);
    let names = ["n1", "n2", "n3"];
    let level = "info,replica_membership_machine::leader=debug";
    let mut nodes =
        names.map(|name| Process::start(cluster.node(name).env("RUST_LOG", level)).unwrap());
    let addresses = nodes.each_ref().map(wait_until_ready);
    // A stop is ordinary only after the start is over.
    let is_settled = |http: &SocketAddr| {
        let status = Client::new().get_ok(*http, "/status.json").unwrap().json().unwrap();
        let mut peers = status["peers"].as_array().unwrap().iter();
        status["voters"].as_array().unwrap().len() == names.len()
            && status["is_in_transition"] == false
            && peers.all(|peer| peer["reachable"] == true && peer["lag_slots"] == 0)
    };
    wait_until("all nodes vote, and have caught up", || addresses.iter().all(is_settled)).unwrap();
    let earlier = nodes.each_ref().map(|node| node.error_lines().len());
    for node in &mut nodes {
        node.signal(Signal::TERM).unwrap();
        assert_eq!(exit_code(node), Some(0));
    }
    let mut lines = Vec::new();
    for (node, earlier) in nodes.iter().zip(earlier) {
        lines.extend(node.error_lines().split_off(earlier));
    }
    // A node that gets no processor time really does not answer.
    let was_starved = lines.iter().any(|line| line.contains("this process was paused"));
    for line in &lines {
        if line.contains("DEBUG") && !line.contains("changing the voters") {
            continue;
        }
        let blames = !line.contains(" INFO ") && line.contains("not answer") && !was_starved;
        let is_dump = ["{", "Voter(", "0ns"].iter().any(|part| line.contains(part));
        assert!(!blames && !is_dump, "{line}\n{}", lines.join("\n"));
    }
}

#[test]
fn log_lines_can_be_json() {
    let cluster = Cluster::new(1);
    let mut command = cluster.node("n1");
    command.args(["--log", "json"]);
    let (mut node, _) = start(&mut command);
    node.signal(Signal::TERM).unwrap();
    assert_eq!(exit_code(&mut node), Some(0));
    let lines = node.error_lines();
    assert!(!lines.is_empty());
    for line in lines {
        assert!(serde_json::from_str::<serde_json::Value>(&line).is_ok(), "{line}");
    }
}

#[test]
fn two_folders_make_a_cluster_that_shares_a_session() {
    let cluster = Cluster::new(2);
    let nodes = ["n1", "n2"].map(|name| Process::start(&mut cluster.node(name)).unwrap());
    let [n1, n2] = nodes.each_ref().map(wait_until_ready);
    let mut client = Client::new();
    client.get_ok(n1, "/login?user=u&colour=blue").unwrap();
    assert_eq!(client.get(n2, "/get?k=colour").unwrap().body, "blue");
    let written = client.get(n2, "/incr").unwrap();
    assert_eq!((written.body.as_str(), written.header("replica-ack")), ("1", Some("1/1")));
    assert_eq!(client.get(n1, "/count").unwrap().body, "1");
    client.get_ok(n1, "/logout").unwrap();
    assert_eq!(client.get(n2, "/get?k=colour").unwrap().status, 401);
}
