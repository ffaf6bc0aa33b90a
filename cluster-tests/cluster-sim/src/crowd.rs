//! Browsers behind a load balancer that reaches all nodes, also while they are cut apart.
//!
//! A browser takes every cookie, and half of its pages have a form. So a node that takes a user for
//! a guest signs that user out for good.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::Result;
use fastrand::Rng;
use parking_lot::Mutex;
use test_support::addresses::Nodes as _;
use test_support::client::Client;

use crate::cluster::Cluster;
use crate::pages::USER;
use crate::scenario::SECOND;
use crate::withdrawals::WITHDRAWN;

/// The defaults of HAProxy: a check every 2 s. Three failures take a node out, two successes bring
/// it back.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const FALL: u8 = 3;
const RISE: u8 = 2;

const CLICK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Routing {
    /// Any node whose `/health` passes.
    Healthy,
    /// The same, but a browser stays on its node while that passes.
    Sticky,
    /// Any node that accepts a connection, as with nginx.
    Unchecked,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Traffic {
    /// The users who sign in at the beginning.
    pub(crate) users: usize,
    /// One more user signs in after each such time.
    pub(crate) login_interval: Duration,
    pub(crate) write_percent: u8,
    pub(crate) routing: Routing,
}

/// What the browsers and the balancer have seen.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) users: usize,
    /// Users whom any node has taken for a guest.
    pub(crate) signed_out: usize,
    pub(crate) requests: usize,
    pub(crate) failed: usize,
    /// The nodes whose `/health` has ever said that they have withdrawn.
    pub(crate) withdrawn: BTreeSet<usize>,
    /// The longest time from the first to the last of the checks that no node passed.
    pub(crate) longest_outage: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { users, signed_out, requests, failed, withdrawn, longest_outage } = self;
        let percent = 100.0 * *failed as f64 / *requests as f64;
        write!(
            f,
            "{signed_out} of {users} users are signed out, {failed} of {requests} requests fail \
             ({percent:.1} %), nodes {withdrawn:?} withdraw, none is ready for {longest_outage:.0?}"
        )
    }
}

/// A node as the balancer sees it.
#[derive(Default)]
struct Backend {
    /// `None` while it is out of the balancer.
    up_since: Option<Instant>,
    /// The latest checks in a row whose result differs from its state.
    opposite_checks: u8,
}

pub(crate) struct Crowd<'a> {
    cluster: &'a Cluster,
    traffic: Traffic,
    backends: Mutex<BTreeMap<usize, Backend>>,
    report: Mutex<Report>,
    is_over: AtomicBool,
}

impl<'a> Crowd<'a> {
    /// The first users sign in. Then all click while `act` runs.
    pub(crate) fn during(
        cluster: &'a Cluster,
        traffic: Traffic,
        act: impl FnOnce(&Self) -> Result<()>,
    ) -> Result<Report> {
        let mut backends = BTreeMap::new();
        for node in cluster.running() {
            backends.insert(node, Backend { up_since: Some(Instant::now()), opposite_checks: 0 });
        }
        let crowd = Self {
            cluster,
            traffic,
            backends: Mutex::new(backends),
            report: Mutex::default(),
            is_over: AtomicBool::new(false),
        };
        let seed = fastrand::u64(..);
        scope(|scope| {
            let crowd = &crowd;
            scope.spawn(|| crowd.check_health());
            scope.spawn(move || {
                let mut random = Rng::with_seed(seed);
                for user in (0..).take_while(|_| !crowd.is_over.load(Relaxed)) {
                    let random = random.fork();
                    scope.spawn(move || crowd.browse(user, random));
                    let is_first = user < traffic.users;
                    let first_interval = CLICK_INTERVAL / traffic.users as u32;
                    sleep(if is_first { first_interval } else { traffic.login_interval });
                }
            });
            sleep(2 * CLICK_INTERVAL + SECOND.mul_f64(fastrand::f64()));
            let result = act(crowd);
            crowd.is_over.store(true, Relaxed);
            result
        })?;
        let report = crowd.report.into_inner();
        tracing::info!("{report}");
        Ok(report)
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

    fn check_health(&self) {
        let mut client = Client::new().with_timeout(SECOND);
        let mut outage_since = None;
        while !self.is_over.load(Relaxed) {
            let mut is_any_ready = false;
            for node in 0..self.cluster.node_count() {
                let health = self.cluster.get(&mut client, node, "/health");
                if health.as_ref().is_ok_and(|health| health.body.contains(WITHDRAWN)) {
                    self.report.lock().withdrawn.insert(node);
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
                let mut report = self.report.lock();
                report.longest_outage = report.longest_outage.max(outage);
            }
            sleep(CHECK_INTERVAL);
        }
    }

    /// One user signs in, and then clicks. A user who is signed out goes on as a guest.
    fn browse(&self, user: usize, mut random: Rng) {
        let mut client = Client::new();
        let mut last_node = None;
        let mut has_signed_in = false;
        let mut is_signed_out = false;
        while !self.is_over.load(Relaxed) {
            let path = if has_signed_in {
                let form = if random.bool() { "form" } else { "" };
                let writes = random.u8(..100) < self.traffic.write_percent;
                format!("/page?{form}&{}", if writes { "write" } else { "" })
            } else {
                format!("/login?user=browser{user}")
            };
            last_node = self.choose(last_node, &mut random);
            let response =
                last_node.and_then(|node| self.cluster.get(&mut client, node, &path).ok());
            let mut report = self.report.lock();
            report.requests += 1;
            match response {
                Some(response) if response.status == 200 && !has_signed_in => {
                    has_signed_in = true;
                    report.users += 1;
                }
                Some(response) if response.status == 200 => {
                    report.signed_out += usize::from(response.body != USER && !is_signed_out);
                    is_signed_out |= response.body != USER;
                }
                Some(_) | None => report.failed += 1,
            }
            drop(report);
            sleep(CLICK_INTERVAL);
        }
    }

    /// The balancer passes over a node that refuses the connection.
    fn choose(&self, last_node: Option<usize>, random: &mut Rng) -> Option<usize> {
        let mut nodes = self.cluster.running();
        if self.traffic.routing != Routing::Unchecked {
            nodes.retain(|node| self.up_for(*node).is_some());
        }
        match last_node {
            Some(node) if self.traffic.routing == Routing::Sticky && nodes.contains(&node) => {
                Some(node)
            }
            Some(_) | None => random.choice(nodes),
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
