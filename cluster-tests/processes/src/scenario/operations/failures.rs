//! Nodes that die, and nodes that return without their disks.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::trial::{Trial, leader, spawn, stop};
use crate::cluster::{Cluster, Nodes as _, SEEDS, Setup};
use crate::system_faults::SystemFaults;
use crate::wait::{TIMEOUT, run_for};

/// With these variables, any two of four nodes have all sessions.
pub(super) const TWO_BACKUPS: &[(&str, &str)] = &[("REPLICA__REPLICATION__BACKUPS", "2")];

/// Kills nodes together, and starts them again without their disks.
fn replace(cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
    cluster.kill_together(nodes)?;
    nodes.iter().try_for_each(|node| cluster.wipe_disk(*node))?;
    spawn(cluster, nodes)
}

pub(super) fn two_replaced(trial: &mut Trial<'_>) -> Result<()> {
    trial.on(3, Setup::default(), |trial, cluster, visitors| {
        let leader = leader(cluster)?;
        let kept = cluster.counter((leader + 2) % 3, "sessions")?;
        replace(cluster, &[leader, (leader + 1) % 3])?;
        trial.heals(cluster)?;
        visitors.check_kept(cluster, kept)
    })
}

pub(super) fn voter_replaced(trial: &mut Trial<'_>) -> Result<()> {
    trial.on(2, Setup::default(), |trial, cluster, visitors| {
        replace(cluster, &[leader(cluster)?])?;
        trial.heals_with(cluster, &visitors)
    })
}

pub(super) fn reboot_and_crash(trial: &mut Trial<'_>) -> Result<()> {
    trial.on(3, Setup::default(), |trial, cluster, visitors| {
        let rebooting = (leader(cluster)? + 1) % 3;
        stop(cluster, &[rebooting])?;
        cluster.wait_for_full_copies()?;
        cluster.kill(leader(cluster)?)?;
        spawn(cluster, &[rebooting])?;
        trial.heals_with(cluster, &visitors)
    })
}

pub(super) fn first_node_empty(trial: &mut Trial<'_>) -> Result<()> {
    let variables = &[("REPLICA__CLUSTER__EXPECT", "1")];
    trial.on_new(3, Setup { variables, ..Setup::default() }, |trial, cluster| {
        cluster.set_variables(0, [(SEEDS, String::new())]);
        for node in [1, 2] {
            cluster.set_variables(node, [(SEEDS, cluster.quic(0).to_string())]);
        }
        let visitors = trial.start(cluster)?;
        // The others remove it, so they know its address only as a seed.
        cluster.kill(0)?;
        cluster.wait_for_full_copies()?;
        cluster.wipe_disk(0)?;
        spawn(cluster, &[0])?;
        trial.heals_with(cluster, &visitors)
    })
}

pub(super) fn two_of_four_die(trial: &mut Trial<'_>) -> Result<()> {
    trial.on(4, Setup { variables: TWO_BACKUPS, ..Setup::default() }, |trial, cluster, visitors| {
        let first = fastrand::usize(..4);
        let [dead, also_dead, drained] = [0, 1, 2].map(|offset| (first + offset) % 4);
        cluster.kill_together(&[dead, also_dead])?;
        trial
            .heals_with(cluster, &visitors)
            .with_context(|| format!("{dead} and {also_dead} died"))?;
        cluster.operate(drained, &["drain"])?;
        let status = cluster.wait_for_exit(drained, TIMEOUT)?;
        ensure!(status.success(), "the drained node ended with {status}");
        trial.heals_with(cluster, &visitors)
    })
}

pub(super) fn slow_disk_crash(trial: &mut Trial<'_>) -> Result<()> {
    trial.on_new(3, Setup::default(), |trial, cluster| {
        let faults = SystemFaults::prepare(cluster)?;
        let visitors = trial.start(cluster)?;
        let node = (leader(cluster)? + 1) % 3;
        faults[node].set_sync_delay(Duration::from_secs(2))?;
        stop(cluster, &[node])?;
        // It dies at different stages of its join.
        for lifetime_ms in [100, 600, 2_500] {
            cluster.spawn(node)?;
            run_for(Duration::from_millis(lifetime_ms));
            cluster.kill(node)?;
        }
        spawn(cluster, &[node])?;
        trial.heals_with(cluster, &visitors)
    })
}
