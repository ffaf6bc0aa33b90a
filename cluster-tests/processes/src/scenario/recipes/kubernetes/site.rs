//! One installation of the chart or the manifests, in a namespace of its own.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::RELEASE;
use super::api::{Api, MACHINES, items, text};
use super::pods::{Pod, Pods};
use crate::cluster::Nodes as _;
use crate::process::{self, Process};
use crate::scenario::{ScenarioRun, recipe};
use crate::wait::{wait_for_within, wait_until};

/// The `--timeout` of the manual.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Shorter than the time for which a bad version is ready.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Prints a line of JSON for each change of a pod. [`Process`] keeps only standard error. Without a
/// `resourceVersion`, the server may end the watch because its cache is behind.
const WATCH_PODS: &str = r#"exec kubectl get --raw "/api/v1/namespaces/$0/pods?watch&resourceVersion=0&timeoutSeconds=86400" >&2"#;

pub(super) struct Site<'s> {
    pub(super) run: &'s ScenarioRun<'s>,
    pub(super) api: &'s Api,
    namespace: String,
    /// Sees how a pod has ended, before the kubelet deletes it.
    watch: Process,
}

impl<'s> Site<'s> {
    pub(super) fn create(run: &'s ScenarioRun<'s>, api: &'s Api, case: &str) -> Result<Self> {
        let namespace = format!("{}-{case}-{}", run.name, run.settings.mode.name()).to_lowercase();
        let labels = json!({ "pod-security.kubernetes.io/enforce": "restricted" });
        let object = json!({ "metadata": { "name": namespace, "labels": labels } });
        api.post("/api/v1/namespaces", &object)?;
        let watch = Process::start(api.command("sh").args(["-c", WATCH_PODS, &namespace]))?;
        Ok(Self { run, api, namespace, watch })
    }

    /// Creates the volumes of a StatefulSet, one on each machine.
    pub(super) fn create_volumes(&self) -> Result<()> {
        for (pod, machine) in MACHINES.iter().enumerate() {
            self.api.create_volume(machine, &self.namespace, &format!("data-{RELEASE}-{pod}"))?;
        }
        Ok(())
    }

    pub(super) fn step(&self, step: &str) {
        self.run.status.step(&format!("{}: {step}", self.namespace));
    }

    pub(super) fn kubectl(&self, args: &[&str]) -> Result<String> {
        self.api.kubectl(&[&["--namespace", &self.namespace], args].concat())
    }

    pub(super) fn helm(&self, args: &[&str]) -> Result<String> {
        process::run(self.api.command("helm").args(["--namespace", &self.namespace]).args(args))
    }

    /// Installs or upgrades the release with the command of the manual, which waits for the pods.
    pub(super) fn deploy(&self, values: &str) -> Result<()> {
        self.deploy_with(values, &["--wait", &format!("--timeout={}s", TIMEOUT.as_secs())])
    }

    pub(super) fn deploy_with(&self, values: &str, options: &[&str]) -> Result<()> {
        let chart = recipe("helm").display().to_string();
        let mode = self.run.settings.mode.name();
        // Of two values, Helm takes the later one.
        let values =
            format!("--set=persistence.enabled=false,{values},config.replication.mode={mode}");
        self.helm(&[&["upgrade", "--install", RELEASE, &chart, &values], options].concat())?;
        Ok(())
    }

    /// Reads a path below the namespace, such as `secrets/my-service`.
    pub(super) fn get(&self, path: &str) -> Result<Value> {
        self.api.get(&format!("/api/v1/namespaces/{}/{path}", self.namespace))
    }

    /// The address of the Service for visitors.
    pub(super) fn service(&self) -> Result<SocketAddr> {
        let service = self.get(&format!("services/{RELEASE}"))?;
        Ok(SocketAddr::new(text(&service["spec"]["clusterIP"]).parse()?, 80))
    }

    pub(super) fn evict(&self, pod: &Pod) -> Result<()> {
        let name = pod.name();
        let eviction =
            json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": name } });
        let path = format!("/api/v1/namespaces/{}/pods/{name}/eviction", self.namespace);
        self.api.post(&path, &eviction)
    }

    pub(super) fn wait_for_pods(
        &self,
        what: &str,
        mut condition: impl FnMut(&[Pod]) -> bool,
    ) -> Result<Vec<Pod>> {
        wait_for_within(what, TIMEOUT, POLL_INTERVAL, || {
            let list = self.get("pods").ok()?;
            let pods: Vec<Pod> = items(&list["items"]).cloned().map(Pod).collect();
            condition(&pods).then_some(pods)
        })
    }

    /// Waits until exactly `size` pods exist, all ready and with full copies.
    pub(super) fn settle(&self, size: usize) -> Result<Pods<'_>> {
        self.settle_without(&[], size)
    }

    /// Like [`settle`](Self::settle), and the `old` pods must be gone.
    pub(super) fn settle_without(&self, old: &[Pod], size: usize) -> Result<Pods<'_>> {
        let list = self.wait_for_pods(&format!("{size} pods are ready"), |pods| {
            pods.len() == size && pods.iter().all(|pod| pod.is_ready() && !old.contains(pod))
        })?;
        let pods = Pods::new(self, list)?;
        pods.wait_for_full_copies()?;
        Ok(pods)
    }

    /// Waits until no pod is left. Fails unless `count` pods have ever existed, no liveness probe and
    /// no hook has failed, and each container ran once and ended with status 0.
    pub(super) fn check_clean_ends(&self, count: usize) -> Result<()> {
        self.settle(0)?;
        let mut deleted = BTreeMap::new();
        wait_until(&format!("{count} pods have been deleted"), || {
            for line in self.watch.error_lines() {
                let mut change: Value = serde_json::from_str(&line).unwrap_or_default();
                if change["type"] == "DELETED" {
                    let pod = Pod(change["object"].take());
                    deleted.insert(pod.uid().to_owned(), pod);
                }
            }
            deleted.len() >= count
        })
        .with_context(|| format!("the watch said last: {:?}", self.watch.error_lines().last()))?;
        ensure!(deleted.len() == count, "{} pods have run, and not {count}", deleted.len());
        for pod in deleted.values() {
            ensure!(pod.has_ended_cleanly(), "{} ended badly: {}", pod.name(), pod.0["status"]);
        }
        self.check_events()
    }

    fn check_events(&self) -> Result<()> {
        let events = self.get("events")?;
        // The kubelet also probes a sidecar that stops, and has closed its port.
        let mut stopping = Vec::new();
        // The events of each pod are in the order of their times.
        for event in items(&events["items"]) {
            let pod = &event["involvedObject"];
            let message = text(&event["message"]);
            if event["reason"] == "Killing" {
                stopping.push(&pod["uid"]);
            }
            if message.starts_with("Liveness probe failed") {
                ensure!(stopping.contains(&&pod["uid"]), "{}: {message}", pod["name"]);
            }
            ensure!(event["reason"] != "FailedPreStopHook", "{}: {message}", pod["name"]);
        }
        Ok(())
    }

    /// The pods, their warnings and their last log lines, for error messages.
    pub(super) fn describe(&self) -> String {
        let commands: [&[&str]; 3] = [
            &["get", "pods", "--output=wide"],
            &["events", "--types=Warning"],
            &["logs", "--selector=app", "--all-containers", "--prefix", "--tail=30"],
        ];
        let outputs = commands.map(|args| self.kubectl(args).unwrap_or_else(|it| it.to_string()));
        format!("{}:\n{}", self.namespace, outputs.join("\n"))
    }

    /// Leaves the machines to the next case.
    pub(super) fn remove(self) -> Result<()> {
        self.kubectl(&["delete", "deployments,statefulsets", "--all"])?;
        self.settle(0).map(drop)
    }
}
