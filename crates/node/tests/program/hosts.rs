//! Which nodes with a Redis port serve, when each has a network namespace of its own. The stories are
//! in `hosts.sh`.
// Tests rules serve-with-quorum (G14), regain-quorum (G16), log-keeps-list (G17).

use std::process::Command;

use test_support::process;

use super::support::program;

fn run(story: &str) {
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new("unshare");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/program/hosts.sh");
    command.args(["-rnm", "--pid", "--kill-child", "bash", script]);
    command.arg(program(["run"]).get_program()).arg(story).current_dir(&folder);
    command.env("REPLICA__CLUSTER__SECRET", replica::config::generate_secret());
    process::run_build(&mut command).unwrap();
}

#[test]
#[ignore = "needs user namespaces, unshare, ip, curl and redis-cli"]
fn two_of_three_are_killed() {
    run("two_of_three_are_killed");
}

#[test]
#[ignore = "needs user namespaces, unshare, ip, curl and redis-cli"]
fn two_are_cut_apart() {
    run("two_are_cut_apart");
}

#[test]
#[ignore = "needs user namespaces, unshare, ip, curl and redis-cli"]
fn the_deciding_member_is_removed() {
    run("the_deciding_member_is_removed");
}

#[test]
#[ignore = "needs user namespaces, unshare, ip, curl and redis-cli"]
fn the_other_member_is_recovered() {
    run("the_other_member_is_recovered");
}

#[test]
#[ignore = "needs user namespaces, unshare, ip, curl and redis-cli"]
fn the_last_of_three_is_recovered_and_restarts() {
    run("the_last_of_three_is_recovered_and_restarts");
}

#[test]
#[ignore = "needs user namespaces, unshare, ip, curl and redis-cli"]
fn one_of_three_is_recovered_after_a_power_cut() {
    run("one_of_three_is_recovered_after_a_power_cut");
}

#[test]
#[ignore = "needs user namespaces, unshare, ip, curl and redis-cli"]
fn two_of_three_are_removed() {
    run("two_of_three_are_removed");
}
