//! The API and the machines of the Kubernetes that `cluster-tests/kubernetes/run.sh` has started.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::client::Client;
use crate::process;
use crate::scenario::ScenarioRun;

pub(super) const MACHINES: [&str; 3] = ["machine-1", "machine-2", "machine-3"];

/// The API over plain HTTP. The port is free, because the test has a network of its own.
const PROXY: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8001);

pub(super) struct Api {
    /// The state of this Kubernetes.
    folder: PathBuf,
}

impl Api {
    /// Also gives each machine the images.
    pub(super) fn connect(run: &ScenarioRun<'_>) -> Result<Self> {
        let folder = std::env::var_os("CLUSTER_TESTS_KUBERNETES").context(
            "This scenario needs its own Kubernetes. Run `cargo x recipes kubernetes helm`.",
        )?;
        run.status.step("making the images");
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../kubernetes/images.sh");
        let node = run.program.command(["run"]);
        process::run_build(Command::new("bash").arg(script).arg(node.get_program()))?;
        Ok(Self { folder: folder.into() })
    }

    /// A command that cannot find the user's own clusters.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear();
        command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.env("HOME", &self.folder);
        command.env("KUBECONFIG", self.folder.join("kubeconfig"));
        command
    }

    /// Runs `kubectl`. A warning of the server is an error.
    pub(super) fn kubectl(&self, args: &[&str]) -> Result<String> {
        process::run(self.command("kubectl").arg("--warnings-as-errors").args(args))
    }

    /// Sends an object to a path of the API.
    pub(super) fn post(&self, path: &str, object: &Value) -> Result<()> {
        let file = tempfile::NamedTempFile::new_in(&self.folder)?;
        std::fs::write(&file, object.to_string())?;
        self.kubectl(&["create", "--raw", path, "-f", &file.path().to_string_lossy()]).map(drop)
    }

    #[expect(clippy::unused_self, reason = "only an `Api` shows that the proxy is ours")]
    pub(super) fn get(&self, path: &str) -> Result<Value> {
        Client::new().get_ok(PROXY, path)?.json()
    }

    /// Creates a volume on a machine, and reserves it for a claim.
    pub(super) fn create_volume(&self, machine: &str, namespace: &str, claim: &str) -> Result<()> {
        let name = format!("{namespace}-{claim}");
        let path = self.folder.join(machine).join(&name);
        std::fs::create_dir(&path)?;
        let on_machine =
            json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [machine] });
        let volume = json!({
            "apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": { "name": name },
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "capacity": { "storage": "2Gi" },
                "claimRef": { "namespace": namespace, "name": claim },
                "local": { "path": path },
                "nodeAffinity": {
                    "required": { "nodeSelectorTerms": [{ "matchExpressions": [on_machine] }] },
                },
            },
        });
        self.post("/api/v1/persistentvolumes", &volume)
    }

    /// Kills a container, which its kubelet then starts again.
    pub(super) fn kill_container(&self, machine: &str, id: &str) -> Result<()> {
        let mut ctr = self.command("ctr");
        ctr.arg("--address").arg(self.folder.join(machine).join("containerd.sock"));
        ctr.args(["--namespace=k8s.io", "tasks", "kill", "--signal=SIGKILL", id]);
        process::run(&mut ctr).map(drop)
    }

    /// Kills a machine with all its pods, and deletes it, as the controller of a cloud would.
    pub(super) fn lose_machine(&self, machine: &str) -> Result<()> {
        let id = std::fs::read_to_string(self.folder.join(format!("{machine}.pid")))?;
        let id = Pid::from_raw(id.trim().parse()?).context("the machine has no process")?;
        kill_process(id, Signal::KILL)?;
        self.kubectl(&["delete", "node", machine]).map(drop)
    }
}

/// The elements of a JSON array, which Kubernetes omits if it is empty.
pub(in crate::scenario) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(in crate::scenario) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
