//! Checks the current source against the latest release.
//!
//! `cargo x compat clusters`

use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};
use processes::compat::{
    Release, check_files, check_interfaces, check_programs, check_recorded, record,
};
use processes::node_program::NodeProgram;
use processes::scenario::{
    Options, Scenario, ScenarioRun, Settings, StatusLine, print_table, upgrade_from,
};

/// Takes the latest release from git history, and checks that what worked with it still works.
#[derive(Parser)]
pub(super) struct Arguments {
    /// Check only these parts
    parts: Vec<Part>,
    /// Check nothing, but add the folders of the latest release to the recorded ones
    #[arg(long, conflicts_with = "parts")]
    record: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The released examples, and the code of the released README and guides, compile
    Programs,
    /// Configuration keys, subcommands, flags, routes, metrics and JSON fields are still there
    Interfaces,
    /// Folders that the release wrote start unchanged
    Files,
    /// So do the recorded folders of earlier releases
    Recorded,
    /// Released nodes are replaced one by one under load, and the way back works
    Clusters,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let release = &Release::latest()?;
    if arguments.record {
        for archive in record(release)? {
            println!("recorded {}", archive.display());
        }
        return Ok(ExitCode::SUCCESS);
    }
    let current = NodeProgram::this()?;
    let parts = match arguments.parts.as_slice() {
        [] => Part::value_variants(),
        chosen => chosen,
    };
    let mut exit_code = ExitCode::SUCCESS;
    for part in parts {
        let result = match part {
            Part::Programs => check_programs(release),
            Part::Interfaces => check_interfaces(release, &current),
            Part::Files => check_files(release, &current),
            Part::Recorded => check_recorded(release, &current),
            Part::Clusters => check_clusters(release, &current),
        };
        match result {
            Ok(summary) => println!("{part:?}: ok, {summary}"),
            Err(error) => {
                println!("{part:?}: FAILED, {error:#}");
                exit_code = ExitCode::FAILURE;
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
