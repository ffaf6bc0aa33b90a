//! Much more load for a while. Afterwards the cluster must perform as before.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use super::measurements::Ratio;
use super::{ScenarioReport, ScenarioRun};
use crate::cluster::{Cluster, Nodes as _};
use crate::wait::run_for;

const NODES: usize = 5;

/// Extra clients for each usual one. They have no think time.
const EXTRA_CLIENTS: usize = 4;

/// Throughput after the surge, compared with the time before it. The limit is low because other
/// programs may use the machine.
const THROUGHPUT_MIN: f64 = 0.5;

pub(super) fn surge(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut cluster = run.start(NODES)?;
    let (length, extra) = (run.settings.fault, EXTRA_CLIENTS * run.settings.clients);
    let mut report = run.under_load(&mut cluster, None, |test| {
        test.without_removal(|test| {
            test.step(&format!("usual load for {length:?}"));
            test.measure_for("before the surge", length)?;
            test.step(&format!("{extra} extra clients for {length:?}"));
            let (before, started) = (test.requests(), Instant::now());
            let extra_requests = test.measure("during the surge", |test| {
                Ok(test.with_extra_clients(extra, || run_for(length)))
            })?;
            let usual = test.requests() - before;
            ensure!(extra_requests >= usual, "only {extra_requests} requests beside {usual}");
            let rate = extra_requests as f64 / started.elapsed().as_secs_f64();
            test.note(format!("the {extra} extra clients sent {rate:.0} requests per second"));
            let since = Instant::now();
            test.step("usual load again");
            test.measure_for("after the surge", length)?;
            // One write of each client may be on its way to each other node.
            let lagging_max = (run.settings.clients * (NODES - 1)) as u64;
            test.wait_until("nodes lack only current writes", |cluster| {
                lagging_sessions(cluster).is_ok_and(|lagging| lagging <= lagging_max)
            })?;
            test.wait_for_full_copies(since + length)
        })?;
        let ratio = Ratio::Throughput(THROUGHPUT_MIN);
        test.measurements().limit("after the surge", "before the surge", ratio);
        Ok(())
    })?;
    report.note(format!("without load, nodes lack {} sessions", lagging_sessions(&cluster)?));
    Ok(report)
}

/// Sessions for which a node knows that a peer lacks writes, summed over all pairs of nodes.
fn lagging_sessions(cluster: &Cluster) -> Result<u64> {
    let mut sum = 0;
    for node in cluster.running() {
        let status = cluster.status(node)?;
        let peers = status["peers"].as_array().context("the status has no peers")?;
        sum += peers.iter().filter_map(|peer| peer["lag_sessions"].as_u64()).sum::<u64>();
    }
    Ok(sum)
}
