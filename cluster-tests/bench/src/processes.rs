//! Starts the benchmarks of real processes. They are a separate program, because only they need
//! Redis clients.

use std::ffi::OsString;
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Passed on to the benchmark; `--help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Builds the program and runs one of its commands.
pub(crate) fn run(command: &str, Arguments { arguments }: &Arguments) -> Result<ExitCode> {
    // With `--workspace`, the nodes would get the features of the tests.
    let status = Command::new("cargo")
        .args(["run", "--profile", "dist", "--quiet", "-p", "benchmarks", "--", command])
        .args(arguments)
        .status()
        .context("cannot start cargo")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
