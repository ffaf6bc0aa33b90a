//! Nodes with a Redis port.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use test_support::client::Client;
use test_support::ports::free_udp_ports;
use test_support::process::Process;
use test_support::program::{LOG_FOLDER, WITHOUT_LOGS, ready_field};
use test_support::resp::{Reply, RespClient};
use test_support::wait::wait_until;

use crate::support::{program, run_ok};

pub const MODES: [&str; 2] = ["all-to-all", "primary-backup"];

/// A node that gets no processor for this long seems silent, and loses its locks. No command fails
/// sooner.
pub const TURN_WAIT: Duration = Duration::from_secs(1);

/// Deletes a key that holds a token, as the release of most locks does.
pub const UNLOCK: &str = "local is_own = ARGV[1] == redis.call('GET', KEYS[1])
    return is_own and redis.call('DEL', KEYS[1]) or 0";

/// The health of a node that still has its setting after a move.
pub const MOVED_IN: &str = "ok, but the keys have moved in; remove resp.move_from, or the Redis port \
    needs that Redis again after a restart of all nodes without logs";

/// A node that is ready. Dropping it kills it.
pub struct Node {
    pub process: Process,
    pub http: SocketAddr,
    pub resp: SocketAddr,
}

impl Node {
    /// A node without a cluster.
    pub fn alone(variables: &[(&str, &str)]) -> Self {
        Self::start(&mut command(variables))
    }

    pub fn start(command: &mut Command) -> Self {
        Self::when_ready(Process::start(command).unwrap())
    }

    pub fn when_ready(process: Process) -> Self {
        let line = process.wait_for_line("ready ").unwrap();
        let address = |name| ready_field(&line, name).unwrap().parse().unwrap();
        Self { http: address("http"), resp: address("resp"), process }
    }

    pub fn client(&self) -> RespClient {
        RespClient::connect(self.resp).unwrap()
    }

    /// The value of a metric, such as `replica_members`; the name includes its labels.
    pub fn metric(&self, name: &str) -> u64 {
        let text = Client::new().get_ok(self.http, "/metrics").unwrap().body;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the log of {}:\n{}", self.resp, self.process.errors());
        }
    }
}

/// `run` with free ports. Without variables for a cluster, the node is alone.
pub fn command(variables: &[(&str, &str)]) -> Command {
    let mut command = program(["run"]);
    command.env("REPLICA__RESP__LISTEN", "127.0.0.1:0").env("REPLICA__APP__HTTP", "127.0.0.1:0");
    command.env_remove("TOKIO_WORKER_THREADS").envs(variables.iter().copied());
    command
}

/// The commands of the nodes of one cluster. Start one again to restart its node.
pub fn cluster_commands(nodes: usize, mode: &str, variables: &[(&str, &str)]) -> Vec<Command> {
    let secret = run_ok(["secret"]);
    let addresses = free_udp_ports(nodes).unwrap();
    let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    let (seeds, expect) = (addresses.join(","), nodes.to_string());
    let node = |listen: &String| {
        let cluster = [
            ("REPLICA__CLUSTER__SECRET", secret.trim()),
            ("REPLICA__CLUSTER__SEEDS", &seeds),
            ("REPLICA__CLUSTER__EXPECT", &expect),
            ("REPLICA__REPLICATION__MODE", mode),
            ("REPLICA__NODE__LISTEN", listen),
            ("REPLICA__NODE__DRAIN_GRACE", "0s"),
            // For `/status.json`.
            ("REPLICA__APP__CONTRACT", "true"),
        ];
        let mut command = command(&[&cluster, variables].concat());
        if variables.iter().all(|(name, _)| *name != LOG_FOLDER) {
            command.envs([WITHOUT_LOGS]);
        }
        command
    };
    addresses.iter().map(node).collect()
}

/// Starts the nodes, and waits until all are connected members.
pub fn start_all(commands: &mut [Command]) -> Vec<Node> {
    let processes: Vec<_> = commands.iter_mut().map(|it| Process::start(it).unwrap()).collect();
    let nodes: Vec<Node> = processes.into_iter().map(Node::when_ready).collect();
    wait_until_connected(&nodes);
    nodes
}

pub fn wait_until_connected(nodes: &[Node]) {
    let is_connected = |node: &Node| {
        let status = Client::new().get_ok(node.http, "/status.json").unwrap().json().unwrap();
        let peers = status["peers"].as_array().unwrap().iter();
        let peers = peers.filter(|peer| peer["reachable"] == true && peer["lag_slots"] == 0);
        status["members"].as_array().unwrap().len() == nodes.len()
            && peers.count() == nodes.len() - 1
            && status["is_in_transition"] == false
            && (status["health"] == "ok" || status["health"] == MOVED_IN)
    };
    wait_until("the nodes are one cluster", || nodes.iter().all(is_connected)).unwrap();
}

/// Writes after which a node may have served old data.
pub fn writes_missing_an_owner(nodes: &[Node]) -> u64 {
    nodes.iter().map(|node| node.metric("replica_resp_writes_missing_an_owner_total")).sum()
}

/// True if a slow machine can explain the reply: it is an error, and the command has waited first.
pub fn has_timed_out(reply: &Reply, sent: Instant) -> bool {
    reply.is_error("") && sent.elapsed() > TURN_WAIT
}

/// Runs each command, and compares its reply as `Display` shows it. An expected error need only be
/// the beginning of the real one.
#[track_caller]
pub fn expect<S: Read + Write>(client: &mut RespClient<S>, script: &[(&str, &str)]) {
    for (command, expected) in script {
        let reply = client.run(command).unwrap().to_string();
        let is_that_error = expected.starts_with('-') && reply.starts_with(expected);
        assert!(reply == *expected || is_that_error, "{command}: {reply:?}, not {expected:?}");
    }
}

/// Runs a script. `arguments` are separated by spaces, and begin with the number of keys.
pub fn eval(client: &mut RespClient, script: &str, arguments: &str) -> Reply {
    client.call(["EVAL", script].into_iter().chain(arguments.split(' '))).unwrap()
}

/// Loads a script, and returns its digest.
pub fn load(client: &mut RespClient, script: &str) -> String {
    let digest = client.call(["SCRIPT", "LOAD", script]).unwrap();
    assert!(!digest.is_error(""), "{digest}");
    digest.to_string()
}
