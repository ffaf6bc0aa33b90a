//! `cargo x`: the developer commands. This file only parses the command line and dispatches. The
//! package depends on no other crate of the workspace, so that it builds when they do not.

mod ci;
mod fuzz;
mod mutants;
mod passthrough;
mod tidy;
mod workspace;

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

use crate::workspace::Workspace;

/// Developer commands of this workspace.
#[derive(Parser)]
#[command(bin_name = "cargo x", after_help = passthrough::help())]
struct Arguments {
    #[command(subcommand)]
    command: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Runs all checks except the tests; changes nothing. The exit status is 77 if a check cannot run.
    Ci {
        /// Runs the long simulations and fault tests instead, which take several hours.
        #[arg(long)]
        long: bool,
        /// Runs the tests that `cargo test` leaves out instead.
        #[arg(long, conflicts_with = "long")]
        tests: bool,
        /// Runs only these steps, by their names in the table of results.
        steps: Vec<String>,
    },
    /// Formats the code and applies automatic clippy fixes.
    Fix,
    /// Checks rules that the compiler cannot check: dependencies, purity, citations, links.
    Tidy,
    /// Runs the fuzz targets of `cluster-tests/fuzz` one after another, and updates their corpus.
    Fuzz {
        /// Minutes per target.
        #[arg(long, default_value_t = 1)]
        minutes: u64,
        /// Runs only this target.
        #[arg(long)]
        target: Option<String>,
    },
    #[command(external_subcommand)]
    Passthrough(Vec<OsString>),
}

fn main() -> ExitCode {
    run(&Arguments::parse().command).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}

fn run(task: &Task) -> Result<ExitCode> {
    let workspace = Workspace::locate()?;
    match task {
        Task::Ci { long, tests, steps } => {
            let all = if *long {
                ci::LONG_STEPS
            } else if *tests {
                ci::TEST_STEPS
            } else {
                ci::STEPS
            };
            ci::check(&workspace, &ci::select(all, steps)?)
        }
        Task::Fix => ci::fix(&workspace),
        Task::Tidy => tidy::run(&workspace),
        Task::Fuzz { minutes, target } => fuzz::run(&workspace, *minutes, target.as_deref()),
        Task::Passthrough(words) => passthrough::run(&workspace, words),
    }
}
