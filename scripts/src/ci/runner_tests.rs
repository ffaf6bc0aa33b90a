//! The runner with real commands.

use std::process::ExitCode;
use std::time::Duration;

use super::report::{Outcome, REPEATED_LINES_MAX, SKIPPED, StepReport, exit_code, summary};
use super::step::Step;
use super::{JOBS, run_steps, select};
use crate::workspace::Workspace;

fn step<'a>(name: &'a str, command: &'a str) -> Step<'a> {
    Step { name, command, time_max: Duration::from_secs(300), uses_spare_time: false }
}

fn run(steps: &[Step<'_>]) -> Vec<StepReport> {
    let logs = tempfile::tempdir().unwrap();
    run_steps(&Workspace::locate().unwrap(), steps, logs.path()).unwrap()
}

#[test]
#[ignore = "needs bash; `cargo x ci test` runs it"]
fn a_skipped_step_is_no_success_and_a_failure_stops_no_other_step() {
    let skip = "echo skipped b: no network; exit 77";
    let reports = run(&[step("a", "seq 100; exit 3"), step("b", skip), step("c", "true")]);
    assert_eq!(exit_code(&reports), ExitCode::FAILURE);
    assert_eq!(exit_code(&reports[1..]), ExitCode::from(SKIPPED));
    assert_eq!(exit_code(&reports[2..]), ExitCode::SUCCESS);

    let text = summary(&reports);
    assert!(text.starts_with(&format!("=== the end of a\n{}\n", 101 - REPEATED_LINES_MAX)));
    for part in [" FAILED (3) ", " skipped ", " ok ", "\nskipped b: no network\n"] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
#[ignore = "needs bash; `cargo x ci test` runs it"]
fn every_kind_of_failure_counts() {
    for (command, status) in [
        ("false; true", Some(1)),
        ("false | true", Some(1)),
        ("exit 77", Some(77)),
        ("echo skipped a part; exit 1", Some(1)),
        ("a-tool-that-is-missing", Some(127)),
        ("kill -KILL $$", Some(137)),
        ("kill -KILL $PPID", None),
    ] {
        assert_eq!(run(&[step("a", command)])[0].outcome, Outcome::Failed(status), "{command}");
    }
}

#[test]
#[ignore = "needs bash; `cargo x ci test` runs it"]
fn a_step_that_hangs_fails_even_if_it_handles_the_signal() {
    for command in ["trap 'exit 0' TERM; sleep 60; echo late", "trap '' TERM; sleep 60; echo late"]
    {
        let reports = run(&[Step { time_max: Duration::from_secs(1), ..step("a", command) }]);
        assert_eq!(reports[0].outcome, Outcome::TimedOut);
        assert!(!reports[0].output.lines().any(|line| line == "late"));
        assert_eq!(exit_code(&reports), ExitCode::FAILURE);
    }
}

#[test]
#[ignore = "needs bash; `cargo x ci test` runs it"]
fn the_children_of_a_step_end_with_it() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let lock = format!("exec 3>{:?}; flock --wait 30 3", file.path());
    let reports = run(&[step("a", &format!("{lock}; sleep 60 &")), step("b", &lock)]);
    assert_eq!(exit_code(&reports), ExitCode::SUCCESS);
}

#[test]
#[ignore = "needs bash; `cargo x ci test` runs it"]
fn the_processor_time_of_children_counts_for_their_step_only() {
    // The kernel ends the loop after one processor second.
    let reports =
        run(&[step("a", "(ulimit -t 1; while :; do :; done) || :"), step("b", "sleep 1")]);
    assert!(reports[0].processor_seconds.unwrap() > 2.0 * reports[1].processor_seconds.unwrap());
}

#[test]
#[ignore = "needs bash; `cargo x ci test` runs it"]
fn a_step_in_spare_time_runs_beside_the_others_and_its_failure_counts() {
    let folder = tempfile::tempdir().unwrap();
    let enter = format!("cd {:?}; chrt --pid $$; nice", folder.path());
    let spare = format!("{enter}; touch a; until [ -e b ]; do sleep 0.1; done; exit 3");
    let other = format!("{enter}; touch b; until [ -e a ]; do sleep 0.1; done");
    let reports = run(&[Step { uses_spare_time: true, ..step("a", &spare) }, step("b", &other)]);
    assert_eq!(reports[0].outcome, Outcome::Passed);
    assert_eq!(reports[1].outcome, Outcome::Failed(Some(3)));
    let priority = &reports[1].output;
    assert!(priority.contains("SCHED_IDLE") || priority.ends_with("\n19\n"), "{priority}");
}

#[test]
#[ignore = "needs bash; `cargo x ci test` runs it"]
fn the_gate_builds_only_with_the_recorded_compiler() {
    let gate = select(&["gate".to_owned()], &[]).unwrap()[0].command;
    let record = include_str!("../../../cluster-tests/bench/record.txt");
    let (recorded, host) = record.lines().nth(1).unwrap().split_once(", ").unwrap();
    for (version, status) in [(recorded, 0), ("rustc 1.0.0", SKIPPED)] {
        let rustc = format!("rustc() {{ [ $1 = -V ] && echo '{version}' || echo {host}; }}");
        let reports = run(&[step("a", &format!("{rustc}; cargo() {{ echo built; }}; {gate}"))]);
        assert_eq!(exit_code(&reports), ExitCode::from(status));
        assert_eq!(reports[0].output.contains("built"), version == recorded);
    }
}

#[test]
#[ignore = "needs shellcheck; `cargo x ci test` runs it"]
fn the_commands_of_the_table_pass_shellcheck() {
    let commands: Vec<&str> = JOBS.iter().flat_map(|job| job.steps).map(|step| step.1).collect();
    let check = format!("shellcheck --shell=bash - <<'END'\n{}\nEND", commands.join("\n"));
    let reports = run(&[step("a", &check)]);
    assert_eq!(reports[0].outcome, Outcome::Passed, "{}", reports[0].output);
}
