//! Runs scenarios on real processes and prints the results as a table.
//!
//! `cargo x cluster --scenario crash --mode primary-backup`

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::Parser;
use processes::node_program::{NodeProgram, build_optimised};
use processes::scenario::{
    Mode, Options, Scenario, ScenarioRun, Settings, StatusLine, print_table,
};

/// Runs clusters of real processes under load and injects faults. The exit status is 1 if anything
/// is lost or stale, or a request fails that must not fail.
#[derive(Parser)]
pub(super) struct Arguments {
    /// Run only this scenario; can be given more than once
    #[arg(long = "scenario", value_name = "NAME")]
    scenarios: Vec<Scenario>,
    /// Run only in this mode
    #[arg(long)]
    mode: Option<Mode>,
    /// Run the nodes with this replica-node, such as that of `cargo x dist`, instead of with a
    /// build of this source
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let status = &StatusLine::default();
    let scenarios = match arguments.scenarios.as_slice() {
        [] if arguments.options.quick => Scenario::quick(),
        [] => Scenario::all(),
        chosen => chosen.to_vec(),
    };
    let mut reports = Vec::new();
    for scenario in scenarios {
        let program = &match &arguments.program {
            Some(path) => NodeProgram::at(
                path.canonicalize().with_context(|| format!("cannot find {}", path.display()))?,
            ),
            // Without optimisation, that many nodes keep two cores too busy for their heartbeats.
            None if scenario.has_large_cluster() => {
                status.during("building an optimised node", build_optimised)?
            }
            None => NodeProgram::this()?,
        };
        let modes = scenario.modes().iter().copied();
        for mode in modes.filter(|mode| arguments.mode.is_none_or(|only| only == *mode)) {
            let settings = &Settings::for_scenario(scenario, mode, &arguments.options);
            let run = ScenarioRun { name: scenario.name(), program, settings, status };
            reports.push(run.report(|run| scenario.run(run)));
        }
    }
    Ok(print_table(&reports))
}
