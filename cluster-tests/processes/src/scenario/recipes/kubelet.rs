//! Stands in for the machines of Kubernetes: it runs each pod as a process with the pod's variables,
//! volumes and probes, and follows the Services with a DNS name and the addresses for clients.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::behind::Behind;
use super::control_plane::{ControlPlane, items, text};
use crate::client::Client;
use crate::cluster::{Cluster, Nodes as _, SEEDS};
use crate::ports::free_tcp_ports;
use crate::process::Process;
use crate::system_faults::Dns;

pub(super) const PODS: &str = "/api/v1/namespaces/default/pods";

/// The Service for visitors.
const SERVICE: &str = "my-service";

/// The port on which the image of `configs/docker` listens.
const HTTP_PORT: u64 = 8080;

/// Variables with addresses. Pods share the network of this machine, so they get other ones.
const HTTP: &str = "REPLICA__APP__HTTP";
const RESP: &str = "REPLICA__RESP__LISTEN";

/// Pods go to these in turn.
pub(super) const MACHINES: [&str; 3] = ["machine-1", "machine-2", "machine-3"];

/// Endpoints cannot be on loopback. So the API gets this and the number of the node, and nothing is
/// ever sent there.
const POD_NETWORK: &str = "192.0.2.";

pub(super) struct Kubelet<'p> {
    plane: &'p ControlPlane,
    dns: Dns,
    /// By their uid.
    pods: BTreeMap<String, Pod>,
    /// Each pod gets a node of the cluster that has not run yet.
    started: usize,
    /// The Service that the pods name as their seed.
    seed: Option<String>,
}

struct Pod {
    name: String,
    node: usize,
    machine: &'static str,
    /// The Redis port of a sidecar.
    redis: Option<SocketAddr>,
    readiness: Probe,
    liveness: Probe,
    is_ready: bool,
    /// After SIGTERM: the process, and when it would be killed.
    stopping: Option<(Process, Instant)>,
}

struct Probe {
    path: String,
    period: Duration,
    timeout: Duration,
    failures_max: u64,
    failures: u64,
    next: Instant,
}

impl<'p> Kubelet<'p> {
    pub(super) fn register(plane: &ControlPlane) -> Result<()> {
        for name in MACHINES {
            let node = json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name } });
            plane.post("/api/v1/nodes", &node)?;
        }
        Ok(())
    }

    pub(super) const fn new(plane: &'p ControlPlane, dns: Dns) -> Self {
        Self { plane, dns, pods: BTreeMap::new(), started: 0, seed: None }
    }

    /// Pods that have ever started.
    pub(super) const fn started(&self) -> usize {
        self.started
    }

    /// The names of the pods, if all of them are ready and none is stopping.
    pub(super) fn settled(&self) -> Option<Vec<String>> {
        let name = |pod: &Pod| (pod.is_ready && pod.stopping.is_none()).then(|| pod.name.clone());
        self.pods.values().map(name).collect()
    }

    /// The Redis ports of all pods that have one.
    pub(super) fn redis_ports(&self) -> Vec<SocketAddr> {
        self.pods.values().filter_map(|pod| pod.redis).collect()
    }

    /// Kills all pods of a machine at once, and returns their number.
    pub(super) fn crash(&mut self, machine: &str, cluster: &mut Cluster) -> Result<usize> {
        let mut nodes = Vec::new();
        let mut command = vec!["delete", "--force", "--wait=false", "pod"];
        for pod in self.pods.values().filter(|pod| pod.machine == machine) {
            nodes.push(pod.node);
            command.push(&pod.name);
        }
        cluster.kill_together(&nodes)?;
        self.plane.kubectl(&command)?;
        self.pods.retain(|_, pod| pod.machine != machine);
        Ok(nodes.len())
    }

    /// Does what is due. Fails where a kubelet would kill a container.
    pub(super) fn step(&mut self, nodes: &mut Behind) -> Result<()> {
        for object in items(&self.plane.get(PODS)?["items"]) {
            let uid = text(&object["metadata"]["uid"]).to_owned();
            let pod = match self.pods.remove(&uid) {
                Some(pod) => pod,
                None => self.start(object, &mut nodes.cluster)?,
            };
            if let Some(pod) = pod.follow(object, self.plane, &mut nodes.cluster)? {
                self.pods.insert(uid, pod);
            }
        }
        if let Some(seed) = &self.seed {
            self.dns.publish(&nodes.cluster, &self.endpoints(seed)?, Duration::ZERO)?;
        }
        let served = self.endpoints(SERVICE)?;
        for node in 0..self.started {
            let nowhere = (Ipv4Addr::LOCALHOST, 0).into();
            nodes.front.set(node, if served.contains(&node) { nodes.http(node) } else { nowhere });
        }
        Ok(())
    }

    fn start(&mut self, object: &Value, cluster: &mut Cluster) -> Result<Pod> {
        let name = text(&object["metadata"]["name"]).to_owned();
        let container = node_container(object);
        let node = self.started;
        ensure!(node < cluster.node_count(), "{name} is one pod too many");
        self.started += 1;
        let machine = MACHINES[node % MACHINES.len()];
        let binding = json!({
            "apiVersion": "v1", "kind": "Binding",
            "metadata": { "name": name }, "target": { "name": machine },
        });
        self.plane.post(&format!("{PODS}/{name}/binding"), &binding)?;
        for container in items(&object["spec"]["containers"]) {
            let hook = &container["lifecycle"]["preStop"]["exec"];
            ensure!(hook.is_null(), "an image may lack the program of {hook}");
        }
        let mut http = text(&container["args"][0]).to_owned();
        let mut redis = None;
        for variable in items(&container["env"]) {
            let key = text(&variable["name"]);
            let Some(value) = self.value_of(variable, object, machine)? else { continue };
            if key == SEEDS {
                let service =
                    self.plane.get(&format!("/api/v1/namespaces/default/services/{value}"));
                ensure!(service?["spec"]["clusterIP"] == "None", "{value} is not headless");
                self.seed = Some(value);
            } else if key == HTTP {
                http = value;
            } else if key == RESP {
                ensure!(value == "127.0.0.1:6379", "the application expects no store at {value}");
                let address = *redis.insert(free_tcp_ports(1)?[0]);
                // The example service plays the application.
                let contract = ("REPLICA__APP__CONTRACT", "true".to_owned());
                cluster.set_variables(node, [(RESP, address.to_string()), contract]);
            } else {
                cluster.set_variables(node, [(key, on_volume(value, object, cluster)?)]);
            }
        }
        ensure!(redis.is_none() || container["args"] == json!(["run"]), "{name} runs no node");
        let http: SocketAddr = http.parse().with_context(|| format!("{name} has no address"))?;
        ensure!(http.ip() == Ipv6Addr::UNSPECIFIED, "no probe over IPv6 reaches {http}");
        cluster.spawn(node)?;
        cluster.wait_until_listening(node)?;
        let probe = |kind| Probe::of(container, kind, http.port().into());
        probe("startupProbe")?.wait_for_success(cluster.http(node))?;
        let (readiness, liveness) = (probe("readinessProbe")?, probe("livenessProbe")?);
        let pod = Pod {
            name,
            node,
            machine,
            redis,
            readiness,
            liveness,
            is_ready: false,
            stopping: None,
        };
        pod.report(self.plane)?;
        Ok(pod)
    }

    /// `None` for an optional key that its Secret lacks.
    fn value_of(&self, variable: &Value, pod: &Value, machine: &str) -> Result<Option<String>> {
        if let Some(value) = variable["value"].as_str() {
            return Ok(Some(value.to_owned()));
        }
        if let Some(field) = variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            if field == "spec.nodeName" {
                return Ok(Some(machine.to_owned()));
            }
            let label = field.strip_prefix("metadata.labels['").context("an unknown field")?;
            let label = label.trim_end_matches("']");
            return Ok(Some(text(&pod["metadata"]["labels"][label]).to_owned()));
        }
        let source = &variable["valueFrom"]["secretKeyRef"];
        let path = format!("/api/v1/namespaces/default/secrets/{}", text(&source["name"]));
        let encoded = &self.plane.get(&path)?["data"][text(&source["key"])];
        if encoded.is_null() && source["optional"] == true {
            return Ok(None);
        }
        Ok(Some(String::from_utf8(BASE64_STANDARD.decode(text(encoded))?)?))
    }

    /// The nodes to which a Service leads.
    fn endpoints(&self, service: &str) -> Result<Vec<usize>> {
        let slices = self.plane.get(&format!(
            "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices\
             ?labelSelector=kubernetes.io/service-name={service}"
        ))?;
        let has_port =
            |slice: &&Value| service != SERVICE || slice["ports"][0]["port"] == HTTP_PORT;
        let all = items(&slices["items"]).filter(has_port).flat_map(|it| items(&it["endpoints"]));
        let ready = all.filter(|endpoint| endpoint["conditions"]["ready"] == true);
        let node = |it: &Value| text(&it["addresses"][0]).strip_prefix(POD_NETWORK)?.parse().ok();
        Ok(ready.filter_map(node).collect())
    }
}

/// The container of a pod that runs the node: its sidecar, if it has one.
pub(super) fn node_container(pod: &Value) -> &Value {
    let sidecar = items(&pod["spec"]["initContainers"]).find(|it| it["restartPolicy"] == "Always");
    sidecar.unwrap_or_else(|| &pod["spec"]["containers"][0])
}

/// A path on a volume of the pod becomes a folder that belongs to the volume's claim.
fn on_volume(value: String, pod: &Value, cluster: &Cluster) -> Result<String> {
    for mount in items(&node_container(pod)["volumeMounts"]) {
        let Ok(rest) = Path::new(&value).strip_prefix(text(&mount["mountPath"])) else { continue };
        let volume = items(&pod["spec"]["volumes"]).find(|volume| volume["name"] == mount["name"]);
        let claim = volume.and_then(|volume| volume["persistentVolumeClaim"]["claimName"].as_str());
        let folder = cluster.path(claim.context("a volume has no claim")?);
        std::fs::create_dir_all(&folder)?;
        return Ok(folder.join(rest).display().to_string());
    }
    ensure!(!value.starts_with('/'), "{value} is on no volume");
    Ok(value)
}

impl Pod {
    /// Probes or stops the pod. Returns it unless it has ended.
    fn follow(
        mut self,
        object: &Value,
        plane: &ControlPlane,
        cluster: &mut Cluster,
    ) -> Result<Option<Self>> {
        let name = &self.name;
        if let Some((process, deadline)) = &mut self.stopping {
            let Ok(status) = process.wait_for_exit(Duration::ZERO) else {
                ensure!(Instant::now() < *deadline, "{name} is killed:\n{}", process.errors());
                return Ok(Some(self));
            };
            ensure!(status.success(), "{name} ended with {status}:\n{}", process.errors());
            plane.kubectl(&["delete", "pod", name, "--force", "--wait=false"])?;
            return Ok(None);
        }
        if let Some(grace) = object["metadata"]["deletionGracePeriodSeconds"].as_u64() {
            let process = cluster.detach(self.node)?;
            process.signal(Signal::TERM)?;
            self.stopping = Some((process, Instant::now() + Duration::from_secs(grace)));
            return Ok(Some(self));
        }
        let http = cluster.http(self.node);
        self.liveness.run(http);
        // Stricter than a kubelet, because no pod of this test lives long enough to be restarted.
        ensure!(self.liveness.failures == 0, "{name} fails its liveness probe");
        if let Some(is_ready) = self.readiness.run(http)
            && is_ready != self.is_ready
        {
            self.is_ready = is_ready;
            self.report(plane)?;
        }
        Ok(Some(self))
    }

    fn report(&self, plane: &ControlPlane) -> Result<()> {
        let ip = format!("{POD_NETWORK}{}", self.node);
        let ready = if self.is_ready { "True" } else { "False" };
        let patch = json!({ "status": {
            "phase": "Running", "podIP": ip, "podIPs": [{ "ip": ip }],
            "conditions": [{ "type": "Ready", "status": ready }],
        }});
        let command = ["patch", "pod", &self.name, "--subresource=status", "--type=merge", "-p"];
        plane.kubectl(&[&command[..], &[&patch.to_string()]].concat()).map(drop)
    }
}

impl Probe {
    /// The API server has filled in the defaults.
    fn of(container: &Value, kind: &str, http_port: u64) -> Result<Self> {
        let probe = &container[kind];
        let port = items(&container["ports"]).find(|it| it["name"] == probe["httpGet"]["port"]);
        if !port.is_some_and(|port| port["containerPort"] == http_port) {
            bail!("the {kind} does not name the port {http_port}: {probe}");
        }
        let number = |field| probe[field].as_u64().unwrap_or_default();
        Ok(Self {
            path: text(&probe["httpGet"]["path"]).to_owned(),
            period: Duration::from_secs(number("periodSeconds")),
            timeout: Duration::from_secs(number("timeoutSeconds")),
            failures_max: number("failureThreshold"),
            failures: 0,
            next: Instant::now() + Duration::from_secs(number("initialDelaySeconds")),
        })
    }

    fn wait_for_success(mut self, http: SocketAddr) -> Result<()> {
        loop {
            std::thread::sleep(self.next.saturating_duration_since(Instant::now()));
            if let Some(is_ok) = self.run(http) {
                ensure!(is_ok, "{} has failed {} times", self.path, self.failures);
                return Ok(());
            }
        }
    }

    /// Probes if that is due. Returns the verdict, if this probe gives one.
    fn run(&mut self, http: SocketAddr) -> Option<bool> {
        if Instant::now() < self.next {
            return None;
        }
        self.next = Instant::now() + self.period;
        let is_ok = Client::new().with_timeout(self.timeout).get_ok(http, &self.path).is_ok();
        self.failures = if is_ok { 0 } else { self.failures + 1 };
        (is_ok || self.failures >= self.failures_max).then_some(is_ok)
    }
}
