//! Builds the container image: two static programs from this source and nothing else.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use test_support::program::cargo;

use super::engine::Engine;
use crate::process;

/// The name in `compose.yaml`.
const IMAGE: &str = "replica-node:compose";

/// Packages and their programs. Separate builds keep test features out of the node.
const PROGRAMS: [(&str, &str); 2] =
    [("replica-node", "replica-node"), ("cluster-tests", "balancer")];

/// Only for the final linking, so that the libraries of other builds can be reused.
const STATIC: [&str; 5] = ["--", "-C", "target-feature=+crt-static", "-C", "strip=symbols"];

/// The user of the containers if root starts them.
const USER_INSTEAD_OF_ROOT: u32 = 65532;

#[derive(Debug, Clone)]
pub struct BuildFolders {
    /// This package, with `compose.yaml`.
    pub(super) package: PathBuf,
    /// The target folder of cargo.
    target: PathBuf,
}

impl BuildFolders {
    /// Works only in a program that was started by `cargo run` or `cargo x`.
    pub fn find() -> Result<Self> {
        let package = std::env::var_os("CARGO_MANIFEST_DIR")
            .context("CARGO_MANIFEST_DIR is not set: start this program with `cargo x compose`")?;
        let program = std::env::current_exe().context("cannot find this program")?;
        let target = program.ancestors().nth(2).context("this program has no target folder")?;
        Ok(Self { package: package.into(), target: target.to_owned() })
    }

    /// The folder of all files that this module creates.
    pub fn all_output(&self) -> PathBuf {
        self.target.join("compose")
    }

    pub(super) fn output(&self, name: &str) -> PathBuf {
        self.all_output().join(name)
    }
}

/// The user of the nodes: the current user, who owns the keys, but never root.
pub(super) fn container_user() -> u32 {
    let user = rustix::process::getuid();
    if user.is_root() { USER_INSTEAD_OF_ROOT } else { user.as_raw() }
}

pub fn build_image(engine: &Engine, folders: &BuildFolders) -> Result<()> {
    let context = folders.output("image");
    // Empty: the image needs only its owner.
    std::fs::create_dir_all(context.join("data"))?;
    for (package, program) in PROGRAMS {
        let built = compile(folders, package, program)?;
        std::fs::copy(&built, context.join(program))
            .with_context(|| format!("cannot copy {}", built.display()))?;
    }
    let file = folders.package.join("Dockerfile");
    let (file, context) = (path_text(&file)?, path_text(&context)?);
    let user = format!("OWNER={}", container_user());
    engine.docker(&["build", "-q", "-t", IMAGE, "--build-arg", &user, "-f", file, context])?;
    engine.remove_old_images()
}

fn compile(folders: &BuildFolders, package: &str, program: &str) -> Result<PathBuf> {
    let mut command = cargo();
    command.args(["rustc", "-q", "-p", package, "--bin", program]).args(STATIC);
    command.current_dir(&folders.package).env("CARGO_TARGET_DIR", &folders.target);
    process::run(&mut command)
        .with_context(|| format!("cannot build {program} as a static program"))?;
    Ok(folders.target.join("debug").join(program))
}

pub(super) fn path_text(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}
