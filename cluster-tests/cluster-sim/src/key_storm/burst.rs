//! Sends the requests for one key, and records them with their replies.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use test_support::resp::Reply;
use test_support::wait::{IsOver, in_background};
use tokio::task::JoinSet;
use tokio::time::Instant;
use virtual_os::now;

use super::workloads::{Effect, RIVALS, Workload};
use crate::choices::shuffled;
use crate::cluster::Cluster;
use crate::port::{Port, Request, has_error};

/// All requests for one key, in the order in which they were sent.
pub(super) struct History {
    pub(super) workload: &'static Workload,
    key: String,
    /// The calls that have created the key.
    pub(super) creations: Vec<Call>,
    /// It outlives a node that crashes.
    pub(super) calls: Arc<Mutex<Vec<Call>>>,
}

pub(super) struct Call {
    pub(super) effect: Effect,
    pub(super) item: usize,
    pub(super) commands: String,
    pub(super) node: usize,
    /// Its number on that node.
    pub(super) connection: usize,
    pub(super) sent: Duration,
    pub(super) answer: Option<(Duration, Reply)>,
    /// True for a read after the cluster has healed.
    pub(super) is_final: bool,
}

impl History {
    /// During a fault, the creation may fail.
    pub(super) fn of_new_key(cluster: &Cluster, workload: &'static Workload) -> Self {
        let key = format!("{}:{}", workload.name, fastrand::u32(..));
        let mut calls = Vec::new();
        for (commands, node) in workload.create.iter().zip(shuffled(cluster.running())) {
            calls.push(Call::new(Effect::Store, commands.replace('@', &key), node));
        }
        let mut history = Self { workload, key, creations: Vec::new(), calls: Arc::default() };
        history.send(cluster, calls);
        history.creations = std::mem::take(&mut history.calls.lock());
        history
    }

    pub(super) fn is_created(&self) -> bool {
        self.creations.iter().all(Call::is_acknowledged)
    }

    /// The requests go to random nodes, and do not wait for each other.
    pub(super) fn send_burst(&self, cluster: &Cluster, length: Duration) {
        let Workload { first_items, read, requests, once, commands, .. } = *self.workload;
        let once = BTreeMap::from_iter(shuffled(0..requests * 3 / 2).into_iter().zip(once));
        // A node that gets most requests keeps its lock and its draft for longer.
        let favourite = fastrand::bool().then(|| cluster.any_running());
        let shares_connections = fastrand::bool();
        let mut calls = Vec::new();
        for number in 0..requests {
            let (effect, commands) = if let Some(command) = once.get(&number) {
                **command
            } else if fastrand::u8(..4) == 0 {
                (Effect::Read, read)
            } else {
                commands[fastrand::usize(..commands.len())]
            };
            let item = if effect == Effect::Take {
                number * first_items / requests
            } else if effect == Effect::Insert {
                first_items + number / RIVALS
            } else {
                first_items + number
            };
            let node = match favourite {
                Some(node) if fastrand::u8(..4) > 0 => node,
                Some(_) | None => cluster.any_running(),
            };
            calls.push(Call {
                effect,
                item,
                commands: commands.replace('@', &self.key).replace('#', &item.to_string()),
                node,
                connection: if shares_connections { 0 } else { number },
                sent: now() + length.mul_f64((number as f64 + fastrand::f64()) / requests as f64),
                answer: None,
                is_final: false,
            });
        }
        self.send(cluster, calls);
    }

    pub(super) fn read_on_all_nodes(&self, cluster: &Cluster) {
        let mut calls = Vec::new();
        for node in cluster.running() {
            let read = Call::new(Effect::Read, self.workload.read.replace('@', &self.key), node);
            calls.push(Call { connection: self.workload.requests, is_final: true, ..read });
        }
        self.send(cluster, calls);
    }

    fn send(&self, cluster: &Cluster, calls: Vec<Call>) {
        let mut by_node: BTreeMap<usize, BTreeMap<usize, Vec<usize>>> = BTreeMap::new();
        for call in calls {
            let mut all = self.calls.lock();
            let connections = by_node.entry(call.node).or_default();
            connections.entry(call.connection).or_default().push(all.len());
            all.push(call);
        }
        let by_node = Vec::from_iter(by_node);
        let client = |number: usize, _: IsOver<'_>| {
            let (node, connections) = by_node[number].clone();
            let calls = self.calls.clone();
            // If the node ends or closes a connection, the checks find calls without an answer.
            let _ = cluster.call(node, async move |app| {
                let mut clients = JoinSet::new();
                for positions in connections.into_values() {
                    clients.spawn(use_connection(app.port(), calls.clone(), positions));
                }
                clients.join_all().await
            });
        };
        in_background(by_node.len(), client, || ());
    }
}

/// Sends the calls at these positions, and records their answers.
async fn use_connection(
    port: Port,
    calls: Arc<Mutex<Vec<Call>>>,
    positions: Vec<usize>,
) -> Result<()> {
    let mut requests = Vec::new();
    for &position in &positions {
        let call = &calls.lock()[position];
        let at = Instant::now() + call.sent.saturating_sub(now());
        requests.push(Request { at, commands: call.commands.clone() });
    }
    let mut answered = 0;
    port.exchange(&requests, |_, answer| {
        calls.lock()[positions[answered]].answer = Some((now(), answer.reply));
        answered += 1;
        Ok(())
    })
    .await
}

impl Call {
    /// A call that is sent now.
    pub(super) fn new(effect: Effect, commands: String, node: usize) -> Self {
        let sent = now();
        Self { effect, item: 0, commands, node, connection: 0, sent, answer: None, is_final: false }
    }

    pub(super) fn is_acknowledged(&self) -> bool {
        self.answer.as_ref().is_some_and(|(_, reply)| !has_error(reply))
    }

    /// The reply, or the first reply of a transaction.
    pub(super) fn reply(&self) -> Option<&Reply> {
        let (_, reply) = self.answer.as_ref()?;
        if let Reply::Array(replies) = reply
            && self.commands.starts_with("MULTI")
        {
            return replies.first();
        }
        Some(reply)
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.4?} n{}/{} {}: ", self.sent, self.node + 1, self.connection, self.commands)?;
        match &self.answer {
            Some((time, reply)) => write!(f, "{reply} at {time:.4?}"),
            None => f.write_str("no answer"),
        }
    }
}
