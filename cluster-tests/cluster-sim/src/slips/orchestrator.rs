//! Replaces and scales nodes, and sends visitors to them. Of a node it knows only `/health`.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use replica::config::ConfigError;
use test_support::addresses::Nodes as _;
use tracing::info;

use super::table::{Asks, Settings};
use super::visitors::{Kind, Visitors};
use crate::cluster::{Cluster, End, RETURN_WITHIN};
use crate::scenario::shuffled;

/// Between two probes. After each, one visitor comes.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// A rollout has stalled after this time, which is longer than a node waits for its seeds.
const STALLED_AFTER: Duration = Duration::from_secs(RETURN_WITHIN.as_secs() + 15);

/// From SIGTERM to SIGKILL, as in Docker.
const GRACE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Strategy {
    /// A node with a new name, address and disk becomes ready, and then an old one stops.
    Surge,
    /// A node stops, and starts again with its name, address and disk.
    InPlace,
}

/// One version of the deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Revision {
    pub(super) number: u8,
    pub(super) settings: Settings,
    pub(super) asks: Asks,
}

impl Revision {
    pub(super) const FIRST: Self = Self { number: 1, settings: &[], asks: Asks::Nothing };
    pub(super) const SECOND: Self = Self { number: 2, ..Self::FIRST };
}

pub(super) struct Orchestrator<'a> {
    cluster: &'a Cluster,
    strategy: Strategy,
    replicas: usize,
    /// The nodes that should run. One with invalid settings does not.
    nodes: BTreeMap<usize, Revision>,
    pub(super) visitors: Visitors<'a>,
    /// A firewall cuts each new node off from the nodes of other revisions.
    pub(super) separates_revisions: bool,
    /// A node has refused its settings.
    pub(super) has_failed_start: bool,
}

impl<'a> Orchestrator<'a> {
    /// Takes over the running nodes.
    pub(super) fn new(cluster: &'a Cluster, strategy: Strategy) -> Result<Self> {
        let nodes: BTreeMap<_, _> =
            cluster.running().into_iter().map(|node| (node, Revision::FIRST)).collect();
        let visitors = Visitors::arrive(cluster)?;
        let replicas = nodes.len();
        Ok(Self {
            cluster,
            strategy,
            replicas,
            nodes,
            visitors,
            separates_revisions: false,
            has_failed_start: false,
        })
    }

    pub(super) fn ready_nodes(&self) -> Vec<usize> {
        self.nodes.keys().copied().filter(|node| self.cluster.is_ready(*node)).collect()
    }

    /// Replaces one node after another, until `count` have this revision. Returns false if the
    /// rollout stalls; a further call continues it.
    pub(super) fn roll_out(&mut self, revision: Revision, count: usize) -> Result<bool> {
        let cluster = self.cluster;
        loop {
            let (updated, outdated): (Vec<usize>, Vec<usize>) =
                self.nodes.keys().partition(|node| self.nodes[*node] == revision);
            if !self.await_ready(&updated)? {
                return Ok(false);
            }
            // Nodes that are not ready go first.
            let Some(&old) = outdated.iter().min_by_key(|node| cluster.is_ready(**node)) else {
                return Ok(true);
            };
            let is_surplus = self.nodes.len() > self.replicas;
            if !is_surplus && updated.len() >= count {
                return Ok(true);
            }
            if !is_surplus && self.strategy == Strategy::Surge {
                self.start(cluster.node_count(), revision)?;
                continue;
            }
            if outdated.len() == 1 && revision.asks == Asks::OneDevice {
                self.visitors.allow_end_of(Kind::OlderDevice);
            }
            self.stop(&[old])?;
            if self.strategy == Strategy::InPlace {
                self.start(old, revision)?;
            }
        }
    }

    /// Starts or stops all the nodes at once.
    pub(super) fn scale(&mut self, replicas: usize) -> Result<()> {
        self.replicas = replicas;
        self.stop(&Vec::from_iter(self.nodes.keys().copied().skip(replicas)))?;
        while self.nodes.len() < replicas {
            let node = match self.strategy {
                Strategy::Surge => self.cluster.node_count(),
                Strategy::InPlace => self.nodes.len(),
            };
            self.start(node, Revision::FIRST)?;
        }
        let nodes = Vec::from_iter(self.nodes.keys().copied());
        ensure!(self.await_ready(&nodes)?, "not all of {replicas} nodes become ready");
        Ok(())
    }

    pub(super) fn delete(&mut self, node: usize, end: End) -> Result<()> {
        self.nodes.remove(&node);
        self.cluster.end(&[node], end)
    }

    /// Sends visitors until `is_done`, or for `limit`. Returns whether it is done.
    pub(super) fn serve(&mut self, limit: Duration, is_done: impl Fn() -> bool) -> Result<bool> {
        let began = Instant::now();
        while began.elapsed() < limit {
            if is_done() {
                return Ok(true);
            }
            sleep(PROBE_INTERVAL);
            let mut nodes = shuffled(self.nodes.keys().copied()).into_iter();
            let Some(node) = nodes.find(|node| self.cluster.is_ready(*node)) else {
                bail!("no node is ready: {:?}", super::healths(self.cluster));
            };
            self.visitors.visit(node, self.nodes[&node].asks)?;
        }
        Ok(false)
    }

    fn await_ready(&mut self, nodes: &[usize]) -> Result<bool> {
        let cluster = self.cluster;
        let running = cluster.running();
        // A process that has refused its settings would do so again.
        let limit =
            if nodes.iter().all(|node| running.contains(node)) { STALLED_AFTER } else { GRACE };
        self.serve(limit, || nodes.iter().all(|node| cluster.is_ready(*node)))
    }

    fn start(&mut self, node: usize, revision: Revision) -> Result<()> {
        self.nodes.insert(node, revision);
        self.visitors.has_size_limit |= revision.asks == Asks::SmallSessions;
        let mut settings = Vec::new();
        for &(key, value) in revision.settings {
            settings.push((key, self.fill_in(value, node)));
        }
        self.cluster.host(node, |host| host.settings = settings);
        if self.separates_revisions {
            let updated = self.nodes.keys().copied().filter(|node| self.nodes[node] == revision);
            self.cluster.partition(&Vec::from_iter(updated));
        }
        if let Err(error) = self.cluster.start(node) {
            let refusal = error.downcast::<ConfigError>()?;
            info!("it does not start: {refusal}");
            self.has_failed_start = true;
        }
        Ok(())
    }

    /// Replaces the placeholders in a value of the table.
    fn fill_in(&self, value: &str, node: usize) -> String {
        let cluster = self.cluster;
        value
            .replace("{ip}", &cluster.address(node).ip().to_string())
            .replace("{members}", &cluster.member_list(self.nodes.keys().copied()))
            .replace("{other mode}", &cluster.mode.other().to_string())
    }

    fn stop(&mut self, nodes: &[usize]) -> Result<()> {
        self.nodes.retain(|node, _| !nodes.contains(node));
        let mut running = self.cluster.running();
        running.retain(|node| nodes.contains(node));
        let mut processes = Vec::new();
        for &node in &running {
            let process = self.cluster.process(node)?;
            info!("{} is told to stop", process.machine.name());
            process.terminate();
            processes.push(process);
        }
        let have_ended = self.serve(GRACE, || processes.iter().all(|it| it.has_ended()))?;
        self.cluster.end(&running, if have_ended { End::Sigterm } else { End::Sigkill })
    }
}
