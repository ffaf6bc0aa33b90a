//! Three deploys replace the secret, under load. No session, logout or refresh token is lost, and
//! the retired secret admits no node.

use anyhow::{Context as _, Result, ensure};

use super::untouched_sessions::UntouchedSessions;
use super::{ScenarioReport, ScenarioRun, restart_each};
use crate::client::Client;
use crate::cluster::{Credentials, Nodes as _, SECRET, Setup};
use crate::wait::wait_until;

const RETIRED: &str = "REPLICA__CLUSTER__RETIRED_SECRETS";

pub(super) fn rotation(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let setup = Setup { credentials: Credentials::Secret, ..Setup::default() };
    let mut cluster = run.start_with(3, setup)?;
    let old = cluster.secret(0).context("the cluster has no secret")?.to_owned();
    let new = cluster.new_secret()?;
    let sessions = UntouchedSessions::create(&cluster, run.settings.sessions, run.status)?;
    let mut browser = Client::new();
    browser.get_ok(cluster.http(0), "/remember?user=ada")?;
    browser.jar.close_browser();
    let deploys = [
        vec![(SECRET, format!("{old},{new}"))],
        vec![(SECRET, format!("{new},{old}"))],
        vec![(SECRET, new), (RETIRED, old.clone())],
    ];
    let report = run.under_load(&mut cluster, Some(&sessions), |test| {
        for variables in &deploys {
            restart_each(test, |test, node| {
                test.cluster.set_variables(node, variables.clone());
                test.stop(node)
            })?;
        }
        test.wait_until("all say ok", |cluster| cluster.all(|status| status["health"] == "ok"))
    })?;
    browser.get_ok(cluster.http(1), "/count").context("the refresh token from before")?;

    cluster.stop(2)?;
    cluster.set_variables(2, [(SECRET, old), (RETIRED, String::new())]);
    cluster.spawn(2)?;
    cluster.wait_until_listening(2)?;
    wait_until("/health names the secret", || {
        let health = Client::new().get(cluster.http(2), "/health");
        health.is_ok_and(|health| health.body.contains("cluster.secret"))
    })?;
    ensure!(cluster.counter(2, "sessions")? == 0, "the retired secret has admitted a node");
    Ok(report)
}
