//! Builds the container image: the node and the balancer from this source, and what they need.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use test_support::program::cargo;

use super::engine::Engine;
use crate::process;

/// The name in `compose.yaml`.
const IMAGE: &str = "replica-node:compose";

/// The profile of cargo for every static node, so that all tests share one build.
pub(super) const PROFILE: &str = "dev";

/// The user of the containers if root starts them.
const USER_INSTEAD_OF_ROOT: u32 = 65532;

#[derive(Debug, Clone)]
pub struct BuildFolders {
    /// The folder with `compose.yaml`.
    pub(super) cluster_tests: PathBuf,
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
        Ok(Self { cluster_tests: Path::new(&package).join(".."), target: target.to_owned() })
    }

    /// The folder of all files that this module creates.
    pub fn all_output(&self) -> PathBuf {
        self.target.join("compose")
    }

    pub(super) fn output(&self, name: &str) -> PathBuf {
        self.all_output().join(name)
    }

    /// A file of the repository, by its path from the root.
    pub(super) fn source(&self, path: &str) -> PathBuf {
        self.cluster_tests.join("..").join(path)
    }

    /// A command for a script of the repository that starts cargo.
    pub(super) fn script(&self, path: &str) -> Command {
        let mut script = Command::new(self.source(path));
        for (name, _) in cargo().get_envs().filter(|(_, value)| value.is_none()) {
            script.env_remove(name);
        }
        script.env("CARGO_TARGET_DIR", &self.target);
        script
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
    compile_node(folders, &root)?;
    // This program is the balancer too.
    copy_with_libraries(&std::env::current_exe()?, &root, "processes")?;
    let file = folders.cluster_tests.join("Dockerfile");
    let (file, context) = (path_text(&file)?, path_text(&context)?);
    let user = format!("OWNER={}", container_user());
    engine.docker(&["build", "-q", "-t", IMAGE, "--build-arg", &user, "-f", file, context])?;
    engine.remove_old_images()
}

/// Puts a static `replica-node`, without the features of the tests, into a folder.
pub(super) fn compile_node(folders: &BuildFolders, folder: &Path) -> Result<()> {
    std::fs::create_dir_all(folder)?;
    let mut script = folders.script("scripts/packaging/static.sh");
    script.arg(PROFILE).arg(folder.join("replica-node"));
    process::run_build(&mut script).context("cannot build replica-node").map(drop)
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
    command
        .args(arguments)
        .current_dir(&folders.cluster_tests)
        .env("CARGO_TARGET_DIR", &folders.target);
    process::run_build(&mut command).with_context(|| format!("cannot build {program}"))?;
    Ok(folders.target.join("debug").join(program))
}

/// Copies a program to `name` in the root folder of an image, with the libraries that it loads.
pub(super) fn copy_with_libraries(program: &Path, root: &Path, name: &str) -> Result<()> {
    copy(program, &root.join(name))?;
    // It fails for a static program, which loads none.
    let libraries = Command::new("ldd").arg(program).output().context("cannot start ldd")?;
    let libraries = String::from_utf8(libraries.stdout)?;
    for library in libraries.split_whitespace().filter_map(|word| word.strip_prefix('/')) {
        copy(&Path::new("/").join(library), &root.join(library))?;
    }
    Ok(())
}

/// Copies programs of this machine to `bin` in the root folder of an image.
pub(super) fn copy_installed(programs: &[&str], root: &Path) -> Result<()> {
    for program in programs {
        let found = process::run(Command::new("sh").args(["-c", r#"command -v "$0""#, program]))
            .with_context(|| format!("no {program}; `cargo x recipes` installs it"))?;
        copy_with_libraries(Path::new(found.trim()), root, &format!("bin/{program}"))?;
    }
    Ok(())
}

pub(super) fn write_script(path: &Path, text: &str) -> Result<()> {
    std::fs::create_dir_all(path.parent().context("a file has no folder")?)?;
    std::fs::write(path, text)?;
    Ok(std::fs::set_permissions(path, Permissions::from_mode(0o755))?)
}

pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to.parent().context("a file has no folder")?)?;
    std::fs::copy(from, to).with_context(|| format!("cannot copy {}", from.display()))?;
    Ok(())
}

pub(super) fn path_text(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}
