//! `cargo x fuzz`: runs each fuzz target for a given time, and updates its corpus.

#[path = "../../cluster-tests/fuzz/src/corpus.rs"]
mod corpus;

use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::workspace::{Workspace, status};
use corpus::{Inputs, WIRE_TARGETS};

/// Limit of `--minutes` against typing errors: one day.
const MINUTES_MAX: u64 = 24 * 60;

const FOLDER: &str = "cluster-tests/fuzz";

/// Begins the name of an input that the fuzzer has found, and may replace. Other inputs always stay.
const FOUND: &str = "found-";

/// Begins the name of a file that the fuzzer has not written.
const UNPACKED: &str = "input-";

/// Runs all targets, or the given one, for `minutes` each.
///
/// # Errors
/// Returns an error if the target does not exist or does not build, or if its corpus is damaged.
pub(crate) fn run(workspace: &Workspace, minutes: u64, only: Option<&str>) -> Result<ExitCode> {
    ensure!((1..=MINUTES_MAX).contains(&minutes), "--minutes takes 1 to {MINUTES_MAX}");
    let mut targets = targets(workspace.root())?;
    targets.retain(|target| only.is_none_or(|name| target == name));
    ensure!(!targets.is_empty(), "no such fuzz target in {FOLDER}/fuzz_targets");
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

/// Unpacks the corpus, fuzzes, and packs it again. Returns false after a finding, and then leaves
/// the corpus as it was.
fn run_target(workspace: &Workspace, target: &str, minutes: u64) -> Result<bool> {
    let built = status(fuzzer(workspace, target).arg("--no-run"))?;
    ensure!(built.success(), "cannot build the target {target}; libFuzzer needs a C++ compiler");

    let file = corpus::path(workspace.root(), target);
    let text =
        fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
    let (mut found, mut inputs): (Inputs, Inputs) =
        corpus::parse(&text)?.into_iter().partition(|(name, _)| name.starts_with(FOUND));
    let mut named = corpus::seeds(workspace.root(), target).context("cannot read the seeds")?;
    let version = wire_version(target, &named);
    raise_versions(&mut found, version);
    named.extend(inputs.clone());

    let folder = workspace.root().join("target/fuzz").join(target);
    let candidates = folder.join("candidates");
    let kept = folder.join("kept");
    unpack(&found, &candidates)?;
    unpack(&named, &kept)?;
    let artifacts = format!("-artifact_prefix={}/", folder.display());
    let time = format!("-max_total_time={}", minutes * 60);
    let mut fuzz = fuzzer(workspace, target);
    if !status(fuzz.args(["--", &artifacts, &time]).args([&candidates, &kept]))?.success() {
        return Ok(false);
    }

    // Keeps only the candidates that reach another branch, because `cargo test` replays them all.
    let mut merge = fuzzer(workspace, target);
    merge.args(["--", &artifacts, "-merge=1", "-use_counters=0"]).args([&kept, &candidates]);
    ensure!(status(&mut merge)?.success(), "cannot minimise {}", candidates.display());
    let mut added = added_inputs(&kept)?;
    raise_versions(&mut added, version);
    inputs.extend(added);
    fs::write(&file, corpus::format(&inputs))
        .with_context(|| format!("cannot write {}", file.display()))?;
    println!("fuzz {target}: {} inputs in {}", inputs.len(), file.display());
    Ok(true)
}

/// The version that the encoder writes, if the inputs of this target have one.
fn wire_version(target: &str, seeds: &Inputs) -> Option<u8> {
    if !WIRE_TARGETS.contains(&target) {
        return None;
    }
    seeds.values().next()?.first().copied()
}

/// The fuzzer keeps any version that still decodes. A later release would refuse such inputs at
/// their first byte.
fn raise_versions(inputs: &mut Inputs, version: Option<u8>) {
    let Some(version) = version else { return };
    for first in inputs.values_mut().filter_map(|bytes| bytes.first_mut()) {
        *first = version.max(*first);
    }
}

/// With `test --workspace`, the target shares its compiled dependencies with the tests. Only the
/// crates of the workspace are compiled again.
fn fuzzer(workspace: &Workspace, target: &str) -> Command {
    let arguments = ["test", "--workspace", "--features=fuzz/libfuzzer", "--bin", target];
    let mut command = workspace.command("cargo", &arguments);
    command.env("RUSTC_WORKSPACE_WRAPPER", workspace.root().join(FOLDER).join("instrument.sh"));
    command
}

/// Replaces the content of the folder by one file for each input.
fn unpack(inputs: &Inputs, folder: &Path) -> Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
    for (number, bytes) in inputs.values().enumerate() {
        fs::write(folder.join(format!("{UNPACKED}{number}")), bytes)?;
    }
    Ok(())
}

/// The inputs that libFuzzer has added to the folder. It names each file by a hash.
fn added_inputs(folder: &Path) -> Result<Inputs> {
    let mut inputs = Inputs::new();
    for file in fs::read_dir(folder)? {
        let file = file?;
        let name = file.file_name().to_string_lossy().into_owned();
        if !name.starts_with(UNPACKED) {
            inputs.insert(format!("{FOUND}{name:.10}"), fs::read(file.path())?);
        }
    }
    Ok(inputs)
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
