//! Benchmark: what an idle node costs its host, as nodes join one after another.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::untouched_sessions::UntouchedSessions;
use super::{ScenarioReport, ScenarioRun};
use crate::cluster::{Cluster, Nodes as _, Setup};

/// The numbers of nodes that are measured.
const SIZES: [usize; 4] = [FOUNDERS, 10, 20, NODES];

const FOUNDERS: usize = 3;
const NODES: usize = 30;

/// The traffic that follows from a join is over this long after the copies are full.
const AFTER_JOIN: Duration = Duration::from_secs(2);

pub(super) fn sizing(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    // The default, as in a cluster that nobody has tuned.
    let variables = &[("REPLICA__CLUSTER__VOTERS", "5")];
    let setup = Setup { variables, joining_later: NODES - FOUNDERS, ..Setup::default() };
    let mut cluster = run.start_with(FOUNDERS, setup)?;
    let sessions = UntouchedSessions::create(&cluster, run.settings.sessions, run.status)?;
    let mut report = run.new_report();
    for size in SIZES {
        for node in cluster.running().len()..size {
            run.status.step(&format!("node {} joins", node + 1));
            let bytes_before = sum_of_counters(&cluster, "network.bytes_sent")?;
            let began = Instant::now();
            cluster.start_nodes([node])?;
            cluster.wait_for_full_copies()?;
            if node + 1 == size {
                sleep(AFTER_JOIN);
                let bytes = sum_of_counters(&cluster, "network.bytes_sent")? - bytes_before;
                let megabytes = bytes as f64 / 1e6;
                let time = began.elapsed();
                report.note(format!("node {size} joins: all send {megabytes:.1} MB in {time:.1?}"));
            }
        }
        run.status.step(&format!("{size} nodes are idle"));
        // A node idles only some time after a change.
        sleep(run.settings.fault);
        report.note(measure_idle_node(&cluster, run.settings.fault)?);
    }
    sessions.check(&cluster, &mut report);
    Ok(report)
}

/// The means of all nodes. They get no request while their processor time counts.
fn measure_idle_node(cluster: &Cluster, time: Duration) -> Result<String> {
    let datagrams_before = sum_of_counters(cluster, "network.datagrams_sent")?;
    let bytes_before = sum_of_counters(cluster, "network.bytes_sent")?;
    let cpu_before = sum_of_cpu_times(cluster)?;
    sleep(time);
    let cpu = sum_of_cpu_times(cluster)? - cpu_before;
    let datagrams = sum_of_counters(cluster, "network.datagrams_sent")? - datagrams_before;
    let bytes = sum_of_counters(cluster, "network.bytes_sent")? - bytes_before;
    let mut resident_bytes = 0;
    for node in cluster.running() {
        resident_bytes += cluster.process(node)?.resident_bytes()?;
    }
    let nodes = cluster.running().len();
    let node_seconds = nodes as f64 * time.as_secs_f64();
    Ok(format!(
        "an idle node of {nodes}: {:.2} % of a core, {:.0} datagrams and {:.1} kB a second, {:.0} \
         MB of memory",
        100.0 * cpu.as_secs_f64() / node_seconds,
        datagrams as f64 / node_seconds,
        bytes as f64 / node_seconds / 1e3,
        resident_bytes as f64 / nodes as f64 / 1e6,
    ))
}

fn sum_of_counters(cluster: &Cluster, path: &str) -> Result<u64> {
    cluster.running().into_iter().map(|node| cluster.counter(node, path)).sum()
}

fn sum_of_cpu_times(cluster: &Cluster) -> Result<Duration> {
    cluster.running().into_iter().map(|node| cluster.process(node)?.cpu_time()).sum()
}
