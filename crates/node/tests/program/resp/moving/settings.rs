//! A setting that is missing, wrong or left over on some nodes.

use std::process::Command;
use std::time::Duration;

use test_support::process;
use test_support::redis::Redis;
use test_support::wait::{run_for, wait_until};

use super::{MOVE_FROM, MOVE_TO, assert_has, expect_at, fail, health, health_text, succeed};
use crate::resp::operators::operate;
use crate::resp::support::{
    MODES, MOVED_IN, Node, cluster_commands, expect, start_all, wait_until_connected,
};
use crate::support::run_ok;

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn after_the_move_a_node_with_the_old_setting_never_goes_back_to_redis() {
    let mut redis = Redis::start(&[]).unwrap();
    let url = redis.url();
    let secret = run_ok(["secret"]);
    let variables = [(MOVE_FROM, url.as_str()), ("REPLICA__CLUSTER__SECRET", secret.trim())];
    let mut commands = cluster_commands(3, MODES[0], &variables);
    let mut nodes = start_all(&mut commands);
    expect(&mut nodes[0].client(), &[("SET sess:1 ada", "OK"), ("SET sess:2 bob", "OK")]);
    succeed(&nodes[0], "move-in --database 0");
    expect(&mut nodes[1].client(), &[("DEL sess:2", "1")]);

    // The cluster is lost, so only Redis knows of the move.
    let alone = start_all(&mut cluster_commands(1, MODES[0], &variables)).remove(0);
    expect(&mut alone.client(), &[("GET sess:2", "nil")]);
    alone.process.wait_for_error("have moved in before").unwrap();

    // Another application on that Redis has not moved.
    let other = start_all(&mut cluster_commands(1, MODES[0], &[(MOVE_FROM, &url)])).remove(0);
    expect(&mut other.client(), &[("GET sess:2", "bob")]);
    drop(other);

    // Only the cluster knows of it.
    redis.process.kill().unwrap();
    nodes[2].process.kill().unwrap();
    nodes[2] = Node::start(&mut commands[2]);
    wait_until_connected(&nodes);
    expect(&mut nodes[2].client(), &[("MGET sess:1 sess:2", "[ada nil]")]);
    assert_eq!(health(&nodes[2]), 200);
    let from_backup = Redis::start_at(redis.address, &[]).unwrap();
    expect_at(from_backup.address, &[("SET sess:2 bob", "OK")]);
    succeed(&nodes[2], "move-back --database 0 --delete-stale");
    expect_at(from_backup.address, &[("MGET sess:1 sess:2", "[ada nil]")]);
}

/// Replaces a node by one with this setting, or with none.
fn redeploy(node: &mut Node, command: &mut Command, setting: Option<(&str, &str)>) {
    node.process.kill().unwrap();
    *node = Node::start(command.env_remove(MOVE_FROM).env_remove(MOVE_TO).envs(setting));
}

#[track_caller]
fn assert_yields(node: &Node, remedy: &str) {
    wait_until(remedy, || health_text(node).contains(remedy)).unwrap();
    assert_eq!(health(node), 503);
    assert_has(&node.client().run("GET sess:1").unwrap().to_string(), &["-LOADING", remedy]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn while_redis_has_the_keys_a_node_without_the_setting_is_not_ready() {
    let redis = Redis::start(&[]).unwrap();
    let url = redis.url();
    let mut commands = cluster_commands(3, MODES[0], &[(MOVE_FROM, &url)]);
    let mut nodes = start_all(&mut commands);
    expect(&mut nodes[0].client(), &[("SET sess:1 ada", "OK")]);
    for setting in [None, Some((MOVE_TO, &*url))] {
        redeploy(&mut nodes[2], &mut commands[2], setting);
        assert_yields(&nodes[2], "set resp.move_from");
        assert_eq!(health(&nodes[0]), 200);
    }
    // It would make the empty cluster the owner of the keys.
    assert_has(&fail(&nodes[2], "move-back --delete-stale"), &["set resp.move_from"]);
    succeed(&nodes[0], "move-in");
    wait_until_connected(&nodes);
    expect(&mut nodes[2].client(), &[("GET sess:1", "ada")]);

    succeed(&nodes[0], "move-back");
    redeploy(&mut nodes[2], &mut commands[2], None);
    assert_yields(&nodes[2], "set resp.move_from");
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn move_from_in_place_of_move_to_stalls_the_rollout_and_can_be_taken_back() {
    let redis = Redis::start(&[]).unwrap();
    let url = redis.url();
    let mut commands = cluster_commands(3, MODES[0], &[]);
    let mut nodes = start_all(&mut commands);
    expect(&mut nodes[0].client(), &[("SET sess:1 ada", "OK")]);
    redeploy(&mut nodes[2], &mut commands[2], Some((MOVE_FROM, &url)));
    wait_until("the others warn", || health_text(&nodes[0]).contains("resp.move_from")).unwrap();
    // Longer than a claim without an objection stays open.
    run_for(Duration::from_secs(3));
    assert_yields(&nodes[2], "use resp.move_to");
    assert_eq!(health(&nodes[0]), 200);
    expect(&mut nodes[0].client(), &[("GET sess:1", "ada")]);

    redeploy(&mut nodes[2], &mut commands[2], Some((MOVE_TO, &url)));
    expect(&mut nodes[2].client(), &[("GET sess:1", "ada")]);
    wait_until_connected(&nodes);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn the_move_the_status_and_the_error_say_to_remove_the_setting() {
    const REMEDY: &str = "remove resp.move_from";
    let mut redis = Redis::start(&[]).unwrap();
    let url = redis.url();
    let mut commands = cluster_commands(1, MODES[0], &[(MOVE_FROM, &url)]);
    let mut node = start_all(&mut commands).remove(0);
    assert_has(succeed(&node, "move-in").lines().last().unwrap(), &[REMEDY]);
    wait_until("the node warns", || health_text(&node) == MOVED_IN).unwrap();
    assert_has(&process::run(&mut operate(&commands[0], "status", "")).unwrap(), &[REMEDY]);

    redis.process.kill().unwrap();
    redeploy(&mut node, &mut commands[0], Some((MOVE_FROM, &url)));
    assert_yields(&node, REMEDY);
    node.process.wait_for_error(REMEDY).unwrap();
    redeploy(&mut node, &mut commands[0], None);
    expect(&mut node.client(), &[("SET sess:1 ada", "OK")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_rollout_of_the_setting_leaves_unused_ports_ready() {
    let redis = Redis::start(&[]).unwrap();
    let mut commands = cluster_commands(3, MODES[0], &[]);
    let mut nodes = start_all(&mut commands);
    // Until the ports no longer count as just started.
    run_for(Duration::from_secs(11));
    redeploy(&mut nodes[2], &mut commands[2], Some((MOVE_FROM, &redis.url())));
    wait_until("the others warn", || health_text(&nodes[0]).contains("another node has")).unwrap();
    assert_eq!(health(&nodes[0]), 200);
    expect(&mut nodes[0].client(), &[("GET sess:1", "-LOADING")]);
    assert_yields(&nodes[0], "set resp.move_from");
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_move_in_does_not_delete_the_sessions_that_the_cluster_had_before() {
    let redis = Redis::start(&[]).unwrap();
    let url = redis.url();
    let mut commands = cluster_commands(3, MODES[0], &[]);
    let mut nodes = start_all(&mut commands);
    expect(&mut nodes[0].client(), &[("SET sess:1 ada", "OK")]);
    for (node, command) in nodes.iter_mut().zip(&mut commands) {
        redeploy(node, command, Some((MOVE_FROM, &url)));
    }
    wait_until_connected(&nodes);
    assert_has(
        &fail(&nodes[0], "move-in"),
        &["keys from before resp.move_from", "no key has changed"],
    );
}
