//! The checks of the simulators and the mutants that have no program of their own.

use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::mutants::MutatedCopy;
use crate::passthrough::{SIMULATORS, build_simulator};
use crate::workspace::{Workspace, exit_code, status};

pub(crate) fn campaigns(workspace: &Workspace) -> Result<ExitCode> {
    let tests = "--test simulator --test runs --no-fail-fast -- --ignored --skip five_million";
    let mut test = MutatedCopy::of(workspace)?.cargo("test", &format!("{SIMULATORS} {tests}"));
    Ok(exit_code(status(&mut test)?))
}

pub(crate) fn mutant_tests(workspace: &Workspace) -> Result<ExitCode> {
    let are_all_caught = MutatedCopy::of(workspace)?.tests_catch_their_mutants()?;
    Ok(if are_all_caught { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Compares the traces of two processes: with a fixed view, and with views that change.
pub(crate) fn determinism(workspace: &Workspace) -> Result<ExitCode> {
    let program = build_simulator(workspace, "protocol-sim")?;
    for options in ["--seed=7", "--seed=7 --mode=all-to-all", "--seed=7 --mode=primary-backup"] {
        let mut simulator = workspace.command(&program, &["--trace"]);
        simulator.args(options.split(' '));
        let first = trace(&mut simulator)?;
        let second = trace(&mut simulator)?;
        ensure!(first == second, "two runs of `cargo x protocol-sim --trace {options}` differ");
        println!("{options} twice: the same {} lines", first.len());
    }
    Ok(ExitCode::SUCCESS)
}

/// The lines of a run, except the closing line, which tells the seconds that the run took.
fn trace(simulator: &mut Command) -> Result<Vec<String>> {
    let output =
        simulator.stderr(Stdio::inherit()).output().context("cannot start protocol-sim")?;
    ensure!(output.status.success(), "{simulator:?} has failed");
    let text = String::from_utf8(output.stdout)?;
    Ok(text.lines().filter(|line| !line.starts_with("seeds ")).map(str::to_owned).collect())
}
