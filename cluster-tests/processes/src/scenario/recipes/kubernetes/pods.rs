//! Pods as the API describes them, and the nodes in them.

use std::net::SocketAddr;

use anyhow::{Result, bail, ensure};
use serde_json::Value;

use super::api::{items, text};
use super::site::Site;
use crate::addresses::NodeAddresses;
use crate::cluster::Nodes;
use crate::scenario::Mode;

/// The HTTP ports of an application and of a sidecar.
pub(super) const APPLICATION_PORT: u16 = 8080;
const SIDECAR_PORT: u16 = 7002;

/// The state of a pod at one moment. Two states of the same pod are equal.
pub(super) struct Pod(pub(super) Value);

impl PartialEq for Pod {
    fn eq(&self, other: &Self) -> bool {
        self.uid() == other.uid()
    }
}

impl Pod {
    /// A StatefulSet gives a new pod the name of the old one, but another uid.
    pub(super) fn uid(&self) -> &str {
        text(&self.0["metadata"]["uid"])
    }

    pub(super) fn name(&self) -> &str {
        text(&self.0["metadata"]["name"])
    }

    pub(super) fn machine(&self) -> &str {
        text(&self.0["spec"]["nodeName"])
    }

    pub(super) fn address(&self, port: u16) -> Result<SocketAddr> {
        Ok(SocketAddr::new(text(&self.0["status"]["podIP"]).parse()?, port))
    }

    /// Where its node answers `/health`.
    pub(super) fn node_address(&self) -> Result<SocketAddr> {
        self.address(if self.sidecar().is_some() { SIDECAR_PORT } else { APPLICATION_PORT })
    }

    pub(super) fn application(&self) -> &Value {
        &self.0["spec"]["containers"][0]
    }

    /// The id of the application's container in containerd.
    pub(super) fn application_id(&self) -> &str {
        let id = text(&self.0["status"]["containerStatuses"][0]["containerID"]);
        id.trim_start_matches("containerd://")
    }

    pub(super) fn sidecar(&self) -> Option<&Value> {
        items(&self.0["spec"]["initContainers"]).find(|it| it["restartPolicy"] == "Always")
    }

    pub(super) fn node_container(&self) -> &Value {
        self.sidecar().unwrap_or_else(|| self.application())
    }

    /// Whether the Service leads to this pod.
    pub(super) fn is_ready(&self) -> bool {
        let mut conditions = items(&self.0["status"]["conditions"]);
        self.0["metadata"]["deletionTimestamp"].is_null()
            && conditions.any(|it| it["type"] == "Ready" && it["status"] == "True")
    }

    pub(super) fn restarts(&self) -> u64 {
        self.container_states().filter_map(|it| it["restartCount"].as_u64()).sum()
    }

    pub(super) fn has_ended_cleanly(&self) -> bool {
        self.0["status"]["phase"] == "Succeeded"
            && self.restarts() == 0
            && self.container_states().all(|it| it["state"]["terminated"]["exitCode"] == 0)
    }

    fn container_states(&self) -> impl Iterator<Item = &Value> {
        let status = &self.0["status"];
        items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]))
    }
}

/// The ready pods of a site at one moment, as the nodes of a cluster.
pub(super) struct Pods<'p> {
    site: &'p Site<'p>,
    pub(super) list: Vec<Pod>,
    http: NodeAddresses,
    /// The names that the nodes have chosen.
    names: Vec<String>,
}

impl<'p> Pods<'p> {
    pub(super) fn new(site: &'p Site<'p>, list: Vec<Pod>) -> Result<Self> {
        let http = NodeAddresses::unknown(list.len());
        for (node, pod) in list.iter().enumerate() {
            http.set(node, pod.node_address()?);
        }
        let mut pods = Self { site, list, http, names: Vec::new() };
        for node in pods.running() {
            pods.names.push(text(&pods.status(node)?["name"]).to_owned());
        }
        Ok(pods)
    }

    pub(super) fn check_mode(&self) -> Result<()> {
        let status = self.status(0)?;
        let mode = if status["backups"].is_null() { Mode::AllToAll } else { Mode::PrimaryBackup };
        ensure!(mode == self.site.run.settings.mode, "the mode is wrong: {status}");
        Ok(())
    }

    /// Waits until a rollout has replaced all of these pods.
    pub(super) fn wait_until_replaced(&self) -> Result<Self> {
        self.site.settle_without(&self.list, self.list.len())
    }
}

impl Nodes for Pods<'_> {
    fn addresses(&self) -> NodeAddresses {
        self.http.clone()
    }

    fn name(&self, node: usize) -> String {
        self.names[node].clone()
    }

    fn running(&self) -> Vec<usize> {
        (0..self.list.len()).collect()
    }

    fn kill(&mut self, _: usize) -> Result<()> {
        bail!("only Kubernetes kills pods")
    }

    fn stop(&mut self, _: usize) -> Result<()> {
        bail!("only Kubernetes stops pods")
    }

    fn start_node(&mut self, _: usize) -> Result<()> {
        bail!("only Kubernetes starts pods")
    }

    fn operate(&self, node: usize, command: &[&str]) -> Result<String> {
        let pod = &self.list[node];
        let container = text(&pod.node_container()["name"]);
        let program = ["exec", pod.name(), "-c", container, "--", "replica-node"];
        self.site.kubectl(&[&program, command].concat())
    }

    fn logs(&self) -> String {
        self.site.describe()
    }
}
