//! Checks the current source against the releases.
//!
//! `cargo x compat clusters`

use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};
use processes::compat::{
    Release, check_files, check_interfaces, check_programs, check_recorded_files,
};
use processes::node_program::NodeProgram;
use processes::scenario::{
    Options, Scenario, ScenarioRun, Settings, StatusLine, print_table, upgrade_from,
};

/// Takes the releases from git history, and checks that what worked with them still works.
#[derive(Parser)]
pub(super) struct Arguments {
    /// Check only these parts
    parts: Vec<Part>,
    /// Build and run the earlier releases instead of the latest one
    #[arg(long)]
    earlier: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The released examples and tests compile
    Programs,
    /// Configuration keys, subcommands, flags, routes, metrics and JSON fields are still there
    Interfaces,
    /// Folders that the release wrote start unchanged
    Files,
    /// Released nodes are replaced one by one under load, and the way back works
    Clusters,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let releases = Release::all()?;
    let current = NodeProgram::this()?;
    let parts = match arguments.parts.as_slice() {
        [] => Part::value_variants(),
        chosen => chosen,
    };
    let mut exit_code = ExitCode::SUCCESS;
    for (age, release) in releases.iter().enumerate().skip(usize::from(arguments.earlier)) {
        // A build takes minutes.
        let is_built = age == 0 || arguments.earlier;
        for part in parts {
            let result = match part {
                Part::Programs if is_built => check_programs(release),
                Part::Interfaces if is_built => check_interfaces(release, &current),
                Part::Files if is_built => check_files(release, &current),
                Part::Files if release.has_raft_log() => check_recorded_files(release),
                Part::Clusters if is_built && release.shares_wire_version() => {
                    check_clusters(release, &current)
                }
                Part::Programs | Part::Interfaces | Part::Files | Part::Clusters => continue,
            };
            match result {
                Ok(summary) => println!("{part:?} of {}: ok, {summary}", release.name()),
                Err(error) => {
                    println!("{part:?} of {}: FAILED, {error:#}", release.name());
                    exit_code = ExitCode::FAILURE;
                }
            }
        }
    }
    Ok(exit_code)
}

fn check_clusters(release: &Release, program: &NodeProgram) -> Result<String> {
    let status = &StatusLine::default();
    let mut reports = Vec::new();
    for scenario in [Scenario::Upgrade, Scenario::UpgradeFixed] {
        for mode in scenario.modes() {
            let settings = &Settings::for_scenario(scenario, *mode, &Options::default());
            let run = ScenarioRun { name: scenario.name(), program, settings, status };
            reports.push(run.report(|run| upgrade_from(release, scenario, run)));
        }
    }
    ensure!(print_table(&reports) == ExitCode::SUCCESS, "see the table above");
    Ok(format!("{} clusters were upgraded", reports.len()))
}
