//! A script that works while the nodes forward it also works after the move in, or stops the move.

use test_support::process::Process;
use test_support::redis::Redis;
use test_support::resp::{Reply, RespClient};

use super::{FORWARDING, MOVE_FROM, assert_has, beside, expect_at, fail, fill, succeed};
use crate::resp::support::{MODES, Node, cluster_commands, eval, expect, load, start_all};

const PUSH: &str = "return redis.call('LPUSH', KEYS[1], 1)";

/// Scripts that Redis runs, each with what the plan names if the port cannot run it.
const SCRIPTS: [(&str, &str); 19] = [
    ("return redis.call('lindex', KEYS[1], 0)", "LINDEX"),
    ("return redis.call('ZREMRANGEBYRANK', KEYS[1], 0, 1)", "ZREMRANGEBYRANK"),
    ("return redis.pcall('ZADD', KEYS[1], 'INCR', 1, 'a')", "ZADD with INCR"),
    ("return redis.call('SELECT', 0)", "SELECT"),
    ("local run = redis.call return run('HSETNX', KEYS[1], 'a', 1)", "HSETNX"),
    ("local name = #KEYS > 0 and 'LLEN' or 'GET' return redis.call(name, KEYS[1])", "LLEN"),
    ("return redis.call(ARGV[1], KEYS[1])", "RPOP"),
    ("return cmsgpack.pack({})", "cmsgpack"),
    ("return cjson.new().encode({})", "cjson.new"),
    ("return cjson.encode(cjson.decode('[1]')[2] or cjson.null)", ""),
    ("local bit = bit return bit.band(1, 3)", "bit"),
    ("redis.setresp(2) return 1", "redis.setresp"),
    ("#!lua\nreturn 1", "a first line with #!"),
    ("return redis.call('HGET', KEYS[1], 'role') -- cmsgpack, redis.call('LPUSH')", ""),
    ("local struct = {bit = 'cmsgpack'} return struct.bit", ""),
    ("return (table.unpack or unpack)({redis.sha1hex(''), redis.call('TIME')})", ""),
    ("redis.replicate_commands() return redis.call('SET', KEYS[1], 'sort', 'PX', 9000)", ""),
    ("if #KEYS == 0 then return misspelled end return redis.status_reply('OK')", ""),
    ("return redis.call(#KEYS > 0 and 'GET' or 'TTL', KEYS[1])", ""),
];

/// Runs a script on a key of its own. One that reads an argument gets the name of a command.
fn run_numbered(client: &mut RespClient, number: usize, script: &str) -> Reply {
    let argument = if script.contains("ARGV") { "rpop" } else { "ada" };
    eval(client, script, &format!("1 key:{number} {argument}"))
}

/// The first characters of the name of a script, as the plan shows them.
fn shown_digest(redis: &mut RespClient, script: &str) -> String {
    let digest = redis.call(["EVAL", "return redis.sha1hex(ARGV[1])", "0", script]).unwrap();
    redis.run("PING").unwrap();
    digest.to_string()[..8].to_owned()
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn the_plan_names_exactly_the_scripts_that_fail_after_the_move() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let mut client = node.client();
    for (number, (script, _)) in SCRIPTS.iter().enumerate() {
        let reply = run_numbered(&mut client, number, script);
        assert!(!reply.is_error(""), "{script}: {reply}");
    }
    assert!(eval(&mut client, "no Lua at all", "0").is_error("ERR"));
    let refusal = fail(&node, "move-in --accept-loss");
    assert_has(&refusal, &["would fail after the move", "--ignore-script", "no key has changed"]);
    assert_eq!(node.metric(FORWARDING), 1);

    let mut line = "move-in".to_owned();
    for (script, need) in SCRIPTS {
        let digest = shown_digest(&mut redis.client().unwrap(), script);
        if need.is_empty() {
            assert!(!refusal.contains(&digest), "{script} in:\n{refusal}");
        } else {
            assert_has(&refusal, &[&format!("{digest} needs {need}\n")]);
            line += &format!(" --ignore-script {digest}");
        }
    }
    assert_has(&succeed(&node, &line), &["ignored scripts"]);
    for (number, (script, need)) in SCRIPTS.iter().enumerate() {
        let reply = run_numbered(&mut client, number, script);
        assert_eq!(reply.is_error(""), !need.is_empty(), "{script}: {reply}");
    }
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn the_plan_names_each_global_of_redis_that_the_port_lacks() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let plain = Node::alone(&[]);
    let list = "local names = {}
        for name, value in pairs(_G) do
            names[#names + 1] = name
            if name == 'redis' or name == 'string' or name == 'table' or name == 'math' then
                for field in pairs(value) do names[#names + 1] = name .. '.' .. field end
            end
        end
        return table.concat(names, ' ')";
    let names = eval(&mut redis.client().unwrap(), list, "0").to_string();
    let mut lacking = Vec::new();
    for name in names.split(' ').filter(|name| !name.starts_with("__")) {
        if eval(&mut plain.client(), &format!("return {name} ~= nil"), "0") != Reply::Integer(1) {
            lacking.push(name);
        }
    }
    lacking.sort_unstable();
    assert!(lacking.contains(&"cmsgpack"), "{names}");
    eval(&mut node.client(), &format!("return #{{{}}}", lacking.join(", ")), "0");
    assert_has(&fail(&node, "move-in"), &[&format!("needs {}\n", lacking.join(", "))]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_script_that_redis_had_cached_before_the_nodes_is_checked_too() {
    let redis = Redis::start(&[]).unwrap();
    let nodes = start_all(&mut cluster_commands(2, MODES[0], &[(MOVE_FROM, &redis.url())]));
    let digest = load(&mut redis.client().unwrap(), PUSH);
    let call = format!("EVALSHA {digest} 1 list");
    let mut client = nodes[1].client();
    expect(&mut client, &[(&format!("SCRIPT EXISTS {digest}"), "[0]"), (&call, "-NOSCRIPT")]);
    // This client does not have the text.
    expect(&mut client, &[(&call, "1")]);
    assert_has(&fail(&nodes[0], "move-in"), &[&digest[..8], "SCRIPT LOAD"]);
    load(&mut client, PUSH);
    assert_has(&fail(&nodes[0], "move-in --dry-run"), &["needs LPUSH\n"]);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_script_that_first_runs_after_the_plan_stops_the_cutover() {
    let redis = Redis::start(&[]).unwrap();
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    fill(redis.address, "sess:", 600, 10);
    let mover = Process::start(&mut beside(&node, "move-in")).unwrap();
    mover.wait_for_line("no other client").unwrap();
    let reply = eval(&mut node.client(), PUSH, "1 list");
    // On a busy machine, the move may end first.
    if reply == Reply::Integer(1) {
        mover.wait_for_error("needs LPUSH").unwrap();
        mover.wait_for_error("the keys have not moved").unwrap();
        expect_at(redis.address, &[("EXISTS replica-node:phase", "0")]);
    } else {
        assert_eq!(node.metric(FORWARDING), 0, "{reply}");
    }
}
