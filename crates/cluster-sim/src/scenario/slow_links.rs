//! Data moves as fast as the link allows, and only once.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::network::Link;
use crate::users::visit;

/// A session with a value of `VALUE_BYTES`, with its key, header and version.
const SESSION_BYTES: u64 = 300;
const VALUE_BYTES: usize = 180;

pub(super) fn join_at_2_mbit(cluster: &Cluster) -> Result<()> {
    join(cluster, 20_000, 2_000_000)
}

pub(super) fn join_at_10_mbit(cluster: &Cluster) -> Result<()> {
    join(cluster, 50_000, 10_000_000)
}

/// A node joins in twice the time that the data needs, with at most 1.5 times its bytes.
fn join(cluster: &Cluster, sessions: usize, bits_per_second: u64) -> Result<()> {
    cluster.form(1)?;
    visit(cluster, 0, sessions, VALUE_BYTES)?;
    let delay = Duration::from_millis(fastrand::u64(1..20));
    cluster.network.set_link(Link { bits_per_second, delay, ..Link::LAN });
    let data = SESSION_BYTES * sessions as u64;
    let needed = Duration::from_millis(8_000 * data / bits_per_second);

    cluster.start(1)?;
    let health = cluster.await_health(2 * needed);
    let sent = cluster.network.bytes();
    let arrived = cluster.status(1)?.sessions;
    let result = format!("{arrived} of {sessions} sessions ({data} bytes) took {sent} bytes");
    tracing::info!("{result}");
    ensure!(arrived == sessions && 2 * sent <= 3 * data, result);
    health
}
