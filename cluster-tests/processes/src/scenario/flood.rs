//! Many visitors who never return, and many users who log in and out. Nodes must stay within their
//! memory limit and refuse no request.

use anyhow::{Context as _, Result, ensure};

use super::untouched_sessions::in_parallel;
use super::{ScenarioReport, ScenarioRun};
use crate::client::{Client, CookieJar};
use crate::cluster::{Cluster, Nodes as _, Setup, node_name};

const NODES: usize = 3;

/// Visits between two measurements of the memory.
const BATCH: usize = 5_000;

/// One visit in this many logs in and out.
const LOGIN_INTERVAL: usize = 5;

/// Memory that a node may allocate in addition to 1.5 times its limit: for the program itself, its
/// connections and current requests.
const PROGRAM_BYTES: u64 = 64 << 20;

pub(super) fn flood(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let (visits, limit_mib) = (run.settings.options.visits, run.settings.options.memory);
    let limit = format!("{limit_mib}MiB");
    let variables = &[("REPLICA__LIMITS__MEMORY", limit.as_str())];
    let mut cluster = run.start_with(NODES, Setup { variables, ..Setup::default() })?;
    run.under_load(&mut cluster, None, |test| {
        let bytes_max = (limit_mib << 20) * 3 / 2 + PROGRAM_BYTES;
        let mut peak = 0;
        for first in (0..visits).step_by(BATCH) {
            test.step(&format!("{first} of {visits} visits, at most {} MiB", peak >> 20));
            let cluster = &*test.cluster;
            let visit = |number, client: &mut Client| visit(cluster, client, first + number);
            let batch = in_parallel(BATCH.min(visits - first), visit);
            batch.into_iter().collect::<Result<()>>()?;
            for node in 0..NODES {
                let bytes = allocated_bytes(cluster, node)?;
                let name = node_name(node);
                ensure!(bytes <= bytes_max, "{name} has allocated {bytes} bytes");
                peak = peak.max(bytes);
            }
        }
        let [evicted, sessions, tombstones] = ["counters.evicted", "sessions", "tombstones"]
            .map(|path| test.cluster.counter(0, path));
        test.note(format!(
            "{visits} visits with limits.memory = {limit}: at most {} MiB allocated; n1 evicted {} \
             sessions, and has {} sessions and {} tombstones",
            peak >> 20,
            evicted?,
            sessions?,
            tombstones?
        ));
        Ok(())
    })
}

fn visit(cluster: &Cluster, client: &mut Client, number: usize) -> Result<()> {
    client.jar = CookieJar::default();
    let login = format!("/login?user=u{number}");
    let logs_in = number.is_multiple_of(LOGIN_INTERVAL);
    let paths: &[&str] = if logs_in { &["/", &login, "/logout"] } else { &["/"] };
    paths.iter().try_for_each(|path| client.get_ok(cluster.http(number % NODES), path).map(drop))
}

fn allocated_bytes(cluster: &Cluster, node: usize) -> Result<u64> {
    let response = Client::new().get_ok(cluster.http(node), "/mem")?;
    response.body.trim().parse().with_context(|| format!("invalid response: {response:?}"))
}
