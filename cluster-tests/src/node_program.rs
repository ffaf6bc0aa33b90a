//! The program that runs as a node. It is built together with the tests, so it is never outdated.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context as _, Result, ensure};

/// Makes a program of this package run as a node.
const RUN_AS_NODE: &str = "CLUSTER_TESTS_RUN_AS_NODE";

/// Prefix of configuration variables. Nodes do not inherit them from the caller.
const CONFIG_PREFIX: &str = "REPLICA__";

/// A program with the commands of `replica-node`.
#[derive(Debug, Clone)]
pub struct NodeProgram {
    path: PathBuf,
    is_this_program: bool,
}

impl NodeProgram {
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), is_this_program: false }
    }

    /// The running program, whose `main` must use [`main_or_node`].
    pub fn this() -> Result<Self> {
        let path = std::env::current_exe().context("cannot find this program")?;
        Ok(Self { path, is_this_program: true })
    }

    /// Builds a simulated next release, which also supports a later wire version.
    pub(crate) fn next_release() -> Result<Self> {
        const PROGRAM: &str = "replica-node-next";
        let path = Self::this()?.path.with_file_name(PROGRAM);
        let mut build = cargo();
        build.args([
            "build",
            "--quiet",
            "-p",
            "replica-node",
            "--bin",
            PROGRAM,
            "--features",
            "next",
        ]);
        if !cfg!(debug_assertions) {
            build.arg("--release");
        }
        let status = build.status().context("cannot start cargo")?;
        ensure!(status.success(), "cannot build {PROGRAM}: {status}");
        Ok(Self::at(path))
    }

    /// The program with arguments, without input and without the caller's configuration.
    pub fn command<A: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = A>) -> Command {
        let mut command = Command::new(&self.path);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with(CONFIG_PREFIX) {
                command.env_remove(name);
            }
        }
        command.args(args).env_remove("RUST_LOG").stdin(Stdio::null());
        if self.is_this_program {
            command.env(RUN_AS_NODE, "1");
        }
        command
    }

    /// Runs a command to its end and returns its output.
    pub fn run<A: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = A>) -> Result<String> {
        let output = self.command(args).output().context("cannot start the node program")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "the node program failed ({}): {errors}", output.status);
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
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

/// The `main` of a program that also runs as a node. Prints the error of `run`.
pub fn main_or_node(run: impl FnOnce() -> Result<ExitCode>) -> ExitCode {
    if std::env::var_os(RUN_AS_NODE).is_some() {
        return node::main();
    }
    run().unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}
