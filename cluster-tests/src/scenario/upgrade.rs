//! Two releases in one cluster: the previous one and this one.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use super::{LoadTest, Role, ScenarioReport, ScenarioRun};
use crate::cluster::{Cluster, Nodes as _, node_name};
use crate::node_program::NodeProgram;

const NODES: usize = 3;

/// When the leader is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Leader {
    First,
    Last,
}

/// Upgrades all nodes, downgrades them, and upgrades them again. Then an operator enables the next
/// wire version, and the old release cannot return.
pub(super) fn upgrade(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let released = std::env::var_os("REPLICA_RELEASED").context("set REPLICA_RELEASED")?;
    let released = NodeProgram::at(std::path::PathBuf::from(released));
    let next = run.program;
    let mut cluster =
        ScenarioRun { name: run.name.clone(), program: &released, ..*run }.start(NODES)?;
    let old_version = cluster.counter(0, "protocol")?;
    run.under_load(&mut cluster, None, |test| {
        replace_all(test, next, Leader::First, old_version)?;
        replace_all(test, &released, Leader::Last, old_version)?;
        replace_all(test, next, Leader::Last, old_version)?;
        test.step("enabling the next wire version");
        test.cluster.operate(0, &["upgrade"])?;
        let all = |cluster: &Cluster, counter: &str, min: u64| {
            (0..NODES).all(|node| cluster.counter(node, counter).is_ok_and(|value| value >= min))
        };
        test.wait_until("all nodes use it", |cluster| all(cluster, "protocol", old_version + 1))?;
        test.wait_for_requests()?;
        check_decoding(test.cluster)?;
        check_refusal(test, &released, next)
    })
}

/// Replaces the program of one node after another.
fn replace_all(
    test: &mut LoadTest<'_>,
    program: &NodeProgram,
    leader: Leader,
    old_version: u64,
) -> Result<()> {
    let first = test.node_with(Role::Leader)?;
    let mut nodes: Vec<usize> = (0..NODES).filter(|node| *node != first).collect();
    nodes.insert(if leader == Leader::First { 0 } else { NODES - 1 }, first);
    for (replaced, &node) in nodes.iter().enumerate() {
        let since = Instant::now();
        test.stop(node)?;
        test.cluster.set_program(node, program);
        test.start(node)?;
        test.wait_for_full_copies(since)?;
        test.wait_for_requests()?;
        check_decoding(test.cluster)?;
        for node in 0..NODES {
            let version = test.cluster.counter(node, "protocol")?;
            ensure!(version == old_version, "{} already uses {version}", node_name(node));
        }
        if replaced + 1 < NODES {
            let early = test.cluster.operate(node, &["upgrade"]);
            ensure!(early.is_err(), "enabled although a node does not support it: {early:?}");
        }
    }
    Ok(())
}

/// Checks that every node could decode all frames.
fn check_decoding(cluster: &Cluster) -> Result<()> {
    for node in 0..NODES {
        let count = cluster.counter(node, "meters.frames_undecodable")?;
        ensure!(count == 0, "{} could not decode {count} frames", node_name(node));
    }
    Ok(())
}

/// Checks that the old release cannot return, and says why.
fn check_refusal(test: &mut LoadTest<'_>, old: &NodeProgram, next: &NodeProgram) -> Result<()> {
    let node = test.node_with(Role::Follower)?;
    test.stop(node)?;
    test.cluster.set_program(node, old);
    test.cluster.spawn(node)?;
    test.wait_until("the old release is refused", |cluster| {
        cluster.process(node).is_ok_and(|process| process.errors().contains("start a release that"))
    })?;
    test.cluster.kill(node)?;
    test.cluster.set_program(node, next);
    let since = Instant::now();
    test.start(node).context("the next release cannot return")?;
    test.wait_for_full_copies(since)
}
