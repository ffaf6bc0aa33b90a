//! Writes that begin shortly after a node has crashed, on the remaining nodes. None may fail,
//! because none was being forwarded when the node crashed.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::untouched_sessions::log_in_all;
use super::{ScenarioReport, ScenarioRun};
use crate::client::Client;
use crate::cluster::{Cluster, Nodes as _, node_name};
use crate::latency::percentile_ms;
use crate::wait::run_for;

const NODES: usize = 3;

/// Writes up to 50 ms after the crash may fail.
const DELAY: Duration = Duration::from_millis(100);

/// A write that takes longer has waited for the crashed node.
const SLOW: Duration = Duration::from_millis(500);

const SESSIONS: usize = 90;

/// Kills each node once. Each time with a new cluster, because two crashes in quick succession
/// can take away the majority of the voters.
pub(super) fn writes(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    for victim in 0..NODES {
        let mut cluster = run.start(NODES)?;
        let sessions = log_in_all(&cluster, SESSIONS, |number| format!("user=s{number}"))?;
        let mut clients: Vec<Client> = sessions.into_iter().map(Client::with_jar).collect();
        cluster.wait_until_converged()?;
        increment_all(&cluster, &mut clients, "before a crash", &mut report);
        let name = node_name(victim);
        run.status.step(&format!("killing {name}"));
        let since = Instant::now();
        cluster.kill(victim)?;
        run_for(DELAY.saturating_sub(since.elapsed()));
        increment_all(&cluster, &mut clients, &format!("after the crash of {name}"), &mut report);
        cluster.wait_for_full_copies()?;
        report.recovery = report.recovery.max(since.elapsed());
        report.sessions += SESSIONS as u64;
        cluster.wait_until_converged()?;
        for node in cluster.running() {
            for client in &mut clients {
                let count = client.get_ok(cluster.http(node), "/count")?.body;
                if count != "2" {
                    report.fail(format!("{} counts {count} of 2 increments", node_name(node)));
                }
            }
        }
    }
    Ok(report)
}

/// Increments all counters at once, on all running nodes.
fn increment_all(
    cluster: &Cluster,
    clients: &mut [Client],
    when: &str,
    report: &mut ScenarioReport,
) {
    let increment = |client: &mut Client, node| {
        let sent = Instant::now();
        (client.get_ok(cluster.http(node), "/incr").is_err(), sent.elapsed())
    };
    let (failures, mut latencies): (Vec<bool>, Vec<Duration>) = std::thread::scope(|scope| {
        let writes = clients.iter_mut().zip(cluster.running().into_iter().cycle());
        let writes: Vec<_> =
            writes.map(|(client, node)| scope.spawn(move || increment(client, node))).collect();
        writes.into_iter().map(|write| write.join().expect("a client panicked")).unzip()
    });
    let failed = failures.into_iter().filter(|has_failed| *has_failed).count();
    report.failed += failed as u64;
    report.writes += (SESSIONS - failed) as u64;
    let slow = latencies.iter().filter(|latency| **latency > SLOW).count();
    latencies.sort_unstable();
    let [p50, p90, max] = [50, 90, 100].map(|percent| percentile_ms(&latencies, percent));
    report.note(format!(
        "{when}: {SESSIONS} writes, {failed} failed, {slow} took more than {SLOW:?}; p50 {p50:.0} ms, \
         p90 {p90:.0} ms, maximum {max:.0} ms"
    ));
}
