//! A cluster of real processes on loopback, with temporary certificates or a secret.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use parking_lot::Mutex;
use rustix::process::Signal;
use tempfile::TempDir;
use test_support::program::{LOG_FOLDER, WITH_EXAMPLE, WITHOUT_LOGS, ready_field};

use crate::addresses::NodeAddresses;
use crate::node_program::NodeProgram;
use crate::ports::{free_udp_ports, random_loopback_ip};
use crate::process::Process;
use crate::proxy::{Conditions, Proxy, links_between};
use crate::wait::TIMEOUT;

mod nodes;

pub use nodes::{Nodes, members, voters};
pub use test_support::program::node_name;

/// Nodes `n1`, `n2` …, with indexes from 0. Dropping this kills their processes.
#[derive(Debug)]
pub struct Cluster {
    folder: TempDir,
    /// Creates certificates, and runs operator commands.
    program: NodeProgram,
    credentials: Credentials,
    variables: Vec<(String, String)>,
    nodes: Vec<Node>,
    proxy: Option<Arc<Proxy>>,
    http: NodeAddresses,
}

#[derive(Debug)]
struct Node {
    program: NodeProgram,
    /// Configuration of this node alone.
    variables: Vec<(String, String)>,
    quic: SocketAddr,
    process: Option<Process>,
    /// The name of its latest process. With a secret, each process has a new one.
    name: Mutex<String>,
}

/// How nodes prove that they belong to the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Credentials {
    /// Only variables: no file, no disk and no name
    Secret,
    /// The folders that `cert node` writes
    #[default]
    Files,
}

pub(crate) const SECRET: &str = "REPLICA__CLUSTER__SECRET";
pub(crate) const SEEDS: &str = "REPLICA__CLUSTER__SEEDS";

/// How to configure a cluster.
#[derive(Debug, Clone, Copy, Default)]
pub struct Setup<'s> {
    /// Environment variables that override the configuration files.
    pub variables: &'s [(&'s str, &'s str)],
    /// Additional nodes that join after the others have formed the cluster.
    pub joining_later: usize,
    /// The configuration fixes the members.
    pub has_fixed_members: bool,
    /// Connects the nodes through a [`Proxy`] with this seed. Operators connect directly.
    pub proxy_seed: Option<u64>,
    pub credentials: Credentials,
    /// Each node has its own IP address and the same port, as nodes behind one DNS name have.
    pub has_one_port: bool,
}

impl Cluster {
    /// Starts nodes and waits until they are connected.
    pub fn start(program: &NodeProgram, nodes: usize) -> Result<Self> {
        Self::start_with(program, nodes, &[])
    }

    /// Like [`start`](Self::start), with environment variables.
    pub fn start_with(
        program: &NodeProgram,
        nodes: usize,
        variables: &[(&str, &str)],
    ) -> Result<Self> {
        let mut cluster = Self::prepare(program, nodes, Setup { variables, ..Setup::default() })?;
        cluster.start_nodes(0..nodes)?;
        cluster.wait_until_connected()?;
        Ok(cluster)
    }

    /// Creates certificates and configurations, but starts no process.
    pub fn prepare(program: &NodeProgram, founders: usize, setup: Setup<'_>) -> Result<Self> {
        let mut ports = free_udp_ports(founders + setup.joining_later)?;
        if setup.has_one_port {
            let port = ports[0].port();
            ports.fill_with(|| (random_loopback_ip(), port).into());
        }
        let proxy = setup.proxy_seed.map(|seed| Proxy::start(&ports, seed).map(Arc::new));
        let no_grace = ("REPLICA__NODE__DRAIN_GRACE", "0s");
        let variables = [no_grace, WITH_EXAMPLE].into_iter().chain(setup.variables.iter().copied());
        let node = |(node, quic)| {
            let (program, variables) = (program.clone(), Vec::new());
            Node { program, variables, quic, process: None, name: Mutex::new(node_name(node)) }
        };
        let mut cluster = Self {
            folder: tempfile::tempdir()?,
            program: program.clone(),
            credentials: setup.credentials,
            variables: variables.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
            http: NodeAddresses::unknown(ports.len()),
            nodes: ports.into_iter().enumerate().map(node).collect(),
            proxy: proxy.transpose()?,
        };
        match setup.credentials {
            Credentials::Secret => cluster.create_secret(founders)?,
            Credentials::Files => cluster.create_certificates(founders, setup.has_fixed_members)?,
        }
        Ok(cluster)
    }

    /// The address at which the other nodes reach a node.
    pub(crate) fn advertised(&self, node: usize) -> Result<SocketAddr> {
        match &self.proxy {
            Some(proxy) => proxy.address_of(node),
            None => Ok(self.quic(node)),
        }
    }

    fn create_secret(&mut self, founders: usize) -> Result<()> {
        let seeds = (0..founders).map(|node| Ok(self.advertised(node)?.to_string()));
        let seeds = seeds.collect::<Result<Vec<_>>>()?.join(",");
        let http = ("REPLICA__APP__HTTP", "127.0.0.1:0".to_owned());
        let shared = [(SECRET, self.new_secret()?), (SEEDS, seeds), http];
        // The variables of the set-up come later, and override these.
        self.variables.splice(..0, shared.map(|(key, value)| (key.to_owned(), value)));
        for node in 0..self.node_count() {
            self.set_variables(node, [("REPLICA__NODE__LISTEN", self.quic(node).to_string())]);
            if self.proxy.is_some() {
                let address = self.advertised(node)?.to_string();
                self.set_variables(node, [("REPLICA__NODE__ADVERTISE", address)]);
            }
        }
        Ok(())
    }

    pub(crate) fn new_secret(&self) -> Result<String> {
        Ok(self.program.run(["secret"])?.trim().to_owned())
    }

    /// The secrets with which a node starts; `None` with certificate files.
    pub(crate) fn secret(&self, node: usize) -> Option<&str> {
        let mut variables = self.variables.iter().chain(&self.nodes[node].variables);
        variables.rfind(|(key, _)| key == SECRET).map(|(_, secret)| secret.as_str())
    }

    fn create_certificates(&self, founders: usize, has_fixed_members: bool) -> Result<()> {
        let founders =
            (0..founders).map(|node| self.advertised(node)).collect::<Result<Vec<_>>>()?;
        self.program.create_certificates(
            self.folder.path(),
            "test",
            &founders,
            self.node_count(),
            |node| {
                let mut options =
                    vec![format!("--listen={}", self.quic(node)), "--http=127.0.0.1:0".into()];
                options.extend(has_fixed_members.then(|| "--fixed".into()));
                options
            },
        )?;
        // Only the tests that ask for session logs get them.
        for node in 0..self.node_count() {
            let file = self.path(&node_name(node)).join("node.toml");
            let text = std::fs::read_to_string(&file)?;
            std::fs::write(file, text.replace("\ndir = \"sessions\"", ""))?;
        }
        Ok(())
    }

    /// A file or folder of the cluster: `ca`, `n1`, `n2` …
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn path_text(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    /// Starts nodes together and waits until they serve.
    pub fn start_nodes(&mut self, nodes: impl IntoIterator<Item = usize>) -> Result<()> {
        let nodes: Vec<usize> = nodes.into_iter().collect();
        nodes.iter().try_for_each(|node| self.spawn(*node))?;
        nodes.iter().try_for_each(|node| self.wait_until_serving(*node))
    }

    /// Starts a node without waiting.
    pub fn spawn(&mut self, node: usize) -> Result<()> {
        let config = self.path(&node_name(node)).join("node.toml");
        let node = &mut self.nodes[node];
        let mut command = node.program.command(["run", "--end-with-stdin"]);
        if self.credentials == Credentials::Files {
            command.arg("--config").arg(config);
        }
        command.envs(self.variables.iter().chain(&node.variables).cloned());
        let has_log = command.get_envs().any(|(key, value)| key == LOG_FOLDER && value.is_some());
        if !has_log && node.program.has_key("persistence.enabled")? {
            command.envs([WITHOUT_LOGS]);
        }
        node.process = Some(Process::start(&mut command)?);
        Ok(())
    }

    /// Waits until a spawned node serves.
    pub fn wait_until_serving(&self, node: usize) -> Result<()> {
        let line = self.process(node)?.wait_for_line("ready ")?;
        self.http.set(node, ready_field(&line, "http")?.parse()?);
        *self.nodes[node].name.lock() = ready_field(&line, "name")?.to_owned();
        Ok(())
    }

    /// Waits until a spawned node answers HTTP requests, even if it cannot serve sessions yet. Its
    /// log must have the level `info`.
    pub(crate) fn wait_until_listening(&self, node: usize) -> Result<()> {
        const SERVES: &str = " serves http://";
        let line = self.process(node)?.wait_for_error(SERVES)?;
        let (start, address) = line.split_once(SERVES).context("no address")?;
        self.http.set(node, address.trim_end_matches('/').parse()?);
        *self.nodes[node].name.lock() = start.rsplit(' ').next().unwrap_or_default().to_owned();
        Ok(())
    }

    /// Deletes the `data_dir` of a node, if it has one.
    pub(crate) fn wipe_disk(&self, node: usize) -> Result<()> {
        let folder = self.path(&node_name(node)).join("data");
        if folder.exists() {
            std::fs::remove_dir_all(folder)?;
        }
        Ok(())
    }

    /// Sends SIGTERM to several nodes at the same moment, and SIGKILL to those that still run after
    /// `grace`. Returns the logs of these. Fails if another one does not end with status 0.
    pub(crate) fn terminate(&mut self, nodes: &[usize], grace: Duration) -> Result<Vec<String>> {
        nodes.iter().try_for_each(|node| self.process(*node)?.signal(Signal::TERM))?;
        let deadline = Instant::now() + grace;
        let mut killed = Vec::new();
        for node in nodes {
            let mut process = self.detach(*node)?;
            let name = self.name(*node);
            match process.wait_for_exit(deadline.saturating_duration_since(Instant::now())) {
                Ok(status) => ensure!(status.success(), "{name}: {status}\n{}", process.errors()),
                Err(_) => killed.push(format!("{name}:\n{}", process.errors())),
            }
            // Another program may get its port.
            self.http.set(*node, (Ipv4Addr::LOCALHOST, 0).into());
        }
        Ok(killed)
    }

    /// Replaces the program of a node from its next start on.
    pub(crate) fn set_program(&mut self, node: usize, program: &NodeProgram) {
        self.nodes[node].program = program.clone();
    }

    /// Sets environment variables of a node from its next start on.
    pub fn set_variables(
        &mut self,
        node: usize,
        variables: impl IntoIterator<Item = (impl Into<String>, String)>,
    ) {
        let variables = variables.into_iter().map(|(key, value)| (key.into(), value));
        self.nodes[node].variables.extend(variables);
    }

    /// Removes a variable from all nodes, so that its default applies from their next start on.
    pub(crate) fn remove_variable(&mut self, name: &str) {
        self.variables.retain(|(key, _)| key != name);
        for node in &mut self.nodes {
            node.variables.retain(|(key, _)| key != name);
        }
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// The QUIC address of a node.
    pub fn quic(&self, node: usize) -> SocketAddr {
        self.nodes[node].quic
    }

    pub(crate) fn proxy(&self) -> Result<&Arc<Proxy>> {
        self.proxy.as_ref().context("this cluster has no proxy")
    }

    /// Delays all datagrams between the nodes. Needs a proxy.
    pub fn delay_all_links(&self, delay: Duration) -> Result<()> {
        let proxy = self.proxy()?;
        proxy.set_conditions(&proxy.links(), Conditions { delay, ..Conditions::PERFECT });
        Ok(())
    }

    /// Drops all datagrams between a node and the others. Needs a proxy.
    pub fn cut_off(&self, node: usize) -> Result<()> {
        self.proxy()?.cut(&links_between(&[node], &Vec::from_iter(0..self.node_count())));
        Ok(())
    }

    /// Ends all cuts and delays. Needs a proxy.
    pub fn heal_network(&self) -> Result<()> {
        self.proxy()?.heal();
        Ok(())
    }

    pub fn process(&self, node: usize) -> Result<&Process> {
        let process = self.nodes[node].process.as_ref();
        process.with_context(|| format!("{} is not running", node_name(node)))
    }

    /// Kills several nodes at the same moment.
    pub fn kill_together(&mut self, nodes: &[usize]) -> Result<()> {
        nodes.iter().try_for_each(|node| self.process(*node)?.signal(Signal::KILL))?;
        nodes.iter().try_for_each(|node| self.kill(*node))
    }

    /// Stops a process with SIGSTOP, so that the node hangs.
    pub fn pause(&self, node: usize) -> Result<()> {
        self.process(node)?.pause()
    }

    pub fn resume(&self, node: usize) -> Result<()> {
        self.process(node)?.signal(Signal::CONT)
    }

    /// Takes the process of a node out of the cluster, and leaves it running.
    pub fn detach(&mut self, node: usize) -> Result<Process> {
        let process = self.nodes[node].process.take();
        process.with_context(|| format!("{} is not running", node_name(node)))
    }

    /// Waits for a node to exit after it was asked to stop.
    pub(crate) fn wait_for_exit(&mut self, node: usize, timeout: Duration) -> Result<ExitStatus> {
        self.detach(node)?.wait_for_exit(timeout)
    }

    /// Revokes the certificate of a node. Only `informed` gets the list; it informs the others.
    pub fn revoke(&self, node: usize, informed: usize) -> Result<()> {
        let [ca, revoked] = ["ca", &node_name(node)].map(|name| self.path_text(name));
        self.program.run(["cert", "revoke", &revoked, "--ca", &ca])?;
        let list = "revoked.pem";
        std::fs::copy(self.path("ca").join(list), self.path(&node_name(informed)).join(list))?;
        Ok(())
    }
}

impl Nodes for Cluster {
    fn addresses(&self) -> NodeAddresses {
        self.http.clone()
    }

    fn name(&self, node: usize) -> String {
        self.nodes[node].name.lock().clone()
    }

    fn running(&self) -> Vec<usize> {
        (0..self.node_count()).filter(|node| self.nodes[*node].process.is_some()).collect()
    }

    fn kill(&mut self, node: usize) -> Result<()> {
        self.detach(node)?.kill()
    }

    fn stop(&mut self, node: usize) -> Result<()> {
        self.process(node)?.signal(Signal::TERM)?;
        let status = self.wait_for_exit(node, TIMEOUT)?;
        ensure!(status.success(), "{} ended with {status}", node_name(node));
        Ok(())
    }

    fn start_node(&mut self, node: usize) -> Result<()> {
        self.start_nodes([node])
    }

    fn operate(&self, node: usize, command: &[&str]) -> Result<String> {
        let address = self.quic(node).to_string();
        if let Some(secret) = self.secret(node) {
            let mut command = self.program.command([command, &["--node", &address]].concat());
            return crate::process::run(command.env(SECRET, secret));
        }
        let [ca, out] = ["ca", "operator"].map(|name| self.path_text(name));
        if !self.path("operator").exists() {
            self.program.run(["cert", "operator", "ann", "--ca", &ca, "--out", &out])?;
        }
        self.program.run([command, &["--node", &address, "--as", &out]].concat())
    }

    fn logs(&self) -> String {
        let running = self.running().into_iter().filter_map(|node| {
            Some(format!("{}:\n{}", node_name(node), self.process(node).ok()?.errors()))
        });
        running.collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
    }
}

/// The names of some nodes: `n1, n4`.
pub(crate) fn node_names(nodes: &[usize]) -> String {
    nodes.iter().copied().map(node_name).collect::<Vec<_>>().join(", ")
}
