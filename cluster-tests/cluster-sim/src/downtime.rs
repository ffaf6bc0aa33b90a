//! Watches a site on the Redis port from outside: which nodes serve, and for how long none does.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use test_support::wait::{IsOver, in_background};

use crate::choices::SECOND;
use crate::cluster::Cluster;
use crate::port::send_one;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Writes the key that [`expect_service`] reads.
pub(crate) fn write_key(cluster: &Cluster) -> Result<()> {
    let reply = send_one(cluster, cluster.any_running(), "SET key old")?;
    ensure!(reply.to_string() == "OK", "the first write gets {reply}");
    Ok(())
}

/// The nodes that a load balancer would use. Brings DNS up to date with them.
pub(crate) fn ready_nodes(cluster: &Cluster) -> Vec<usize> {
    cluster.refresh_names();
    let mut nodes = cluster.running();
    nodes.retain(|node| cluster.is_ready(*node));
    nodes
}

/// Fails unless each of these nodes is ready, has the key, and takes a write.
pub(crate) fn expect_service(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    for &node in nodes {
        ensure!(cluster.is_ready(node), "a node does not serve: {:?}", cluster.healths());
        for (command, expected) in [("GET key", "old"), ("SET other new", "OK")] {
            let reply = send_one(cluster, node, command)?;
            ensure!(reply.to_string() == expected, "{command} gets {reply}");
        }
    }
    Ok(())
}

/// Runs `act`. Fails if no node is ready for longer than `limit` in all.
pub(crate) fn limit(
    cluster: &Cluster,
    limit: Duration,
    act: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let watch = |_, is_over: IsOver<'_>| {
        let mut downtime = Duration::ZERO;
        let mut healths = Vec::new();
        while !is_over() {
            let began = Instant::now();
            sleep(CHECK_INTERVAL);
            if ready_nodes(cluster).is_empty() {
                healths = cluster.healths();
                downtime += began.elapsed();
            }
        }
        (downtime, healths)
    };
    let (mut watched, result) = in_background(1, watch, || {
        sleep(SECOND);
        act()
    });
    let (downtime, healths) = watched.remove(0);
    tracing::info!("no node is ready for {downtime:.1?}");
    ensure!(downtime <= limit, "no node is ready for {downtime:.1?}: {healths:?}");
    result
}
