//! Disks that are full or slow. Raft runs in memory, so neither membership nor sessions notice.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::load_test::start_founders;
use super::{LoadTest, Role, ScenarioReport, ScenarioRun};
use crate::cluster::{Nodes as _, Setup, node_name};
use crate::system_faults::SystemFaults;

/// With three voters, five nodes include each role.
const NODES: usize = 5;

/// Delay of each sync.
const SYNC_DELAY: Duration = Duration::from_secs(2);

/// No node can write to its disk. A real full disk would affect the whole machine, so a limit of
/// the file size makes all writes fail.
pub(super) fn full_disk(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut cluster = run.prepare(NODES, Setup::default())?;
    // The library also keeps a node alive that exceeds the limit.
    SystemFaults::prepare(&mut cluster)?;
    start_founders(&mut cluster, NODES)?;
    run.under_load(&mut cluster, None, |test| {
        (0..NODES).try_for_each(|node| test.cluster.process(node)?.limit_file_size(Some(0)))?;
        replace_member(test)
    })
}

/// The disks of all nodes are slow. No node may wait for its disk.
pub(super) fn slow_disk(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut cluster = run.prepare(NODES, Setup::default())?;
    let faults = SystemFaults::prepare(&mut cluster)?;
    start_founders(&mut cluster, NODES)?;
    run.under_load(&mut cluster, None, |test| {
        faults.iter().try_for_each(|faults| faults.set_sync_delay(SYNC_DELAY))?;
        replace_member(test)?;
        for (node, faults) in faults.iter().enumerate() {
            let syncs = faults.delayed_syncs()?;
            ensure!(syncs == 0, "{} has waited for {syncs} syncs", node_name(node));
        }
        Ok(())
    })
}

/// Kills a node that does not vote, and lets it join again. The voters must decide both without a
/// problem, and without another leader.
fn replace_member(test: &mut LoadTest<'_>) -> Result<()> {
    let (observer, other) = (test.node_with(Role::Follower)?, test.node_with(Role::NonVoter)?);
    let leaders = test.watch_status(observer, "leader", |test| {
        test.kill_and_recover(other)?;
        test.start(other)?;
        test.wait_for_full_copies(Instant::now())
    })?;
    ensure!(leaders.len() == 1, "the leader has changed: {leaders:?}");
    let is_fine = test.cluster.all(|status| status["raft_problem"].is_null());
    ensure!(is_fine, "a voter reports a problem:\n{}", test.cluster.describe());
    Ok(())
}
