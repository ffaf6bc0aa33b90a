//! Replaces and scales nodes, and sends visitors to them. Of a node it knows only `/health`.

mod visitors;

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use replica::config::ConfigError;
use test_support::addresses::Nodes as _;
use tracing::info;

use crate::choices::shuffled;
use crate::cluster::{Cluster, End, RETURN_WITHIN};
use visitors::Visitors;

pub(crate) use visitors::{Asks, Kind, fill};

/// Between two probes. After each, one visitor comes.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// A rollout has stalled after this time, which is longer than a node waits for its seeds.
const STALLED_AFTER: Duration = Duration::from_secs(RETURN_WITHIN.as_secs() + 15);

/// From SIGTERM to SIGKILL, as in Docker.
const GRACE: Duration = Duration::from_secs(10);

/// Keys with values in TOML. The orchestrator fills in `{ip}`, `{members}` and `{other mode}`.
pub(crate) type Settings = &'static [(&'static str, &'static str)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Strategy {
    /// A node with a new name, address and disk becomes ready, and then an old one stops.
    Surge,
    /// A node stops, and starts again with its name, address and disk.
    InPlace,
    /// A node stops, and starts again with its name and disk at a new address, as in a StatefulSet.
    NewAddress,
}

/// One version of the deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Revision {
    pub(crate) number: u8,
    pub(crate) settings: Settings,
    pub(crate) asks: Asks,
}

impl Revision {
    pub(crate) const FIRST: Self = Self { number: 1, settings: &[], asks: Asks::Nothing };
    pub(crate) const SECOND: Self = Self { number: 2, ..Self::FIRST };
}

pub(crate) struct Orchestrator<'a> {
    cluster: &'a Cluster,
    strategy: Strategy,
    replicas: usize,
    /// The nodes that should run. One with invalid settings does not.
    nodes: BTreeMap<usize, Revision>,
    pub(crate) visitors: Visitors<'a>,
    /// How long a node may take to become ready.
    pub(crate) stalled_after: Duration,
    /// A firewall cuts each new node off from the nodes of other revisions.
    pub(crate) separates_revisions: bool,
    /// A node has refused its settings.
    pub(crate) has_failed_start: bool,
}

impl<'a> Orchestrator<'a> {
    /// Takes over the running nodes.
    pub(crate) fn new(cluster: &'a Cluster, strategy: Strategy) -> Self {
        let nodes: BTreeMap<_, _> =
            cluster.running().into_iter().map(|node| (node, Revision::FIRST)).collect();
        let replicas = nodes.len();
        Self {
            cluster,
            strategy,
            replicas,
            nodes,
            visitors: Visitors::new(cluster),
            stalled_after: STALLED_AFTER,
            separates_revisions: false,
            has_failed_start: false,
        }
    }

    pub(crate) fn ready_nodes(&self) -> Vec<usize> {
        self.nodes.keys().copied().filter(|node| self.cluster.is_ready(*node)).collect()
    }

    /// Replaces one node after another, until `count` have this revision. Returns false if the
    /// rollout stalls; a further call continues it.
    pub(crate) fn roll_out(&mut self, revision: Revision, count: usize) -> Result<bool> {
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
            if self.strategy != Strategy::Surge {
                self.start(old, revision)?;
            }
        }
    }

    /// Starts or stops all the nodes at once, and waits until the new ones are ready.
    pub(crate) fn scale(&mut self, replicas: usize) -> Result<()> {
        self.set_replicas(replicas)?;
        let nodes = Vec::from_iter(self.nodes.keys().copied());
        let are_ready = self.await_ready(&nodes)?;
        ensure!(
            are_ready,
            "not all of {replicas} nodes become ready: {:?}",
            self.cluster.healths()
        );
        Ok(())
    }

    /// Starts or stops all the nodes at once.
    pub(crate) fn set_replicas(&mut self, replicas: usize) -> Result<()> {
        self.replicas = replicas;
        self.stop(&Vec::from_iter(self.nodes.keys().copied().skip(replicas)))?;
        while self.nodes.len() < replicas {
            let node = match self.strategy {
                Strategy::Surge => self.cluster.node_count(),
                Strategy::InPlace | Strategy::NewAddress => {
                    let unused = (0..replicas).find(|node| !self.nodes.contains_key(node));
                    unused.expect("there are fewer nodes than replicas")
                }
            };
            self.start(node, Revision::FIRST)?;
        }
        Ok(())
    }

    pub(crate) fn delete(&mut self, nodes: &[usize], end: End) -> Result<()> {
        self.nodes.retain(|node, _| !nodes.contains(node));
        self.cluster.end(nodes, end)
    }

    /// Sends visitors until `is_done`, or for `limit`. Returns whether it is done.
    pub(crate) fn serve(&mut self, limit: Duration, is_done: impl Fn() -> bool) -> Result<bool> {
        let began = Instant::now();
        while began.elapsed() < limit {
            if is_done() {
                return Ok(true);
            }
            sleep(PROBE_INTERVAL);
            self.cluster.refresh_names();
            let mut nodes = shuffled(self.nodes.keys().copied()).into_iter();
            match nodes.find(|node| self.cluster.is_ready(*node)) {
                Some(node) => self.visitors.visit(node, self.nodes[&node].asks)?,
                None if self.visitors.is_disturbed() => {}
                None => bail!("no node is ready: {:?}", self.cluster.healths()),
            }
        }
        Ok(false)
    }

    fn await_ready(&mut self, nodes: &[usize]) -> Result<bool> {
        let cluster = self.cluster;
        let running = cluster.running();
        // A process that has refused its settings would do so again.
        let limit = if nodes.iter().all(|node| running.contains(node)) {
            self.stalled_after
        } else {
            GRACE
        };
        self.serve(limit, || nodes.iter().all(|node| cluster.is_ready(*node)))
    }

    pub(crate) fn start(&mut self, node: usize, revision: Revision) -> Result<()> {
        self.nodes.insert(node, revision);
        self.visitors.has_size_limit |= revision.asks == Asks::SmallSessions;
        if self.strategy == Strategy::NewAddress {
            self.cluster.host(node, |host| host.moves += 1);
        }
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
