//! Nodes that are restarted, killed, suspended or drained.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{LoadTest, Role, ScenarioReport, ScenarioRun};
use crate::cluster::{Cluster, Nodes, node_name};
use crate::wait::TIMEOUT;

/// With three voters, five nodes include each role.
const NODES: usize = 5;

/// If the other nodes are healthy, they remove a crashed node within this time.
const REMOVED_WITHIN: Duration = Duration::from_secs(6);

pub(super) fn rolling_restart(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.on(3, |test| restart_each(test, LoadTest::stop))
}

/// Kills each node, and restarts it before the others have noticed.
pub(super) fn kill_and_restart(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.on(3, |test| restart_each(test, LoadTest::kill))
}

pub(super) fn drain(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.on(3, |test| {
        restart_each(test, |test, node| {
            let (name, since) = (node_name(node), Instant::now());
            test.step(&format!("draining {name}"));
            let output = test.cluster.operate(node, &["drain"])?;
            ensure!(output.contains(&format!("{name} has stopped")), "unexpected output: {output}");
            let status = test.cluster.wait_for_exit(node, TIMEOUT)?;
            ensure!(status.success(), "{name} ended with {status}");
            test.wait_for_full_copies(since)
        })
    })
}

/// Ends each running node in turn, and starts it again.
pub(crate) fn restart_each<'t, C: Nodes>(
    test: &mut LoadTest<'t, C>,
    end: impl Fn(&mut LoadTest<'t, C>, usize) -> Result<()>,
) -> Result<()> {
    for node in test.cluster.running() {
        let since = Instant::now();
        end(test, node)?;
        test.start(node)?;
        test.wait_for_full_copies(since)?;
        test.wait_for_requests()?;
    }
    Ok(())
}

/// Suspends a node of each role, for shorter and longer than the other nodes tolerate.
pub(super) fn pause(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.on(NODES, |test| {
        for (role, seconds) in Role::ALL.into_iter().cycle().zip(&run.settings.options.pauses) {
            let node = test.node_with(role)?;
            test.step(&format!("suspending the {role:?}"));
            test.pause_for(node, Duration::from_secs(*seconds), Duration::ZERO)?;
            test.wait_for_full_copies(Instant::now())?;
            test.wait_for_requests()?;
        }
        Ok(())
    })
}

/// Kills a node of each role, waits until it is removed, and restarts it. Each time with a new
/// cluster, because the nodes remove only a minority within half a minute.
pub(super) fn crash(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    for role in Role::ALL {
        report.merge(run.on(NODES, |test| {
            let node = test.node_with(role)?;
            let since = Instant::now();
            test.kill(node)?;
            test.wait_until("it is removed", Cluster::members_are_running)?;
            let took = since.elapsed();
            test.note(format!("{role:?}: removed after {:.1} s", took.as_secs_f64()));
            // A slow node waits longer before it suspects others.
            let was_slow = !test.cluster.all(|status| status["local_health"] == 1);
            ensure!(took <= REMOVED_WITHIN || was_slow, "removed only after {took:?}");
            test.wait_for_full_copies(since)?;
            test.wait_for_requests()?;
            test.start(node)?;
            test.wait_for_full_copies(Instant::now())
        })?);
    }
    Ok(report)
}

/// Kills two of three voters, one after another. Clients continue, and the cluster removes both
/// without an operator. Then both return.
pub(super) fn voter_loss(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.on(NODES, |test| {
        let first = test.node_with(Role::Leader)?;
        // Sessions survive the second crash only if they have two copies again.
        test.kill_and_recover(first)?;
        let second = test.node_with(Role::Leader)?;
        test.kill_and_recover(second)?;
        test.start(second)?;
        test.start(first)?;
        test.wait_for_full_copies(Instant::now())
    })
}
