//! Builds the container image: the node and the balancer from this source, and what they need.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use test_support::program::cargo;

use super::engine::Engine;
use crate::process;

/// The name in `compose.yaml`.
const IMAGE: &str = "replica-node:compose";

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
    let root = context.join("root");
    copy(&compile_node(folders)?, &root.join("replica-node"))?;
    copy_with_libraries(&compile_balancer(folders)?, &root, "balancer")?;
    let file = folders.package.join("Dockerfile");
    let (file, context) = (path_text(&file)?, path_text(&context)?);
    let user = format!("OWNER={}", container_user());
    engine.docker(&["build", "-q", "-t", IMAGE, "--build-arg", &user, "-f", file, context])?;
    engine.remove_old_images()
}

/// A static program, without the features of the tests.
fn compile_node(folders: &BuildFolders) -> Result<PathBuf> {
    let arguments = ["rustc", "-q", "-p", "replica-node", "--bin", "replica-node"];
    compile(folders, "replica-node", &[&arguments[..], &STATIC].concat())
}

/// As the tests build it. A static balancer would need another build of most dependencies.
fn compile_balancer(folders: &BuildFolders) -> Result<PathBuf> {
    let arguments = ["build", "-q", "--workspace", "--bin", "balancer", "--example", "counter"];
    compile(folders, "balancer", &arguments)
}

/// As the tests build it.
pub(super) fn compile_example(folders: &BuildFolders, name: &str) -> Result<PathBuf> {
    compile(
        folders,
        &format!("examples/{name}"),
        &["build", "-q", "--workspace", "--example", name],
    )
}

fn compile(folders: &BuildFolders, program: &str, arguments: &[&str]) -> Result<PathBuf> {
    let mut command = cargo();
    command.args(arguments).current_dir(&folders.package).env("CARGO_TARGET_DIR", &folders.target);
    process::run(&mut command).with_context(|| format!("cannot build {program}"))?;
    Ok(folders.target.join("debug").join(program))
}

/// Copies a program to `name` in the root folder of an image, with the libraries that it loads.
pub(super) fn copy_with_libraries(program: &Path, root: &Path, name: &str) -> Result<()> {
    copy(program, &root.join(name))?;
    let libraries = process::run(Command::new("ldd").arg(program))?;
    for library in libraries.split_whitespace().filter_map(|word| word.strip_prefix('/')) {
        copy(&Path::new("/").join(library), &root.join(library))?;
    }
    Ok(())
}

pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to.parent().context("a file has no folder")?)?;
    std::fs::copy(from, to).with_context(|| format!("cannot copy {}", from.display()))?;
    Ok(())
}

pub(super) fn path_text(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}
