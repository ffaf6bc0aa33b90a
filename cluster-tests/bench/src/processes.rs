//! Starts the benchmarks of real processes. They are a separate program, outside of the
//! workspace, because only they need Redis clients.

use std::ffi::OsString;
use std::path::Path;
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
    let folder = std::env::var_os("CARGO_MANIFEST_DIR")
        .context("CARGO_MANIFEST_DIR is not set: start this program with `cargo x bench`")?;
    let manifest = Path::new(&folder).join("../comparisons/benchmarks/Cargo.toml");
    // The workspace's target folder, where most dependencies are built already.
    let this = std::env::current_exe().context("cannot find this program")?;
    let target = this.ancestors().nth(2).context("cannot find the target folder")?;
    let status = Command::new("cargo")
        .args(["run", "--profile", "dist", "--quiet", "--manifest-path"])
        .arg(manifest)
        .arg("--target-dir")
        .arg(target)
        .args(["--", command])
        .args(arguments)
        .status()
        .context("cannot start cargo")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
