//! A move back loses no key of the nodes, and deletes no key that was never theirs.

use test_support::redis::Redis;
use test_support::wait::wait_until;

use super::{FORWARDING, MOVE_FROM, MOVE_TO, assert_has, expect_at, fail, fill, health, succeed};
use crate::everybody::changes;
use crate::resp::support::{Node, expect};

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_cluster_that_never_had_a_redis_moves_to_one() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_TO, &redis.url())]);
    expect(&mut node.client(), &[("SET sess:1 ada", "OK")]);
    expect_at(redis.address, &[("DBSIZE", "0")]);
    assert_has(&succeed(&node, "move-back"), &["moved 1 keys"]);
    let logged = changes(&node.process, r#"action="move-back" sessions=1 outcome="ok""#);
    assert!(logged.len() == 1 && logged[0].contains("from=\"127.0.0.1:"), "{logged:?}");
    expect_at(redis.address, &[("GETDEL sess:1", "ada")]);
    expect(&mut node.client(), &[("GET sess:1", "nil")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_node_that_misses_the_end_of_a_move_back_serves_nothing() {
    let mut redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_TO, &redis.url())]);
    let mut client = node.client();
    expect(&mut client, &[("SET sess:1 ada", "OK")]);
    // The cutover of a move that another node runs.
    let mut old = redis.client().unwrap();
    expect(&mut old, &[("SET replica-node:cutover 1", "OK"), ("SADD replica-node:changed ", "1")]);
    expect(&mut old, &[("HSET replica-node:move id other", "1")]);
    let is_holding =
        || old.run("HVALS replica-node:move").unwrap().to_string().contains("other/1/");
    wait_until("the node has confirmed the cutover", is_holding).unwrap();
    redis.process.kill().unwrap();
    assert_has(&client.run("GET sess:1").unwrap().to_string(), &["may have the keys now"]);
    assert_eq!(health(&node), 503);

    let _without_a_move = Redis::start_at(redis.address, &[]).unwrap();
    wait_until("the node is healthy", || health(&node) == 200).unwrap();
    expect(&mut client, &[("GET sess:1", "ada")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn keys_do_not_move_into_a_redis_that_is_too_small() {
    let redis = Redis::start(&["--maxmemory", "6mb"]).unwrap();
    let node = Node::alone(&[(MOVE_TO, &redis.url())]);
    fill(node.resp, "sess:", 8_500, 500);
    // The flag overrides the estimate, but not what the copy finds.
    assert_has(&fail(&node, "move-back --accept-loss"), &["has run full", "is removed again"]);
    expect_at(
        redis.address,
        &[("KEYS sess:*", "[]"), ("CONFIG SET maxmemory-policy volatile-lru", "OK")],
    );
    assert_has(&fail(&node, "move-back"), &["do not fit", "maxmemory", "no key has changed"]);
    assert_has(&fail(&node, "move-back --accept-loss"), &["evict"]);
    assert_eq!(node.metric(FORWARDING), 0);
    expect(&mut node.client(), &[("DBSIZE", "8500"), ("SET sess:1 ada", "OK")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_key_that_never_moved_in_stays_although_it_has_the_prefix_of_sessions() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    expect(&mut node.client(), &[("SET sess:1 ada", "OK"), ("SET sess:2 bob", "OK")]);
    succeed(&node, "move-in");
    expect(&mut node.client(), &[("DEL sess:1", "1")]);
    expect_at(redis.address, &[("SET sess:later eve", "OK")]);
    succeed(&node, "move-back --delete-stale");
    expect_at(
        redis.address,
        &[
            ("MGET sess:1 sess:2 sess:later", "[nil bob eve]"),
            ("KEYS replica-node:*", "[replica-node:phase]"),
        ],
    );
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn without_a_ledger_only_keys_with_a_prefix_of_the_nodes_are_deleted() {
    let redis = Redis::start(&[]).unwrap();
    // What a move in of release 0.2.0 leaves.
    expect_at(redis.address, &[("MSET replica-node:phase 1 sess:ended bob cache:1 page", "OK")]);
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    expect(&mut node.client(), &[("SET sess:1 ada", "OK")]);
    let refusal = fail(&node, "move-back --delete-stale");
    assert_has(
        &refusal,
        &["not checked whether they are ended sessions:\n        1 string \"cache:*\""],
    );
    succeed(&node, "move-back --delete-stale --match sess:* --dry-run");
    succeed(&node, "move-back --delete-stale --accept-loss");
    expect_at(redis.address, &[("MGET sess:1 sess:ended cache:1", "[ada nil page]")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_redis_that_the_keys_did_not_come_from_keeps_those_of_another_site() {
    let redis = Redis::start(&[]).unwrap();
    expect_at(redis.address, &[("SET sess:other bob", "OK")]);
    let node = Node::alone(&[(MOVE_TO, &redis.url())]);
    expect(&mut node.client(), &[("SET sess:1 ada", "OK")]);
    assert_has(&fail(&node, "move-back --delete-stale"), &["another application"]);
    expect_at(redis.address, &[("GET sess:other", "bob")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_selection_must_cover_the_sessions_that_have_ended() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    expect(&mut node.client(), &[("SET shop:1 ada", "OK"), ("SET admin:1 bob", "OK")]);
    succeed(&node, "move-in");
    expect(&mut node.client(), &[("DEL admin:1", "1")]);
    let refusal = fail(&node, "move-back --delete-stale --match shop:*");
    assert_has(&refusal, &["\"admin:*\"", "would be valid again"]);
}
