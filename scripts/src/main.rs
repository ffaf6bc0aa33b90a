//! `cargo x`: the developer commands. This file only parses the command line and dispatches. The
//! package depends on no other crate of the workspace, so that it builds when they do not.

mod ci;
mod fix;
mod fuzz;
mod mutants;
mod passthrough;
mod simulators;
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
    /// Runs jobs or steps of continuous integration. The exit status is 77 if a check cannot run.
    Ci(ci::Arguments),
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
    /// Runs the long tests of both simulators, with optimisation.
    Campaigns,
    /// Checks that `protocol-sim` gives the same trace twice for one seed.
    Determinism,
    /// Checks that the tests in the table of mutants catch their mutants.
    MutantTests,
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
        Task::Ci(arguments) => ci::run(&workspace, arguments),
        Task::Fix => fix::run(&workspace),
        Task::Tidy => tidy::run(&workspace),
        Task::Fuzz { minutes, target } => fuzz::run(&workspace, *minutes, target.as_deref()),
        Task::Campaigns => simulators::campaigns(&workspace),
        Task::Determinism => simulators::determinism(&workspace),
        Task::MutantTests => simulators::mutant_tests(&workspace),
        Task::Passthrough(words) => passthrough::run(&workspace, words),
    }
}
