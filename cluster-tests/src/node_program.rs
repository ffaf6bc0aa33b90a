//! The programs of this package also run as nodes, so a node is never an outdated build.

use std::process::ExitCode;

use anyhow::Result;
pub use test_support::program::NodeProgram;
use test_support::program::RUN_AS_NODE;

/// The `main` of a program that also runs as a node. Prints the error of `run`.
pub fn main_or_node(run: impl FnOnce() -> Result<ExitCode>) -> ExitCode {
    if std::env::var_os(RUN_AS_NODE).is_some() {
        return node::main();
    }
    run().unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}
