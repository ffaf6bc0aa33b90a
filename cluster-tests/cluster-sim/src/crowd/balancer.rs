//! The load balancer of the crowd: checks the nodes, and chooses one for each request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use fastrand::Rng;
use parking_lot::Mutex;
use test_support::addresses::Nodes as _;
use test_support::client::{Client, RequestError, Response};

use crate::cluster::Cluster;
use crate::scenario::SECOND;
use crate::withdrawals::WITHDRAWN;

/// The defaults of HAProxy: a check every 2 s. Three failures take a node out, two successes bring
/// it back.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const FALL: u8 = 3;
const RISE: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Routing {
    /// Any node whose `/health` passes.
    Healthy,
    /// The same, but a browser stays on its node while that passes.
    Sticky,
    /// Any node that accepts a connection, as with nginx.
    Unchecked,
}

/// What `/health` has said.
#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// The nodes that have ever withdrawn.
    pub(super) withdrawn: BTreeSet<usize>,
    /// The longest time from the first to the last of the checks that no node passed.
    pub(super) longest_outage: Duration,
}

/// A node as the balancer sees it.
#[derive(Default)]
struct Backend {
    /// `None` while it is out of the balancer.
    up_since: Option<Instant>,
    /// The latest checks in a row whose result differs from its state.
    opposite_checks: u8,
}

pub(crate) struct Balancer<'a> {
    cluster: &'a Cluster,
    routing: Routing,
    backends: Mutex<BTreeMap<usize, Backend>>,
    readiness: Mutex<Readiness>,
}

impl<'a> Balancer<'a> {
    pub(super) fn new(cluster: &'a Cluster, routing: Routing) -> Self {
        let mut backends = BTreeMap::new();
        for node in cluster.running() {
            backends.insert(node, Backend { up_since: Some(Instant::now()), opposite_checks: 0 });
        }
        Self { cluster, routing, backends: Mutex::new(backends), readiness: Mutex::default() }
    }

    /// For how long this node has been in the balancer; `None` if it is out.
    pub(crate) fn up_for(&self, node: usize) -> Option<Duration> {
        Some(self.backends.lock().get(&node)?.up_since?.elapsed())
    }

    /// The nodes that are in the balancer.
    pub(crate) fn up_nodes(&self) -> Vec<usize> {
        let backends = self.backends.lock();
        backends.keys().copied().filter(|node| backends[node].up_since.is_some()).collect()
    }

    pub(super) fn into_readiness(self) -> Readiness {
        self.readiness.into_inner()
    }

    pub(super) fn check_health(&self, is_over: &AtomicBool) {
        let mut client = Client::new().with_timeout(SECOND);
        let mut outage_since = None;
        while !is_over.load(Relaxed) {
            let mut is_any_ready = false;
            for node in 0..self.cluster.node_count() {
                let health = self.cluster.get(&mut client, node, "/health");
                if health.as_ref().is_ok_and(|health| health.body.contains(WITHDRAWN)) {
                    self.readiness.lock().withdrawn.insert(node);
                }
                let is_ready = health.is_ok_and(|health| health.status == 200);
                self.backends.lock().entry(node).or_default().note_check(is_ready);
                is_any_ready |= is_ready;
            }
            if is_any_ready {
                outage_since = None;
            } else {
                let outage =
                    outage_since.get_or_insert_with(Instant::now).elapsed() + CHECK_INTERVAL;
                let mut readiness = self.readiness.lock();
                readiness.longest_outage = readiness.longest_outage.max(outage);
            }
            sleep(CHECK_INTERVAL);
        }
    }

    /// Passes a request on, and over nodes that refuse the connection. Returns the node and its
    /// response, if there is one.
    pub(super) fn forward(
        &self,
        client: &mut Client,
        path: &str,
        last_node: Option<usize>,
        random: &mut Rng,
    ) -> Option<(usize, Response)> {
        let mut nodes = self.cluster.running();
        if self.routing != Routing::Unchecked {
            nodes.retain(|node| self.up_for(*node).is_some());
        }
        loop {
            let node = match last_node {
                Some(node) if self.routing == Routing::Sticky && nodes.contains(&node) => node,
                Some(_) | None => *random.choice(&nodes)?,
            };
            match self.cluster.get(client, node, path) {
                Ok(response) => return Some((node, response)),
                Err(RequestError::NotSent(_)) => nodes.retain(|other| *other != node),
                Err(RequestError::NoResponse(_)) => return None,
            }
        }
    }
}

impl Backend {
    fn note_check(&mut self, is_ready: bool) {
        if is_ready == self.up_since.is_some() {
            self.opposite_checks = 0;
            return;
        }
        self.opposite_checks += 1;
        if self.opposite_checks == if is_ready { RISE } else { FALL } {
            *self = Self { up_since: is_ready.then(Instant::now), opposite_checks: 0 };
        }
    }
}
