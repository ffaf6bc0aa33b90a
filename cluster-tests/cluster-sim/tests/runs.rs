//! The simulator itself. `cargo x ci simulate` runs all scenarios, more storms and the mutants.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

use std::process::{Command, Output};

fn simulate(arguments: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_cluster-sim"));
    command.args(arguments.split(' ')).output().expect("the program is built")
}

/// Without the last line, which has the processor time.
fn trace(run: &str) -> String {
    let output = simulate(&format!("{run} --trace info,request=debug"));
    assert!(output.status.success(), "{run}: {}", String::from_utf8_lossy(&output.stderr));
    let printed = String::from_utf8_lossy(&output.stdout);
    printed.rsplit_once("simulated ").expect("the run ends with its times").0.to_owned()
}

#[test]
fn no_promise_breaks_in_the_first_storm_of_each_mode() {
    let output = simulate("storm");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains("runs 2 violations 0"), "{printed}");
}

#[test]
#[ignore = "long; `cargo x ci campaigns` runs it"]
fn a_seed_repeats_a_run_to_the_last_datagram() {
    let runs = [
        "storm --mode all-to-all --seed 0",
        "restore-crash --mode primary-backup --seed 0",
        "restore-crash --mode primary-backup --seed 1",
    ];
    let traces = runs.map(trace);
    for (run, first) in runs.into_iter().zip(&traces) {
        assert!(*first == trace(run), "two traces of {run} differ");
    }
    assert!(traces[1] != traces[2], "the seed has no effect");
}

#[test]
#[ignore = "needs the mutants; `cargo x ci campaigns` runs it"]
fn a_violation_fails_and_names_its_run() {
    let output = simulate("logs-too-old --mode all-to-all --from 3 --without LogsExpire");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success());
    assert!(printed.contains("logs-too-old --mode all-to-all --seed 3 --without LogsExpire"));
    assert!(printed.contains("runs 1 violations 1"), "{printed}");
}

/// Each run of `misconfigurations` begins with this check. This seed has only two nodes, and so is
/// quick.
#[test]
fn every_key_of_the_configuration_has_a_misconfiguration_or_a_reason() {
    let output = simulate("misconfigurations --mode all-to-all --seed 3");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
