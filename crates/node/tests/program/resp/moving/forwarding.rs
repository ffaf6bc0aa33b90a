//! While Redis has the keys, what works there works through a node.

use test_support::redis::Redis;
use test_support::resp::Reply;
use test_support::wait::wait_until;

use super::{FORWARDING, MOVE_FROM, assert_has, expect_at, fail, fill, health, succeed};
use crate::resp::support::{Node, expect};

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn until_the_move_both_sides_see_the_same_keys_and_messages() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let mut old = redis.client().unwrap();
    let mut new = node.client();
    expect(&mut old, &[("SET sess:1 ada", "OK"), ("SET sess:2 bob", "OK"), ("DEL sess:2", "1")]);
    expect(&mut new, &[("MGET sess:1 sess:2", "[ada nil]"), ("DEL sess:1", "1")]);
    expect(&mut old, &[("GET sess:1", "nil")]);
    expect(
        &mut new,
        &[
            ("SELECT 3", "OK"),
            ("MULTI", "OK"),
            ("HSET h user eve", "QUEUED"),
            ("GET h", "QUEUED"),
            ("SADD s 1", "QUEUED"),
            ("EXEC", "[1 -WRONGTYPE Operation against a key holding the wrong kind of value 1]"),
            ("HGETALL h", "[user eve]"),
            ("LPUSH jobs 1", "-ERR unknown command"),
            ("FLUSHDB", "-ERR FLUSHDB is refused"),
        ],
    );
    assert_eq!(new.run("TYPE h").unwrap(), Reply::Status("hash".to_owned()));
    new.run("HELLO 3").unwrap();
    expect(&mut new, &[("HGETALL h", "{user=eve}"), ("SMEMBERS s", "~[1]"), ("GET x", "nil")]);
    expect(&mut new, &[("ZADD z 1.5 a", "1"), ("ZRANGE z 0 0 WITHSCORES", "[[a 1.5]]")]);
    expect(&mut old, &[("DBSIZE", "0"), ("SELECT 3", "OK"), ("HGET h user", "eve")]);
    assert_eq!(node.metric(FORWARDING), 1);

    expect(&mut new, &[("SUBSCRIBE news", ">[subscribe news 1]")]);
    wait_until("the node listens", || old.run("PUBLISH news old").unwrap() == Reply::Integer(1))
        .unwrap();
    assert_eq!(new.read().unwrap().to_string(), ">[message news old]");
    assert_has(&fail(&node, "move-in"), &["other clients still use", "--ignore-clients"]);
    succeed(&node, "move-in --ignore-clients");
    expect(&mut node.client(), &[("PUBLISH news new", "1")]);
    assert_eq!(new.read().unwrap().to_string(), ">[message news new]");
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn while_redis_is_down_commands_fail_and_no_key_is_called_absent() {
    let mut redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let mut client = node.client();
    expect(&mut client, &[("SET sess:1 ada", "OK")]);
    redis.process.kill().unwrap();
    expect(&mut client, &[("GET sess:1", "-LOADING"), ("DEL sess:1", "-TRYAGAIN")]);
    expect(&mut client, &[("APPEND log x", "-ERR the addition may or may not count")]);
    assert!(!client.run("GET sess:1").unwrap().to_string().contains("remove resp.move_from"));
    let redis = Redis::start_at(redis.address, &[]).unwrap();
    expect_at(redis.address, &[("SET sess:1 bob", "OK")]);
    expect(&mut client, &[("GET sess:1", "bob")]);
    wait_until("the node is healthy", || health(&node) == 200).unwrap();
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_full_redis_serves_reads_and_logouts_and_can_be_left() {
    let redis = Redis::start(&[]).unwrap();
    fill(redis.address, "sess:", 600, 10);
    expect_at(redis.address, &[("CONFIG SET maxmemory 1", "OK"), ("SET sess:new ada", "-OOM")]);
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let mut client = node.client();
    for key in 0..600 {
        expect(&mut client, &[(&format!("GET sess:{key}"), "xxxxxxxxxx")]);
    }
    expect(
        &mut client,
        &[("DEL sess:0", "1"), ("EXPIRE sess:1 600", "1"), ("SET sess:new ada", "-OOM")],
    );
    assert_has(&succeed(&node, "move-in"), &["moved 599 keys"]);
    expect(&mut client, &[("SET sess:new ada", "OK")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn after_a_fail_over_the_next_write_reaches_the_new_primary() {
    let old = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &old.url())]);
    let mut client = node.client();
    expect(&mut client, &[("SET sess:1 ada", "OK")]);
    // The old primary keeps its connections, and its address passes to the new one.
    let mut operator = old.client().unwrap();
    expect(&mut operator, &[("CONFIG SET port 0", "OK")]);
    // A replica that could synchronise would write a file.
    let new = Redis::start_at(old.address, &[]).unwrap();
    expect_at(new.address, &[("ACL SETUSER default -sync -psync", "OK")]);
    let follow = format!("REPLICAOF {} {}", new.address.ip(), new.address.port());
    expect(&mut operator, &[(&follow, "OK")]);
    expect(&mut client, &[("INCR visits", "1"), ("SET sess:2 bob", "OK")]);
    expect_at(new.address, &[("MGET visits sess:2", "[1 bob]")]);
}
