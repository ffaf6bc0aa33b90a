//! The load balancer of the crowd: checks the nodes, and chooses one for each request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use fastrand::Rng;
use parking_lot::Mutex;
use test_support::addresses::Nodes as _;
use test_support::client::{Client, RequestError, Response};

use crate::choices::SECOND;
use crate::cluster::Cluster;
use crate::withdrawals::WITHDRAWN;

/// How often `/health` is asked. A balancer may ignore some of the answers.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// What differs between balancers.
struct Behavior {
    /// Every such probe is a check.
    probes_apart: usize,
    /// This many failures in a row take a node out.
    fall: u8,
    /// This many successes in a row bring it back.
    rise: u8,
    /// The wait for a machine that has lost power.
    connect_timeout: Duration,
    /// Whether a request goes to another node if its connection fails.
    redispatches: bool,
}

/// As in `configs/haproxy.cfg`.
const HAPROXY: Behavior = Behavior {
    probes_apart: 1,
    fall: 3,
    rise: 2,
    connect_timeout: Duration::from_secs(2),
    redispatches: true,
};

/// The defaults of an ALB. It answers a failed connection with 502 or 504.
const ALB: Behavior = Behavior {
    probes_apart: 15,
    fall: 2,
    rise: 5,
    connect_timeout: Duration::from_secs(10),
    redispatches: false,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Routing {
    /// Any node whose `/health` passes the checks of HAProxy.
    Healthy,
    /// The same behind an ALB.
    Alb,
    /// A browser stays on its node while that passes the checks of HAProxy.
    Sticky,
    /// Any node that accepts a connection, as with nginx.
    Unchecked,
}

impl Routing {
    /// The `node.drain_grace` that the manual advises.
    pub(crate) const fn drain_grace(self) -> &'static str {
        match self {
            Self::Alb => "61s",
            Self::Healthy | Self::Sticky | Self::Unchecked => "7s",
        }
    }

    const fn behavior(self) -> Behavior {
        match self {
            Self::Alb => ALB,
            Self::Healthy | Self::Sticky | Self::Unchecked => HAPROXY,
        }
    }
}

/// What `/health` has said.
#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// The nodes that have ever withdrawn.
    pub(super) withdrawn: BTreeSet<usize>,
    /// The longest time from the first to the last of the checks that no node passed.
    pub(super) longest_outage: Duration,
}

/// A request that has got a response.
pub(super) struct Exchange {
    pub(super) sent: Instant,
    pub(super) answered: Instant,
    pub(super) node: usize,
    /// The nodes to which `node` could pass the request on, and `node` itself.
    pub(super) side: BTreeSet<usize>,
    pub(super) response: Response,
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

    /// The nodes that have withdrawn so far, even if they have returned.
    pub(crate) fn withdrawn_nodes(&self) -> BTreeSet<usize> {
        self.readiness.lock().withdrawn.clone()
    }

    pub(super) fn into_readiness(self) -> Readiness {
        self.readiness.into_inner()
    }

    /// The number of the `first_probe` decides when the first check is due.
    pub(super) fn check_health(&self, first_probe: usize, is_over: &AtomicBool) {
        let mut client = Client::new().with_timeout(SECOND);
        let mut outage_since = None;
        let behavior = self.routing.behavior();
        let mut probes = first_probe;
        while !is_over.load(Relaxed) {
            probes += 1;
            let mut is_any_ready = false;
            for node in 0..self.cluster.node_count() {
                let health = self.cluster.get(&mut client, node, "/health");
                if health.as_ref().is_ok_and(|health| health.body.contains(WITHDRAWN)) {
                    self.readiness.lock().withdrawn.insert(node);
                }
                let is_ready = health.is_ok_and(|health| health.status == 200);
                if probes.is_multiple_of(behavior.probes_apart) {
                    self.backends.lock().entry(node).or_default().note_check(is_ready, &behavior);
                }
                is_any_ready |= is_ready;
            }
            if is_any_ready {
                outage_since = None;
            } else {
                let outage =
                    outage_since.get_or_insert_with(Instant::now).elapsed() + PROBE_INTERVAL;
                let mut readiness = self.readiness.lock();
                readiness.longest_outage = readiness.longest_outage.max(outage);
            }
            sleep(PROBE_INTERVAL);
        }
    }

    /// Passes a request on. A node that has ended gets requests until its checks fail. `None` if
    /// there is no response.
    pub(super) fn forward(
        &self,
        client: &mut Client,
        path: &str,
        last_node: Option<usize>,
        random: &mut Rng,
    ) -> Option<Exchange> {
        let behavior = self.routing.behavior();
        let mut nodes = if self.routing == Routing::Unchecked {
            self.cluster.running()
        } else {
            self.up_nodes()
        };
        loop {
            let node = match last_node {
                Some(node) if self.routing == Routing::Sticky && nodes.contains(&node) => node,
                Some(_) | None => *random.choice(&nodes)?,
            };
            let sent = Instant::now();
            let mut side = self.side_of(node);
            match self.cluster.get(client, node, path) {
                Ok(response) => {
                    side.extend(self.side_of(node));
                    return Some(Exchange { sent, answered: Instant::now(), node, side, response });
                }
                Err(RequestError::NotSent(_)) => {
                    if self.cluster.is_switched_off(node) {
                        sleep(behavior.connect_timeout);
                    }
                    if !behavior.redispatches {
                        return None;
                    }
                    nodes.retain(|other| *other != node);
                }
                Err(RequestError::NoResponse(_)) => return None,
            }
        }
    }

    fn side_of(&self, node: usize) -> BTreeSet<usize> {
        let nodes = 0..self.cluster.node_count();
        nodes.filter(|other| !self.cluster.network.separates(node, *other)).collect()
    }
}

impl Backend {
    fn note_check(&mut self, is_ready: bool, behavior: &Behavior) {
        if is_ready == self.up_since.is_some() {
            self.opposite_checks = 0;
            return;
        }
        self.opposite_checks += 1;
        if self.opposite_checks == if is_ready { behavior.rise } else { behavior.fall } {
            *self = Self { up_since: is_ready.then(Instant::now), opposite_checks: 0 };
        }
    }
}
