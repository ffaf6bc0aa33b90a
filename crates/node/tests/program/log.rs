//! A log that cannot be written never stops a node.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use test_support::broken_log::BrokenLog;
use test_support::client::Client;
use test_support::ports::{free_tcp_ports, occupy};
use test_support::process::Process;
use test_support::wait::{wait_for, wait_until};

use super::support::{Cluster, exit_code, start};

/// The command of a node, and its HTTP address. The node cannot tell that through a broken log.
fn node_with_address(cluster: &Cluster, name: &str) -> (Command, SocketAddr) {
    let http = free_tcp_ports(1).unwrap()[0];
    let mut command = cluster.node(name);
    command.env("REPLICA__APP__HTTP", http.to_string());
    (command, http)
}

fn wait_for_health(http: SocketAddr, status: u16) {
    let has_status = || Client::new().get(http, "/health").is_ok_and(|it| it.status == status);
    wait_until(&format!("/health answers {status}"), has_status).unwrap();
}

/// Repeats the signal, because one that follows the first too soon counts as its copy.
fn interrupt(node: &mut Process) -> Option<i32> {
    let ended = wait_for("a later signal ends it", || {
        node.signal(Signal::TERM).unwrap();
        node.wait_for_exit(Duration::ZERO).ok()
    });
    ended.unwrap().code()
}

#[test]
fn a_node_with_a_broken_log_starts_meets_another_serves_and_stops() {
    for log in BrokenLog::ALL {
        println!("{log:?}");
        let cluster = Cluster::new(2);
        let (mut command, http) = node_with_address(&cluster, "n1");
        // The mistake is reported before there is a subscriber.
        command.env("RUST_LOG", "info,replica=loud");
        let mut node = Process::start_with_log(&mut command, log).unwrap();
        let (_other, other_http) = start(&mut cluster.node("n2"));
        wait_for_health(http, 200);
        let mut client = Client::logged_in(other_http, "ada").unwrap();
        assert_eq!(client.get_ok(http, "/incr").unwrap().body, "1");
        node.signal(Signal::TERM).unwrap();
        assert_eq!(exit_code(&mut node), Some(0));
    }
}

#[test]
fn a_broken_log_keeps_no_process_from_its_exit() {
    for log in BrokenLog::ALL {
        println!("{log:?}");
        let cluster = Cluster::new(1);
        let (mut command, http) = node_with_address(&cluster, "n1");
        command.arg("--end-with-stdin").env("REPLICA__NODE__DRAIN_GRACE", "5m");

        let occupied = occupy(http).unwrap();
        let mut node = Process::start_with_log(&mut command, log).unwrap();
        assert_eq!(exit_code(&mut node), Some(1));
        drop(occupied);

        let mut node = Process::start_with_log(&mut command, log).unwrap();
        wait_for_health(http, 200);
        assert_eq!(interrupt(&mut node), Some(3));

        let mut node = Process::start_with_log(&mut command, log).unwrap();
        node.close_stdin();
        assert_eq!(exit_code(&mut node), Some(4));
    }
}

#[test]
fn the_last_lines_arrive_after_a_fatal_error_and_after_a_second_signal() {
    let cluster = Cluster::new(1);
    let (mut command, http) = node_with_address(&cluster, "n1");
    command.env("REPLICA__NODE__DRAIN_GRACE", "5m");

    let occupied = occupy(http).unwrap();
    let mut node = Process::start(&mut command).unwrap();
    assert_eq!(exit_code(&mut node), Some(1));
    node.wait_for_error("error: ").unwrap();
    drop(occupied);

    let (mut node, _) = start(&mut command);
    assert_eq!(interrupt(&mut node), Some(3));
    node.wait_for_error("a second signal ends this process").unwrap();
}

/// The limit for the size of a file stands for a full disk.
#[test]
fn the_log_goes_on_once_the_disk_has_room() {
    let cluster = Cluster::new(1);
    let node = cluster.node("n1");
    let path = cluster.path("log");
    let mut command = Command::new("sh");
    command.args(["-c", r#"trap '' XFSZ; ulimit -S -f 0; exec "$@" --log json 2>"$0""#]);
    command.arg(&path).arg(node.get_program()).args(node.get_args());
    let (mut node, _) = start(&mut command);
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "");

    node.limit_file_size(None).unwrap();
    node.signal(Signal::TERM).unwrap();
    assert_eq!(exit_code(&mut node), Some(0));
    let log = std::fs::read_to_string(&path).unwrap();
    assert!(log.contains("a second signal ends this process"), "{log}");
}
