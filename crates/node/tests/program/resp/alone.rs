//! Operator commands for a node that runs alone, and so has no secret.

use std::io::{Seek as _, Write as _};
use std::process::Command;

use test_support::process;

use super::access::write_private;
use super::support::{MODES, Node, cluster_commands, expect, start_all};
use crate::everybody::changes;
use crate::support::{program, refused};

/// A command with the setting of that node.
fn beside(node: &Node, line: &str) -> Command {
    let mut command = program(line.split(' '));
    command.env("REPLICA__RESP__LISTEN", node.resp.to_string());
    command
}

fn succeed(node: &Node, line: &str) -> String {
    process::run(&mut beside(node, line)).unwrap()
}

#[test]
fn an_operator_sees_the_status_and_ends_keys_but_cannot_stop_the_node() {
    let node = Node::alone(&[]);
    let mut client = node.client();
    expect(&mut client, &[("SET sess:secret1 ada", "OK"), ("SET cart:secret2 book", "OK")]);
    expect(&mut client, &[("LPUSH jobs 1", "-ERR unknown command")]);
    node.process.wait_for_error("`replica-node status` counts repeats").unwrap();
    let status = succeed(&node, "status");
    assert!(status.starts_with("local of cluster local: ok"), "{status}");
    assert!(status.contains("refused   a command that it does not have (lpush)"), "{status}");
    assert!(succeed(&node, "sessions count").contains("sessions        2"));
    assert_eq!(succeed(&node, "sessions list --keys").lines().count(), 3);

    assert!(succeed(&node, "sessions end --keys sess: --yes").contains("deleted 1 key"));
    assert_eq!(changes(&node.process, r#"action="end-keys" sessions=1"#).len(), 1);
    for (line, expected) in [("sessions explain", "was deleted"), ("sessions ended", "operator")] {
        let mut input = tempfile::tempfile().unwrap();
        input.write_all(b"sess:secret1").unwrap();
        input.rewind().unwrap();
        let printed = process::run(beside(&node, line).stdin(input)).unwrap();
        assert!(printed.contains(expected) && !printed.contains("secret1"), "{printed}");
    }
    assert!(succeed(&node, "sessions end-everybody --yes").contains("deleted 1 keys"));

    for line in ["drain --accept-loss", "members recover --yes", "members remove local"] {
        assert!(refused(&mut beside(&node, line)).contains("the node runs alone"), "{line}");
    }
    expect(&mut client, &[("DBSIZE", "0")]);
}

#[test]
fn an_operator_needs_the_password_of_the_port() {
    let folder = tempfile::tempdir().unwrap();
    let password = folder.path().join("password");
    write_private(&password, "sesame\n");
    let node = Node::alone(&[("REPLICA__RESP__PASSWORD_FILE", password.to_str().unwrap())]);
    assert!(refused(&mut beside(&node, "status")).contains("resp.password_file"));
    let file = folder.path().join("alone.toml");
    let settings = format!("[resp]\nlisten = \"{}\"\npassword_file = \"password\"", node.resp);
    std::fs::write(&file, settings).unwrap();
    process::run(program(["status", "--config"]).arg(&file)).unwrap();
}

#[test]
fn the_port_of_a_member_takes_no_operator_commands() {
    let node = start_all(&mut cluster_commands(1, MODES[0], &[])).remove(0);
    assert!(refused(&mut beside(&node, "status")).contains("a member of a cluster"));
    expect(&mut node.client(), &[("REPLICA.OPERATE \"status\"", "-ERR unknown command")]);
}

#[test]
fn a_command_for_a_named_node_never_reaches_the_node_that_runs_alone() {
    let node = Node::alone(&[]);
    expect(&mut node.client(), &[("SET sess:1 ada", "OK")]);
    for option in [format!("--node {}", node.http), "--cluster shop".to_owned()] {
        let line = format!("sessions end-everybody --yes {option}");
        assert!(refused(&mut beside(&node, &line)).contains("no operator certificate"));
    }
    expect(&mut node.client(), &[("GET sess:1", "ada")]);
}

#[test]
fn a_command_that_spells_out_the_default_address_reaches_the_node_that_runs_alone() {
    let node = Node::alone(&[]);
    let output = process::output(&mut beside(&node, "status --node 127.0.0.1:7001")).unwrap();
    assert!(output.status.success(), "{output:?}");
}
