//! `cargo x fuzz`: runs all fuzz targets of the workspace, each for a given time.

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};

use crate::workspace::{Workspace, status};

/// Limit of `--minutes` against typing errors: one day.
const MINUTES_MAX: u64 = 24 * 60;

const FOLDER: &str = "cluster-tests/fuzz";

/// Runs all targets, or the given one, for `minutes` each.
///
/// # Errors
/// Returns an error if a tool is missing (with the command that installs it) or if the target does
/// not exist.
pub(crate) fn run(workspace: &Workspace, minutes: u64, only: Option<&str>) -> Result<ExitCode> {
    ensure!((1..=MINUTES_MAX).contains(&minutes), "--minutes takes 1 to {MINUTES_MAX}");
    let mut targets = targets(workspace.root())?;
    targets.retain(|target| only.is_none_or(|name| target == name));
    ensure!(!targets.is_empty(), "no such fuzz target in {FOLDER}/fuzz_targets");
    demand_tools(workspace)?;
    let mut failed = Vec::new();
    for target in &targets {
        println!("fuzz {target}: {minutes} min");
        if !run_target(workspace, target, minutes)? {
            failed.push(target.as_str());
        }
    }
    if failed.is_empty() {
        println!("fuzz: {} targets, {minutes} min each, no finding", targets.len());
        return Ok(ExitCode::SUCCESS);
    }
    println!("fuzz: findings in {}", failed.join(", "));
    Ok(ExitCode::FAILURE)
}

fn demand_tools(workspace: &Workspace) -> Result<()> {
    if !workspace.answers("cargo", &["+nightly", "--version"]) {
        bail!("fuzzing needs a nightly toolchain: `rustup toolchain install nightly`");
    }
    if !workspace.answers("cargo", &["+nightly", "fuzz", "--version"]) {
        bail!("fuzzing needs cargo-fuzz: `cargo install --locked cargo-fuzz`");
    }
    Ok(())
}

/// New inputs go to `target/`, so that a run does not change the committed corpus, which is read
/// from the second folder.
fn run_target(workspace: &Workspace, target: &str, minutes: u64) -> Result<bool> {
    let found = workspace.root().join("target/fuzz-corpus").join(target);
    fs::create_dir_all(&found).with_context(|| format!("cannot make {}", found.display()))?;
    let committed = workspace.root().join(FOLDER).join("corpus").join(target);
    let mut command = workspace.command("cargo", &["+nightly", "fuzz", "run", "--fuzz-dir"]);
    command.args([FOLDER, "--features=libfuzzer", target]).arg(&found);
    if committed.is_dir() {
        command.arg(&committed);
    }
    command.arg("--").arg(format!("-max_total_time={}", minutes * 60));
    Ok(status(&mut command)?.success())
}

/// The names of all targets, sorted.
fn targets(root: &Path) -> Result<Vec<String>> {
    let folder = root.join(FOLDER).join("fuzz_targets");
    let mut targets = Vec::new();
    for file in fs::read_dir(folder).context("cannot list the fuzz targets")? {
        if let Some(name) = file?.file_name().to_string_lossy().strip_suffix(".rs") {
            targets.push(name.to_owned());
        }
    }
    targets.sort();
    Ok(targets)
}
