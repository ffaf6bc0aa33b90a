//! Nodes that run as processes or in containers, seen through their HTTP status.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::node_name;
use crate::addresses::NodeAddresses;
use crate::client::Client;
use crate::wait::{TIMEOUT, wait_for_within};

/// Pause between two polls for each node, because each poll costs the nodes something.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Time limit for full copies. Members are removed one after another.
const FULL_COPIES_TIMEOUT: Duration = Duration::from_secs(180);

/// Nodes `n1`, `n2` …, with indexes from 0.
pub trait Nodes {
    fn addresses(&self) -> NodeAddresses;

    /// The nodes that run and are connected to the others.
    fn running(&self) -> Vec<usize>;

    /// Kills a node with SIGKILL.
    fn kill(&mut self, node: usize) -> Result<()>;

    /// Stops a node with SIGTERM. Fails if it does not end with status 0.
    fn stop(&mut self, node: usize) -> Result<()>;

    /// Starts a node and waits until it serves.
    fn start_node(&mut self, node: usize) -> Result<()>;

    /// Runs an operator command against a node and returns its output.
    fn operate(&self, node: usize, command: &[&str]) -> Result<String>;

    /// The last log lines of each node.
    fn logs(&self) -> String;

    /// The name of a node in the cluster.
    fn name(&self, node: usize) -> String {
        node_name(node)
    }

    fn http(&self, node: usize) -> SocketAddr {
        self.addresses().of(node)
    }

    /// The `/status.json` of a node.
    fn status(&self, node: usize) -> Result<Value> {
        Client::new().get_ok(self.http(node), "/status.json")?.json()
    }

    /// One number of the status, by its path: `network.datagrams`.
    fn counter(&self, node: usize, path: &str) -> Result<u64> {
        let status = self.status(node)?;
        let found = path.split('.').try_fold(&status, |value, key| value.get(key));
        found.and_then(Value::as_u64).with_context(|| format!("no number {path} in {status}"))
    }

    /// Waits until no node lacks any write.
    fn wait_until_converged(&self) -> Result<()> {
        self.wait_until("all nodes have all writes", || self.has_converged())
    }

    fn has_converged(&self) -> bool {
        self.all(|status| {
            is_healthy(status, |peer| peer["lag_sessions"] == 0 && peer["lag_slots"] == 0)
        })
    }

    /// Waits until every node serves and is connected to all others. This works under load too,
    /// when some node always lacks the latest writes.
    fn wait_until_connected(&self) -> Result<()> {
        self.wait_until("all nodes are connected", || {
            self.all(|status| is_healthy(status, |_| true))
        })
    }

    /// Waits for [`has_full_copies`](Self::has_full_copies).
    fn wait_for_full_copies(&self) -> Result<()> {
        let interval = self.poll_interval();
        let poll = || self.has_full_copies().then_some(());
        wait_for_within("all owners have full copies", FULL_COPIES_TIMEOUT, interval, poll)
            .with_context(|| self.describe())
    }

    /// Whether exactly the running nodes are members and have copies of all slots that they own.
    fn has_full_copies(&self) -> bool {
        let running = self.running_names();
        self.all(|status| {
            members(status) == running && is_healthy(status, |peer| peer["lag_slots"] == 0)
        })
    }

    /// Whether exactly the running nodes are one healthy cluster with a leader. No other node
    /// votes, and no member is leaving.
    fn is_one_cluster(&self) -> bool {
        let running = self.running_names();
        let first = self.running().first().and_then(|node| self.status(*node).ok());
        let Some(first) = first else { return false };
        let agrees = |status: &Value| {
            let mut members = status["members"].as_array().into_iter().flatten();
            status["group"] == first["group"]
                && status["leader"].as_str().is_some_and(|leader| running.contains(leader))
                && voters(status).is_subset(&running)
                && members.all(|member| member["leaving"] == false)
        };
        self.all(agrees) && self.has_full_copies()
    }

    /// Whether every node sees exactly the running nodes as members.
    fn members_are_running(&self) -> bool {
        let running = self.running_names();
        self.all(|status| members(status) == running)
    }

    fn running_names(&self) -> BTreeSet<String> {
        self.running().into_iter().map(|node| self.name(node)).collect()
    }

    /// Whether a condition holds for the status of every running node.
    fn all(&self, condition: impl Fn(&Value) -> bool) -> bool {
        self.running().into_iter().all(|node| self.status(node).is_ok_and(|it| condition(&it)))
    }

    /// Waits for a condition on all nodes.
    fn wait_until(&self, what: &str, mut condition: impl FnMut() -> bool) -> Result<()> {
        let interval = self.poll_interval();
        wait_for_within(what, TIMEOUT, interval, || condition().then_some(()))
    }

    fn poll_interval(&self) -> Duration {
        POLL_INTERVAL * self.addresses().node_count() as u32
    }

    /// The membership as each running node sees it, for error messages.
    fn describe(&self) -> String {
        let line = |node: usize| {
            let status = self.status(node).unwrap_or_default();
            let peers = status["peers"].as_array().into_iter().flatten().map(|peer| {
                let [name, reachable, slots, sessions, error] =
                    ["name", "reachable", "lag_slots", "lag_sessions", "error"]
                        .map(|key| &peer[key]);
                format!("{name} reachable={reachable} slots={slots} sessions={sessions} {error}")
            });
            let [health, epoch, transition, voters, leader, problem] =
                ["health", "epoch", "is_in_transition", "voters", "leader", "raft_problem"]
                    .map(|key| &status[key]);
            format!(
                "{}: {health} epoch={epoch} transition={transition} members={:?} voters={voters} \
                 leader={leader} raft_problem={problem} peers: {}",
                self.name(node),
                members(&status),
                peers.collect::<Vec<_>>().join("; ")
            )
        };
        self.running().into_iter().map(line).collect::<Vec<_>>().join("\n")
    }
}

/// Whether a node serves, no member is catching up, and `condition` holds for each other member.
fn is_healthy(status: &Value, condition: impl Fn(&Value) -> bool) -> bool {
    let peers = status["peers"].as_array().map_or(&[][..], Vec::as_slice);
    let mut others = members(status).into_iter().filter(|name| status["name"] != name.as_str());
    let serves = status["health"].as_str().is_some_and(|health| health.starts_with("ok"));
    serves
        && status["is_in_transition"] == false
        && status["restore"]["is_running"] != true
        && others.all(|name| {
            let peer = peers.iter().find(|peer| peer["name"] == name.as_str());
            peer.is_some_and(|peer| peer["reachable"] == true && condition(peer))
        })
}

/// The names of the members in a status.
pub fn members(status: &Value) -> BTreeSet<String> {
    let members = status["members"].as_array().into_iter().flatten();
    members.filter_map(|member| member["name"].as_str().map(str::to_owned)).collect()
}

/// The names of the voters in a status.
pub fn voters(status: &Value) -> BTreeSet<String> {
    let voters = status["voters"].as_array().into_iter().flatten();
    voters.filter_map(|voter| voter.as_str().map(str::to_owned)).collect()
}
