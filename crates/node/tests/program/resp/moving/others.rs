//! A move harms no key that another client of the Redis changes.

use std::time::Duration;

use test_support::process;
use test_support::redis::Redis;
use test_support::resp::{Reply, RespClient};
use test_support::wait::{IsOver, in_background, run_for, wait_until};

use super::{FORWARDING, MOVE_FROM, assert_has, beside, expect_at, fail, fill, succeed};
use crate::resp::support::{Node, eval, expect};

/// Leaves only the fingerprints in the ledger, as release 0.3.0 has stored it.
const REMOVE_STAMPS: &str = "local ledger, words = redis.call('GET', KEYS[1]), {}
    for at = 1, #ledger, 32 do words[#words + 1] = ledger:sub(at + 8, at + 15) end
    return redis.call('SET', KEYS[1], table.concat(words))";

/// Two sessions, and another application that stays connected.
struct SharedRedis {
    redis: Redis,
    node: Node,
    shop: RespClient,
}

impl SharedRedis {
    fn start() -> Self {
        let redis = Redis::start(&[]).unwrap();
        let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
        expect(&mut node.client(), &[("SET sess:1 ada EX 3600", "OK"), ("SET sess:2 bob", "OK")]);
        let mut shop = redis.client().unwrap();
        expect(&mut shop, &[("SET orders:next 100", "OK"), ("HSET orders:7 state new", "1")]);
        expect(&mut shop, &[("SET lock:stock token EX 3600", "OK")]);
        Self { redis, node, shop }
    }

    /// Both applications go on after the move in.
    fn work(&mut self) {
        let client = &mut self.node.client();
        expect(client, &[("APPEND sess:1 !", "4"), ("DEL sess:2", "1"), ("SET sess:3 eve", "OK")]);
        expect(&mut self.shop, &[("INCRBY orders:next 57", "157")]);
        expect(&mut self.shop, &[("HSET orders:7 state paid", "0")]);
        expect(&mut self.shop, &[("SET lock:stock token EX 7200", "OK")]);
    }

    #[track_caller]
    fn assert_shop_is_unharmed(&mut self) {
        expect(&mut self.shop, &[("GET orders:next", "157"), ("HGET orders:7 state", "paid")]);
        let ttl = self.shop.run("TTL lock:stock").unwrap();
        assert!(matches!(ttl, Reply::Integer(3_601..)), "the lock lives {ttl} s");
    }

    #[track_caller]
    fn assert_all_is_back(&mut self) {
        self.assert_shop_is_unharmed();
        expect_at(self.redis.address, &[("MGET sess:1 sess:2 sess:3", "[ada! nil eve]")]);
    }
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn beside_another_application_only_the_prefixes_of_the_nodes_move() {
    let mut shared = SharedRedis::start();
    assert_has(&fail(&shared.node, "move-in"), &["other clients still use", "--ignore-clients"]);
    let report = succeed(&shared.node, "move-in --ignore-clients");
    assert_has(&report, &["moved 2 keys", "1 hash \"orders:*\"", "use --match"]);
    shared.work();
    let report = succeed(&shared.node, "move-back --delete-stale");
    assert_has(&report, &["other clients use the Redis", "moved 2 keys and deleted 1 stale"]);
    shared.assert_all_is_back();
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn beside_other_clients_a_node_without_traffic_needs_a_selection() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let mut shop = redis.client().unwrap();
    expect(&mut shop, &[("MSET sess:1 ada orders:next 100", "OK")]);
    let refusal = fail(&node, "move-in --ignore-clients --accept-loss");
    assert_has(&refusal, &["cannot tell which keys belong", "--match"]);
    succeed(&node, "move-in --ignore-clients --accept-loss --match sess:*");
    expect(&mut node.client(), &[("KEYS *", "[sess:1]")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn foreign_keys_that_have_moved_in_keep_their_changes_also_if_the_move_back_fails() {
    let mut shared = SharedRedis::start();
    expect(&mut shared.shop, &[("SET lock:brief token PX 5000", "OK")]);
    succeed(&shared.node, "move-in --ignore-clients --match *");
    expect(&mut shared.shop, &[("SET lock:brief token EX 3600", "OK")]);
    shared.work();
    // A command that names the lock would make its prefix one of the node's.
    let mut client = shared.node.client();
    wait_until("the lock ends in the node", || {
        client.run("KEYS lock:brief").unwrap().to_string() == "[]"
    })
    .unwrap();

    expect(&mut shared.shop, &[("CONFIG SET maxmemory 1", "OK")]);
    assert_has(&fail(&shared.node, "move-back --delete-stale --accept-loss"), &["has run full"]);
    expect(&mut shared.shop, &[("CONFIG SET maxmemory 0", "OK"), ("GET sess:1", "ada!")]);
    shared.assert_shop_is_unharmed();

    // The writes of the failed move do not count as those of another client.
    expect(&mut client, &[("SET sess:1 later", "OK")]);
    succeed(&shared.node, "move-back --delete-stale --dry-run");
    expect(&mut client, &[("SET sess:1 ada!", "OK")]);
    let report = succeed(&shared.node, "move-back --delete-stale");
    assert_has(&report, &["where others change them:\n        1 hash \"orders:*\""]);
    shared.assert_all_is_back();
    expect(&mut shared.shop, &[("GET lock:brief", "token")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn after_a_move_in_of_the_release_before_only_the_prefixes_of_the_nodes_move_back() {
    let mut shared = SharedRedis::start();
    succeed(&shared.node, "move-in --ignore-clients --match *");
    assert_eq!(eval(&mut shared.shop, REMOVE_STAMPS, "1 replica-node:moved:1"), Reply::ok());
    shared.work();
    let refusal = fail(&shared.node, "move-back --delete-stale");
    assert_has(&refusal, &["may belong to another application", "\"orders:*\"", "--accept-loss"]);

    // The watch sees who uses these prefixes.
    let address = shared.redis.address;
    let read = |_, is_over: IsOver<'_>| {
        while !is_over() {
            expect_at(address, &[("GET orders:next", "157"), ("GET lock:stock", "token")]);
            run_for(Duration::from_millis(20));
        }
    };
    in_background(1, read, || succeed(&shared.node, "move-back --delete-stale --watch 2s"));
    shared.assert_all_is_back();
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_key_that_both_sides_have_changed_stops_the_move_back() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let mut client = node.client();
    expect(&mut client, &[("SET saved:1 ada", "OK"), ("SET ended:1 bob", "OK")]);
    succeed(&node, "move-in");
    expect(&mut client, &[("SET saved:1 ours", "OK"), ("DEL ended:1", "1")]);
    expect(&mut client, &[("SET new:1 ours", "OK")]);
    expect_at(redis.address, &[("MSET saved:1 theirs ended:1 theirs new:1 theirs", "OK")]);
    let refusal = fail(&node, "move-back --delete-stale");
    assert_has(&refusal, &["\"saved:*\"", "\"ended:*\"", "\"new:*\"", "delete these keys"]);
    assert_eq!(node.metric(FORWARDING), 0);

    expect_at(redis.address, &[("DEL saved:1", "1")]);
    succeed(&node, "move-back --delete-stale --accept-loss");
    expect_at(redis.address, &[("MGET saved:1 ended:1 new:1", "[ours theirs theirs]")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_write_of_another_client_survives_at_every_moment_of_a_move_back() {
    const KEYS: usize = 1_000;
    let redis = Redis::start(&[]).unwrap();
    fill(redis.address, "sess:", KEYS, 10);
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    expect(&mut node.client(), &[("EXISTS sess:0", "1")]);
    succeed(&node, "move-in");
    let write = |_, is_over: IsOver<'_>| {
        let mut other = redis.client().unwrap();
        let mut written = 0;
        while !is_over() && written < KEYS {
            expect(&mut other, &[(&format!("SET sess:{written} theirs"), "OK")]);
            written += 1;
            run_for(Duration::from_millis(1));
        }
        written
    };
    // Whether the move succeeds depends on the moments of the writes.
    let move_back = || process::output(&mut beside(&node, "move-back --accept-loss")).unwrap();
    let (written, output) = in_background(1, write, move_back);
    println!("{output:?}");
    let mut other = redis.client().unwrap();
    for key in 0..written[0] {
        expect(&mut other, &[(&format!("GET sess:{key}"), "theirs")]);
    }
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_cache_that_was_left_behind_and_a_redis_that_was_tidied_do_not_stop_the_move_back() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let mut client = node.client();
    expect(&mut client, &[("SET sess:1 ada", "OK"), ("SET cache:1 old", "OK")]);
    succeed(&node, "move-in --match sess:* --accept-loss");
    expect(&mut client, &[("SET cache:1 new", "OK")]);
    expect_at(redis.address, &[("DEL sess:1", "1")]);
    succeed(&node, "move-back");
    expect_at(redis.address, &[("MGET sess:1 cache:1", "[ada new]")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_sentinel_is_no_other_client() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let mut sentinel = redis.client().unwrap();
    expect(&mut sentinel, &[("CLIENT SETNAME sentinel-1a2b3c4d-cmd", "OK")]);
    sentinel.run("PUBLISH __sentinel__:hello 1").unwrap();
    assert_has(&succeed(&node, "move-in"), &["no other client"]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn the_key_of_elasticache_never_moves() {
    const NAME: &str = "ElastiCacheMasterReplicationTimestamp";
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    expect(&mut node.client(), &[("SET sess:1 ada", "OK")]);
    expect_at(redis.address, &[(&format!("SET {NAME} 1"), "OK")]);
    assert_has(&succeed(&node, "move-in"), &["moved 1 keys"]);
    expect_at(redis.address, &[(&format!("SET {NAME} 2"), "OK")]);
    // A move in of release 0.3.0 has copied it.
    expect(&mut node.client(), &[(&format!("SET {NAME} 1"), "OK")]);
    assert_has(&succeed(&node, "move-back"), &["moved 1 keys"]);
    expect_at(redis.address, &[(&format!("GET {NAME}"), "2")]);
}

/// Runs `action` while another client of the Redis repeats these commands.
fn beside_client<T>(redis: &Redis, commands: &[&str], action: impl FnOnce() -> T) -> T {
    let repeat = |_, is_over: IsOver<'_>| {
        let mut other = redis.client().unwrap();
        while !is_over() {
            for command in commands {
                other.run(command).unwrap();
            }
            run_for(Duration::from_millis(20));
        }
    };
    in_background(1, repeat, action).1
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_key_that_another_client_of_the_prefix_has_deleted_does_not_return() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    expect(&mut node.client(), &[("SET lock:ours a", "OK")]);
    expect_at(redis.address, &[("SET lock:theirs b", "OK")]);
    succeed(&node, "move-in");
    expect_at(redis.address, &[("DEL lock:theirs", "1")]);
    beside_client(&redis, &["GET lock:other"], || {
        assert_has(&fail(&node, "move-back --watch 1s"), &["1 string \"lock:*\""]);
        succeed(&node, "move-back --watch 1s --accept-loss");
    });
    expect_at(redis.address, &[("MGET lock:ours lock:theirs", "[a nil]")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn the_watch_sees_the_key_of_a_script_and_takes_no_other_argument_for_a_key() {
    const MOVE_IN: &str = "move-in --ignore-clients --watch 1s";
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    expect(&mut node.client(), &[("SET sess:1 ada", "OK")]);
    let refusal = beside_client(&redis, &["EVAL return 1 sess:1"], || fail(&node, MOVE_IN));
    assert_has(&refusal, &["uses \"sess:*\""]);

    // The sessions of ASP.NET have no prefix.
    expect(&mut node.client(), &[("SET k3j4 bob", "OK")]);
    let foreign = ["EVAL return 1 jobs:1", "EVAL return 0 word", "SCAN 0", "PUBLISH news 1"];
    beside_client(&redis, &foreign, || succeed(&node, MOVE_IN));
}
