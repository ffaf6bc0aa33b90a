//! Limits of what nodes send to each other: during a join, when they are idle, and after a crash.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use protocol::limits::{HEARTBEAT_MS, NEIGHBOURS_PER_SIDE, REPAIR_INTERVAL_MS};
use replica::limits::SHARDS;
use test_support::addresses::Nodes as _;
use test_support::client::Client;
use test_support::wait::{IsOver, in_background};

use super::under_load::{five_nodes, non_voter};
use crate::choices::{SECOND, in_turn};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Mode};
use crate::users::{Users, visit};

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

/// Upper limit of the datagrams that an idle node sends in a second, on average over all nodes. Two
/// heartbeats and their acknowledgements go to each neighbour, and comparisons to each peer. The
/// rest is for Raft and for statuses without a heartbeat.
fn datagrams_max(nodes: usize) -> f64 {
    let peers = nodes as f64 - 1.0;
    4.0 * peers.min(2.0 * NEIGHBOURS_PER_SIDE as f64) + 0.9 * peers + 8.0
}

/// The same for its wake-ups. The ticks of a node that never idles would add 26.
fn wake_ups_max(nodes: usize) -> f64 {
    45.0 + nodes as f64
}

/// Upper limit of the bytes of all nodes while the last one joins: for its sessions, for its link
/// with each member, and for what each pair of members tell each other.
const fn join_bytes_max(nodes: u64) -> u64 {
    500_000 + 200_000 * nodes + 3_500 * nodes * nodes
}

/// The last node joins alone, and then all are idle. The limits are those of `primary-backup`
/// (promise P11). The first seed has the clusters of 3 and of 20.
pub(super) fn idle(cluster: &Cluster) -> Result<()> {
    let nodes = in_turn(cluster, &[3, 20, 30, 5, 9]);
    let founders = (nodes - 1).min(5);
    cluster.set("replication.mode", Mode::PrimaryBackup.to_string());
    cluster.set("replication.backups", if nodes > 3 { 2 } else { 1 });
    cluster.form(founders)?;
    let users = Users::signed_in(cluster, 50)?;
    visit(cluster, 0, 950, 180)?;
    (founders..nodes - 1).try_for_each(|node| cluster.start(node))?;
    cluster.await_health(HEALS_WITHIN)?;
    sleep(5 * SECOND);
    check_join(cluster, nodes)?;
    // The comparisons of all shards with one peer take up to three intervals to fall into step.
    sleep(3 * Duration::from_millis(REPAIR_INTERVAL_MS));
    check_idle_time(cluster, nodes)?;
    users.check_on(cluster, nodes - 1)
}

fn check_join(cluster: &Cluster, nodes: usize) -> Result<()> {
    /// The join takes less, with all that follows from it.
    const TIME: Duration = Duration::from_secs(3);
    let before = bytes_by_kind(cluster)?;
    cluster.start(nodes - 1)?;
    sleep(TIME);
    cluster.check_health(&cluster.running())?;
    let mut sent = bytes_by_kind(cluster)?;
    for (kind, bytes) in &mut sent {
        *bytes -= before[kind];
    }
    let limit = join_bytes_max(nodes as u64);
    let result = format!("bytes in {TIME:?} while node {nodes} joins, of {limit}: {sent:?}");
    tracing::info!("{result}");
    ensure!(sent["all"] <= limit, result);
    Ok(())
}

/// What all nodes have sent. The frames of a lane count before they are shortened.
fn bytes_by_kind(cluster: &Cluster) -> Result<BTreeMap<&'static str, u64>> {
    let mut bytes = BTreeMap::from([
        ("all", cluster.network.bytes()),
        ("handshakes", cluster.network.handshake_bytes()),
        ("lost probes for the MTU", cluster.network.oversize_bytes()),
    ]);
    for node in cluster.running() {
        for (name, lane) in cluster.status(node)?.network.lanes {
            *bytes.entry(name).or_default() += lane.bytes_sent;
        }
    }
    Ok(bytes)
}

fn check_idle_time(cluster: &Cluster, nodes: usize) -> Result<()> {
    /// Long enough for two comparisons between all nodes.
    const TIME: Duration = Duration::from_secs(20);
    let per_second = |count: u64| count as f64 / TIME.as_secs_f64();
    let before = (0..nodes).map(|node| cluster.status(node)).collect::<Result<Vec<_>>>()?;
    let wake_ups_before = count_wake_ups(cluster)?;
    sleep(TIME);
    let wake_ups = per_second(count_wake_ups(cluster)? - wake_ups_before) / nodes as f64;
    let mut datagrams = 0.0;
    for (node, before) in before.iter().enumerate() {
        let after = cluster.status(node)?.network;
        let rate = per_second(after.bytes_sent - before.network.bytes_sent);
        let limit = bytes_max(nodes, before.leader.as_ref() == Some(&before.name));
        let result = format!("{} sends {rate:.0} bytes per second, of {limit:.0}", before.name);
        tracing::info!("{result}");
        ensure!(rate <= limit, result);
        datagrams += per_second(after.datagrams_sent - before.network.datagrams_sent);
    }
    datagrams /= nodes as f64;
    let datagrams_max = datagrams_max(nodes);
    let wake_ups_max = wake_ups_max(nodes);
    let result = format!(
        "in a second, an idle node of {nodes} sends {datagrams:.1} datagrams, of \
         {datagrams_max:.1}, and wakes up {wake_ups:.1} times, of {wake_ups_max}"
    );
    tracing::info!("{result}");
    ensure!(datagrams <= datagrams_max && wake_ups <= wake_ups_max, result);
    Ok(())
}

fn count_wake_ups(cluster: &Cluster) -> Result<u64> {
    let mut wake_ups = 0;
    for node in cluster.running() {
        wake_ups += cluster.process(node)?.machine.wake_ups();
    }
    Ok(wake_ups)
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
