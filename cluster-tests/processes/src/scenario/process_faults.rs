//! Nodes that are restarted, killed or drained.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::{LoadTest, ScenarioReport, ScenarioRun};
use crate::cluster::{Nodes, node_name};
use crate::wait::TIMEOUT;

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
