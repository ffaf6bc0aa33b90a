//! One event on one cluster, and what must hold after it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::visitors::Visitors;
use crate::cluster::{Cluster, Credentials, Nodes as _, Setup, members};
use crate::scenario::load_test::wait_for_voters;
use crate::scenario::{LoadTest, ScenarioReport, ScenarioRun};
use crate::wait::{TIMEOUT, wait_for_within};

/// A cluster heals within this time after its running nodes reach each other.
const HEALS_WITHIN: Duration = Duration::from_secs(30);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Trial<'t> {
    pub(super) run: &'t ScenarioRun<'t>,
    credentials: Credentials,
    report: ScenarioReport,
}

impl<'t> Trial<'t> {
    pub(super) fn new(run: &'t ScenarioRun<'t>, credentials: Credentials) -> Self {
        Self { run, credentials, report: run.new_report() }
    }

    pub(super) fn finish(mut self, result: Result<()>) -> ScenarioReport {
        if let Err(error) = result {
            self.report.fail(format!("{error:#}"));
        }
        self.report
    }

    /// Runs `event` on a cluster that has not started. An error gets the logs of the nodes.
    pub(super) fn on_new(
        &mut self,
        nodes: usize,
        setup: Setup<'_>,
        event: impl FnOnce(&mut Self, &mut Cluster) -> Result<()>,
    ) -> Result<()> {
        let mut cluster =
            self.run.prepare(nodes, Setup { credentials: self.credentials, ..setup })?;
        event(self, &mut cluster).map_err(|error| {
            anyhow::anyhow!("{error:#}\n{}\n{}", cluster.describe(), cluster.logs())
        })
    }

    /// Runs `event` on a healthy cluster with visitors.
    pub(super) fn on(
        &mut self,
        nodes: usize,
        setup: Setup<'_>,
        event: impl FnOnce(&mut Self, &mut Cluster, Visitors) -> Result<()>,
    ) -> Result<()> {
        self.on_new(nodes, setup, |trial, cluster| {
            let visitors = trial.start(cluster)?;
            event(trial, cluster, visitors)
        })
    }

    /// Starts all nodes, and lets visitors sign in and out.
    pub(super) fn start(&mut self, cluster: &mut Cluster) -> Result<Visitors> {
        let nodes: Vec<usize> = (0..cluster.node_count()).collect();
        spawn(cluster, &nodes)?;
        wait_until_one_cluster(cluster, &nodes).context("at the first start")?;
        wait_for_voters(cluster, if nodes.len() < 3 { 1 } else { 3 })?;
        let visitors = self.sign_in(cluster, &nodes)?;
        cluster.wait_until_converged()?;
        Ok(visitors)
    }

    pub(super) fn sign_in(&mut self, cluster: &Cluster, nodes: &[usize]) -> Result<Visitors> {
        let visitors = Visitors::sign_in(cluster, nodes)?;
        self.report.sessions += visitors.count() as u64;
        Ok(visitors)
    }

    /// Waits until the running nodes are one healthy cluster in which everybody can sign in.
    pub(super) fn heals(&mut self, cluster: &Cluster) -> Result<()> {
        let since = Instant::now();
        let nodes = cluster.running();
        wait_until_one_cluster(cluster, &nodes)?;
        self.report.recovery = self.report.recovery.max(since.elapsed());
        ensure!(cluster.all(|status| status["health"] == "ok"), "a node asks for an operator");
        self.sign_in(cluster, &nodes)?.check_all_kept(cluster, &nodes).context("new visitors")
    }

    /// Like [`heals`](Self::heals), if no session may be lost.
    pub(super) fn heals_with(&mut self, cluster: &Cluster, visitors: &Visitors) -> Result<()> {
        self.heals(cluster)?;
        visitors.check_all_kept(cluster, &cluster.running())
    }

    /// No request may fail during `act`.
    pub(super) fn under_load(
        &mut self,
        cluster: &mut Cluster,
        act: impl FnOnce(&mut LoadTest<'_>) -> Result<()>,
    ) -> Result<()> {
        self.report.merge(self.run.under_load(cluster, None, act)?);
        Ok(())
    }
}

/// Starts nodes together, without waiting until they serve sessions.
pub(super) fn spawn(cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
    nodes.iter().try_for_each(|node| cluster.spawn(*node))?;
    nodes.iter().try_for_each(|node| cluster.wait_until_listening(*node))
}

/// Stops nodes together with SIGTERM. None may hang.
pub(super) fn stop(cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
    let hung = cluster.terminate(nodes, TIMEOUT)?;
    ensure!(hung.is_empty(), "still running {TIMEOUT:?} after SIGTERM: {}", hung.concat());
    Ok(())
}

/// Waits until exactly these nodes are the members of one cluster, and have caught up.
pub(super) fn wait_until_one_cluster(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    let names: BTreeSet<String> = nodes.iter().map(|node| cluster.name(*node)).collect();
    let generation = |node: &usize| {
        let status = cluster.status(*node).ok()?;
        let serves = status["health"].as_str()?.starts_with("ok");
        let is_settled = status["is_in_transition"] == false && !status["leader"].is_null();
        status["generation"].as_u64().filter(|_| serves && is_settled && members(&status) == names)
    };
    wait_for_within(&format!("{names:?} are one cluster"), HEALS_WITHIN, POLL_INTERVAL, || {
        let generations = nodes.iter().map(generation).collect::<Option<BTreeSet<u64>>>()?;
        (generations.len() == 1).then_some(())
    })
}

/// The node that leads, as the first running node sees it.
pub(super) fn leader(cluster: &Cluster) -> Result<usize> {
    let running = cluster.running();
    wait_for_within("a running node leads", HEALS_WITHIN, POLL_INTERVAL, || {
        let status = cluster.status(running[0]).ok()?;
        running.iter().copied().find(|node| status["leader"] == cluster.name(*node))
    })
}
