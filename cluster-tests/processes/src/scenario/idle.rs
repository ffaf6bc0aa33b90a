//! Measures the traffic between nodes without clients, in a small and in a large cluster.

use std::time::Instant;

use anyhow::{Context as _, Result};
use protocol::limits::{HEARTBEAT_MS, NEIGHBOURS_PER_SIDE, REPAIR_INTERVAL_MS};
use replica::limits::SHARDS;
use serde_json::Value;

use super::large_cluster::{VOTERS, start_founders, start_others};
use super::untouched_sessions::UntouchedSessions;
use super::{ScenarioReport, ScenarioRun};
use crate::cluster::{Cluster, Nodes as _, node_name};
use crate::wait::run_for;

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

/// Measures a small cluster, then a large one with the same sessions.
pub(super) fn traffic(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    let mut cluster = start_founders(run)?;
    let sessions = UntouchedSessions::create(&cluster, run.settings.sessions, run.status)?;
    measure(run, &cluster, &mut report)?;
    let since = Instant::now();
    start_others(run, &mut cluster)?;
    report.recovery = since.elapsed();
    measure(run, &cluster, &mut report)?;
    sessions.check(&cluster, &mut report);
    Ok(report)
}

/// What nodes send per second: bytes, datagrams, frames of the control lane and of repair.
type Rates = [f64; 4];

fn measure(run: &ScenarioRun<'_>, cluster: &Cluster, report: &mut ScenarioReport) -> Result<()> {
    cluster.wait_until_converged()?;
    let (nodes, length) = (cluster.running(), run.settings.fault);
    run.status.step(&format!("{} nodes are idle for {length:?}", nodes.len()));
    let before = nodes.iter().map(|node| read(cluster, *node)).collect::<Result<Vec<_>>>()?;
    run_for(length);
    let after = nodes.iter().map(|node| read(cluster, *node)).collect::<Result<Vec<_>>>()?;
    let rates = before.iter().zip(&after).map(|((from, before), (until, after))| -> Rates {
        std::array::from_fn(|index| (after[index] - before[index]) / (*until - *from).as_secs_f64())
    });
    let rates: Vec<Rates> = rates.collect();
    let (count, peers) = (nodes.len() as f64, nodes.len() as f64 - 1.0);
    let [bytes, datagrams, control, repair]: Rates =
        std::array::from_fn(|index| rates.iter().map(|rates| rates[index]).sum::<f64>() / count);
    report.note(format!(
        "{count} idle nodes: each sent {bytes:.0} bytes per second (at most {:.0}, limit {:.0}) in \
         {datagrams:.0} datagrams; to each peer {:.0} bytes in {:.1} datagrams, {:.1} frames of \
         control and {:.1} of repair",
        rates.iter().map(|rates| rates[0]).fold(0.0, f64::max),
        bytes_max(nodes.len(), false),
        bytes / peers,
        datagrams / peers,
        control / peers,
        repair / peers,
    ));
    let leader = cluster.status(nodes[0])?["leader"].clone();
    for (name, [bytes, ..]) in nodes.iter().map(|node| node_name(*node)).zip(rates) {
        let bytes_max = bytes_max(nodes.len(), leader == name.as_str());
        if bytes > bytes_max {
            report.fail(format!("{name} sends {bytes:.0} bytes per second, limit {bytes_max:.0}"));
        }
    }
    Ok(())
}

/// The totals of a node, and when they were read.
fn read(cluster: &Cluster, node: usize) -> Result<(Instant, Rates)> {
    let (at, status) = (Instant::now(), cluster.status(node)?);
    let total = |path: &str| {
        let total = status["network"].pointer(path).and_then(Value::as_f64);
        total.with_context(|| format!("no counter {path} in {status}"))
    };
    let [control, bulk] = ["/lanes/control/frames_sent", "/lanes/bulk/frames_sent"].map(total);
    Ok((at, [total("/bytes_sent")?, total("/datagrams_sent")?, control?, bulk?]))
}
