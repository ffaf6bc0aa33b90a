//! The containers of the one service in `compose.scale.yaml`.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};

use super::containers::NODES_MAX;
use super::engine::Engine;
use super::image::{BuildFolders, path_text};
use crate::addresses::NodeAddresses;
use crate::cluster::Nodes;
use crate::node_program::NodeProgram;
use crate::scenario::Mode;
use crate::wait::in_background;

const SERVICE: &str = "replica";

/// Nodes in the order of their containers' numbers. Dropping this removes them.
#[derive(Debug)]
pub(super) struct ScaledService<'e> {
    engine: &'e Engine,
    file: PathBuf,
    project: String,
    variables: [(&'static str, String); 2],
    containers: Vec<Container>,
    http: NodeAddresses,
}

#[derive(Debug)]
struct Container {
    id: String,
    /// The name that its node has chosen; `None` unless it serves.
    name: Option<String>,
}

impl<'e> ScaledService<'e> {
    /// Creates a secret, but starts nothing.
    pub(super) fn new(
        engine: &'e Engine,
        folders: &BuildFolders,
        program: &NodeProgram,
        mode: Mode,
    ) -> Result<Self> {
        let secret = program.run(["secret"])?.trim().to_owned();
        Ok(Self {
            engine,
            file: folders.cluster_tests.join("compose.scale.yaml"),
            project: super::new_project_name(),
            variables: [("REPLICA_SECRET", secret), ("REPLICA_MODE", mode.name().to_owned())],
            containers: Vec::new(),
            http: NodeAddresses::unknown(NODES_MAX),
        })
    }

    /// Lets Compose add or remove containers, and waits until all serve. Fails unless the removed
    /// ones end with status 0.
    pub(super) fn scale(&mut self, size: usize) -> Result<()> {
        // Compose removes the containers with the highest numbers.
        let surplus = self.containers.split_off(size.min(self.containers.len()));
        let (exits, scaled) = in_background(
            surplus.len(),
            |number, _| self.wait_for_exit(&surplus[number].id),
            || self.compose(&["up", "-d", "--scale", &format!("{SERVICE}={size}")]),
        );
        for node in size..NODES_MAX {
            // Another container may get its port.
            self.http.set(node, (Ipv4Addr::LOCALHOST, 0).into());
        }
        scaled?;
        exits.into_iter().collect::<Result<()>>()?;
        for node in self.containers.len()..size {
            self.containers.push(Container { id: self.find_container(node)?, name: None });
            self.wait_until_serving(node)?;
        }
        Ok(())
    }

    fn compose(&self, args: &[&str]) -> Result<String> {
        let args = [&["-p", &self.project, "-f", path_text(&self.file)?], args].concat();
        self.engine.compose(&args, &self.variables)
    }

    fn find_container(&self, node: usize) -> Result<String> {
        let project = format!("label=com.docker.compose.project={}", self.project);
        let number = format!("label=com.docker.compose.container-number={}", node + 1);
        let id = self.engine.docker(&["ps", "-aq", "--filter", &project, "--filter", &number])?;
        ensure!(!id.trim().is_empty(), "there is no container with the {number}");
        Ok(id.trim().to_owned())
    }

    fn wait_until_serving(&mut self, node: usize) -> Result<()> {
        let http = self.engine.wait_until_serving(&self.containers[node].id);
        self.http.set(node, http.with_context(|| self.logs())?);
        let status = self.status(node)?;
        let name = status["name"].as_str().context("the status has no name")?;
        self.containers[node].name = Some(name.to_owned());
        Ok(())
    }

    fn wait_for_exit(&self, container: &str) -> Result<()> {
        let code = self.engine.docker(&["wait", container])?;
        ensure!(code.trim() == "0", "{container} ended with status {}", code.trim());
        Ok(())
    }
}

impl Nodes for ScaledService<'_> {
    fn addresses(&self) -> NodeAddresses {
        self.http.clone()
    }

    fn name(&self, node: usize) -> String {
        self.containers[node].name.clone().unwrap_or_default()
    }

    fn running(&self) -> Vec<usize> {
        (0..self.containers.len()).filter(|node| self.containers[*node].name.is_some()).collect()
    }

    fn kill(&mut self, node: usize) -> Result<()> {
        self.containers[node].name = None;
        self.engine.docker(&["kill", &self.containers[node].id]).map(drop)
    }

    fn stop(&mut self, node: usize) -> Result<()> {
        self.containers[node].name = None;
        self.engine.docker(&["stop", &self.containers[node].id])?;
        self.wait_for_exit(&self.containers[node].id)
    }

    fn start_node(&mut self, node: usize) -> Result<()> {
        self.engine.docker(&["start", &self.containers[node].id])?;
        self.wait_until_serving(node)
    }

    fn operate(&self, node: usize, command: &[&str]) -> Result<String> {
        let program = ["exec", &self.containers[node].id, "/replica-node"];
        self.engine.docker(&[&program, command, &["--node", "127.0.0.1:7001"]].concat())
    }

    fn logs(&self) -> String {
        self.compose(&["logs", "--no-color", "--tail", "60"]).unwrap_or_default()
    }
}

impl Drop for ScaledService<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.engine.remove(&self.project) {
            eprintln!("{error:#}\n`cargo x compose down` removes the rest");
        }
    }
}
