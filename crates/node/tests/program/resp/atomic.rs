//! The same parallel commands go to Redis and to three nodes, and must get the same replies: one row
//! for each command whose reply can decide something.

use std::io::Write as _;
use std::net::SocketAddr;
use std::time::Instant;

use test_support::redis::Redis;
use test_support::resp::{Reply, RespClient, encode};
use test_support::wait::{wait_for, wait_until};

use super::support::{
    MODES, Node, TURN_WAIT, cluster_commands, eval, expect, start_all, writes_missing_an_owner,
};

const CLIENTS: usize = 9;

/// The promise holds while no node is starved, so a race that fails then runs again on a new key.
const ATTEMPTS: usize = 5;

/// What prepares the key, what all clients send at once, and what reads the outcome. `;` separates
/// commands, `@` is the key, `#` is the number of the client, and `_` is a space within an argument.
type Race = (&'static str, &'static str, &'static str);

/// Races that need no more memory.
const DELETIONS: &[Race] = &[
    ("SET @ code", "GETDEL @", "EXISTS @"),
    ("SET @ code", "GETEX @ PXAT 1", "EXISTS @"),
    ("SET @ code", "DEL @", "EXISTS @"),
    ("SET @ code", "UNLINK @ @:absent", "EXISTS @"),
    ("SET @ code", "PEXPIRE @ 0", "EXISTS @"),
    ("HSET @ code 1 other 1", "HDEL @ code", "HKEYS @"),
    ("SADD @ code other", "SREM @ code", "SMEMBERS @"),
    ("ZADD @ 1 job 2 other", "ZREM @ job", "ZCARD @"),
    ("ZADD @ 1 job 2 other", "ZREMRANGEBYSCORE @ 0 1", "ZCARD @"),
    ("SET @ v", "EXPIRE @ 900 NX", "EXISTS @"),
    ("SET @ v EX 900", "EXPIREAT @ 4000000000 GT", "EXPIRETIME @"),
    ("SET @ v", "EXPIREAT @ 4000000000 LT", "EXPIRETIME @"),
    ("SET @ v EX 900", "PERSIST @", "TTL @"),
    ("SET @ code", "MULTI; GET @; DEL @; EXEC", "EXISTS @"),
    ("SET @ code", "EVAL return_redis.call('GETDEL',KEYS[1]) 1 @", "EXISTS @"),
];

const WRITES: &[Race] = &[
    ("DEL @", "SET @ v NX", "GET @"),
    ("DEL @", "SETNX @ v", "GET @"),
    ("DEL @", "SET @ v NX GET", "GET @"),
    ("DEL @", "GETSET @ used", "GET @"),
    ("SET @ new", "SET @ used XX GET", "GET @"),
    ("DEL @", "APPEND @ x", "GET @"),
    ("SET @ v", "RENAME @ @:#", "EXISTS @ @:0 @:1 @:2 @:3 @:4 @:5 @:6 @:7 @:8"),
    ("DEL @", "SET @:# v; RENAMENX @:# @", "GET @"),
    ("DEL @", "SADD @ nonce", "SCARD @"),
    ("DEL @", "ZADD @ NX 1 nonce", "ZCARD @"),
    ("ZADD @ 1 step", "ZADD @ GT CH 2 step", "ZSCORE @ step"),
    ("DEL @", "ZADD @ 1 nonce", "ZCARD @"),
    ("DEL @", "INCR @", "GET @"),
    ("SET @ 100", "INCR @", "GET @"),
    ("DEL @", "INCRBY @ 100", "GET @"),
    ("SET @ 5", "DECR @", "GET @"),
    ("SET @ 50", "DECRBY @ 10", "GET @"),
    ("DEL @", "INCRBYFLOAT @ 0.5", "GET @"),
    ("DEL @", "HINCRBY @ attempts 1", "HGET @ attempts"),
    ("DEL @", "HINCRBYFLOAT @ cost 0.5", "HGET @ cost"),
    ("DEL @", "MULTI; ZREMRANGEBYSCORE @ 0 0; ZCARD @; ZADD @ 1 #; EXPIRE @ 900; EXEC", "ZCARD @"),
    ("DEL @", "MULTI; INCR @; EXPIRE @ 900 NX; EXEC", "GET @"),
    ("DEL @", "MULTI; INCR @; TTL @; EXPIREAT @ 4000000000 XX; EXEC", "TTL @"),
    ("DEL @", "MULTI; HSET @ # v; HLEN @; EXEC", "HLEN @"),
    ("DEL @", "MULTI; GET @; EVAL return_redis.call('INCR',KEYS[1]) 1 @; EXEC", "GET @"),
    // Their first keys differ.
    (
        "DEL @",
        "EVAL local_n=(redis.call('GET',KEYS[2])or_0)+1_redis.call('SET',KEYS[2],n)_return_n 2 @:# @",
        "GET @",
    ),
    // Each node must draw other numbers.
    ("DEL @", "EVAL return_redis.call('ZADD',KEYS[1],1,math.random()) 1 @", "ZCARD @"),
];

/// Sends the commands of one client, and returns their number.
fn send(client: &mut RespClient, commands: &str, key: &str, number: usize) -> usize {
    let commands = commands.replace('@', key).replace('#', &number.to_string());
    let mut pipeline = Vec::new();
    for command in commands.split("; ") {
        pipeline.push(encode(command.split(' ').map(|word| word.replace('_', " "))));
    }
    client.stream().write_all(&pipeline.concat()).unwrap();
    pipeline.len()
}

/// The reply to the last of so many commands.
fn last_reply(client: &mut RespClient, commands: usize) -> String {
    (0..commands).map(|_| client.read().unwrap()).last().unwrap().to_string()
}

fn connect(ports: &[SocketAddr]) -> Vec<RespClient> {
    ports.iter().cycle().take(CLIENTS).map(|port| RespClient::connect(*port).unwrap()).collect()
}

fn prepare(client: &mut RespClient, (preparation, ..): Race, key: &str) {
    let commands = send(client, preparation, key, 0);
    let reply = last_reply(client, commands);
    assert!(!reply.starts_with('-'), "{preparation}: {reply}");
}

/// The sorted replies of all clients, and then the outcome.
fn run(clients: &mut [RespClient], (_, commands, probe): Race, key: &str) -> Vec<String> {
    let mut count = 0;
    for (number, client) in clients.iter_mut().enumerate() {
        count = send(client, commands, key, number);
    }
    let mut replies: Vec<String> = clients.iter_mut().map(|it| last_reply(it, count)).collect();
    replies.sort();
    let count = send(&mut clients[0], probe, key, 0);
    replies.push(last_reply(&mut clients[0], count));
    replies
}

/// Runs each race `rounds` times on the nodes, after `between` has run between the preparations and
/// the races. Returns the races whose replies differ from those of Redis.
fn differences(
    nodes: &[Node],
    races: &[Race],
    rounds: usize,
    between: impl FnOnce(&mut RespClient),
) -> Vec<String> {
    let redis = Redis::start(&[]).unwrap();
    let mut of_redis = connect(&[redis.address]);
    let mut of_nodes = connect(&nodes.iter().map(|node| node.resp).collect::<Vec<_>>());
    let runs: Vec<Race> = races.repeat(rounds);
    for (number, race) in runs.iter().enumerate() {
        prepare(&mut of_redis[0], *race, &format!("race{number}"));
        for attempt in 0..ATTEMPTS {
            prepare(&mut of_nodes[0], *race, &format!("race{number}.{attempt}"));
        }
    }
    between(&mut of_nodes[0]);
    let mut differences = Vec::new();
    for (number, race) in runs.iter().enumerate() {
        let expected = run(&mut of_redis, *race, &format!("race{number}"));
        let mut replies = Vec::new();
        for attempt in 0..ATTEMPTS {
            let missed = writes_missing_an_owner(nodes);
            let began = Instant::now();
            replies = run(&mut of_nodes, *race, &format!("race{number}.{attempt}"));
            let was_starved =
                began.elapsed() > TURN_WAIT || writes_missing_an_owner(nodes) > missed;
            if replies == expected || !was_starved {
                break;
            }
            println!("a node was starved during {}: {replies:?}", race.1);
        }
        if replies != expected {
            differences.push(format!("{}: {replies:?}, not {expected:?}", race.1));
        }
    }
    differences
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn parallel_commands_get_the_replies_that_redis_gives() {
    for mode in MODES {
        let nodes = start_all(&mut cluster_commands(3, mode, &[("REPLICA__RESP__WAIT_MAX", "1m")]));
        let differences = differences(&nodes, &[DELETIONS, WRITES].concat(), 2, |_| {});
        assert!(differences.is_empty(), "{mode}: {differences:#?}");
    }
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn transactions_exclude_each_other_also_while_a_redis_has_the_keys() {
    let redis = Redis::start(&[]).unwrap();
    let url = redis.url();
    let variables = [("REPLICA__RESP__WAIT_MAX", "1m"), ("REPLICA__RESP__MOVE_FROM", &url)];
    let nodes = start_all(&mut cluster_commands(2, MODES[0], &variables));
    let races = [
        ("SET @ code", "MULTI; GET @; DEL @; EXEC", "EXISTS @"),
        ("DEL @", "MULTI; ZCARD @; ZADD @ 1 #; EXPIRE @ 900; EXEC", "ZCARD @"),
    ];
    let differences = differences(&nodes, &races, 2, |_| {});
    assert!(differences.is_empty(), "{differences:#?}");
}

/// Writes ever smaller values, until many in a row get `OOM`.
fn fill_memory(client: &mut RespClient) {
    let mut number = 0;
    for bytes in [100_000, 4_000, 0] {
        let value = "x".repeat(bytes);
        let mut refused_in_a_row = 0;
        while refused_in_a_row < 100 {
            number += 1;
            let reply = client.call(["SET", &format!("filler:{number}"), &value]).unwrap();
            refused_in_a_row = if reply.is_error("OOM") { refused_in_a_row + 1 } else { 0 };
        }
    }
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn parallel_deletions_and_expiries_get_these_replies_also_while_memory_is_full() {
    let variables = [("REPLICA__RESP__WAIT_MAX", "1m"), ("REPLICA__LIMITS__MEMORY", "16MiB")];
    let nodes = start_all(&mut cluster_commands(3, MODES[0], &variables));
    let differences = differences(&nodes, DELETIONS, 1, fill_memory);
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn a_script_that_the_port_cuts_short_leaves_no_new_key_without_an_expiry() {
    let node = Node::alone(&[("REPLICA__LIMITS__MEMORY", "16MiB")]);
    let client = &mut node.client();
    expect(client, &[("SET total 0", "OK")]);
    for (failure, error) in [
        ("redis.call('SET', 'large', ('x'):rep(1.2e6))", "OOM"),
        ("redis.call('SET', 'large', ('x'):rep(2e6))", "ERR the value is too large"),
        ("redis.call('LPUSH', 'list', 1)", "ERR unknown command"),
        ("while true do redis.call('TIME') end", "ERR the script was stopped"),
    ] {
        let script = format!(
            "redis.call('INCR', KEYS[1]) redis.call('INCR', 'total') {failure}
            redis.call('EXPIRE', KEYS[1], 900)"
        );
        let reply = eval(client, &script, "1 attempts");
        assert!(reply.is_error(error), "{failure}: {reply}");
        // Only the end of a script shows that memory is full. Its other keys are then stored whole.
        assert_ne!(client.run("TTL attempts").unwrap(), Reply::Integer(-1), "{failure}");
        let count = if error == "OOM" { "1" } else { "0" };
        expect(client, &[("DEL attempts", count), ("TTL total", "-1")]);
    }
    // Redis keeps the writes of a script that fails by its own fault.
    assert!(
        eval(client, "redis.call('INCR', KEYS[1]) error('mine')", "1 attempts").is_error("ERR")
    );
    expect(client, &[("TTL attempts", "-1"), ("GET total", "1")]);
}

#[test]
fn a_transaction_whose_set_is_refused_leaves_no_counter_without_an_expiry() {
    let node = Node::alone(&[("REPLICA__LIMITS__MEMORY", "16MiB")]);
    let client = &mut node.client();
    let value = "0".repeat(1_200_000);
    for (key, options) in [("first", "NX EXAT"), ("second", "EXAT")] {
        let commands = format!("MULTI; SET @ {value} {options} 4000000000; INCR @; EXEC");
        let count = send(client, &commands, key, 0);
        let reply = last_reply(client, count);
        assert!(reply.starts_with("[-OOM"), "{reply}");
        expect(client, &[(&format!("EXPIRETIME {key}"), "-2")]);
    }
}

#[test]
fn without_its_turn_a_command_or_transaction_runs_only_if_it_deletes() {
    // Others see at once only the `SETNX` of a key that the script has not declared.
    const HOLD: &str = "redis.call('SETNX', 'holding', 1)
        local digits = ('1'):rep(2e6)
        for _ = 1, 900 do
            if redis.call('EXISTS', 'done') == 1 then return 1 end
            tonumber(digits)
        end";
    let node = Node::alone(&[("REPLICA__RESP__WAIT_MAX", "100ms")]);
    let [mut holder, mut client] = [(); 2].map(|()| node.client());
    // Only the script's reply 1 shows that it has had the turns all the time.
    let attempt = || {
        client.run("DEL holding done").unwrap();
        expect(&mut client, &[("SET code 1", "OK"), ("SET window 1", "OK"), ("SET other 1", "OK")]);
        holder.send(["EVAL", HOLD, "3", "code", "window", "other"]).unwrap();
        let has_begun = (0..100).any(|_| client.run("GET holding").unwrap() != Reply::Null);
        let replies = [
            "MULTI; GET window; SET window 2; EXEC",
            "MULTI; GET code; DEL code; EXEC",
            "GET window",
            "INCR window",
            "DEL other",
            "SET done 1",
        ]
        .map(|commands| {
            let count = send(&mut client, commands, "", 0);
            last_reply(&mut client, count)
        });
        (holder.read().unwrap() == Reply::Integer(1) && has_begun).then_some(replies)
    };
    let replies = wait_for("the script outlasts the commands", attempt).unwrap();
    assert_eq!(replies[0].matches("-LOADING the key is busy").count(), 2, "{replies:?}");
    assert!(replies[1].starts_with("[-LOADING") && replies[1].contains("-TRYAGAIN"), "{replies:?}");
    assert_eq!(replies[2], "1");
    assert!(replies[3].starts_with("-LOADING the key is busy"), "{replies:?}");
    assert!(replies[4].starts_with("-TRYAGAIN"), "{replies:?}");
    expect(&mut client, &[("MGET code window other", "[nil 1 nil]")]);
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn a_crash_in_a_script_leaves_no_key_without_an_expiry() {
    const SLOW: &str = "redis.call('INCR', KEYS[1]) redis.call('SETNX', KEYS[2], 1)
        redis.call('SETNX', 'begun', 1) for _ = 1, 990 do redis.call('INCR', 'steps') end
        for _, key in ipairs(KEYS) do redis.call('EXPIRE', key, 900) end";
    let mut nodes = start_all(&mut cluster_commands(2, MODES[0], &[]));
    let [mut doomed, mut survivor] = [0, 1].map(|node| nodes[node].client());
    doomed.send(["EVAL", SLOW, "2", "attempts", "lock"]).unwrap();
    wait_until("it has begun", || survivor.run("GET begun").unwrap() != Reply::Null).unwrap();
    nodes[0].process.kill().unwrap();
    for name in ["attempts", "lock"] {
        let reply = survivor.run(&format!("TTL {name}")).unwrap();
        assert_ne!(reply, Reply::Integer(-1), "{name} has no expiry");
    }
}

/// The replies of a transaction wait until its writes are stored, and must not hold up its commands.
#[test]
fn a_transaction_ends_although_it_overflows_the_pipeline_or_has_commands_that_run_alone() {
    let node = Node::alone(&[("REPLICA__RESP__FLUSHDB", "false")]);
    let client = &mut node.client();
    client.call(["SET", "large", &"x".repeat(1 << 20)]).unwrap();
    let deletions = "DEL a; DEL b; DEL c; DEL d; DEL e; DEL f; DEL g; DEL h";
    for (number, between) in [
        "PING; SELECT 0; MGET a b; PUBLISH news 1; DBSIZE; INFO".to_owned(),
        format!("FLUSHDB; {deletions}"),
        ["GET @"; 3_000].join("; "),
        ["GET large"; 20].join("; "),
    ]
    .iter()
    .enumerate()
    {
        let key = format!("count:{number}");
        let count = send(client, &format!("MULTI; INCR @; {between}; INCR @; EXEC"), &key, 0);
        let reply = last_reply(client, count);
        assert!(reply.starts_with("[1 ") && reply.ends_with(" 2]"), "case {number}");
        expect(client, &[(&format!("GET {key}"), "2")]);
    }
}
