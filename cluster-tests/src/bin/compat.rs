//! Checks the current source against the previous release.
//!
//! `cargo x compat clusters`

use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};
use cluster_tests::compat::{Release, check_files, check_interfaces, check_programs};
use cluster_tests::node_program::{NodeProgram, main_or_node};
use cluster_tests::scenario::{Options, Scenario, ScenarioRun, Settings, StatusLine, print_table};

/// Takes the previous release from git history, and checks that what worked with it still works.
#[derive(Parser)]
#[command(bin_name = "cargo x compat")]
struct Arguments {
    /// Check only these parts
    parts: Vec<Part>,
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

fn main() -> ExitCode {
    main_or_node(|| run(&Arguments::parse()))
}

fn run(arguments: &Arguments) -> Result<ExitCode> {
    let release = Release::export()?;
    let current = NodeProgram::this()?;
    let parts = match arguments.parts.as_slice() {
        [] => Part::value_variants(),
        chosen => chosen,
    };
    let mut exit_code = ExitCode::SUCCESS;
    for part in parts {
        let result = match part {
            Part::Programs => check_programs(&release),
            Part::Interfaces => check_interfaces(&release, &current),
            Part::Files => check_files(&release, &current),
            Part::Clusters => check_clusters(&current),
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

fn check_clusters(program: &NodeProgram) -> Result<String> {
    let status = &StatusLine::default();
    let mut reports = Vec::new();
    for scenario in [Scenario::Upgrade, Scenario::UpgradeFixed] {
        for mode in scenario.modes() {
            let settings = &Settings::for_scenario(scenario, *mode, &Options::default());
            let run = ScenarioRun { name: scenario.name(), program, settings, status };
            reports.push(run.report(|run| scenario.run(run)));
        }
    }
    ensure!(print_table(&reports) == ExitCode::SUCCESS, "see the table above");
    Ok(format!("{} clusters were upgraded", reports.len()))
}
