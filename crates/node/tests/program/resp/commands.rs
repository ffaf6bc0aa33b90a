//! Handshakes, pipelines, transactions and subscriptions.

use std::io::Write as _;
use std::net::Shutdown;
use std::time::Instant;

use test_support::resp::{Reply, encode};
use test_support::wait::wait_until;

use super::support::{Node, cluster_commands, expect, has_timed_out, start_all};

#[test]
fn clients_get_what_their_handshakes_need() {
    let node = Node::alone(&[]);
    let mut client = node.client();
    let hello = client.run("hello 3 SETNAME app").unwrap().to_string();
    for field in ["{server=redis version=7.", " proto=3 id=1 mode=standalone role=master "] {
        assert!(hello.contains(field), "{hello}");
    }
    assert!(client.run("INFO").unwrap().to_string().contains("\r\nloading:0\r\n"));
    expect(
        &mut client,
        &[
            ("CLIENT SETINFO LIB-NAME redis-py", "OK"),
            ("CLIENT MAINT_NOTIFICATIONS ON", "-ERR"),
            ("CLIENT GETNAME", "app"),
            ("CONFIG GET notify-*", "{notify-keyspace-events=gxE}"),
            ("CONFIG SET notify-keyspace-events Egx", "OK"),
            ("SET name zero", "OK"),
            ("SELECT 15", "OK"),
            ("GET name", "nil"),
            ("RESET", "RESET"),
            ("GET name", "zero"),
            ("CONFIG GET databases", "[databases 16]"),
            ("CONFIG GET proto-max-bulk-len", "[proto-max-bulk-len 1310720]"),
            ("QUIT", "OK"),
        ],
    );
    assert!(client.is_closed());
    assert_eq!(node.metric("replica_resp_unknown_commands_total{command=\"other\"}"), 0);
}

#[test]
fn each_class_of_events_that_never_comes_is_logged_once() {
    let node = Node::alone(&[]);
    let mut client = node.client();
    for classes in ["", "Ex", "KEx$", "K$E", "Egxhh?", "AKE"] {
        let reply = client.call(["CONFIG", "SET", "notify-keyspace-events", classes]).unwrap();
        assert_eq!(reply, Reply::ok());
    }
    node.process.wait_for_error("the classes A,").unwrap();
    let mut logged = Vec::new();
    for line in node.process.error_lines() {
        if let Some((_, rest)) = line.split_once("notifications of the classes ") {
            logged.push(rest.split(',').next().unwrap().to_owned());
        }
    }
    assert_eq!(logged, ["K$", "gh", "A"]);
}

#[test]
fn an_unknown_command_is_named_and_counted() {
    let node = Node::alone(&[]);
    let mut client = node.client();
    for number in 0..100 {
        let invented = format!("invented{number}");
        let refusal = format!("-ERR unknown command '{invented}'");
        expect(
            &mut client,
            &[("LPUSH jobs 1", "-ERR unknown command 'lpush'"), (&invented, &refusal)],
        );
    }
    expect(&mut client, &[("SCRIPT KILL", "-ERR unknown subcommand"), ("PING", "PONG")]);
    for (label, count) in [("lpush", 100), ("other", 100), ("script", 1)] {
        let name = format!("replica_resp_unknown_commands_total{{command=\"{label}\"}}");
        assert_eq!(node.metric(&name), count);
    }
    node.process.wait_for_error("(script)").unwrap();
    assert_eq!(node.process.errors().matches("(lpush)").count(), 1);
}

/// Writes wait for the other node, so they overlap.
#[test]
fn a_pipeline_keeps_the_order_of_each_name_and_of_all_replies() {
    let nodes = start_all(&mut cluster_commands(2, "all-to-all", &[]));
    // All names of a round must get their turns within `resp.wait_max`. A slow machine manages fewer.
    let has_run = [40, 10, 2].into_iter().any(|names| run_long_pipeline(&nodes[0], names));
    assert!(has_run, "commands time out even with two names");
}

/// Checks the replies to more commands than may be in flight. Returns false if one has timed out.
fn run_long_pipeline(node: &Node, names: usize) -> bool {
    const COMMANDS_MIN: usize = 1_800;
    let key = |name| format!("k{name}of{names}");
    let pair = format!("{} {}", key(0), key(names - 1));
    let mut script = Vec::new();
    while script.len() < COMMANDS_MIN {
        let value = format!("{:04}", script.len());
        for key in (0..names).map(key) {
            script.push((format!("SET {key} {value}"), "OK".to_owned()));
            script.push((format!("APPEND {key} x"), "5".to_owned()));
            script.push((format!("GET {key}"), format!("{value}x")));
        }
        script.push((format!("MGET {pair}"), format!("[{value}x {value}x]")));
        script.push((format!("DEL {pair}"), "2".to_owned()));
        script.push((format!("GET {}", key(0)), "nil".to_owned()));
    }
    let mut client = node.client();
    let pipeline: Vec<u8> = script.iter().flat_map(|(line, _)| encode(line.split(' '))).collect();
    let sent = Instant::now();
    client.stream().write_all(&pipeline).unwrap();
    // A client that has sent its last command still gets all replies.
    client.stream().shutdown(Shutdown::Write).unwrap();
    let mut is_complete = true;
    for (command, expected) in script {
        let reply = client.read().unwrap();
        is_complete &= !has_timed_out(&reply, sent);
        if is_complete {
            assert_eq!(reply.to_string(), expected, "{command}");
        }
    }
    assert!(client.is_closed());
    is_complete
}

#[test]
fn the_commands_of_a_client_that_has_gone_still_run() {
    let nodes = start_all(&mut cluster_commands(2, "all-to-all", &[]));
    let mut script = vec!["MULTI"];
    script.extend(["HSET k f v"; 100]);
    script.extend(["EXPIRE k 600", "EXEC"]);
    let pipeline: Vec<u8> = script.iter().flat_map(|line| encode(line.split(' '))).collect();
    nodes[0].client().stream().write_all(&pipeline).unwrap();
    let mut client = nodes[1].client();
    let has_expiry = || matches!(client.run("TTL k").unwrap(), Reply::Integer(1..=600));
    wait_until("the last command has run", has_expiry).unwrap();
}

#[test]
fn a_transaction_runs_its_commands_at_exec_or_not_at_all() {
    let node = Node::alone(&[]);
    expect(
        &mut node.client(),
        &[
            ("EXEC", "-ERR EXEC without MULTI"),
            ("MULTI", "OK"),
            ("MULTI", "-ERR MULTI calls can not be nested"),
            ("SET a 1", "QUEUED"),
            ("SET a 2 EX", "QUEUED"),
            ("PING", "QUEUED"),
            ("MGET a b", "QUEUED"),
            ("GET a", "QUEUED"),
            ("EXEC", "[OK -ERR syntax error PONG [1 nil] 1]"),
            ("MULTI", "OK"),
            ("DEL a", "QUEUED"),
            ("LPOP a", "-ERR unknown command 'lpop'"),
            ("EXEC", "-EXECABORT"),
            ("MULTI", "OK"),
            ("DEL a", "QUEUED"),
            ("DISCARD", "OK"),
            ("MULTI", "OK"),
            ("EXEC", "[]"),
            ("GET a", "1"),
        ],
    );
}

#[test]
fn additions_are_exact_up_to_their_limits() {
    let node = Node::alone(&[]);
    let mut client = node.client();
    let highest = i64::MAX.to_string();
    // More than the totals of a counter can hold.
    for _ in 0..4 {
        expect(
            &mut client,
            &[
                (&format!("INCRBY a {highest}"), &highest),
                ("INCR a", "-ERR increment or decrement would overflow"),
                (&format!("DECRBY a {highest}"), "0"),
                (&format!("HINCRBY h f {highest}"), &highest),
                (&format!("HINCRBY h f -{highest}"), "0"),
            ],
        );
    }
    expect(
        &mut client,
        &[
            (&format!("SET a -{highest}"), "OK"),
            (&format!("INCRBY a {highest}"), "0"),
            (&format!("INCRBY a {highest}"), &highest),
            ("GET a", &highest),
            (&format!("DECRBY b {}", i64::MIN), "-ERR"),
            ("INCRBYFLOAT b 0.1", "0.1"),
            ("INCRBYFLOAT b 0.2", "0.3"),
            ("INCR b", "-ERR value is not an integer"),
            ("INCRBYFLOAT b inf", "-ERR value is not a valid float"),
            ("INCRBYFLOAT b 0.7", "1"),
            ("APPEND b 0", "2"),
            ("INCR b", "11"),
            ("ZADD z nan a", "-ERR value is not a valid float"),
            ("ZADD z INCR 1 a", "-ERR Unsupported option"),
            ("ZADD z 0.1 a -0 b 1e300 c", "3"),
            ("ZRANGE z 0 -1 WITHSCORES", "[b 0 a 0.1 c 1e300]"),
        ],
    );
}

#[test]
fn the_limit_of_a_key_is_configured_and_named() {
    let value = |bytes| "x".repeat(bytes);
    for (variables, max) in
        [(&[][..], 1_280 << 10), (&[("REPLICA__RESP__KEY_BYTES_MAX", "2MiB")], 2 << 20)]
    {
        let node = Node::alone(variables);
        let mut client = node.client();
        assert_eq!(client.call(["SET", "a", &value(max)]).unwrap(), Reply::ok());
        assert_eq!(client.call(["HSET", "b", "f", &value(1 << 20)]).unwrap(), Reply::Integer(1));
        for refused in [
            &["SET", "a", &value(max + 1)][..],
            &["APPEND", "a", "x"],
            &["HSET", "b", "g", &value(1 << 20)],
            &["SADD", "c", &value(max + 1)],
        ] {
            let reply = client.call(refused).unwrap().to_string();
            assert!(reply.ends_with("raise resp.key_bytes_max"), "{}: {reply}", refused[0]);
        }
        expect(&mut client, &[("STRLEN a", &max.to_string()), ("HLEN b", "1"), ("EXISTS c", "0")]);
    }
}

#[test]
fn subscribers_get_messages_in_both_versions() {
    let node = Node::alone(&[]);
    let [mut old, mut new, mut publisher] = [(); 3].map(|()| node.client());
    new.run("HELLO 3").unwrap();
    expect(
        &mut old,
        &[
            ("SUBSCRIBE news", "[subscribe news 1]"),
            ("GET a", "-ERR Can't execute"),
            ("PING", "[pong ]"),
        ],
    );
    expect(&mut new, &[("PSUBSCRIBE n*", ">[psubscribe n* 1]"), ("GET a", "nil")]);
    expect(&mut publisher, &[("PUBLISH other 1", "0"), ("PUBLISH news 2", "2")]);
    assert_eq!(old.read().unwrap().to_string(), "[message news 2]");
    assert_eq!(new.read().unwrap().to_string(), ">[pmessage n* news 2]");
    expect(&mut old, &[("UNSUBSCRIBE", "[unsubscribe news 0]"), ("GET a", "nil")]);
    expect(&mut new, &[("RESET", "RESET")]);
    expect(&mut publisher, &[("PUBLISH news 3", "0")]);
}

#[test]
fn discarded_sets_store_nothing_and_final_names_stay_deleted() {
    let node = Node::alone(&[("REPLICA__RESP__FINAL", "sess:*, session:*")]);
    let mut client = node.client();
    let discarded = [
        ("SADD spring:session:expirations:17 a", "0"),
        ("ZADD spring:session:expirations:18 1 a", "0"),
    ];
    expect(&mut client, &discarded);
    expect(&mut client, &[("DBSIZE", "0")]);
    for (name, after) in
        [("sess:1", Reply::Null), ("session:1", Reply::Null), ("x", Reply::bulk("late"))]
    {
        assert_eq!(client.call(["SET", name, "ada"]).unwrap(), Reply::ok());
        assert_eq!(client.call(["DEL", name]).unwrap(), Reply::Integer(1));
        assert_eq!(client.call(["SET", name, "late"]).unwrap(), Reply::ok());
        assert_eq!(client.call(["GET", name]).unwrap(), after, "{name}");
    }
}
