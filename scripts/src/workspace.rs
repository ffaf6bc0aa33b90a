//! Location of the workspace, and helpers to start commands in it.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, ExitStatus};

use anyhow::{Context, Result};

/// The folder of the root `Cargo.toml`.
pub(crate) struct Workspace {
    root: PathBuf,
}

impl Workspace {
    /// Uses the variable that `cargo run` sets, so that a moved or copied tree is checked at its
    /// current location.
    pub(crate) fn locate() -> Result<Self> {
        let manifest = env::var_os("CARGO_MANIFEST_DIR")
            .context("CARGO_MANIFEST_DIR is not set: start this program with `cargo x`")?;
        let root =
            Path::new(&manifest).parent().context("the scripts package has no parent folder")?;
        Ok(Self { root: root.to_owned() })
    }

    /// The root folder.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Creates a command that runs in the root folder.
    ///
    /// Programs come from the search path: the `cargo` of rustup understands `+nightly`, the one in
    /// cargo's own variables does not.
    pub(crate) fn command(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        command.args(arguments).current_dir(&self.root);
        // ring watches these variables, so a nested cargo would rebuild it and its dependents.
        for (name, _) in env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CARGO_PKG_") || text == "CARGO_MANIFEST_DIR" {
                command.env_remove(name);
            }
        }
        command
    }
}

/// The target folder, which holds this program too.
pub(crate) fn target_folder() -> Result<PathBuf> {
    let this = env::current_exe().context("cannot find this program")?;
    Ok(this.ancestors().nth(2).context("this program has no target folder")?.to_owned())
}

/// Runs a command and shows its output.
///
/// # Errors
/// Returns an error if the program cannot be started.
pub(crate) fn status(command: &mut Command) -> Result<ExitStatus> {
    let program = command.get_program().to_string_lossy().into_owned();
    command.status().with_context(|| format!("cannot start {program}"))
}

/// Converts a status for our own process; a child that was killed by a signal counts as failed.
pub(crate) fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    code.map_or(ExitCode::FAILURE, ExitCode::from)
}
