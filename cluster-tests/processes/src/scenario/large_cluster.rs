//! A cluster with more nodes than the machine has cores. A few nodes form it, and the others join.

use anyhow::Result;

use super::ScenarioRun;
use super::load_test::wait_for_voters;
use crate::cluster::{Cluster, Nodes as _, Setup};

pub(super) const NODES: usize = 25;

const FOUNDERS: usize = 5;

/// Enough to decide after two of them have crashed together.
pub(super) const VOTERS: usize = 5;

/// Starts only the founders.
pub(super) fn start_founders(run: &ScenarioRun<'_>) -> Result<Cluster> {
    let variables = &[
        // A write that all owners have survives if all but one of them crash.
        ("REPLICA__REPLICATION__ACK", "all"),
        ("REPLICA__CLUSTER__VOTERS", "5"),
        // Until then, sessions whose owners have all crashed are unavailable and not lost.
        ("REPLICA__CLUSTER__RETURN_WITHIN", "15s"),
    ];
    let joining_later = NODES - FOUNDERS;
    let setup = Setup { variables, joining_later, ..Setup::default() };
    let mut cluster = run.prepare(FOUNDERS, setup)?;
    run.status.step(&format!("starting {FOUNDERS} nodes"));
    cluster.start_nodes(0..FOUNDERS)?;
    cluster.wait_until_connected()?;
    wait_for_voters(&cluster, VOTERS)?;
    Ok(cluster)
}

pub(super) fn start_others(run: &ScenarioRun<'_>, cluster: &mut Cluster) -> Result<()> {
    run.status.step(&format!("{} nodes join", NODES - FOUNDERS));
    cluster.start_nodes(FOUNDERS..NODES)?;
    cluster.wait_for_full_copies()
}
