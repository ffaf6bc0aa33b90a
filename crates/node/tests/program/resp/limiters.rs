//! Scripts with the same keys on several nodes. These do what the scripts of libraries do that
//! neither Debian nor PyPI has; `cargo x applications` runs the others.

use std::net::SocketAddr;

use test_support::ports::free_tcp_ports;
use test_support::process::Process;
use test_support::redis::Redis;
use test_support::resp::{Reply, RespClient};
use test_support::wait::{wait_for, wait_until};

use super::support::{MODES, cluster_commands, eval, expect, start_all, writes_missing_an_owner};

/// Reads, decides and writes, so two of them at once would both pass.
const READ_THEN_WRITE: &str = "local used = tonumber(redis.call('GET', KEYS[1]) or 0)
    if used >= 5 then return 0 end
    redis.call('SET', KEYS[1], used + 1, 'EX', 900)
    return 1";

/// Each script takes two keys, and answers 1 for the first five attempts.
const LIMITERS: [(&str, &str); 7] = [
    ("Bucket4j, which swaps a string if it is unchanged", READ_THEN_WRITE),
    (
        "rate-limit-redis for Express",
        "if redis.call('PTTL', KEYS[1]) > 0 then
            return redis.call('INCR', KEYS[1]) <= 5 and 1 or 0
        end
        redis.call('SET', KEYS[1], 1, 'PX', 900000)
        return 1",
    ),
    (
        "rate-limiter-flexible",
        "redis.call('set', KEYS[1], 0, 'EX', 900, 'NX')
        local points = redis.call('incrby', KEYS[1], 1)
        return points <= 5 and redis.call('pttl', KEYS[1]) > 0 and 1 or 0",
    ),
    (
        "the throttler of NestJS, with a second key that blocks",
        "local hits = redis.call('INCR', KEYS[1])
        if redis.call('PTTL', KEYS[1]) < 1 then redis.call('PEXPIRE', KEYS[1], 900000) end
        if redis.call('GET', KEYS[2]) then return 0 end
        if hits <= 5 then return 1 end
        redis.call('SET', KEYS[2], 1, 'PX', 900000)
        return 0",
    ),
    (
        "the token bucket of Spring Cloud Gateway",
        "redis.replicate_commands()
        local now = redis.call('TIME')[1]
        local idle = math.max(0, now - (tonumber(redis.call('get', KEYS[2])) or now))
        local tokens = math.min(5, (tonumber(redis.call('get', KEYS[1])) or 5) + idle / 900)
        local taken = tokens >= 1 and 1 or 0
        redis.call('setex', KEYS[1], 900, tokens - taken)
        redis.call('setex', KEYS[2], 900, now)
        return taken",
    ),
    (
        "the sliding window of RedisRateLimiting for ASP.NET",
        "local now = redis.call('TIME')[1]
        redis.call('zremrangebyscore', KEYS[1], '-inf', now - 900)
        local count = redis.call('zcard', KEYS[1])
        if count < 5 then redis.call('zadd', KEYS[1], now, 'request' .. count) end
        redis.call('expireat', KEYS[1], now + 901)
        return count < 5 and 1 or 0",
    ),
    (
        "a counter whose expiry is set as Redisson sets each one",
        "local count = redis.call('hincrby', KEYS[1], 'count', 1)
        local found = 0
        for _, key in ipairs(KEYS) do found = found + redis.call('pexpire', key, 900000, 'NX') end
        return count <= 5 and found == (count == 1 and 1 or 0) and 1 or 0",
    ),
];

/// Sends 21 attempts before it reads a reply, and returns how many have passed.
fn attempt_at_once(ports: &[SocketAddr], script: &str, key: &str) -> usize {
    let ports = ports.iter().cycle().take(21);
    let mut clients: Vec<_> = ports.map(|port| RespClient::connect(*port).unwrap()).collect();
    for client in &mut clients {
        client.send(["EVAL", script, "2", key, &format!("{key}:second")]).unwrap();
    }
    let mut passed = 0;
    for client in &mut clients {
        let reply = client.read().unwrap();
        assert!(matches!(reply, Reply::Integer(0 | 1)), "{key}: {reply}");
        passed += usize::from(reply == Reply::Integer(1));
    }
    passed
}

fn check_limiters(mode: &str, rounds: usize) {
    let nodes = start_all(&mut cluster_commands(3, mode, &[("REPLICA__RESP__WAIT_MAX", "1m")]));
    let ports: Vec<_> = nodes.iter().map(|node| node.resp).collect();
    let mut missed = 0;
    for round in 0..rounds {
        for (name, script) in LIMITERS {
            let passed = attempt_at_once(&ports, script, &format!("{name} {round}"));
            // The promise holds while no node is starved for 250 ms.
            let before = std::mem::replace(&mut missed, writes_missing_an_owner(&nodes));
            assert!(passed == 5 || missed > before, "{mode}, {name}: {passed} have passed");
        }
    }
    println!("{mode}: {missed} writes have missed an owner");
}

#[test]
fn a_limit_of_five_lets_five_pass() {
    check_limiters(MODES[0], 1);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_limit_of_five_lets_five_pass_in_both_modes_as_on_redis() {
    let redis = Redis::start(&[]).unwrap();
    for (name, script) in LIMITERS {
        assert_eq!(attempt_at_once(&[redis.address], script, name), 5, "{name}");
    }
    for mode in MODES {
        check_limiters(mode, 5);
    }
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn the_turn_of_a_crashed_node_passes_on_and_its_script_is_not_repeated() {
    const SLOW: &str = "redis.call('INCR', KEYS[1])
        for _ = 1, 990 do redis.call('INCR', 'steps') end
        redis.call('SET', 'finished', 1)";
    let mut nodes = start_all(&mut cluster_commands(3, MODES[0], &[]));
    let mut doomed = nodes[0].client();
    let mut survivor = nodes[1].client();
    expect(&mut survivor, &[("SET attempts 0", "OK")]);
    doomed.send(["EVAL", SLOW, "1", "attempts"]).unwrap();
    wait_until("it has begun", || survivor.run("GET steps").unwrap() != Reply::Null).unwrap();
    nodes[0].process.kill().unwrap();
    let attempt = || {
        let reply = eval(&mut survivor, "return redis.call('INCR', KEYS[1])", "1 attempts");
        Some(reply).filter(|reply| !reply.is_error("LOADING"))
    };
    assert_eq!(wait_for("the turn passes on", attempt).unwrap(), Reply::Integer(2));
}

/// Clients repeat a command after `LOADING`, so only a script that has written nothing may get it.
#[test]
fn a_script_that_cannot_begin_gets_loading() {
    let mut commands = cluster_commands(2, MODES[0], &[("REPLICA__RESP__WAIT_MAX", "100ms")]);
    let address = free_tcp_ports(1).unwrap()[0];
    let lonely = commands[0].env("REPLICA__RESP__LISTEN", address.to_string());
    let _lonely = Process::start(lonely).unwrap();
    let client = &mut wait_for("it listens", || RespClient::connect(address).ok()).unwrap();
    for keys in ["1 k", "0"] {
        let reply = eval(client, "redis.pcall('INCR', 'k') return 1", keys);
        assert!(reply.is_error("LOADING"), "{reply}");
    }
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn a_script_whose_write_is_in_doubt_gets_an_error_that_no_client_repeats() {
    let variables =
        [("REPLICA__REPLICATION__ACK_REQUIRED", "true"), ("REPLICA__REPLICATION__ACK", "all")];
    let mut nodes = start_all(&mut cluster_commands(2, MODES[0], &variables));
    let client = &mut nodes[0].client();
    nodes[1].process.kill().unwrap();
    let reply = eval(client, "redis.pcall('SET', 'k', 1) return 1", "0");
    assert!(reply.is_error("ERR a node did not answer during the script"), "{reply}");
}
