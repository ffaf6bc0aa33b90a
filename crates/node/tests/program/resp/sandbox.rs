//! A script reaches nothing but keys, and cannot hold up its node.

use std::time::{Duration, Instant};

use test_support::process::Signal;
use test_support::resp::Reply;
use test_support::wait::{run_for, wait_until};

use super::support::{Node, eval, expect, has_timed_out};

/// Each script must get an error that contains the words. The next one must work.
fn assert_refused(scripts: &[(&str, &str)]) {
    let node = Node::alone(&[]);
    let client = &mut node.client();
    for (script, words) in scripts {
        let reply = eval(client, script, "1 k");
        assert!(reply.is_error("ERR") && reply.to_string().contains(words), "{script}: {reply}");
        assert_eq!(eval(client, "return #('x'):rep(2e6)", "1 k"), Reply::Integer(2_000_000));
    }
}

#[test]
fn a_script_has_no_file_process_network_or_bytecode() {
    let names = "io os package require module dofile loadfile load loadstring debug print coroutine \
        getfenv setfenv newproxy collectgarbage _G";
    let uses: Vec<String> = names.split(' ').map(|name| format!("return {name}")).collect();
    let mut scripts: Vec<_> = uses.iter().map(|it| (it.as_str(), "nonexistent global")).collect();
    scripts.extend([
        ("return string.dump(type)", "a nil value"),
        ("return ('').dump(type)", "a nil value"),
        ("\x1bLuaQ\0\x01\x04\x08\x04\x08\0", "binary chunk"),
    ]);
    assert_refused(&scripts);
}

#[test]
fn a_script_leaves_nothing_behind_for_the_next_one() {
    let node = Node::alone(&[]);
    let client = &mut node.client();
    let change = "local has_seen = redis.mark or string.mark
        redis.mark, string.mark, string.upper, redis.pcall = 1, 1, nil, nil
        return has_seen";
    for _ in 0..2 {
        assert_eq!(eval(client, change, "0"), Reply::Null);
    }
    let look = "return {('a'):upper(), string.upper('b'), redis.pcall('DBSIZE'), getmetatable('')}";
    assert_eq!(eval(client, look, "0").to_string(), "[A B 0 nil]");
}

#[test]
fn an_endless_script_is_stopped_even_if_it_catches_errors() {
    const STOPPED: &str = "the script was stopped";
    assert_refused(&[
        ("while true do end", "5000000 instructions"),
        ("while true do pcall(function() while true do end end) end", STOPPED),
        ("local function spin() while true do end end xpcall(spin, spin)", STOPPED),
        ("pcall(function() while true do end end) return 1", STOPPED),
        ("while true do redis.pcall('GET', 'k') end", "1000 commands"),
        (
            "error(setmetatable({}, {__tostring = function() while true do end end}))",
            "without a message",
        ),
    ]);
}

#[test]
fn memory_and_recursion_have_limits() {
    assert_refused(&[
        ("return #('x'):rep(1e9)", "bytes of memory"),
        ("local s = 'x' while true do s = s .. s end", "bytes of memory"),
        ("local t = {} for i = 1, 1e9 do t[i] = {} end", "bytes of memory"),
        ("local function f() return 1 + f() end return f()", "stack overflow"),
        ("local function f() return (('x'):gsub('x', f)) end return f()", "stack overflow"),
        (&format!("return {}", "(".repeat(100_000)), "too many syntax levels"),
        ("local t = {} t[1] = t return t", "nested too deeply"),
        ("local t = {('x'):rep(1e6)} for _ = 1, 20 do t = {t, t} end return t", "too large"),
        ("local s = ('x'):rep(1e6) redis.call('DEL', s, s, s, s, s, s, s, s, s)", "too large"),
    ]);
}

#[test]
fn json_has_the_memory_of_its_script_even_if_that_catches_errors() {
    const MEMORY: &str = "bytes of memory";
    // With little memory left, even a busy machine uses it up before the script's time is over.
    const FILL: &str = "local json = '[' .. ('{\"a\":0},'):rep(2e4) .. '0]'
        local full = {} for i = 1, 1400 do full[i] = string.char(i % 200):rep(4000 + i / 200) end";
    assert_refused(&[
        (&format!("{FILL} error('filled')"), "filled"),
        (&format!("{FILL} pcall(cjson.decode, json)"), MEMORY),
        // A control character takes six bytes, so the output grows quickly.
        (
            r"local t = {('\1'):rep(1e5)} for _ = 1, 60 do t = {t, t} end pcall(cjson.encode, t)",
            MEMORY,
        ),
    ]);
}

#[test]
fn no_single_call_of_the_library_runs_for_long() {
    const PATTERN: &str = "a pattern could take too long";
    const RANGE: &str = "out of range";
    assert_refused(&[
        ("return ('a'):rep(5000):find('.*.*.*.*.*b')", PATTERN),
        ("return string.match(('a'):rep(50), ('a?'):rep(50) .. ('a'):rep(50))", PATTERN),
        ("return pcall(string.gsub, ('a'):rep(5000), '.-.-.-.-b', '')", PATTERN),
        ("for _ in ('^'):rep(1e6):gmatch('^.*b') do end", PATTERN),
        ("return ('a'):rep(1e6):gsub('()', ('%1'):rep(1e5))", PATTERN),
        ("return ('a'):rep(2e6):find(('a'):rep(1e6) .. 'b', 1, true)", PATTERN),
        ("for _ = 1, 1000 do string.rep('', 2e9) end error('done')", "done"),
        ("table.insert({}, -2e9, 1)", RANGE),
        ("return unpack({}, -2^31, 2^31 - 1)", RANGE),
    ]);
}

#[test]
#[ignore = "computes for 2 s; `cargo x ci test` runs it"]
fn few_instructions_on_large_strings_are_stopped_by_their_time() {
    // One call of `cjson.encode` walks again and again through the empty places of a table.
    const JSON: &str =
        "local t = {} for i = 1, 1e5 do t[i] = 0 end for i = 2, 1e5 do t[i] = nil end
        for _ = 1, 60 do t = {t, t} end pcall(cjson.encode, t)";
    let node = Node::alone(&[]);
    let mut clients = [(); 2].map(|()| node.client());
    clients[0]
        .send(["EVAL", "local s = ('1'):rep(2e6) while true do tonumber(s) end", "0"])
        .unwrap();
    clients[1].send(["EVAL", JSON, "0"]).unwrap();
    for client in &mut clients {
        let reply = client.read().unwrap();
        assert!(reply.is_error("ERR the script was stopped: it may compute for 2s"), "{reply}");
        assert_eq!(eval(client, "return #('x'):rep(2e6)", "0"), Reply::Integer(2_000_000));
    }
}

/// A pause stands for a machine that gives the node no processor.
#[test]
#[ignore = "pauses for 2 s; `cargo x ci test` runs it"]
fn time_that_the_node_does_not_get_does_not_count_against_a_script() {
    let node = Node::alone(&[]);
    let [mut busy, mut other] = [(); 2].map(|()| node.client());
    // Others see at once only the `SETNX` of a key that the script has not declared.
    let script = "redis.call('SETNX', 'state', 'busy')
        while redis.call('EXISTS', 'over') == 0 do
            local text = ('1'):rep(1e6) for _ = 1, 20 do tonumber(text) end
        end
        return 'done'";
    busy.send(["EVAL", script, "0"]).unwrap();
    wait_until("it has begun", || other.run("GET state").unwrap() == Reply::bulk("busy")).unwrap();
    node.process.pause().unwrap();
    run_for(Duration::from_millis(2_100));
    node.process.signal(Signal::CONT).unwrap();
    expect(&mut other, &[("SET over 1", "OK")]);
    assert_eq!(busy.read().unwrap(), Reply::bulk("done"));
}

/// The node has one thread for its clients.
#[test]
fn other_clients_go_on_while_a_script_computes() {
    let node = Node::alone(&[]);
    let [mut busy, mut other] = [(); 2].map(|()| node.client());
    // It sends no command meanwhile, so nothing but another thread lets others run.
    let script = "redis.call('SETNX', 'begun', 1) for _ = 1, 4e6 do end
        return redis.call('EXISTS', 'served')";
    let overlaps = || {
        other.run("DEL begun served").unwrap();
        busy.send(["EVAL", script, "0"]).unwrap();
        wait_until("it has begun", || other.run("GET begun").unwrap() != Reply::Null).unwrap();
        assert_eq!(eval(&mut other, "return 1", "1 other"), Reply::Integer(1));
        expect(&mut other, &[("SET served 1", "OK")]);
        busy.read().unwrap() == Reply::Integer(1)
    };
    wait_until("another client is served meanwhile", overlaps).unwrap();
}

#[test]
fn more_scripts_than_threads_wait_for_one() {
    const SCRIPTS: usize = 100;
    let node = Node::alone(&[("REPLICA__RESP__WAIT_MAX", "1m")]);
    let mut client = node.client();
    let mut keys = 0..;
    let mut left = SCRIPTS;
    // On a slow machine, a script can wait too long for the turn of its key.
    let run_the_rest = || {
        let sent = Instant::now();
        for key in keys.by_ref().take(left) {
            let script = "return redis.call('INCR', KEYS[1])";
            client.send(["EVAL", script, "1", &key.to_string()]).unwrap();
        }
        let replies = Vec::from_iter((0..left).map(|_| client.read().unwrap()));
        for reply in replies {
            if reply == Reply::Integer(1) {
                left -= 1;
            } else {
                let lacks_thread = reply.to_string().contains("no free thread");
                assert!(has_timed_out(&reply, sent) && !lacks_thread, "{reply}");
            }
        }
        left == 0
    };
    wait_until("all scripts have run", run_the_rest).unwrap();
}
