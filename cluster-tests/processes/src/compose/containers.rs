//! The containers of one Compose project.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use super::engine::Engine;
use super::image::{BuildFolders, container_user, path_text};
use crate::addresses::NodeAddresses;
use crate::cluster::{Nodes, node_name};
use crate::node_program::NodeProgram;
use crate::scenario::Mode;

/// Nodes in `compose.yaml`.
pub(super) const NODES_MAX: usize = 5;

/// Interval of the engine's health checks in tests. Each check starts a process.
const HEALTH_INTERVAL: &str = "5m";

/// The certificate of an operator in the container of each node.
const OPERATOR: &str = "/etc/replica/identity/operator";

/// Nodes `n1` to `n5`, with indexes from 0, and a balancer.
#[derive(Debug)]
pub struct Containers<'e> {
    engine: &'e Engine,
    folders: &'e BuildFolders,
    mode: Mode,
    /// The Compose file, in `cluster-tests`.
    file: &'static str,
    /// The secret of nodes that use no certificates.
    secret: Option<String>,
    /// Prefix of the names of containers, networks and volumes.
    project: String,
    /// Certificates and keys, which are mounted into the containers.
    certificates: PathBuf,
    /// Dropping this removes the containers.
    is_temporary: bool,
    /// Whether each node runs and is connected to the others.
    is_running: [bool; NODES_MAX],
    http: NodeAddresses,
}

impl<'e> Containers<'e> {
    /// Creates certificates, but starts nothing. Without a `project`, the containers get a new name
    /// and are removed when this is dropped.
    pub fn new(
        engine: &'e Engine,
        folders: &'e BuildFolders,
        program: &NodeProgram,
        mode: Mode,
        project: Option<&str>,
    ) -> Result<Self> {
        let name = project.map_or_else(super::new_project_name, str::to_owned);
        let containers = Self {
            engine,
            folders,
            mode,
            file: "compose.yaml",
            secret: None,
            certificates: folders.output(&name),
            project: name,
            is_temporary: project.is_none(),
            is_running: [false; NODES_MAX],
            http: NodeAddresses::unknown(NODES_MAX),
        };
        if !containers.certificates.exists() {
            containers.create_certificates(program)?;
        }
        Ok(containers)
    }

    /// Uses the three nodes of `compose.split.yaml`, which have a secret and the default settings.
    pub(super) fn use_defaults(&mut self, program: &NodeProgram) -> Result<()> {
        self.file = "compose.split.yaml";
        self.secret = Some(program.run(["secret"])?.trim().to_owned());
        Ok(())
    }

    fn create_certificates(&self, program: &NodeProgram) -> Result<()> {
        let path = |name: &str| self.certificates.join(name).display().to_string();
        let ca = path("ca");
        let members: Vec<String> = (0..NODES_MAX).map(quic_address).collect();
        program.create_certificates(
            &self.certificates,
            "compose",
            &members,
            NODES_MAX,
            |_| vec![],
        )?;
        for node in (0..NODES_MAX).map(node_name) {
            let operator = path(&format!("{node}/operator"));
            program.run(["cert", "operator", "ann", "--ca", &ca, "--out", &operator])?;
            chown_to_container_user(&self.certificates.join(node))?;
        }
        Ok(())
    }

    fn compose(&self, args: &[&str]) -> Result<String> {
        let file = self.folders.cluster_tests.join(self.file);
        let mut variables = vec![
            ("REPLICA_FOLDER", path_text(&self.certificates)?.to_owned()),
            ("REPLICA_CONFIG", self.mode.name().to_owned()),
        ];
        if let Some(secret) = &self.secret {
            variables.push(("REPLICA_SECRET", secret.clone()));
        }
        if self.is_temporary {
            variables.push(("REPLICA_HEALTH_INTERVAL", HEALTH_INTERVAL.to_owned()));
        }
        let args = [&["-p", &self.project, "-f", path_text(&file)?], args].concat();
        self.engine.compose(&args, &variables)
    }

    /// Starts the first nodes and other services, and waits until the nodes have full copies.
    pub fn create(&mut self, nodes: usize, services: &[&str]) -> Result<()> {
        let names: Vec<String> = (0..nodes).map(node_name).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        self.compose(&[&["up", "-d"], &names[..], services].concat())?;
        (0..nodes).try_for_each(|node| self.wait_until_serving(node))?;
        self.wait_for_full_copies().with_context(|| self.logs())
    }

    /// Stops and removes all containers. Their volumes stay.
    pub(super) fn remove_containers(&mut self) -> Result<()> {
        self.is_running = [false; NODES_MAX];
        self.compose(&["down"]).map(drop)
    }

    fn wait_until_serving(&mut self, node: usize) -> Result<()> {
        let http = self.engine.wait_until_serving(&self.container(&node_name(node))?);
        self.http.set(node, http.with_context(|| self.logs())?);
        self.is_running[node] = true;
        Ok(())
    }

    /// The address of a service on this machine.
    pub fn published(&self, service: &str) -> Result<SocketAddr> {
        self.engine.published(&self.container(service)?)
    }

    /// The id of the container of a service.
    fn container(&self, service: &str) -> Result<String> {
        let [project, service_label] = [("project", self.project.as_str()), ("service", service)]
            .map(|(key, value)| format!("label=com.docker.compose.{key}={value}"));
        let args = ["ps", "-aq", "--no-trunc", "--filter", &project, "--filter", &service_label];
        let ids = self.engine.docker(&args)?;
        let first = ids.split_whitespace().next();
        first.map(str::to_owned).with_context(|| format!("{service} has no container"))
    }

    /// Runs a command of the engine whose last argument is the container of a node.
    fn on(&self, node: usize, args: &[&str]) -> Result<String> {
        self.engine.docker(&[args, &[&self.container(&node_name(node))?]].concat())
    }

    /// Runs a command of `replica-node` in the container of a node.
    pub(super) fn execute(&self, node: usize, args: &[&str]) -> Result<String> {
        let container = self.container(&node_name(node))?;
        self.engine.docker(&[&["exec", &container, "/replica-node"], args].concat())
    }

    /// Disconnects a node from the others. Clients can still reach it.
    pub(super) fn disconnect(&mut self, node: usize) -> Result<()> {
        self.is_running[node] = false;
        self.on(node, &["network", "disconnect", &self.network()]).map(drop)
    }

    pub(super) fn connect(&mut self, node: usize) -> Result<()> {
        let alias = format!("{}-cluster", node_name(node));
        self.on(node, &["network", "connect", "--alias", &alias, &self.network()])?;
        self.is_running[node] = true;
        Ok(())
    }

    /// The network between the nodes.
    fn network(&self) -> String {
        format!("{}_cluster", self.project)
    }
}

impl Nodes for Containers<'_> {
    fn addresses(&self) -> NodeAddresses {
        self.http.clone()
    }

    fn running(&self) -> Vec<usize> {
        (0..NODES_MAX).filter(|node| self.is_running[*node]).collect()
    }

    fn kill(&mut self, node: usize) -> Result<()> {
        self.is_running[node] = false;
        self.on(node, &["kill"]).map(drop)
    }

    fn stop(&mut self, node: usize) -> Result<()> {
        self.is_running[node] = false;
        self.on(node, &["stop"])?;
        let code = self.on(node, &["inspect", "--format", "{{.State.ExitCode}}"])?;
        ensure!(code.trim() == "0", "{} ended with status {code}", node_name(node));
        Ok(())
    }

    fn start_node(&mut self, node: usize) -> Result<()> {
        self.on(node, &["start"])?;
        self.wait_until_serving(node)
    }

    fn operate(&self, node: usize, command: &[&str]) -> Result<String> {
        self.execute(node, &[command, &["--node", &quic_address(node), "--as", OPERATOR]].concat())
    }

    fn logs(&self) -> String {
        self.compose(&["logs", "--no-color", "--tail", "40"]).unwrap_or_default()
    }
}

impl Drop for Containers<'_> {
    fn drop(&mut self) {
        if self.is_temporary {
            let removed = self.engine.remove(&self.project);
            let removed = removed.and_then(|_| Ok(std::fs::remove_dir_all(&self.certificates)?));
            if let Err(error) = removed {
                eprintln!("{error:#}\n`cargo x compose down` removes the rest");
            }
        }
    }
}

/// The address of a node on the network between the nodes.
fn quic_address(node: usize) -> String {
    format!("{}-cluster:7001", node_name(node))
}

/// Keys are readable only for their owner, so the user of the containers must own them.
fn chown_to_container_user(path: &Path) -> Result<()> {
    if path.is_dir() {
        std::fs::read_dir(path)?.try_for_each(|file| chown_to_container_user(&file?.path()))?;
    }
    let user = container_user();
    std::os::unix::fs::chown(path, Some(user), Some(user))
        .with_context(|| format!("cannot change the owner of {} to user {user}", path.display()))
}
