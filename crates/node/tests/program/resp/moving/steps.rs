//! The steps of a move: the copy, its verification, the cutover, and what a failure leaves.

use std::time::Duration;

use test_support::client::Client;
use test_support::process::Process;
use test_support::redis::Redis;
use test_support::resp::{Reply, RespClient};
use test_support::wait::{IsOver, in_background, run_for, wait_until};

use super::{
    FORWARDING, MOVE_FROM, MOVE_TO, RECORDS, assert_has, beside, expect_at, fail, fill, health,
    health_text, succeed,
};
use crate::resp::defaults::{OTHER_UUID, UUID, spring_session};
use crate::resp::support::{MODES, Node, cluster_commands, expect};

#[track_caller]
fn assert_lives_an_hour(client: &mut RespClient, name: &str) {
    let ttl = client.call(["TTL", name]).unwrap();
    assert!(matches!(ttl, Reply::Integer(3_000..=3_600)), "{name} lives {ttl} s");
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn keys_move_in_and_back_with_their_times_and_logouts() {
    let redis = Redis::start(&["--databases", "32"]).unwrap();
    expect_at(
        redis.address,
        &[
            ("SET sess:secret1 ada EX 3600", "OK"),
            ("SET sess:secret2 bob", "OK"),
            ("SET sess:empty ", "OK"),
            ("SET cache:secret3 page", "OK"),
            ("LPUSH sess:jobs:secret4 1", "1"),
            ("SELECT 20", "OK"),
            ("SET sess:secret5 eve", "OK"),
            ("SELECT 15", "OK"),
            ("HSET sess:hash user ada theme dark", "2"),
            ("EXPIRE sess:hash 3600", "1"),
            ("SADD sess:set 1 2", "2"),
            ("ZADD sess:sorted 0.1 a -inf b", "2"),
        ],
    );
    let filter = "info,replica=debug,resp_server=debug,keyspace=debug";
    let node = Node::alone(&[(MOVE_FROM, &redis.url()), ("RUST_LOG", filter)]);
    expect(&mut node.client(), &[("GET sess:secret1", "ada")]);
    let report = succeed(&node, "move-in --match sess:*");
    let left = ["1 list \"sess:jobs:*\" in database 0", "1 string \"cache:*\"", "in database 20"];
    assert_has(&report, &left);
    assert_has(&report, &["moved 6 keys"]);
    assert!(!report.contains("secret"), "{report}");
    assert_has(&succeed(&node, "move-in"), &["nothing to move"]);
    assert_eq!(node.metric(FORWARDING), 0);

    let mut new = node.client();
    assert_lives_an_hour(&mut new, "sess:secret1");
    expect(&mut new, &[("TTL sess:secret2", "-1"), ("GET sess:empty", ""), ("DBSIZE", "3")]);
    expect(&mut new, &[("DEL sess:secret2", "1"), ("SET sess:new kim", "OK"), ("SELECT 15", "OK")]);
    expect(&mut new, &[("HGETALL sess:hash", "[theme dark user ada]"), ("SREM sess:set 1", "1")]);
    expect(&mut new, &[("HDEL sess:hash theme", "1"), ("INCRBY sess:count 7", "7")]);
    expect(&mut new, &[("ZSCORE sess:sorted a", "0.1"), ("ZADD sess:sorted 2.5 a", "0")]);
    assert_lives_an_hour(&mut new, "sess:hash");

    let refusal = fail(&node, "move-back");
    assert_has(&refusal, &["1 string \"sess:*\"", "1 string \"cache:*\"", "--delete-stale"]);
    assert!(!refusal.contains("secret"), "{refusal}");
    let mut old = redis.client().unwrap();
    expect(&mut old, &[("MGET sess:secret2 sess:new", "[bob nil]")]);
    let report = succeed(&node, "move-back --delete-stale --match sess:*");
    assert_has(&report, &["moved 7 keys and deleted 1 stale"]);
    assert_lives_an_hour(&mut old, "sess:secret1");
    expect(&mut old, &[("MGET sess:secret2 sess:new cache:secret3", "[nil kim page]")]);
    expect(
        &mut old,
        &[("LLEN sess:jobs:secret4", "1"), ("TTL sess:new", "-1"), ("SELECT 15", "OK")],
    );
    expect(&mut old, &[("HGETALL sess:hash", "[user ada]"), ("SMEMBERS sess:set", "[2]")]);
    expect(&mut old, &[("ZRANGE sess:sorted 0 -1 WITHSCORES", "[b -inf a 2.5]")]);
    expect(&mut old, &[("GET sess:count", "7")]);
    assert_lives_an_hour(&mut old, "sess:hash");
    expect(&mut old, &[("DEL sess:hash", "1")]);
    expect(&mut new, &[("EXISTS sess:hash", "0")]);

    node.process.wait_for_error("move: ended has_failed=false phase=2").unwrap();
    let mut lines = node.process.error_lines();
    lines.retain(|line| line.contains("DEBUG"));
    let log = lines.join("\n");
    assert_has(&log, &["to=Cluster", "making the plan", "verifying", "holds_commands=true"]);
    for hidden in ["sess:", "cache:", "secret", "theme", "dark"] {
        assert!(!log.contains(hidden), "{log}");
    }
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_repeated_move_drops_what_has_ended_since_the_first() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url()), ("REPLICA__RESP__FINAL", "sess:*")]);
    let mut client = node.client();
    expect(&mut client, &[("SET sess:1 ada", "OK"), ("HSET sess:2 user bob cart book", "2")]);
    expect(&mut client, &[("SET sess:3 eve", "OK"), ("SET sess:4 kim", "OK")]);
    let mut old = redis.client().unwrap();
    expect(&mut old, &[("SETRANGE large:secret 9000000 x", "9000001"), ("PING", "PONG")]);
    let refusal = fail(&node, "move-in");
    assert_has(&refusal, &["too large", "1 string \"large:*\"", "--accept-loss"]);
    assert_eq!(node.metric(FORWARDING), 1);

    expect(&mut old, &[("DEL sess:1", "1"), ("HDEL sess:2 cart", "1")]);
    // A slow request saves its session after the logout.
    expect(&mut client, &[("DEL sess:3", "1"), ("SET sess:3 eve", "OK"), ("GET sess:3", "nil")]);
    expect(&mut old, &[("GET sess:3", "nil"), ("PING", "PONG")]);
    assert_has(&succeed(&node, "move-in --accept-loss"), &["1 string \"large:*\""]);
    expect(&mut client, &[("SET sess:3 eve", "OK"), ("KEYS sess:[13]", "[]")]);
    expect(&mut client, &[("HGETALL sess:2", "[user bob]"), ("GET sess:4", "kim")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn by_default_a_session_moves_there_and_back_and_its_logout_is_final() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let staying = spring_session(UUID);
    let leaving = spring_session(OTHER_UUID);
    let save_leaving = (&*format!("SET {leaving} bob"), "OK");
    let mut client = node.client();
    expect(&mut client, &[save_leaving, (&format!("DEL {leaving}"), "1")]);
    for step in ["move-in", "move-back", "move-in"] {
        expect(&mut client, &[(&format!("SET {staying} {step}"), "OK"), save_leaving]);
        succeed(&node, step);
        expect(
            &mut client,
            &[(&format!("GET {staying}"), step), (&format!("GET {leaving}"), "nil")],
        );
    }
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_move_waits_for_every_node_and_ends_with_its_command() {
    let redis = Redis::start(&[]).unwrap();
    let mut commands = cluster_commands(2, MODES[0], &[]);
    commands[0].env(MOVE_FROM, redis.url());
    let processes: Vec<_> = commands.iter_mut().map(|it| Process::start(it).unwrap()).collect();
    let nodes: Vec<_> = processes.into_iter().map(Node::when_ready).collect();
    wait_until("the other port yields", || health_text(&nodes[1]).contains("resp.move_from"))
        .unwrap();
    expect(&mut nodes[0].client(), &[("SET sess:1 ada", "OK")]);
    assert_has(&fail(&nodes[1], "move-in"), &["knows no Redis", "resp.move_from"]);

    let mut interrupted = Process::start(&mut beside(&nodes[0], "move-in")).unwrap();
    interrupted.wait_for_line("waiting for all nodes").unwrap();
    interrupted.kill().unwrap();
    nodes[0].process.wait_for_error(r#"outcome="failed" error="it was interrupted"#).unwrap();
    expect_at(redis.address, &[("KEYS *", "[sess:1]")]);
    assert_eq!(nodes[0].metric(FORWARDING), 1);
    let status = Client::new().get_ok(nodes[1].http, "/status.json");
    let name = status.unwrap().json().unwrap()["name"].as_str().unwrap().to_owned();
    succeed(&nodes[0], &format!("move-in --ignore-node {name}"));
    wait_until("the other port serves", || health(&nodes[1]) == 200).unwrap();
    expect(&mut nodes[1].client(), &[("GET sess:1", "ada")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_move_in_stops_for_an_instance_that_begins_to_use_redis_meanwhile() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    // The move waits for this one after its first look at the clients.
    expect_at(redis.address, &[("HSET replica-node:move id other", "1")]);
    let mover = Process::start(&mut beside(&node, "move-in")).unwrap();
    mover.wait_for_line("waiting for another move").unwrap();
    let mut instance = redis.client().unwrap();
    expect(&mut instance, &[("DEL replica-node:move", "1")]);
    mover.wait_for_error("other clients still use").unwrap();
    assert_eq!(node.metric(FORWARDING), 1);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_command_that_reaches_redis_after_the_move_runs_in_the_cluster() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let mut client = node.client();
    expect(&mut client, &[("SET sess:1 stale", "OK")]);
    // The last step of a move that has not waited for this node.
    expect_at(redis.address, &[("INCR replica-node:phase", "1")]);
    expect(&mut client, &[("APPEND sess:1 ada", "3"), ("GET sess:1", "ada")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_move_that_fails_after_its_plan_leaves_nothing_in_the_nodes() {
    let redis = Redis::start(&[]).unwrap();
    fill(redis.address, "cache:", 1_000, 20_000);
    let node = Node::alone(&[(MOVE_FROM, &redis.url()), ("REPLICA__LIMITS__MEMORY", "16MiB")]);
    let mut client = node.client();
    expect(&mut client, &[("SET sess:1 ada", "OK")]);
    assert_has(&fail(&node, "move-in"), &["do not fit", "limits.memory", "no key has changed"]);
    assert_has(&fail(&node, "move-in --accept-loss"), &["is full", "is removed again"]);
    assert!(node.metric(RECORDS) <= 1);
    succeed(&node, "move-in --match sess:*");
    expect(&mut client, &[("KEYS *", "[sess:1]")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_move_in_removes_the_copies_that_it_does_not_select() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_TO, &redis.url())]);
    let mut client = node.client();
    expect(
        &mut client,
        &[("SET sess:1 ada", "OK"), ("SET sess:2 bob", "OK"), ("SET cache:1 old", "OK")],
    );
    expect(&mut client, &[("SADD sess:set a b", "2"), ("ZADD sess:sorted 1 a 2 b 3 c", "3")]);
    expect(
        &mut client,
        &[("HSET sess:hash user bob cart book", "2"), ("EXPIRE sess:set 600", "1")],
    );
    succeed(&node, "move-back");
    expect(
        &mut client,
        &[("DEL sess:2", "1"), ("HDEL sess:hash cart", "1"), ("PERSIST sess:set", "1")],
    );
    expect(&mut client, &[("SREM sess:set a", "1"), ("SADD sess:set c", "1")]);
    expect(&mut client, &[("ZREM sess:sorted a", "1"), ("ZADD sess:sorted 4 b 5 d", "1")]);
    // The client has used the prefix of the cache.
    let report = succeed(&node, "move-in --match sess:* --accept-loss");
    assert_has(&report, &["moved 4 keys and deleted 2 stale"]);
    expect(&mut client, &[("MGET sess:1 sess:2 cache:1", "[ada nil nil]"), ("TTL sess:set", "-1")]);
    expect(&mut client, &[("SMEMBERS sess:set", "[b c]"), ("HGETALL sess:hash", "[user bob]")]);
    expect(&mut client, &[("ZRANGE sess:sorted 0 -1 WITHSCORES", "[c 3 b 4 d 5]")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn the_verification_finds_writes_that_pass_no_node() {
    for (setting, line) in [(MOVE_FROM, "move-in --ignore-clients"), (MOVE_TO, "move-back")] {
        let redis = Redis::start(&[]).unwrap();
        let node = Node::alone(&[(setting, &redis.url())]);
        fill(node.resp, "sess:", 2_000, 10);
        let write = |_, is_over: IsOver<'_>| {
            let mut instance = RespClient::connect(redis.address).unwrap();
            while !is_over() {
                instance.run("APPEND sess:1 x").unwrap();
                run_for(Duration::from_millis(1));
            }
        };
        let (_, refusal) = in_background(1, write, || fail(&node, line));
        assert_has(
            &refusal,
            &["different on the two sides", "1 string \"sess:*\"", "removed again"],
        );
        assert_eq!(node.metric(FORWARDING), u64::from(setting == MOVE_FROM));
        expect(&mut node.client(), &[("DBSIZE", "2000")]);
    }
}
