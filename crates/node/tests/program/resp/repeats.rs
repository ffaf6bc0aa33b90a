//! No error invites a client to repeat a command that would then count twice.

use std::io::Write as _;
use std::net::UdpSocket;
use std::process::Command;
use std::thread;

use test_support::ports::free_tcp_ports;
use test_support::process::{self, Process};
use test_support::resp::{NOT_RUN, RespClient, encode};
use test_support::wait::wait_for;

use super::support::{MODES, Node, cluster_commands, expect};

/// Sends the commands in one write, and returns all replies.
fn send(client: &mut RespClient, commands: &str) -> String {
    let pipeline = Vec::from_iter(commands.split("; ").map(|command| encode(command.split(' '))));
    client.stream().write_all(&pipeline.concat()).unwrap();
    Vec::from_iter(pipeline.iter().map(|_| client.read().unwrap().to_string())).join("\n")
}

fn invites_repeat(replies: &str) -> bool {
    replies.contains("-LOADING") || replies.contains("-TRYAGAIN")
}

/// Two nodes whose third seed is silent. They take writes, but for 30 s they cannot say that a key is
/// missing.
fn start_without_third_seed() -> (Vec<Node>, UdpSocket) {
    let mut commands = cluster_commands(3, MODES[0], &[]);
    let third = commands.pop().unwrap();
    let (_, address) = third.get_envs().find(|(name, _)| *name == "REPLICA__NODE__LISTEN").unwrap();
    let silent = UdpSocket::bind(address.unwrap().to_str().unwrap()).unwrap();
    let mut processes = Vec::new();
    for command in &mut commands {
        processes.push(Process::start(command.env_remove("REPLICA__CLUSTER__EXPECT")).unwrap());
    }
    (processes.into_iter().map(Node::when_ready).collect(), silent)
}

#[test]
fn no_reply_invites_the_repeat_of_a_pipeline_that_has_added() {
    let (nodes, _silent) = start_without_third_seed();
    let expect_no_repeat = |client: &mut RespClient, commands: &str| {
        let replies = send(client, commands).replace("PONG\n", "");
        assert!(replies.contains(NOT_RUN) && !invites_repeat(&replies), "{replies}");
        // The addition has been answered, so it does not concern the next command.
        expect(client, &[("GET missing", "-LOADING")]);
    };
    // The pings take more than one read of the port, and their replies leave at once.
    let pings = "PING; ".repeat(1_000);
    let long = [format!("INCR e; {pings}GET missing"), format!("MGET missing x; {pings}INCR f")];
    let port = nodes[0].resp;
    let connect = || RespClient::connect(port).unwrap();
    // All at once, because each read of a missing key waits for `resp.wait_max`.
    thread::scope(|scope| {
        for commands in [
            "MULTI; INCR a; GET missing; EXEC",
            "MULTI; GET missing; HINCRBY b field 1; EXEC",
            "GET missing; INCR c",
            "APPEND d x; GET missing",
            "EVAL return(1) 0; GET missing",
            "PUBLISH channel message; GET missing",
            &long[0],
            &long[1],
        ] {
            scope.spawn(move || expect_no_repeat(&mut connect(), commands));
        }
        for commands in
            ["SET session ada; GET missing", "MULTI; HSET h f 1; EXPIRE h 99; GET missing; EXEC"]
        {
            scope.spawn(move || {
                let replies = send(&mut connect(), commands);
                assert!(invites_repeat(&replies) && !replies.contains("-ERR"), "{replies}");
            });
        }
        // Some clients wait for each reply of a transaction.
        let client = &mut connect();
        expect(client, &[("MULTI", "OK"), ("INCR g", "QUEUED"), ("GET missing", "QUEUED")]);
        expect_no_repeat(client, "EXEC");
    });
}

#[test]
#[ignore = "needs Python, and installs redis-py"]
fn redis_py_counts_once() {
    let environment = tempfile::tempdir().unwrap();
    let python = || Command::new(environment.path().join("bin/python"));
    process::run_build(Command::new("python3").args(["-m", "venv"]).arg(environment.path()))
        .unwrap();
    process::run_build(python().args(["-m", "pip", "install", "--quiet", "redis==8.*"])).unwrap();
    let (nodes, _silent) = start_without_third_seed();
    let port = nodes[0].resp.port().to_string();
    let counters = process::run(python().args(["-c", include_str!("repeats.py"), &port])).unwrap();
    assert_eq!(counters, "1\n1\n");
}

#[test]
fn a_pipeline_that_has_added_nothing_may_be_repeated() {
    let mut commands = cluster_commands(2, MODES[0], &[("REPLICA__RESP__WAIT_MAX", "100ms")]);
    let address = free_tcp_ports(1).unwrap()[0];
    let starting = commands[0].env("REPLICA__RESP__LISTEN", address.to_string());
    let _starting = Process::start(starting).unwrap();
    let client = &mut wait_for("it listens", || RespClient::connect(address).ok()).unwrap();
    for commands in ["INCR a", "APPEND a x", "MULTI; INCR a; EXPIRE a 9; EXEC", "INCR a; INCR b"] {
        let replies = send(client, commands);
        assert!(invites_repeat(&replies), "{commands}: {replies}");
    }
}
