//! What Lua scripts can do. `sandbox` has what they cannot, and `limiters` has them on several nodes.

use std::io::Write as _;

use test_support::redis::Redis;
use test_support::resp::{Reply, RespClient, encode};
use test_support::wait::{wait_for, wait_until};

use super::support::{MODES, Node, UNLOCK, cluster_commands, eval, expect, load, start_all};

/// Scripts with their replies, for the keys `a` and `b` and the arguments `7` and `x`. An error need
/// only begin like this.
const EXAMPLES: &[(&str, &str)] = &[
    ("return {KEYS[1], KEYS[2], ARGV[1], #ARGV}", "[a b 7 2]"),
    ("return {1, 2.9, -2.9, true, false, {'x'}, nil, 'unseen'}", "[1 2 -2 1 nil [x]]"),
    ("return", "nil"),
    ("return redis.status_reply('FINE')", "FINE"),
    ("return redis.error_reply('MINE no luck')", "-MINE no luck"),
    ("return redis.error_reply('boom').err", "ERR boom"),
    ("return redis.error_reply('-MINE no luck').err", "MINE no luck"),
    (
        "return {{double = 1.5}, {double = 2}, {map = {f = 'v'}}, {set = {m = true}}}",
        "[1.5 2 [f v] [m]]",
    ),
    ("return {{big_number = '12'}, {verbatim_string = {format = 'txt', string = 'a'}}}", "[12 a]"),
    (
        "return {math.random() < 1, math.random(1), math.random(7, 7), math.random(-2.5, -2)}",
        "[1 1 7 -2]",
    ),
    ("return math.random(0)", "-ERR"),
    (
        "math.randomseed(ARGV[1]) local first = math.random() \
         math.randomseed(7) return first == math.random() and first ~= math.random()",
        "1",
    ),
    ("return redis.call('GET', 'absent') == false", "1"),
    ("return redis.call('SET', KEYS[1], ARGV[1] * 1e12)", "OK"),
    (
        "return {redis.call('GET', KEYS[1]), redis.call('TYPE', KEYS[1]).ok}",
        "[7000000000000 string]",
    ),
    ("redis.call('SET', KEYS[1], 0.1) return redis.call('GET', KEYS[1])", "0.10000000000000001"),
    (
        "redis.call('ZADD', KEYS[2], 1.5, 'm') return redis.call('ZRANGE', KEYS[2], 0, 0, 'WITHSCORES')",
        "[m 1.5]",
    ),
    ("redis.call('HSET', 'h', 'f', 'v') return redis.call('HGETALL', 'h')", "[f v]"),
    ("return redis.call('MGET', KEYS[1], 'absent')[2] == false", "1"),
    (
        "return {redis.call('MGET', KEYS[1]), redis.call('MGET', 'h')}",
        "[[0.10000000000000001] [nil]]",
    ),
    ("redis.call('HGET', KEYS[1], 'f') return 1", "-WRONGTYPE"),
    ("return redis.pcall('HGET', KEYS[1], 'f').err:sub(1, 9)", "WRONGTYPE"),
    ("return select(2, pcall(redis.call, 'HGET', KEYS[1], 'f')):sub(1, 9)", "WRONGTYPE"),
    ("return {xpcall(function() error('x', 0) end, string.upper)}", "[nil X]"),
    ("return redis.call('GET', {})", "-ERR"),
    ("return redis.call()", "-ERR"),
    ("return redis.call('MULTI')", "-ERR This Redis command is not allowed from script"),
    ("return redis.call('EVAL', 'return 1', 0)", "-ERR This Redis command is not allowed"),
    ("error('on purpose')", "-ERR"),
    ("return (", "-ERR"),
    ("undeclared = 1", "-ERR"),
    ("return undeclared", "-ERR"),
    ("redis.log(redis.LOG_DEBUG, 'x') return redis.replicate_commands()", "1"),
    ("return redis.sha1hex('abc')", "a9993e364706816aba3e25717850c26c9cd0d89d"),
    ("return redis.call('TIME')[1] + 0 > 1.7e9", "1"),
    ("return {('12:ab'):match('^(%d+):(%a+)$')}", "[12 ab]"),
    ("return {('a.b'):find('.', 1, true), ('a.b'):gsub('%.', '-')}", "[2 a-b 1]"),
    (
        "local t = {} for word in ('c,a,b'):gmatch('[^,]+') do table.insert(t, word) end \
         table.sort(t) table.insert(t, 1, table.remove(t)) return {('-'):rep(2), unpack(t, 1, 2)}",
        "[-- c a]",
    ),
    ("return #(('a'):rep(1000) .. ':b:c'):match('([^:]+):([^:]+):([^:]+)')", "1000"),
    ("return #(' a' .. (' '):rep(1000) .. 'b '):match('^%s*(.-)%s*$')", "1002"),
    ("for found in ('a^b'):gmatch('^b') do return found end", "^b"),
    // A new key has no expiry, during its script and afterwards.
    (
        "redis.call('INCR', 'new') return {redis.call('TTL', 'new'), redis.call('PERSIST', 'new')}",
        "[-1 0]",
    ),
    ("return redis.call('TTL', 'new')", "-1"),
    // No key expires during a script.
    (
        "local function now() local time = redis.call('TIME') return time[1] * 1e3 + time[2] / 1e3 end \
         redis.call('SET', 'brief', 1, 'PX', 1) local began = now() \
         while now() < began + 5 do for _ = 1, 4000 do end end \
         return redis.call('INCR', 'brief')",
        "2",
    ),
];

fn check_examples(client: &mut RespClient) {
    for (script, expected) in EXAMPLES {
        let reply = eval(client, script, "2 a b 7 x").to_string();
        let is_that_error = expected.starts_with('-') && reply.starts_with(expected);
        assert!(reply == *expected || is_that_error, "{script}: {reply:?}, not {expected:?}");
    }
}

#[test]
fn scripts_convert_values_and_errors() {
    let node = Node::alone(&[]);
    check_examples(&mut node.client());
    expect(&mut node.client(), &[("SELECT 1", "OK"), ("EVAL return(redis.call('DBSIZE')) 0", "0")]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn redis_gives_the_same_replies_to_these_scripts() {
    check_examples(&mut Redis::start(&[]).unwrap().client().unwrap());
}

#[test]
fn the_seed_of_a_script_does_not_decide_the_numbers_of_the_next_one() {
    let node = Node::alone(&[]);
    let client = &mut node.client();
    let numbers = [(); 2].map(|()| {
        eval(client, "math.randomseed(7)", "0");
        eval(client, "return tostring(math.random())", "0")
    });
    assert_ne!(numbers[0], numbers[1]);
}

#[test]
fn a_script_is_known_by_its_digest_after_its_first_use() {
    const DIGEST: &str = "63143b6f8007b98c53ca2149822777b3566f9241";
    let node = Node::alone(&[]);
    let [call, exists] = [format!("EVALSHA {DIGEST} 0"), format!("SCRIPT EXISTS {DIGEST} other")];
    let unknown = "-NOSCRIPT No matching script. Please use EVAL.";
    expect(
        &mut node.client(),
        &[
            (&call, unknown),
            ("EVAL return 0", "nil"),
            (&call, "nil"),
            ("SCRIPT LOAD return", DIGEST),
            (&exists, "[1 0]"),
            ("SCRIPT FLUSH", "OK"),
            (&call, unknown),
        ],
    );
    assert_eq!(node.metric("replica_resp_refusals_total"), 0);
    expect(&mut node.client(), &[("SCRIPT LOAD return(", "-ERR Error running script")]);
}

/// So does a node that has restarted. Some clients load their scripts only once.
#[test]
fn a_node_knows_the_scripts_that_were_loaded_on_another() {
    let nodes =
        start_all(&mut cluster_commands(2, MODES[0], &[("REPLICA__RESP__KEY_BYTES_MAX", "16KiB")]));
    let [mut first, mut second] = [0, 1].map(|node| nodes[node].client());
    // Together they exceed what the cluster stores.
    for number in 0..20 {
        let digest = load(&mut first, &format!("return {number} -- {}", "x".repeat(2_000)));
        let run = || second.run(&format!("EVALSHA {digest} 0")).unwrap() == Reply::Integer(number);
        wait_until("the other node runs it", run).unwrap();
    }
    expect(&mut first, &[("DBSIZE", "0")]);
}

#[test]
fn only_the_holder_of_a_lock_releases_it() {
    let node = Node::alone(&[]);
    let client = &mut node.client();
    expect(client, &[("SET lock ada NX PX 900000", "OK")]);
    let replies =
        ["bob", "ada", "ada"].map(|token| eval(client, UNLOCK, &format!("1 lock {token}")));
    assert_eq!(replies, [0, 1, 0].map(Reply::Integer));
}

/// Only the key of a script that has not declared it can change meanwhile.
#[test]
fn a_lock_that_changes_hands_during_its_release_stays() {
    const SLOW_UNLOCK: &str = "redis.call('GET', 'lock')
        redis.call('SETNX', 'checked', 1)
        for _ = 1, 900 do
            if redis.call('EXISTS', 'lock:taken') == 1 then
                return redis.call(unpack(ARGV))
            end
            for _ = 1, 4000 do end
        end";
    let node = Node::alone(&[]);
    let [mut holder, mut next] = [(); 2].map(|()| node.client());
    for change in [&["DEL", "lock"][..], &["PEXPIRE", "lock", "1"]] {
        // The script answers null if it has given up before the lock changed hands.
        let race = || {
            expect(&mut next, &[("SET lock ada", "OK")]);
            next.run("DEL lock:taken checked").unwrap();
            holder.send(["EVAL", SLOW_UNLOCK, "0"].iter().chain(change)).unwrap();
            wait_until("the check", || next.run("GET checked").unwrap() != Reply::Null).unwrap();
            expect(&mut next, &[("PEXPIRE lock 1", "1")]);
            let is_taken = || next.run("SET lock bob NX").unwrap() == Reply::ok();
            wait_until("the lock has expired", is_taken).unwrap();
            expect(&mut next, &[("SET lock:taken 1", "OK")]);
            Some(holder.read().unwrap()).filter(|reply| *reply != Reply::Null)
        };
        // The script has changed the lock that it had checked.
        assert_eq!(wait_for("the lock changes hands in time", race).unwrap(), Reply::Integer(1));
        expect(&mut next, &[("GET lock", "bob"), ("TTL lock", "-1")]);
    }
}

/// The throttler of NestJS has two keys, and shares its connection with all requests.
#[test]
fn a_script_with_a_few_keys_delays_only_the_commands_for_those_keys() {
    const WATCH: &str = "for _ = 1, 900 do
            if redis.call('EXISTS', 'other') == 1 then return redis.call('INCR', KEYS[#KEYS]) end
        end
        return 0";
    let node = Node::alone(&[]);
    let client = &mut node.client();
    for (count, expected) in [(2, "1 OK 1"), (16, "1 OK 1"), (17, "0 OK nil")] {
        let mut script = vec!["EVAL".to_owned(), WATCH.to_owned(), count.to_string()];
        // A key may be named twice.
        script.extend((0..count).map(|number| format!("k{}", number % 9)));
        let last = &script[script.len() - 1];
        let pipeline = [encode(&script), encode(["SET", "other", "1"]), encode(["GETDEL", last])];
        client.stream().write_all(&pipeline.concat()).unwrap();
        let replies = [(); 3].map(|()| client.read().unwrap().to_string());
        assert_eq!(replies.join(" "), expected, "{count} keys");
        expect(client, &[("DEL other", "1")]);
    }
}

#[test]
fn a_setting_turns_scripts_off() {
    let node = Node::alone(&[("REPLICA__RESP__SCRIPTS", "false")]);
    for line in ["EVAL return 0", "EVAL return 1 k", "EVALSHA 00 0", "SCRIPT LOAD return"] {
        expect(&mut node.client(), &[(line, "-ERR scripts are turned off")]);
    }
    node.process.wait_for_error("see resp.scripts").unwrap();
}
