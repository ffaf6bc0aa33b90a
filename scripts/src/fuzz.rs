//! `cargo x fuzz`: runs all fuzz targets of the workspace, each for a given time. The targets are
//! plain functions in their crates.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};

use crate::workspace::{Workspace, status};

/// Limit of `--minutes` against typing errors: one day.
const MINUTES_MAX: u64 = 24 * 60;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    folder: PathBuf,
    name: String,
}

/// Runs all targets, or the given one, for `minutes` each.
///
/// # Errors
/// Returns an error if a tool is missing (with the command that installs it) or if the target does
/// not exist.
pub(crate) fn run(workspace: &Workspace, minutes: u64, only: Option<&str>) -> Result<ExitCode> {
    ensure!((1..=MINUTES_MAX).contains(&minutes), "--minutes takes 1 to {MINUTES_MAX}");
    let mut targets = targets(workspace.root())?;
    targets.retain(|target| only.is_none_or(|name| target.name == name));
    ensure!(!targets.is_empty(), "no such fuzz target in crates/*/fuzz/fuzz_targets");
    demand_tools(workspace)?;
    let mut failed = Vec::new();
    for target in &targets {
        println!("fuzz {}: {minutes} min", target.name);
        if !run_target(workspace, target, minutes)? {
            failed.push(target.name.as_str());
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
fn run_target(workspace: &Workspace, target: &Target, minutes: u64) -> Result<bool> {
    let found = workspace.root().join("target/fuzz-corpus").join(&target.name);
    fs::create_dir_all(&found).with_context(|| format!("cannot make {}", found.display()))?;
    let committed = target.folder.join("corpus").join(&target.name);
    let mut command = workspace.command("cargo", &["+nightly", "fuzz", "run", "--fuzz-dir"]);
    command.arg(&target.folder).arg(&target.name).arg(&found);
    if committed.is_dir() {
        command.arg(&committed);
    }
    command.arg("--").arg(format!("-max_total_time={}", minutes * 60));
    Ok(status(&mut command)?.success())
}

/// All files `crates/*/fuzz/fuzz_targets/NAME.rs`, ordered by folder.
fn targets(root: &Path) -> Result<Vec<Target>> {
    let mut targets = Vec::new();
    for package in fs::read_dir(root.join("crates")).context("cannot list crates/")? {
        let folder = package?.path().join("fuzz");
        for file in fs::read_dir(folder.join("fuzz_targets")).into_iter().flatten() {
            if let Some(name) = file?.file_name().to_string_lossy().strip_suffix(".rs") {
                targets.push(Target { folder: folder.clone(), name: name.to_owned() });
            }
        }
    }
    targets.sort();
    Ok(targets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_found_in_every_fuzz_folder() {
        let root = tempfile::tempdir().unwrap();
        for (package, file) in [("b", "two.rs"), ("a", "one.rs")] {
            let folder = root.path().join("crates").join(package).join("fuzz/fuzz_targets");
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join(file), "").unwrap();
        }
        fs::create_dir_all(root.path().join("crates/plain")).unwrap();
        let found = targets(root.path()).unwrap();
        let names: Vec<&str> = found.iter().map(|target| target.name.as_str()).collect();
        assert_eq!(names, ["one", "two"]);
    }
}
