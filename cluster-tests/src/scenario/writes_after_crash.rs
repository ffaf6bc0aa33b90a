//! Writes that begin shortly after a node has crashed, on the remaining nodes. None may fail,
//! because none was being forwarded when the node crashed.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::session_audit::{SessionAudit, SessionCounts, Write};
use super::{ScenarioReport, ScenarioRun};
use crate::cluster::{Nodes as _, node_name};
use crate::latency::percentile_ms;
use crate::wait::run_for;

const NODES: usize = 3;

/// Writes up to 50 ms after the crash may fail.
const DELAY: Duration = Duration::from_millis(100);

/// A write that takes longer has waited for the crashed node.
const SLOW: Duration = Duration::from_millis(500);

const CORRECT_WITHIN: Duration = Duration::from_secs(25);

const SESSIONS: SessionCounts = SessionCounts { incremented_by_test: 90, ..SessionCounts::NONE };

/// Kills each node once. Each time with a new cluster, because two crashes in quick succession
/// can take away the majority of the voters.
pub(super) fn writes(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    for victim in 0..NODES {
        let mut cluster = run.start(NODES)?;
        let audit = SessionAudit::create(&cluster, SESSIONS, run.status)?;
        let addresses = cluster.addresses();
        report.note(describe("before a crash", &audit.increment_all(&[0, 1, 2], &addresses)));
        let name = node_name(victim);
        run.status.step(&format!("killing {name}"));
        let since = Instant::now();
        cluster.kill(victim)?;
        run_for(DELAY.saturating_sub(since.elapsed()));
        let writes = audit.increment_all(&cluster.running(), &addresses);
        report.note(describe(&format!("after the crash of {name}"), &writes));
        let failed = writes.iter().filter(|write| write.has_failed).count();
        report.failed += failed as u64;
        report.writes += (writes.len() - failed) as u64;
        cluster.wait_for_full_copies()?;
        report.recovery = report.recovery.max(since.elapsed());
        audit.report_losses(&cluster, None, Instant::now(), CORRECT_WITHIN, &mut report);
    }
    Ok(report)
}

fn describe(when: &str, writes: &[Write]) -> String {
    let failed = writes.iter().filter(|write| write.has_failed).count();
    let slow = writes.iter().filter(|write| write.latency > SLOW).count();
    let mut latencies: Vec<Duration> = writes.iter().map(|write| write.latency).collect();
    latencies.sort_unstable();
    let [p50, p90, max] = [50, 90, 100].map(|percent| percentile_ms(&latencies, percent));
    format!(
        "{when}: {} writes, {failed} failed, {slow} took more than {SLOW:?}; p50 {p50:.0} ms, p90 \
         {p90:.0} ms, maximum {max:.0} ms",
        writes.len()
    )
}
