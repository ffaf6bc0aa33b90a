//! One of three nodes is cut off, receives 300 MB of new sessions, and returns. The processor limits
//! such a merge, so the simulator cannot show it.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::untouched_sessions::in_parallel;
use super::{ScenarioReport, ScenarioRun};
use crate::client::CookieJar;
use crate::cluster::{Cluster, Nodes as _, members};
use crate::proxy::links_between;
use crate::wait::wait_for_within;

const ALONE: usize = 2;

const VALUE_BYTES: usize = 60_000;

/// From the end of the cut until every node serves every session.
const SERVED_WITHIN: Duration = Duration::from_secs(25);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn large_merge(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let cluster = run.start_behind_proxy(3)?;
    cluster.proxy()?.cut(&links_between(&[ALONE], &[0, 1]));
    cluster.wait_until("each side is a cluster", || cluster.all(|it| members(it).len() < 3))?;
    run.status.step("creating sessions on the node that is cut off");
    let value = "v".repeat(VALUE_BYTES);
    let jars = in_parallel(run.settings.sessions, |number, client| {
        client.get_ok(cluster.http(ALONE), &format!("/login?user=s{number}&k0={value}"))?;
        Ok(std::mem::take(&mut client.jar))
    });
    let jars = jars.into_iter().collect::<Result<Vec<_>>>()?;

    run.status.step("merging");
    cluster.proxy()?.heal();
    let since = Instant::now();
    let mut missing = jars.clone();
    wait_for_within("every node serves every session", SERVED_WITHIN, POLL_INTERVAL, || {
        missing = not_served(&cluster, &missing);
        missing.is_empty().then_some(())
    })?;
    cluster.wait_for_full_copies()?;
    let mut report = run.new_report();
    report.recovery = since.elapsed();
    report.sessions = jars.len() as u64;
    let lost = not_served(&cluster, &jars).len();
    ensure!(lost == 0, "{lost} sessions are gone after the merge");
    Ok(report)
}

/// The sessions that some node does not serve.
fn not_served(cluster: &Cluster, jars: &[CookieJar]) -> Vec<CookieJar> {
    let missing = in_parallel(jars.len(), |number, client| {
        for node in cluster.running() {
            client.jar.clone_from(&jars[number]);
            if client.get_ok(cluster.http(node), "/count").is_err() {
                return Some(jars[number].clone());
            }
        }
        None
    });
    missing.into_iter().flatten().collect()
}
