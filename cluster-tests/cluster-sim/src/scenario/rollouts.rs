//! Deploys under load, which wait only for `/health`. No session may be lost, and no request may
//! fail (promise P7).

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use replica::Status;
use test_support::wait::wait_for_within;

use crate::choices::{SECOND, in_turn};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Listing, Mode};
use crate::storm::under_load;
use crate::users::Users;
use crate::warnings;

/// Docker kills a process this long after SIGTERM.
const GRACE: Duration = Duration::from_secs(10);

fn start(cluster: &Cluster, nodes: Range<usize>) -> Result<()> {
    nodes.clone().try_for_each(|node| cluster.start(node))?;
    let are_ready = || nodes.clone().all(|node| cluster.is_ready(node)).then_some(());
    wait_for_within("the new nodes are ready", HEALS_WITHIN, SECOND / 50, are_ready)
}

fn stop(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    let began = Instant::now();
    cluster.end(nodes, End::Sigterm)?;
    ensure!(began.elapsed() < GRACE, "a stop takes {:?}", began.elapsed());
    Ok(())
}

fn restart(cluster: &Cluster, node: usize) -> Result<()> {
    stop(cluster, &[node])?;
    cluster.host(node, |host| host.renames += u8::from(fastrand::bool()));
    start(cluster, node..node + 1)
}

pub(super) fn has_mode(status: &Status, mode: Mode) -> bool {
    status.backups.is_none() == (mode == Mode::AllToAll)
}

/// Three nodes are replaced one by one, then all at once, and then scaled to one and back. Each new
/// node has a new name and address. The DNS name lags, lists one node, or is right.
pub(super) fn behind_a_dns_name(cluster: &Cluster) -> Result<()> {
    let (listing, lag_s) =
        in_turn(cluster, &[(Listing::All, 5), (Listing::Oldest, 0), (Listing::All, 0)]);
    *cluster.dns_lag.lock() = lag_s * SECOND;
    cluster.set_listing(listing);
    let founders = if fastrand::bool() { 3 } else { 1 };
    cluster.form(founders)?;
    let users = Users::signed_in(cluster, 60)?;
    start(cluster, founders..3)?;
    // The balancer must know the last node from the start.
    cluster.host(10, |_| ());
    under_load(cluster, |_| {
        // The start of the load has reset the lag.
        *cluster.dns_lag.lock() = lag_s * SECOND;
        for old in 0..3 {
            start(cluster, old + 3..old + 4)?;
            stop(cluster, &[old])?;
        }
        start(cluster, 6..9)?;
        stop(cluster, &[3, 4, 5])?;
        stop(cluster, &[6, 7])?;
        start(cluster, 9..11)
    })?;
    users.check(cluster)
}

pub(super) fn other_mode(cluster: &Cluster) -> Result<()> {
    cluster.form(3)?;
    let users = Users::signed_in(cluster, 20)?;
    let mode = cluster.mode.other();
    cluster.set("replication.mode", mode.to_string());
    under_load(cluster, |_| {
        (0..3).try_for_each(|node| restart(cluster, node))?;
        cluster.await_status(0, "the mode has changed", |status| has_mode(status, mode)).map(drop)
    })?;
    users.check(cluster)
}

/// The leader stops while it still makes a voter of the node that has just returned. No node may
/// take a late request for an attack.
pub(super) fn leader_after_leader(cluster: &Cluster) -> Result<()> {
    const STOPS: usize = 6;
    cluster.form(3)?;
    let users = Users::signed_in(cluster, 20)?;
    under_load(cluster, |_| {
        for _ in 0..STOPS {
            let leader = || cluster.leader().ok();
            restart(cluster, wait_for_within("a node leads", HEALS_WITHIN, SECOND / 50, leader)?)?;
        }
        Ok(())
    })?;
    let warnings = warnings::take();
    ensure!(!warnings.contains("stolen"), "a node suspects an attack: {warnings}");
    users.check(cluster)
}
