//! Many nodes join a cluster with many sessions.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::untouched_sessions::UntouchedSessions;
use super::{LoadTest, ScenarioReport, ScenarioRun};
use crate::cluster::Setup;

const FOUNDERS: usize = 3;

/// Nodes that join together in [`join_many`].
const MANY: usize = 20;

/// Nodes that join while others catch up must wait, and then share one layout. Because the
/// processes do not start at the same moment, one layout for every two nodes is allowed.
const LAYOUTS_MAX: usize = MANY / 2;

/// Twenty nodes join together.
pub(super) fn join_many(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut cluster =
        run.start_with(FOUNDERS, Setup { joining_later: MANY, ..Setup::default() })?;
    let sessions = UntouchedSessions::create(&cluster, run.settings.sessions, run.status)?;
    run.under_load(&mut cluster, Some(&sessions), |test| {
        test.measure_for("before the joins", run.settings.fault)?;
        let lists = test
            .measure("during the joins", |test| test.watch_status(0, "layouts", start_joining))?;
        let epochs = lists.iter().filter_map(Value::as_array).flatten();
        let layouts: BTreeSet<u64> = epochs.filter_map(Value::as_u64).collect();
        test.measure_for("after the joins", run.settings.fault)?;
        // The first layout is older than the joins.
        let new = layouts.len().saturating_sub(1);
        test.note(format!("{MANY} nodes joined in {new} layouts; at most {LAYOUTS_MAX}"));
        ensure!((1..=LAYOUTS_MAX).contains(&new), "{MANY} nodes joined in {new} layouts");
        Ok(())
    })
}

/// Starts the other nodes and waits until they have full copies.
fn start_joining(test: &mut LoadTest<'_>) -> Result<()> {
    let (joining, since) = (FOUNDERS..test.cluster.node_count(), Instant::now());
    test.step(&format!("{} nodes join", joining.len()));
    test.cluster.start_nodes(joining)?;
    test.wait_for_full_copies(since)
}
