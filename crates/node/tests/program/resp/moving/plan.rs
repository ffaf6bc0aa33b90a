//! What a move says and refuses before it changes a key.

use std::time::Duration;

use test_support::process::Process;
use test_support::redis::Redis;
use test_support::resp::RespClient;
use test_support::wait::{IsOver, in_background, run_for};

use super::{FORWARDING, MOVE_FROM, RECORDS, assert_has, beside, expect_at, fail, fill, succeed};
use crate::resp::support::{MODES, Node, cluster_commands, expect, start_all};

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_dry_run_prints_the_plan_and_changes_nothing() {
    let redis = Redis::start(&[]).unwrap();
    fill(redis.address, "sess:secret", 4, 512);
    expect_at(redis.address, &[("SELECT 2", "OK"), ("HSET cache:secret page html", "1")]);
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let unchecked = fail(&node, "move-in --dry-run --database 0");
    assert_has(&unchecked, &["not checked whether clients use them", "serve a signed-in user"]);

    expect(&mut node.client(), &[("EXISTS sess:secret0", "1")]);
    let plan = succeed(&node, "move-in --dry-run --database 0");
    assert_has(
        &plan,
        &[
            "to move:\n        4 string \"sess:*\" in database 0, 2.0 KiB\n",
            "has used their prefix:\n        1 hash \"cache:*\" in database 2, 8 bytes\n",
            "the keys fit",
            "repeat it without --dry-run",
        ],
    );
    assert!(!plan.contains("secret"), "{plan}");
    expect_at(redis.address, &[("DBSIZE", "4")]);
    assert_eq!(node.metric(FORWARDING), 1);
    assert!(node.metric(RECORDS) <= 1);

    succeed(&node, "move-in --database 0");
    expect(&mut node.client(), &[("DEL sess:secret0", "1")]);
    let plan = succeed(&node, "move-back --dry-run --delete-stale");
    assert_has(
        &plan,
        &["3 string", "ended since:\n        1 string", "never moved in:\n        1 hash"],
    );
    expect_at(redis.address, &[("EXISTS sess:secret0", "1")]);
    assert_eq!(node.metric(FORWARDING), 0);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_selection_must_cover_what_the_clients_of_every_node_use() {
    let redis = Redis::start(&[]).unwrap();
    let nodes = start_all(&mut cluster_commands(2, MODES[0], &[(MOVE_FROM, &redis.url())]));
    expect(&mut nodes[0].client(), &[("SET shop:1 ada", "OK")]);
    expect(&mut nodes[1].client(), &[("SELECT 1", "OK"), ("SET admin:1 bob", "OK")]);
    for direction in ["move-in", "move-back"] {
        for selection in ["--match shop:*", "--database 0"] {
            let refusal = fail(&nodes[0], &format!("{direction} {selection}"));
            assert_has(
                &refusal,
                &["use their prefix:\n        1 string \"admin:*\" in database 1", "--accept-loss"],
            );
        }
        assert_has(&succeed(&nodes[0], direction), &["moved 2 keys"]);
    }
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn health_checks_and_the_nodes_themselves_are_no_other_clients() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let use_redis = |_, is_over: IsOver<'_>| {
        // The node opens a new connection for each database.
        for database in (0..16).cycle().take_while(|_| !is_over()) {
            expect_at(redis.address, &[("PING", "PONG")]);
            expect_at(
                node.resp,
                &[(&format!("SELECT {database}"), "OK"), ("SET sess:1 ada", "OK")],
            );
            run_for(Duration::from_millis(100));
        }
    };
    let (_, report) = in_background(1, use_redis, || succeed(&node, "move-in --watch 1s"));
    assert_has(&report, &["no other client has used the Redis"]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn the_watch_of_a_busy_redis_ends_early_and_ignores_a_cache_if_told_so() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    expect(&mut node.client(), &[("SET sess:1 ada", "OK")]);
    let cache = |_, is_over: IsOver<'_>| {
        let mut client = RespClient::connect(redis.address).unwrap();
        // `MONITOR` writes four bytes for each of these.
        let page = "\0".repeat(200_000);
        while !is_over() {
            client.call(["SET", "cache:1", &page]).unwrap();
            run_for(Duration::from_millis(20));
        }
    };
    let (_, report) = in_background(1, cache, || {
        let mover = Process::start(&mut beside(&node, "move-in --watch 86400s --ignore-clients"));
        mover.unwrap().wait_for_line("the cluster has the keys").unwrap()
    });
    assert_has(&report, &["moved 1 keys"]);
}
