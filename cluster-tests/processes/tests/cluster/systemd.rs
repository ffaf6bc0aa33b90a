//! The unit in `configs/systemd`: its command and its variables, without systemd.

use std::net::SocketAddr;
use std::path::Path;

use processes::client::Client;
use processes::node_program::NodeProgram;
use processes::ports::{free_tcp_ports, free_udp_ports};
use processes::process::Process;
use processes::wait::{TIMEOUT, wait_until};
use replica::config::generate_secret;
use rustix::process::Signal;
use test_support::program::build_examples;

const UNIT: &str = include_str!("../../../../configs/systemd/my-service.service");

fn values(key: &str) -> impl Iterator<Item = &'static str> {
    UNIT.lines().filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='))
}

/// Starts the program of the README as the unit does. `state` stands for `/var/lib`.
fn start(state: &Path, secret: &str) -> (Process, SocketAddr) {
    let http = free_tcp_ports(1).unwrap()[0];
    let quic = free_udp_ports(1).unwrap()[0].to_string();
    let line = values("ExecStart").next().unwrap().replace("0.0.0.0:8080", &http.to_string());
    let program = NodeProgram::at(build_examples(&["counter"]).unwrap().join("counter"));
    let mut command = program.command(line.split(' ').skip(1));
    for variable in values("Environment") {
        let (name, value) = variable.split_once('=').unwrap();
        command.env(name, value.replace("%S", state.to_str().unwrap()));
    }
    command.envs([
        ("REPLICA__CLUSTER__SECRET", secret),
        ("REPLICA__CLUSTER__SEEDS", &quic),
        ("REPLICA__NODE__LISTEN", &quic),
        ("REPLICA__NODE__DRAIN_GRACE", "0s"),
    ]);
    let process = Process::start(&mut command).unwrap();
    let ready = wait_until("ready", || Client::new().get_ok(http, "/health").is_ok());
    ready.unwrap_or_else(|error| panic!("{error}\n{}", process.errors()));
    (process, http)
}

#[test]
fn the_command_of_the_unit_keeps_sessions_in_its_state_directory() {
    let state = tempfile::tempdir().unwrap();
    // For a dynamic user, the directory is a link.
    let private = state.path().join("private");
    std::fs::create_dir(&private).unwrap();
    let directory = state.path().join(values("StateDirectory").next().unwrap());
    std::os::unix::fs::symlink(&private, directory).unwrap();
    let secret = generate_secret();
    let mut client = Client::new();

    let (mut process, http) = start(state.path(), &secret);
    assert_eq!(client.post(http, "/login", "ada").unwrap().status, 200);
    process.signal(Signal::TERM).unwrap();
    assert!(process.wait_for_exit(TIMEOUT).unwrap().success(), "{}", process.errors());
    assert!(private.read_dir().unwrap().next().is_some());

    let (_process, http) = start(state.path(), &secret);
    assert!(client.get_ok(http, "/").unwrap().body.starts_with("Hello, ada."));
}
