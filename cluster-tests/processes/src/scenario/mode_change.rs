//! An operator changes the replication mode of a running cluster.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::untouched_sessions::UntouchedSessions;
use super::{LoadTest, Mode, ScenarioReport, ScenarioRun};
use crate::cluster::{Cluster, Nodes};

const NODES: usize = 3;

/// A small part of the usual sessions is enough.
const SESSIONS_DIVISOR: usize = 10;

/// Changes to the other mode and back. Each time, nodes must drop copies that they do not own.
pub(super) fn mode_change(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut cluster = run.start(NODES)?;
    let count = run.settings.sessions / SESSIONS_DIVISOR;
    let sessions = UntouchedSessions::create(&cluster, count, run.status)?;
    let backups = run.settings.backups;
    run.under_load(&mut cluster, Some(&sessions), |test| {
        for mode in [run.settings.mode.other(), run.settings.mode] {
            change_mode(test, mode, backups)?;
            let copies = mode.copies(NODES, backups) as u64;
            let (min, max) = (count as u64, (count + run.settings.clients) as u64);
            let held = |cluster: &Cluster| -> Result<u64> {
                (0..NODES).map(|node| cluster.counter(node, "sessions")).sum()
            };
            test.wait_until("only owners have copies", |cluster| {
                held(cluster).is_ok_and(|held| (copies * min..=copies * max).contains(&held))
            })?;
            test.wait_for_requests()?;
        }
        Ok(())
    })
}

pub(crate) fn change_mode<C: Nodes>(
    test: &mut LoadTest<'_, C>,
    mode: Mode,
    backups: usize,
) -> Result<()> {
    let (mode, since) = (mode.name(), Instant::now());
    test.step(&format!("changing the mode to {mode}"));
    let output = test.cluster.operate(1, &["mode", mode, "--backups", &backups.to_string()])?;
    ensure!(output.contains(mode), "unexpected output: {output}");
    test.wait_for_full_copies(since)
}
