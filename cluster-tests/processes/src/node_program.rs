//! The program of this package also runs as a node, so a node is never an outdated build.

use std::process::ExitCode;

use anyhow::{Context as _, Result};
pub use test_support::program::NodeProgram;
use test_support::program::{RUN_AS_NODE, cargo};

use crate::process;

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

/// Builds `replica-node` as users do, into the target folder of this program.
pub fn build_optimised() -> Result<NodeProgram> {
    let program = std::env::current_exe().context("cannot find this program")?;
    let target = program.ancestors().nth(2).context("this program has no target folder")?;
    let mut build = cargo();
    build.args(["build", "--quiet", "--release", "-p", "replica-node"]);
    process::run_build(build.env("CARGO_TARGET_DIR", target))
        .context("cannot build replica-node")?;
    Ok(NodeProgram::at(target.join("release/replica-node")))
}
