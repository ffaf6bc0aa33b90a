//! Limits of what nodes send to each other: when they are idle, and after a crash.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use protocol::limits::{HEARTBEAT_MS, NEIGHBOURS_PER_SIDE, REPAIR_INTERVAL_MS};
use replica::limits::SHARDS;
use test_support::addresses::Nodes as _;
use test_support::client::Client;
use test_support::wait::{IsOver, in_background};

use super::under_load::{five_nodes, non_voter};
use super::{SECOND, in_turn};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Mode};
use crate::users::Users;

/// The default of `cluster.voters`.
const VOTERS: usize = 5;

/// Bytes per second that a node may send to each peer. The interval between comparisons may be a
/// fifth shorter than configured.
const PER_PEER: f64 = messages(1.0 / 30.0, STATUS_BYTES)
    + messages(KEEP_ALIVES, 0.0)
    + messages(3.0 * SHARDS as f64 * 1e3 / (REPAIR_INTERVAL_MS as f64 * 0.8), COMPARISON_BYTES);

/// The same for heartbeats to each neighbour.
const PER_NEIGHBOUR: f64 = messages(1e3 / HEARTBEAT_MS as f64, 32.0);

/// The same for Raft between the leader and each other voter.
const PER_VOTER: f64 = messages(10.0, 160.0);

/// The same for frequent status messages: to neighbours and voters, and from the leader to all.
const PER_STATUS_RECEIVER: f64 = messages(2.0, STATUS_BYTES);

/// QUIC keep-alives per second on both connections of a link.
const KEEP_ALIVES: f64 = 2.0 / 10.0;

/// Upper limits of the lengths of messages.
const STATUS_BYTES: f64 = 96.0;
const COMPARISON_BYTES: f64 = 64.0;

/// Overhead of a message in its own datagram, and of the datagram that acknowledges it.
const OVERHEAD_BYTES: f64 = 48.0 + 48.0;

const fn messages(per_second: f64, bytes: f64) -> f64 {
    per_second * (bytes + OVERHEAD_BYTES)
}

/// Upper limit of the bytes that a node may send per second.
fn bytes_max(nodes: usize, is_leader: bool) -> f64 {
    let others = |count: usize| count.saturating_sub(1) as f64;
    let neighbours = others(nodes).min(2.0 * NEIGHBOURS_PER_SIDE as f64);
    let status_receivers =
        if is_leader { others(nodes) } else { others(nodes).min(neighbours + VOTERS as f64) };
    others(nodes) * PER_PEER
        + neighbours * PER_NEIGHBOUR
        + status_receivers * PER_STATUS_RECEIVER
        + others(nodes.min(VOTERS)) * PER_VOTER
}

/// The limit is that of `primary-backup` (promise P11). The first seed has the smaller clusters.
pub(super) fn idle(cluster: &Cluster) -> Result<()> {
    /// Long enough for two comparisons between all nodes.
    const TIME: Duration = Duration::from_secs(20);
    let nodes = in_turn(cluster, &[5, 9, 25]);
    cluster.set("replication.mode", Mode::PrimaryBackup.to_string());
    cluster.set("replication.backups", 2);
    cluster.form(5)?;
    let users = Users::signed_in(cluster, 50)?;
    (5..nodes).try_for_each(|node| cluster.start(node))?;
    cluster.await_health(HEALS_WITHIN)?;
    let before = (0..nodes).map(|node| cluster.status(node)).collect::<Result<Vec<_>>>()?;
    sleep(TIME);
    for (node, before) in before.iter().enumerate() {
        let sent = cluster.status(node)?.network.bytes_sent - before.network.bytes_sent;
        let rate = sent as f64 / TIME.as_secs_f64();
        let limit = bytes_max(nodes, before.leader.as_ref() == Some(&before.name));
        let result = format!("{} sends {rate:.0} bytes per second, of {limit:.0}", before.name);
        tracing::info!("{result}");
        ensure!(rate <= limit, result);
    }
    users.check_on(cluster, nodes - 1)
}

/// Nodes ask about the requests that a crashed node has not answered. That adds at most a tenth
/// (rule B6). Only `primary-backup` has such requests, so the mode of the run picks who crashes.
pub(super) fn retries(cluster: &Cluster) -> Result<()> {
    const CLIENTS: usize = 64;
    cluster.set("replication.mode", Mode::PrimaryBackup.to_string());
    five_nodes(cluster)?;
    let victim = match cluster.mode {
        Mode::AllToAll => cluster.leader()?,
        Mode::PrimaryBackup => non_voter(cluster)?,
    };
    let survivors = Vec::from_iter((0..5).filter(|node| *node != victim));
    let count = |number: usize, is_over: IsOver<'_>| {
        let mut client = Client::new();
        cluster.get(&mut client, survivors[0], &format!("/login?user=u{number}"))?;
        for node in survivors.iter().cycle().skip(number).take_while(|_| !is_over()) {
            cluster.get(&mut client, *node, "/incr")?;
            sleep(SECOND / 10);
        }
        anyhow::Ok(())
    };
    let (clients, counted) = in_background(CLIENTS, count, || {
        sleep(SECOND / 2);
        let before = requests_and_repeats(cluster, &survivors)?;
        cluster.end(&[victim], End::PowerLoss)?;
        cluster.await_health(HEALS_WITHIN)?;
        let after = requests_and_repeats(cluster, &survivors)?;
        anyhow::Ok((after.0 - before.0, after.1 - before.1))
    });
    clients.into_iter().collect::<Result<()>>()?;
    let (requests, repeats) = counted?;
    let result = format!("{repeats} repeats and barriers for {requests} requests");
    tracing::info!("{result}");
    ensure!((1..=requests / 10).contains(&repeats), result);
    Ok(())
}

fn requests_and_repeats(cluster: &Cluster, nodes: &[usize]) -> Result<(u64, u64)> {
    let mut requests = 0;
    let mut repeats = 0;
    for &node in nodes {
        let counters = cluster.status(node)?.counters;
        requests += counters["forwarded"] + counters["fetches"];
        repeats += counters["forwards_repeated"] + counters["fetches_repeated"];
        repeats += counters["barriers"];
    }
    Ok((requests, repeats))
}
