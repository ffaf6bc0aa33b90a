//! The manifests in `configs/kubernetes`: rollouts, evictions, and a stop and a crash of all pods.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::api::Api;
use super::pods::{Pod, Pods};
use super::site::Site;
use super::traffic::Traffic;
use super::{RELEASE, REPLICAS, run_cases};
use crate::client::Client;
use crate::scenario::{ScenarioReport, ScenarioRun, recipe};
use crate::wait::{UNSAVED_TIME, in_background, run_for};

/// The application beside the sidecar. Without a request, a busy host gives it almost no processor time.
const FLASK: &str = "image: flask:1\n          resources: {requests: {cpu: 250m}}";

/// More than the `cache` in the `Corefile`.
const DNS_CACHE_TIME: Duration = Duration::from_secs(35);

/// With `cluster.expect = 1`, a node whose seeds have no address founds a cluster after 20 s.
const STALL_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Workload {
    Deployment,
    StatefulSet,
    Sidecar,
}

impl Workload {
    const fn object(self) -> &'static str {
        match self {
            Self::Deployment | Self::Sidecar => "deployment/my-service",
            Self::StatefulSet => "statefulset/my-service",
        }
    }
}

pub(in crate::scenario) fn manifests(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let api = Api::connect(run)?;
    let workloads = [Workload::Deployment, Workload::StatefulSet, Workload::Sidecar];
    let mut report = run_cases(run, &api, &workloads, operate);
    report.note(format!("Kubernetes {}", api.get("/version")?["gitVersion"]));
    Ok(report)
}

/// Starts a workload, replaces and evicts its pods under load, and stops and crashes them all.
fn operate(site: &Site<'_>, workload: Workload) -> Result<ScenarioReport> {
    site.step("applying the manifests");
    apply(site, workload)?;
    let pods = site.settle(REPLICAS)?;
    pods.check_mode()?;
    let mut traffic = Traffic::begin(site, &pods)?;
    traffic.during(|| {
        begin_rollout_without_dns(site, workload, &pods)?;
        site.step("rolling out");
        apply_file(site, &recipe("kubernetes/service.yaml"))?;
        let pods = pods.wait_until_replaced()?;
        site.step("evicting a pod");
        site.kubectl(&["wait", "pdb", RELEASE, "--for=condition=DisruptionAllowed"])?;
        site.evict(&pods.list[0])?;
        let refusal = site.evict(&pods.list[1]).err().context("two pods were evicted at once")?;
        ensure!(refusal.to_string().contains("disruption budget"), "{refusal}");
        site.settle_without(&pods.list[..1], REPLICAS)
    })?;

    scale(site, workload, 0)?;
    // An autoscaler may leave a single pod, which must serve without the others.
    let size = if workload == Workload::StatefulSet { REPLICAS } else { 1 };
    let pods = scale(site, workload, size)?;
    if workload == Workload::StatefulSet {
        traffic.check_sessions(&pods)?;
    }
    scale(site, workload, 0)?;
    // The first pods, and those of the rollout, the eviction and the last start.
    site.check_clean_ends(REPLICAS + REPLICAS + 1 + size)?;
    // In the Deployment, the sessions end with the applications, as its comment says.
    if workload != Workload::Deployment {
        traffic.report.merge(crash_all_applications(site, workload)?);
    }
    Ok(traffic.report)
}

/// Deletes the name of the seeds. The first new pod stalls the rollout, and names both ways out.
fn begin_rollout_without_dns(site: &Site<'_>, workload: Workload, old: &Pods<'_>) -> Result<()> {
    site.step("beginning a rollout without DNS");
    site.kubectl(&["delete", "service", &format!("{RELEASE}-nodes")])?;
    run_for(DNS_CACHE_TIME);
    site.kubectl(&["rollout", "restart", workload.object()])?;
    let waits = |pod: &Pod| {
        let Ok(node) = pod.node_address() else { return false };
        let health = Client::new().get(node, "/health");
        let remedies = ["cluster.expect = 1", "members recover"];
        health.is_ok_and(|it| it.status == 503 && remedies.iter().all(|way| it.body.contains(way)))
    };
    site.wait_for_pods("a new pod waits", |pods| pods.iter().any(waits))?;
    run_for(STALL_TIME);
    let mut new = site.wait_for_pods("the pods are listed", |_| true)?;
    new.retain(|pod| !old.list.contains(pod));
    ensure!(new.len() == 1 && waits(&new[0]), "the rollout has gone on");
    Ok(())
}

fn crash_all_applications(site: &Site<'_>, workload: Workload) -> Result<ScenarioReport> {
    let pods = scale(site, workload, REPLICAS)?;
    let mut traffic = Traffic::begin(site, &pods)?;
    run_for(UNSAVED_TIME);
    site.step("crashing all applications");
    let list = &pods.list;
    let (killed, ()) = in_background(
        REPLICAS,
        |pod, _| site.api.kill_container(list[pod].machine(), list[pod].application_id()),
        || (),
    );
    killed.into_iter().collect::<Result<()>>()?;
    site.wait_for_pods("all have restarted", |pods| pods.iter().all(|pod| pod.restarts() > 0))?;
    traffic.check_sessions(&site.settle(REPLICAS)?)?;
    Ok(traffic.report)
}

/// Edits a manifest as its user would, and applies it.
fn apply(site: &Site<'_>, workload: Workload) -> Result<()> {
    let secret = format!("--from-literal=secret={}", site.run.program.run(["secret"])?.trim());
    site.kubectl(&["create", "secret", "generic", RELEASE, &secret])?;

    let name = format!("kubernetes/{workload:?}.yaml").to_lowercase();
    let mode = site.run.settings.mode.name();
    let with_mode =
        format!(" env:\n            - {{name: REPLICA__REPLICATION__MODE, value: {mode}}}\n");
    let mut manifest = std::fs::read_to_string(recipe(&name))?.replace(" env:\n", &with_mode);
    match workload {
        Workload::Deployment => {}
        Workload::StatefulSet => site.create_volumes()?,
        Workload::Sidecar => manifest = manifest.replace("image: my-service:1", FLASK),
    }
    let edited = tempfile::NamedTempFile::new()?;
    std::fs::write(&edited, manifest)?;
    apply_file(site, &recipe("kubernetes/service.yaml"))?;
    apply_file(site, edited.path())
}

fn apply_file(site: &Site<'_>, file: &Path) -> Result<()> {
    site.kubectl(&["apply", "--validate=strict", "-f", &file.to_string_lossy()]).map(drop)
}

fn scale<'s>(site: &'s Site<'_>, workload: Workload, size: usize) -> Result<Pods<'s>> {
    site.step(&format!("scaling to {size}"));
    site.kubectl(&["scale", workload.object(), &format!("--replicas={size}")])?;
    site.settle(size)
}
