//! Checks that a balancer follows the route cookie, and falls back to any node.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::ROUTE_COOKIE;
use crate::client::Client;
use crate::cluster::{Cluster, Nodes as _};
use crate::wait::{TIMEOUT, run_for};

/// Enough that each of three nodes has some.
const VISITORS: usize = 30;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Users behind a balancer. None of their requests may fail.
pub(super) struct Visitors {
    balancer: SocketAddr,
    clients: Vec<Client>,
}

impl Visitors {
    pub(super) fn sign_in(balancer: SocketAddr) -> Result<Self> {
        let mut clients = Vec::new();
        for number in 0..VISITORS {
            let mut client = Client::logged_in(balancer, &format!("routed{number}"))?;
            client.get_ok(balancer, "/incr")?;
            clients.push(client);
        }
        Ok(Self { balancer, clients })
    }

    /// The routes recover from a rolling restart, from an unknown name, and from a crash.
    pub(super) fn check_with_crash(mut self, cluster: &mut Cluster) -> Result<()> {
        self.wait_until_routed(cluster).context("after the rolling restart")?;
        for client in &mut self.clients {
            client.jar.apply(&format!("{ROUTE_COOKIE}=unknown"));
        }
        self.wait_until_routed(cluster).context("after an unknown route")?;
        cluster.kill(cluster.running()[0])?;
        self.wait_until_routed(cluster).context("after a crash")?;
        for client in &mut self.clients {
            client.get_ok(self.balancer, "/incr")?;
        }
        Ok(())
    }

    /// Waits until each visitor is served by the node in its cookie, from that node's own copy, and
    /// each running node has visitors.
    fn wait_until_routed(&mut self, cluster: &Cluster) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let fetches_before = fetches(cluster)?;
            let mut serving = BTreeSet::new();
            let mut astray = 0;
            for client in &mut self.clients {
                let sent = client.jar.clone();
                let response = client.get_ok(self.balancer, "/count")?;
                ensure!(response.body == "1", "the counter is wrong: {response:?}");
                let node = response.header("replica-node").context("no node has answered")?;
                astray += usize::from(sent.values().all(|value| value != node));
                serving.insert(node.to_owned());
            }
            let fetched = fetches(cluster)?.abs_diff(fetches_before);
            if astray == 0 && fetched == 0 && serving.len() == cluster.running().len() {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "{astray} requests missed their route, {fetched} found no copy, and {serving:?} served"
            );
            run_for(POLL_INTERVAL);
        }
    }
}

fn fetches(cluster: &Cluster) -> Result<u64> {
    cluster.running().into_iter().map(|node| cluster.counter(node, "counters.fetches")).sum()
}
