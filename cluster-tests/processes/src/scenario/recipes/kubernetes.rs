//! The manifests for Kubernetes. The real API server validates them, the real controllers decide
//! when pods start and stop, and the pods run as processes.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::behind::Behind;
use super::control_plane::ControlPlane;
use super::kubelet::{Kubelet, PODS};
use super::{prepare, recipe};
use crate::addresses::NodeAddresses;
use crate::cluster::Nodes as _;
use crate::resp::{Reply, RespClient};
use crate::scenario::untouched_sessions::UntouchedSessions;
use crate::scenario::{ScenarioReport, ScenarioRun};
use crate::wait::wait_for_within;

pub(super) const REPLICAS: usize = 3;

/// Pods of one workload: the first ones, a rollout, an eviction, and a start after a full stop.
const PODS_MAX: usize = 3 * REPLICAS + 1;

/// Enough that each pod has some of them in `primary-backup`.
const KEYS: usize = 100;

const TIMEOUT: Duration = Duration::from_secs(180);

const STEP_INTERVAL: Duration = Duration::from_millis(250);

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

pub(in crate::scenario) fn kubernetes(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.status.step("starting the control plane");
    let plane = ControlPlane::start()?;
    Kubelet::register(&plane)?;
    let secret = format!("--from-literal=secret={}", run.program.run(["secret"])?.trim());
    plane.kubectl(&["create", "secret", "generic", "my-service", &secret])?;
    apply(&plane, "service")?;
    let mut report = operate(run, &plane, Workload::Deployment)?;
    report.merge(operate(run, &plane, Workload::StatefulSet)?);
    report.merge(operate(run, &plane, Workload::Sidecar)?);
    report.note(format!("Kubernetes {}", plane.get("/version")?["gitVersion"]));
    Ok(report)
}

fn apply(plane: &ControlPlane, manifest: &str) -> Result<()> {
    let file = recipe(&format!("kubernetes/{manifest}.yaml")).display().to_string();
    plane.kubectl(&["apply", "--validate=strict", "-f", &file]).map(drop)
}

/// Starts a workload, replaces and evicts its pods under load, and deletes it.
fn operate(
    run: &ScenarioRun<'_>,
    plane: &ControlPlane,
    workload: Workload,
) -> Result<ScenarioReport> {
    let (kind, object) = (format!("{workload:?}").to_lowercase(), workload.object());
    let (cluster, dns) = prepare(run, PODS_MAX)?;
    let mut nodes = Behind { cluster, front: NodeAddresses::unknown(PODS_MAX) };
    let mut kubelet = Kubelet::new(plane, dns);
    run.status.step(&format!("applying the {kind}"));
    apply(plane, &kind)?;
    settle(&mut kubelet, &mut nodes, REPLICAS, REPLICAS)?;
    nodes.wait_for_full_copies()?;
    let sessions = UntouchedSessions::create(&nodes.cluster, run.settings.sessions, run.status)?;
    if workload == Workload::Sidecar {
        write_keys(&kubelet)?;
    }

    let mut report = run.under_load(&mut nodes, Some(&sessions), |test| {
        test.step(&format!("rolling out the {kind}"));
        plane.kubectl(&["rollout", "restart", object])?;
        let pods = settle(&mut kubelet, test.cluster, REPLICAS, REPLICAS)?;
        test.step("evicting a pod");
        evict(plane, &pods[0])?;
        let refusal = evict(plane, &pods[1]).err().context("two pods were evicted at once")?;
        ensure!(refusal.to_string().contains("disruption budget"), "{refusal}");
        settle(&mut kubelet, test.cluster, 1, REPLICAS)?;
        test.note(format!("{workload:?}: {} requests", test.requests()));
        Ok(())
    })?;
    ensure_passed(&report)?;

    if workload == Workload::Sidecar {
        check_keys(&kubelet)?;
    }

    let mut scale = |nodes: &mut Behind, size: usize| {
        run.status.step(&format!("scaling the {kind} to {size}"));
        plane.kubectl(&["scale", object, &format!("--replicas={size}")])?;
        settle(&mut kubelet, nodes, size, size).map(drop)
    };
    scale(&mut nodes, 0)?;
    if workload == Workload::StatefulSet {
        scale(&mut nodes, REPLICAS)?;
        sessions.check(&nodes.cluster, &mut report);
    } else {
        // An autoscaler may leave a single pod, which must serve without the others.
        scale(&mut nodes, 1)?;
    }
    scale(&mut nodes, 0)?;
    plane.kubectl(&["delete", object])?;
    Ok(report)
}

/// After a failed step the kubelet may have lost track of a pod, and a later error would hide the cause.
pub(super) fn ensure_passed(report: &ScenarioReport) -> Result<()> {
    ensure!(report.has_passed(), "{}", report.problems.join("\n"));
    Ok(())
}

pub(super) fn write_keys(kubelet: &Kubelet<'_>) -> Result<()> {
    for_each_key(kubelet, |port, key| Ok(port.call(["SET", key, key])? == Reply::ok()))
}

pub(super) fn check_keys(kubelet: &Kubelet<'_>) -> Result<()> {
    for_each_key(kubelet, |port, key| Ok(port.call(["GET", key])?.to_string() == key))
}

/// Runs a command for each key on the Redis port of each pod. It returns whether it has succeeded.
fn for_each_key(
    kubelet: &Kubelet<'_>,
    command: impl Fn(&mut RespClient, &str) -> Result<bool>,
) -> Result<()> {
    let addresses = kubelet.redis_ports();
    ensure!(addresses.len() == REPLICAS, "{} pods have a Redis port", addresses.len());
    for address in addresses {
        let mut port = RespClient::connect(address)?;
        for key in (0..KEYS).map(|number| format!("session:{number}")) {
            ensure!(command(&mut port, &key)?, "{address} has a wrong reply for {key}");
        }
    }
    Ok(())
}

fn evict(plane: &ControlPlane, pod: &str) -> Result<()> {
    let eviction =
        json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": pod } });
    plane.post(&format!("{PODS}/{pod}/eviction"), &eviction)
}

/// Runs the kubelet until `new` more pods have started, and exactly `size` pods exist, all ready and
/// behind the Service. Returns their names.
pub(super) fn settle(
    kubelet: &mut Kubelet<'_>,
    nodes: &mut Behind,
    new: usize,
    size: usize,
) -> Result<Vec<String>> {
    let started = kubelet.started() + new;
    let step = || {
        if let Err(error) = kubelet.step(nodes) {
            return Some(Err(error));
        }
        let is_served =
            nodes.running().iter().all(|&node| nodes.front.of(node) == nodes.http(node));
        let is_done = |pods: &Vec<String>| pods.len() == size && kubelet.started() == started;
        kubelet.settled().filter(|pods| is_served && is_done(pods)).map(Ok)
    };
    let pods = wait_for_within(&format!("{size} pods are ready"), TIMEOUT, STEP_INTERVAL, step);
    pods.flatten().with_context(|| nodes.logs())
}
