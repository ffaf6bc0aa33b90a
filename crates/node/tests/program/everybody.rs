//! `sessions end-everybody`, and the log line of each change by an operator.

use std::process::{Command, Stdio};

use serde_json::{Value, json};
use test_support::client::Client;
use test_support::process::{self, Process};
use test_support::program::ready_field;

use super::sessions::{Operator, start_all};
use super::support::{Cluster, exit_code, program, refused, run_ok};

/// Waits for one of the lines that a node logs for changes, and returns all of them.
pub(crate) fn changes(node: &Process, last: &str) -> Vec<String> {
    node.wait_for_error(last).unwrap();
    let errors = node.errors();
    errors.lines().filter(|line| line.contains("replica::audit")).map(str::to_owned).collect()
}

fn end_everybody(operator: &Operator) -> Command {
    operator.command(&["end-everybody", "--yes"], "")
}

#[test]
fn everybody_is_signed_out_only_with_yes_and_status_0_needs_all_nodes() {
    let cluster = Cluster::fixed(2);
    let (mut nodes, http, operators) = start_all(&cluster, 2);
    let ada = Client::logged_in(http[0], "ada").unwrap();
    let mut bob = Client::new();
    bob.get_ok(http[1], "/remember?user=bob").unwrap();
    let status = |client: &Client, node: usize| {
        Client::with_jar(client.jar.clone()).get(http[node], "/count").unwrap().status
    };

    // A pipe is no terminal, whatever it says.
    let asked = refused(&mut operators[0].command(&["end-everybody"], "yes\n"));
    assert!(asked.contains("cluster test, and end 3 sessions") && asked.contains("add --yes"));
    assert_eq!(status(&ada, 0), 200);

    let printed = process::run(&mut end_everybody(&operators[0])).unwrap();
    assert_eq!(printed, "ended 3 sessions and refresh tokens\nall nodes have confirmed it\n");
    bob.jar.close_browser();
    assert_eq!([status(&ada, 0), status(&ada, 1), status(&bob, 0), status(&bob, 1)], [401; 4]);
    let logged = changes(&nodes[0], r#"action="end-everybody" sessions=3 keys=0 outcome="ok""#);
    assert!(logged.len() == 1 && logged[0].contains(r#"operator="ann" from="127.0.0.1:"#));

    let again = Client::logged_in(http[0], "ada").unwrap();
    assert_eq!(status(&again, 1), 200);
    nodes[1].kill().unwrap();
    let output = process::output(end_everybody(&operators[0]).arg("--keep-keys")).unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert!(errors.contains("no answer from n2"), "{errors}");
    assert_eq!(status(&again, 0), 401);
    assert_eq!(changes(&nodes[0], r#"outcome="failed""#).len(), 2);
}

#[test]
fn a_fixed_member_that_has_never_answered_is_named_and_delays_no_logout() {
    let cluster = Cluster::fixed(2);
    let (_nodes, http, operators) = start_all(&cluster, 1);
    let mut ada = Client::logged_in(http[0], "ada").unwrap();
    let output = process::output(&mut end_everybody(&operators[0])).unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert!(errors.contains("no answer from n2"), "{errors}");
    assert_eq!(ada.get(http[0], "/count").unwrap().status, 401);
}

#[test]
fn each_change_leaves_one_json_line_and_no_question_does() {
    let cluster = Cluster::new(1);
    let [ca, out] = ["ca", "ann"].map(|name| cluster.path(name).to_str().unwrap().to_owned());
    run_ok(["cert", "operator", "ann", "--ca", &ca, "--out", &out]);
    let mut node = Process::start(cluster.node("n1").args(["--log", "json"])).unwrap();
    let ready = node.wait_for_line("ready ").unwrap();
    let http = ready_field(&ready, "http").unwrap().parse().unwrap();
    let quic = ready_field(&ready, "quic").unwrap();
    for user in ["ada", "ada", "bob"] {
        Client::logged_in(http, user).unwrap();
    }
    for line in [
        "status",
        "sessions count",
        "sessions list --user ada",
        "sessions end-everybody",
        "sessions end --user ada",
        "mode primary-backup",
        "members remove n9",
        "members recover --yes",
        "drain --accept-loss",
    ] {
        let mut command = program(line.split(' ').chain(["--node", quic, "--as", &out]));
        process::output(command.stdin(Stdio::null())).unwrap();
    }
    exit_code(&mut node);
    let summary = |line: &String| {
        let fields = &serde_json::from_str::<Value>(line).unwrap()["fields"];
        assert!(fields["operator"] == "ann" && !line.contains("ada"), "{line}");
        json!([fields["action"], fields["sessions"], fields["outcome"]])
    };
    let logged = changes(&node, r#""action":"drain""#);
    let expected = json!([
        ["end-user", 2, "ok"],
        ["mode", 1, "ok"],
        ["remove-member", 1, "failed"],
        ["recover", 1, "ok"],
        ["drain", 1, "ok"],
    ]);
    assert_eq!(Value::from_iter(logged.iter().map(summary)), expected, "{logged:#?}");
}
