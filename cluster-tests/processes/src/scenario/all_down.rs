//! A cluster without logs restarts as a whole. In the end there must be exactly one.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use super::untouched_sessions::UntouchedSessions;
use super::{ScenarioReport, ScenarioRun};
use crate::cluster::{Cluster, Nodes as _};
use crate::wait::{TIMEOUT, wait_for_within};

const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Sessions that are lost when all nodes are down.
const SESSIONS: usize = 30;

fn wait_for_one_cluster(cluster: &Cluster) -> Result<()> {
    let is_one = || cluster.is_one_cluster().then_some(());
    wait_for_within("all nodes are one cluster", CLUSTER_TIMEOUT, POLL_INTERVAL, is_one)
        .with_context(|| cluster.describe())
}

/// Stops all nodes and starts them, then kills all and starts them. They must form one cluster
/// again, say at once that the old sessions are lost, and accept new ones.
pub(super) fn all_down(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut cluster = run.start(3)?;
    let nodes = cluster.running();
    let mut recovery = Duration::ZERO;
    for signal in [Signal::TERM, Signal::KILL] {
        let sessions = UntouchedSessions::create(&cluster, SESSIONS, run.status)?;
        run.status.step(&format!("{signal:?} to all nodes"));
        nodes.iter().try_for_each(|node| cluster.process(*node)?.signal(signal))?;
        nodes.iter().try_for_each(|node| cluster.wait_for_exit(*node, TIMEOUT).map(drop))?;
        let since = Instant::now();
        cluster.start_nodes(nodes.iter().copied())?;
        cluster.wait_until_connected()?;
        recovery = recovery.max(since.elapsed());
        wait_for_one_cluster(&cluster)?;
        let mut report = run.new_report();
        sessions.check_with_lost(&cluster, &(0..SESSIONS).collect(), &mut report);
        ensure!(report.has_passed(), "after {signal:?}: {}", report.problems.join("; "));
    }
    let mut report = run.under_load(&mut cluster, None, |_| Ok(()))?;
    report.recovery = recovery;
    Ok(report)
}
