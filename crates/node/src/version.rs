//! The text of `--version`: the release, the wire version and the commit.

use clap::{CommandFactory as _, FromArgMatches as _};

use crate::cli::Cli;

/// Parses the arguments of this process. Exits after `--version`, `--help` or a mistake.
pub(crate) fn parse_arguments(commit: Option<&str>) -> Cli {
    let version: &'static str = text(commit).leak();
    let matches = Cli::command().version(version).get_matches();
    Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
}

fn text(commit: Option<&str>) -> String {
    let commit = commit.map(|commit| format!(" (commit {commit})")).unwrap_or_default();
    format!("{} (wire {}){commit}", env!("CARGO_PKG_VERSION"), replica::WIRE_VERSION)
}
