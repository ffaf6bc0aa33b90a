//! The programs that tests start. They are built together with the tests, so none is outdated.

use std::ffi::OsStr;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};

use crate::process;

/// Makes a program of `cluster-tests` run as a node.
pub const RUN_AS_NODE: &str = "CLUSTER_TESTS_RUN_AS_NODE";

/// The variable with the folder of the session logs.
pub const LOG_FOLDER: &str = "REPLICA__PERSISTENCE__DIR";

/// A node with seeds needs this variable, unless it has a [`LOG_FOLDER`].
pub const WITHOUT_LOGS: (&str, &str) = ("REPLICA__PERSISTENCE__ENABLED", "false");

/// Lets a node serve its example site.
pub const WITH_EXAMPLE: (&str, &str) = ("REPLICA__APP__EXAMPLE", "true");

/// Prefix of configuration variables. Nodes do not inherit them from the caller.
const CONFIG_PREFIX: &str = "REPLICA__";

/// A program with the commands of `replica-node`.
#[derive(Debug, Clone)]
pub struct NodeProgram(PathBuf);

impl NodeProgram {
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    /// The running program, whose `main` must check [`RUN_AS_NODE`].
    pub fn this() -> Result<Self> {
        std::env::current_exe().map(Self).context("cannot find this program")
    }

    /// The program with arguments, without input and without the caller's configuration.
    pub fn command<A: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = A>) -> Command {
        let mut command = Command::new(&self.0);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with(CONFIG_PREFIX) {
                command.env_remove(name);
            }
        }
        command.args(args).env(RUN_AS_NODE, "1").env_remove("RUST_LOG").stdin(Stdio::null());
        command
    }

    /// Runs a command to its end and returns its output.
    pub fn run<A: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = A>) -> Result<String> {
        process::run(&mut self.command(args))
    }

    /// True if the program knows this key of the configuration. An earlier release may refuse it.
    pub fn has_key(&self, key: &str) -> Result<bool> {
        let mut check = self.command(["check"]);
        check.env("REPLICA__RESP__LISTEN", "127.0.0.1:0").env("REPLICA__APP__HTTP", "127.0.0.1:0");
        Ok(process::run(&mut check)?.contains(&format!("\n{key} = ")))
    }

    /// Creates the folders `ca`, `n1`, `n2` … of a cluster. `founders` has the QUIC addresses of the
    /// first nodes; `options` returns more arguments of `cert node` for a node.
    pub fn create_certificates(
        &self,
        folder: &Path,
        cluster: &str,
        founders: &[impl Display],
        nodes: usize,
        options: impl Fn(usize) -> Vec<String>,
    ) -> Result<()> {
        let ca = folder.join("ca");
        process::run(self.command(["cert", "ca", "--cluster", cluster, "--out"]).arg(&ca))?;
        for node in 0..nodes {
            let name = node_name(node);
            let mut command = self.command(["cert", "node", &name]);
            command.arg("--ca").arg(&ca).arg("--out").arg(folder.join(name)).args(options(node));
            for (founder, address) in founders.iter().enumerate() {
                command.arg(format!("--member={}={address}", node_name(founder)));
            }
            process::run(&mut command)?;
        }
        Ok(())
    }
}

pub fn node_name(node: usize) -> String {
    format!("n{}", node + 1)
}

/// The value of `name=value` in the line that a node prints when it is ready.
pub fn ready_field<'l>(line: &'l str, name: &str) -> Result<&'l str> {
    let value = line.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
    value.with_context(|| format!("no {name} in {line:?}"))
}

/// The command that starts cargo from a test or from `cargo x`.
pub fn cargo() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // ring watches these variables, so a nested cargo would rebuild it and its dependents.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text == "CARGO_MANIFEST_DIR" {
            cargo.env_remove(name);
        }
    }
    cargo
}

/// Builds examples for a test, and returns their folder. With the features of the whole workspace,
/// `cargo test --workspace` has built them already.
pub fn build_examples(names: &[&str]) -> Result<PathBuf> {
    let examples = names.iter().map(|name| format!("--example={name}"));
    process::run_build(
        cargo().args(["build", "--quiet", "--offline", "--workspace"]).args(examples),
    )?;
    // The place of a test in the target folder depends on the version of cargo.
    let metadata = process::run(cargo().args(["metadata", "--no-deps", "--format-version=1"]))?;
    let metadata: serde_json::Value = serde_json::from_str(&metadata)?;
    let target = metadata["target_directory"].as_str().context("cargo names no target folder")?;
    Ok(Path::new(target).join("debug/examples"))
}
