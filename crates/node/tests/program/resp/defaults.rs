//! What `resp.final` and `resp.discard` do by default, and what gets past them.

use test_support::resp::{Reply, RespClient};

use super::support::{MODES, Node, cluster_commands, expect, start_all};

const FINAL: &str = "REPLICA__RESP__FINAL";

/// 32 bytes in base64 for URLs, as Flask-Session and scs create them.
const TOKEN: &str = "Zn-rGwi2FiLwXeVlP5nD77IpfJZMVr6un9oZ_2qtJrg";
const SHA_256: &str = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
pub(super) const UUID: &str = "33fdd1b6-b496-4b33-9f7d-df96679d32fe";
pub(super) const OTHER_UUID: &str = "8c1f0e52-6a7d-4e19-b3c4-52d09a7be611";

/// True if a write after the deletion of the key is dropped.
fn stays_deleted(logout: &mut RespClient, slow_request: &mut RespClient, name: &str) -> bool {
    expect(logout, &[(&format!("SET {name} ada"), "OK"), (&format!("DEL {name}"), "1")]);
    expect(slow_request, &[(&format!("SET {name} ada"), "OK")]);
    logout.call(["GET", name]).unwrap() == Reply::Null
}

fn is_final(node: &Node, name: &str) -> bool {
    stays_deleted(&mut node.client(), &mut node.client(), name)
}

pub(super) fn spring_session(uuid: &str) -> String {
    format!("spring:session:sessions:{uuid}")
}

#[test]
fn the_sessions_of_spring_session_stay_deleted() {
    let node = Node::alone(&[]);
    let name = spring_session(UUID);
    assert!(is_final(&node, &name));
    for other in [&name[..name.len() - 1], &format!("{name}0"), &format!("lock:{name}")] {
        assert!(!is_final(&node, other), "{other}");
    }
}

#[test]
fn names_that_are_used_again_can_be_written_after_their_deletion() {
    let node = Node::alone(&[]);
    for name in [
        // Flask-Session, scs and Rails write to a deleted id at a login, or beside a slow page.
        format!("session:{TOKEN}"),
        format!("scs:session:{TOKEN}"),
        format!("2::{SHA_256}"),
        format!("session:2::{SHA_256}"),
        format!("rack:session:2::{SHA_256}"),
        // Flask-Session 0.5 keeps the id of a deleted session.
        format!("session:{UUID}"),
        // connect-redis deletes a rolling session at a late `save()`, and then stores it again.
        format!("sess:{}", &TOKEN[..32]),
        // Spring's indexed repositories delete these while the session lives.
        format!("spring:session:sessions:expires:{UUID}"),
        format!("spring:session:sessions:{UUID}:idx"),
        "spring:session:sessions:expirations".to_owned(),
    ] {
        assert!(!is_final(&node, &name), "{name}");
    }
}

#[test]
fn a_configured_list_replaces_the_default_and_an_empty_one_turns_it_off() {
    for (list, is_own_name_final) in [("own:*", true), ("", false)] {
        let node = Node::alone(&[(FINAL, list)]);
        assert!(!is_final(&node, &spring_session(UUID)), "{list}");
        assert_eq!(is_final(&node, "own:1"), is_own_name_final, "{list}");
    }
}

/// As in a rollout that changes the patterns.
#[test]
fn the_node_that_gets_a_logout_decides_for_all_whether_it_is_final() {
    let mut commands = cluster_commands(2, MODES[0], &[]);
    commands[0].env(FINAL, "");
    let nodes = start_all(&mut commands);
    let mut without = nodes[0].client();
    let mut with = nodes[1].client();
    assert!(stays_deleted(&mut with, &mut without, &spring_session(UUID)));
    assert!(!stays_deleted(&mut without, &mut with, &spring_session(OTHER_UUID)));
    nodes[0].process.wait_for_error("a pattern of another node in resp.final").unwrap();
}

#[test]
fn the_first_dropped_write_of_each_pattern_is_logged_without_its_key() {
    let node = Node::alone(&[(FINAL, "unused:*,sess:*,shop:*")]);
    expect(&mut node.client(), &[("SET unused:1 ada", "OK"), ("DEL unused:1", "1")]);
    for name in ["sess:secret1", "sess:secret2", "shop:secret3"] {
        assert!(is_final(&node, name));
    }
    node.process.wait_for_error(r#""shop:*" in resp.final"#).unwrap();
    let log = node.process.errors();
    assert_eq!(log.matches("dropped a write").count(), 2, "{log}");
    assert!(log.contains(r#""sess:*" in resp.final"#) && !log.contains(":secret"), "{log}");
}

#[test]
fn only_the_sets_of_spring_session_are_discarded() {
    let node = Node::alone(&[]);
    for (name, stored) in [
        ("spring:session:expirations:1798928400000", "0"),
        ("tokens:expirations:42", "1"),
        ("tokens:expirations:1798928400000", "1"),
        // The sessions of a user with a strange name.
        ("spring:session:index:PRINCIPAL_NAME_INDEX_NAME:expirations:1", "1"),
    ] {
        let add = format!("SADD {name} a");
        expect(&mut node.client(), &[(&add, stored), (&format!("SCARD {name}"), stored)]);
    }
}
