//! Session stores whose commands are replayed, each request on another node.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use test_support::process::Signal;
use test_support::resp::{Reply, RespClient};
use test_support::wait::{IsOver, in_background, wait_until};

use super::spring;
use super::support::{
    MODES, Node, cluster_commands, expect, has_timed_out, start_all, wait_until_connected,
};
use crate::support::exit_code;

const KEYS_HELD: &str = r#"replica_sessions{state="signed_in"}"#;

fn clients(nodes: &[Node]) -> [RespClient; 3] {
    [0, 1, 2].map(|index| nodes[index].client())
}

fn scan(client: &mut RespClient, options: &str) -> BTreeSet<String> {
    let (mut cursor, mut names) = ("0".to_owned(), BTreeSet::new());
    loop {
        let reply = client.run(&format!("SCAN {cursor} {options}")).unwrap();
        let Reply::Array(parts) = &reply else { panic!("{reply}") };
        let [next, Reply::Array(page)] = &parts[..] else { panic!("{reply}") };
        names.extend(page.iter().map(Reply::to_string));
        cursor = next.to_string();
        if cursor == "0" {
            return names;
        }
    }
}

/// The methods of connect-redis 9: `set`, `get`, `touch`, `destroy`, `all` and `clear`.
fn replay_connect_redis(nodes: &[Node]) {
    let [mut a, mut b, mut c] = clients(nodes);
    let session = |name: &str| format!(r#"{{"cookie":{{"path":"/"}},"user":"{name}"}}"#);
    let mut names: BTreeSet<String> = (0..120).map(|number| format!("sess:{number}")).collect();
    for name in &names {
        a.send(["SET", name, &session(name), "EX", "86400"]).unwrap();
    }
    assert!(names.iter().all(|_| a.read().unwrap() == Reply::ok()));
    expect(&mut b, &[("GET sess:7", &session("sess:7")), ("EXPIRE sess:7 86400", "1")]);
    expect(&mut c, &[("DEL sess:7", "1")]);
    expect(&mut a, &[("EXPIRE sess:7 86400", "0"), ("GET sess:7", "nil")]);
    names.remove("sess:7");
    assert_eq!(scan(&mut b, "MATCH sess:* COUNT 100"), names);
    let with_names = |command| [command].into_iter().chain(names.iter().map(String::as_str));
    let all = names.iter().map(|name| Reply::bulk(session(name))).collect();
    assert_eq!(b.call(with_names("MGET")).unwrap(), Reply::Array(all));
    let sent = Instant::now();
    let deleted = c.call(with_names("DEL")).unwrap();
    if has_timed_out(&deleted, sent) {
        // An unknown part of the keys is gone.
        wait_until("the deletion succeeds", || !c.call(with_names("DEL")).unwrap().is_error(""))
            .unwrap();
    } else {
        assert_eq!(deleted, Reply::Integer(119));
    }
    assert_eq!(scan(&mut a, "MATCH sess:* COUNT 100"), BTreeSet::new());
}

/// With `@fastify/session` 11.2, a request saves its session only if the stored one has the generation
/// that the request has read.
fn replay_fastify(nodes: &[Node]) {
    const SAVE: &str = "local text = redis.call('GET', KEYS[1])
        local metadata = text and cjson.decode(text).__fastifySessionMetadata
        if not metadata or metadata.generation ~= ARGV[1] then return 0 end
        redis.call('SET', KEYS[1], ARGV[2], 'EX', 86400)
        return 1";
    let [mut a, mut b, mut c] = clients(nodes);
    let session = |user: &str| {
        let cookie =
            r#""cookie":{"expires":null,"originalMaxAge":86400000,"secure":true,"path":"/"}"#;
        format!(
            r#"{{{cookie},"user":"{user}","__fastifySessionMetadata":{{"generation":"first"}}}}"#
        )
    };
    let save = |client: &mut RespClient, generation: &str, user: &str| {
        client.call(["EVAL", SAVE, "1", "sess:fastify", generation, &session(user)]).unwrap()
    };
    expect(&mut a, &[(&format!("SET sess:fastify {} EX 86400", session("")), "OK")]);
    assert_eq!(save(&mut b, "first", "zoë"), Reply::Integer(1));
    assert_eq!(save(&mut c, "other", "eve"), Reply::Integer(0));
    expect(&mut a, &[("GET sess:fastify", &session("zoë")), ("DEL sess:fastify", "1")]);
    // A slow request cannot undo the logout.
    assert_eq!(save(&mut b, "first", "zoë"), Reply::Integer(0));
    expect(&mut c, &[("GET sess:fastify", "nil")]);
}

/// A hash for each session, a set for each user, and an operator with `redis-cli`.
fn replay_hand_written_store(nodes: &[Node]) {
    let [mut a, mut b, mut c] = clients(nodes);
    for (client, id) in [(&mut a, 1), (&mut b, 2)] {
        expect(
            client,
            &[
                (&format!("HSET session:{id} user 42 role admin"), "2"),
                (&format!("EXPIRE session:{id} 1800"), "1"),
                (&format!("SADD user-sessions:42 {id}"), "1"),
                ("EXPIRE user-sessions:42 86400", "1"),
            ],
        );
    }
    expect(&mut c, &[("HGETALL session:1", "[role admin user 42]")]);
    let Reply::Array(listed) = c.run("keys session:*").unwrap() else { panic!("no list") };
    let names: BTreeSet<String> = listed.iter().map(Reply::to_string).collect();
    assert_eq!(Vec::from_iter(&names), ["session:1", "session:2"]);
    assert_eq!(scan(&mut b, "match session:* type hash"), names);
    assert!(matches!(c.run("ttl session:2").unwrap(), Reply::Integer(1_700..=1_800)));
    // The user signs out everywhere.
    expect(
        &mut c,
        &[
            ("SMEMBERS user-sessions:42", "[1 2]"),
            ("DEL session:1 session:2 user-sessions:42", "3"),
        ],
    );
    expect(
        &mut a,
        &[("HGETALL session:2", "[]"), ("ttl session:1", "-2"), ("SCARD user-sessions:42", "0")],
    );
}

fn replay_all(mode: &str, variables: &[(&str, &str)]) {
    let nodes = start_all(&mut cluster_commands(3, mode, variables));
    let mut listeners: Vec<RespClient> = nodes.iter().map(spring::listen).collect();
    spring::replay_jedis(&nodes[0]);
    replay_connect_redis(&nodes);
    replay_fastify(&nodes);
    replay_hand_written_store(&nodes);
    spring::replay_plain(&nodes);
    spring::replay_indexed(&nodes, &mut listeners);
    spring::replay_sorted_expirations(&nodes);
    spring::replay_without_timeout(&nodes);
    spring::replay_reactive_logout(&nodes);
    spring::replay_largest_new_session(&nodes);
    spring::replay_large(&nodes);
}

#[test]
fn replayed_stores_work_with_copies_everywhere() {
    replay_all(MODES[0], &[]);
}

/// Unlike the default, this pattern also matches the keys beside each session.
#[test]
fn replayed_stores_work_with_a_pattern_for_all_keys_of_spring() {
    replay_all(MODES[0], &[("REPLICA__RESP__FINAL", "spring:session:sessions:*")]);
}

#[test]
fn replayed_stores_work_with_backups() {
    replay_all(MODES[1], &[]);
}

/// Prints the longest wait; see it with `--nocapture`.
#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn no_command_fails_when_another_node_is_killed() {
    for mode in MODES {
        let mut nodes = start_all(&mut cluster_commands(3, mode, &[]));
        let mut victim = nodes.pop().unwrap();
        let visit = |visitor: usize, is_over: IsOver<'_>| {
            let mut client = nodes[visitor % 2].client();
            let mut longest = Duration::ZERO;
            for count in (0..).take_while(|_| !is_over()) {
                let name = format!("session:{visitor}:{}", count % 20);
                let before = if count < 20 { "nil".to_owned() } else { (count - 20).to_string() };
                for step in [
                    (&*format!("GET {name}"), &*before),
                    (&format!("SET {name} {count} EX 999"), "OK"),
                ] {
                    let began = Instant::now();
                    expect(&mut client, &[step]);
                    longest = longest.max(began.elapsed());
                }
            }
            longest
        };
        let (waits, ()) = in_background(4, visit, || {
            wait_until("there are keys", || victim.metric(KEYS_HELD) >= 30).unwrap();
            victim.process.kill().unwrap();
            wait_until_connected(&nodes);
        });
        println!("{mode}: the longest wait was {:?}", waits.iter().max().unwrap());
    }
}

/// About every third lock is on its way to the victim when that is killed.
#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn a_free_lock_is_granted_when_the_node_that_decides_is_killed() {
    for mode in MODES {
        let mut nodes = start_all(&mut cluster_commands(3, mode, &[]));
        let mut victim = nodes.pop().unwrap();
        let lock = |visitor: usize, is_over: IsOver<'_>| {
            let mut client = nodes[visitor % 2].client();
            for count in (0..).take_while(|_| !is_over()) {
                let name = format!("lock:{visitor}:{count}");
                expect(&mut client, &[(&format!("SET {name} mine NX EX 999"), "OK")]);
            }
        };
        in_background(16, lock, || {
            wait_until("there are locks", || victim.metric(KEYS_HELD) >= 100).unwrap();
            victim.process.kill().unwrap();
            wait_until_connected(&nodes);
        });
    }
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn keys_survive_a_stop_of_all_nodes() {
    for (mode, is_clean) in MODES.into_iter().zip([true, false]) {
        let folder = tempfile::tempdir().unwrap();
        let variables = [
            ("REPLICA__PERSISTENCE__DIR", folder.path().to_str().unwrap()),
            ("REPLICA__RESP__FINAL", "sess:*"),
        ];
        let mut commands = cluster_commands(3, mode, &variables);
        let mut nodes = start_all(&mut commands);
        let [mut a, mut b, mut c] = clients(&nodes);
        expect(
            &mut a,
            &[("SET sess:1 ada EX 999", "OK"), ("SET sess:2 bob", "OK"), ("HSET h f v", "1")],
        );
        expect(&mut b, &[("SADD s a b", "2"), ("SREM s a", "1"), ("RENAME h renamed", "OK")]);
        // Only a deletion waits for the disks. These reach those of all nodes.
        for number in 2..30 {
            c.run(&format!("SET sess:{number} bob")).unwrap();
            expect(&mut c, &[(&format!("DEL sess:{number}"), "1")]);
        }
        for node in &nodes {
            node.process.signal(if is_clean { Signal::TERM } else { Signal::KILL }).unwrap();
        }
        for node in &mut nodes {
            assert_eq!(exit_code(&mut node.process), is_clean.then_some(0));
        }
        let nodes = start_all(&mut commands);
        for mut client in clients(&nodes) {
            expect(
                &mut client,
                &[("SET sess:2 slow", "OK"), ("MGET sess:1 sess:2 sess:29", "[ada nil nil]")],
            );
            expect(
                &mut client,
                &[("HGETALL renamed", "[f v]"), ("SMEMBERS s", "[b]"), ("DBSIZE", "3")],
            );
            assert!(matches!(client.run("TTL sess:1").unwrap(), Reply::Integer(800..=999)));
        }
    }
}
