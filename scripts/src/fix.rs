//! `cargo x fix`: applies clippy's automatic fixes, and formats the code.

use std::process::ExitCode;

use anyhow::Result;

use crate::workspace::{Workspace, exit_code, status};

/// Formats the code even if clippy fails.
pub(crate) fn run(workspace: &Workspace) -> Result<ExitCode> {
    let clippy = "clippy --fix --allow-dirty --allow-staged --workspace --all-targets";
    let fixed = status(workspace.command("cargo", &[]).args(clippy.split(' ')))?;
    let formatted = status(&mut workspace.command("cargo", &["fmt", "--all"]))?;
    Ok(exit_code(if fixed.success() { formatted } else { fixed }))
}
