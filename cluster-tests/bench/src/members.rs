//! What a cluster costs without requests: the join of a node, and an idle second.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use replica::config::generate_secret;
use replica::{Config, Register, Replica};

use crate::calls::finished;
use crate::stepper::Stepper;

/// The cluster is measured when it has grown to these numbers of nodes.
pub(crate) const SIZES: [usize; 2] = [3, 6];

/// A join is counted for this time, so that it includes what the members do afterwards.
const JOIN_TIME: Duration = Duration::from_secs(3);

/// Time between a join and the count of the idle cluster.
const CALM_TIME: Duration = Duration::from_secs(2);

/// The idle cluster is counted for one interval of repair and of keep-alive packets.
pub(crate) const IDLE_TIME: Duration = Duration::from_secs(10);

/// How often the nodes are asked whether a join is complete. Their status is costly.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Few turns make simulated time cheap. A message then takes about a step.
const TURNS_PER_STEP: usize = 2;

/// Sessions in the whole cluster. Each has two copies.
const SESSIONS: usize = 1_000;

const CART: Register<String> = Register::new("cart");

/// Nodes with seeds.
struct Cluster {
    /// The nodes stop before their runtime.
    nodes: Vec<Replica>,
    secret: String,
    mode: &'static str,
    stepper: Stepper,
}

/// Measures a join and an idle time for each of the [`SIZES`]. It calls [`finished`] before and
/// after each, and prints a line with the bytes and the datagrams that all nodes have sent.
pub(crate) fn run_all() -> Result<()> {
    let stepper = Stepper::new(TURNS_PER_STEP)?;
    let mut cluster = Cluster::new(stepper, "primary-backup");
    cluster.grow_to(1)?;
    cluster.create_sessions()?;
    for size in SIZES {
        cluster.grow_to(size - 1)?;
        cluster.measure(JOIN_TIME, Cluster::start_node)?;
        cluster.wait_until(Instant::now() + CALM_TIME)?;
        cluster.measure(IDLE_TIME, |_| Ok(()))?;
        let copies: usize = cluster.nodes.iter().map(|node| node.status().sessions).sum();
        ensure!(copies >= 2 * SESSIONS, "{size} nodes have only {copies} copies");
    }
    Ok(())
}

/// Starts a cluster in `all-to-all`, and gives the stepper back.
pub(crate) fn start_nodes(stepper: Stepper, size: usize) -> Result<(Vec<Replica>, Stepper)> {
    let mut cluster = Cluster::new(stepper, "all-to-all");
    cluster.grow_to(size)?;
    Ok((cluster.nodes, cluster.stepper))
}

impl Cluster {
    fn new(stepper: Stepper, mode: &'static str) -> Self {
        Self { nodes: Vec::new(), secret: generate_secret(), mode, stepper }
    }

    fn measure(&mut self, time: Duration, begin: fn(&mut Self) -> Result<()>) -> Result<()> {
        let (bytes_before, datagrams_before) = self.sent();
        let end = Instant::now() + time;
        finished();
        begin(self)?;
        self.wait_until(end)?;
        finished();
        ensure!(self.is_complete(), "{} nodes are no cluster after {time:?}", self.nodes.len());
        let (bytes, datagrams) = self.sent();
        println!("{} {}", bytes - bytes_before, datagrams - datagrams_before);
        Ok(())
    }

    fn grow_to(&mut self, size: usize) -> Result<()> {
        while self.nodes.len() < size {
            self.start_node()?;
            let end = Instant::now() + JOIN_TIME;
            while !self.is_complete() {
                ensure!(Instant::now() < end, "node {} has not joined", self.nodes.len());
                self.wait_until(Instant::now() + CHECK_INTERVAL)?;
            }
        }
        self.wait_until(Instant::now() + CALM_TIME)
    }

    /// The first node founds the cluster, and is the seed of the others.
    fn start_node(&mut self) -> Result<()> {
        let seed = self.nodes.first().map(|first| format!("\"{}\"", first.local_addr()));
        let text = format!(
            "node = {{ name = \"n{}\", listen = \"127.0.0.1:0\" }}\n\
             cluster = {{ secret = \"{}\", seeds = [{}] }}\n\
             replication = {{ mode = \"{}\" }}\n\
             persistence = {{ enabled = false }}\n\
             limits = {{ memory = \"1GiB\" }}",
            self.nodes.len() + 1,
            self.secret,
            seed.unwrap_or_default(),
            self.mode,
        );
        let config = Config::from_toml(&text, ".")?;
        self.nodes.push(self.stepper.run(Replica::start(config))??);
        Ok(())
    }

    fn create_sessions(&self) -> Result<()> {
        let node = self.nodes[0].clone();
        self.stepper.run(async move {
            for number in 0..SESSIONS {
                let session = node.new_session();
                session.sign_in(&format!("{number}@example.com"))?;
                session.set(CART, "x".repeat(200))?;
                session.save().await?;
            }
            Ok(())
        })?
    }

    /// True if all nodes serve, know each other, and have their sessions.
    fn is_complete(&self) -> bool {
        self.nodes.iter().all(|node| {
            let status = node.status();
            node.health().is_ready()
                && status.members.len() == self.nodes.len()
                && !status.is_in_transition
        })
    }

    fn wait_until(&self, end: Instant) -> Result<()> {
        self.stepper.run_until(|| Instant::now() >= end)
    }

    /// The bytes and the datagrams that all nodes have sent.
    fn sent(&self) -> (u64, u64) {
        let (mut bytes, mut datagrams) = (0, 0);
        for node in &self.nodes {
            let network = node.status().network;
            bytes += network.bytes_sent;
            datagrams += network.datagrams_sent;
        }
        (bytes, datagrams)
    }
}
