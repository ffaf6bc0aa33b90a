//! The latest release, taken from git history and built once.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use test_support::program::cargo;

use crate::node_program::NodeProgram;
use crate::process;

/// The commit of the latest release.
pub(crate) const LATEST_RELEASE: &str = "590a071e3402faca91d242a4712ac699101ddc12";

/// The source of a release, below the target folder.
#[derive(Debug)]
pub struct Release {
    /// The root of the current source.
    pub(super) workspace: PathBuf,
    pub(super) target: PathBuf,
    /// Everything that belongs to this release.
    pub(super) folder: PathBuf,
}

impl Release {
    /// Exports the source of the latest release, unless an earlier run did.
    pub fn latest() -> Result<Self> {
        let commit = LATEST_RELEASE;
        let package = std::env::var_os("CARGO_MANIFEST_DIR")
            .context("CARGO_MANIFEST_DIR is not set: start this program with `cargo x`")?;
        let workspace = Path::new(&package).join("../..");
        let program = std::env::current_exe().context("cannot find this program")?;
        let target = program.ancestors().nth(2).context("this program has no target folder")?;
        let folder = target.join("released").join(commit);
        let release = Self { workspace, target: target.to_owned(), folder };
        if !release.source().exists() {
            // An interrupted export must not count as finished.
            let partial = release.folder.join("partial");
            release.unpack(&partial).with_context(|| {
                format!("cannot export {commit}; in a shallow clone, run `git fetch --unshallow`")
            })?;
            mark_version(&partial, &format!("released-{}", release.name()))?;
            copy_profiles(&release.workspace, &partial)?;
            fs::rename(partial, release.source())?;
        }
        Ok(release)
    }

    /// The beginning of its commit's hash.
    pub fn name(&self) -> &'static str {
        &LATEST_RELEASE[..8]
    }

    pub(super) fn source(&self) -> PathBuf {
        self.folder.join("source")
    }

    /// The released `replica-node`. Builds it, unless an earlier run did.
    pub fn program(&self) -> Result<NodeProgram> {
        let program = self.folder.join("target/debug/replica-node");
        if !program.exists() {
            let mut build = self.cargo("build", &self.source());
            // With an example, the dependencies get the features that the tests have built.
            build.args(["--bin=replica-node", "--example=counter"]);
            // Optimising takes longer than it saves in these short runs.
            for package in ["replica-protocol", "replica-session"] {
                build.arg(format!("--config=profile.dev.package.{package}.opt-level=0"));
            }
            // The release gets the versions that are compiled already.
            fs::copy(self.workspace.join("Cargo.lock"), self.source().join("Cargo.lock"))?;
            process::run_build(&mut build).context("cannot build the release")?;
        }
        Ok(NodeProgram::at(program))
    }

    /// A command for a copy of the workspace. It shares compiled dependencies with the current
    /// source, but puts its programs elsewhere.
    pub(super) fn cargo(&self, command: &str, workspace: &Path) -> Command {
        let mut cargo = cargo();
        cargo.args([command, "--quiet", "--workspace"]).current_dir(workspace);
        cargo.env("CARGO_BUILD_BUILD_DIR", &self.target);
        cargo.env("CARGO_TARGET_DIR", self.folder.join("target"));
        cargo
    }

    pub(super) fn git(&self) -> Command {
        let mut git = Command::new("git");
        git.current_dir(&self.workspace);
        git
    }

    fn unpack(&self, folder: &Path) -> Result<()> {
        fs::create_dir_all(folder)?;
        let archive = self.folder.join("source.tar");
        process::run(self.git().args(["archive", LATEST_RELEASE, "--output"]).arg(&archive))?;
        process::run(Command::new("tar").arg("-xf").arg(&archive).current_dir(folder))?;
        Ok(fs::remove_file(archive)?)
    }
}

/// Replaces the profiles, which end the manifest, so that a release shares compiled dependencies with
/// the current source.
fn copy_profiles(from: &Path, to: &Path) -> Result<()> {
    const FIRST: &str = "\n[profile.";
    let current = fs::read_to_string(from.join("Cargo.toml"))?;
    let (_, profiles) = current.split_once(FIRST).context("Cargo.toml has no profiles")?;
    let released = fs::read_to_string(to.join("Cargo.toml"))?;
    let (packages, _) = released.split_once(FIRST).context("the release has no profiles")?;
    Ok(fs::write(to.join("Cargo.toml"), format!("{packages}{FIRST}{profiles}"))?)
}

/// Appends build metadata to the version of a copy of the workspace. Cargo names its output by
/// version and relative path, so it would otherwise confuse the copy with the original.
pub(super) fn mark_version(workspace: &Path, mark: &str) -> Result<()> {
    let path = workspace.join("Cargo.toml");
    let text = fs::read_to_string(&path)?;
    let line = text.lines().find(|line| line.starts_with("version = ")).unwrap_or_default();
    ensure!(line.ends_with('"'), "{} has no version", path.display());
    let marked = format!("{}+{mark}\"", line.trim_end_matches('"'));
    Ok(fs::write(path, text.replacen(line, &marked, 1))?)
}

/// All files in a folder and below it.
pub(super) fn files_below(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).with_context(|| format!("no {}", folder.display()))? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_below(&path)?);
        } else {
            files.push(path);
        }
    }
    Ok(files)
}
