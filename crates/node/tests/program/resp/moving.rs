//! Keys move from a Redis to the port, and back.

use std::io::Write as _;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use test_support::client::Client;
use test_support::ports::free_tcp_ports;
use test_support::process::{self, Process};
use test_support::redis::Redis;
use test_support::resp::{Reply, RespClient, encode};
use test_support::wait::{IsOver, in_background, wait_until};

use super::support::{
    MODES, Node, UNLOCK_DIGEST, cluster_commands, command, expect, start_all, wait_until_connected,
};
use crate::support::{Cluster, program, refused, run_ok};

const MOVE_FROM: &str = "REPLICA__RESP__MOVE_FROM";
const MOVE_TO: &str = "REPLICA__RESP__MOVE_TO";
const FORWARDING: &str = "replica_resp_forwarding";

/// `None` if Redis is not installed.
fn start_redis(options: &[&str]) -> Option<Redis> {
    if Redis::is_installed() || std::env::var("CI").as_deref() == Ok("true") {
        return Some(Redis::start(options).unwrap());
    }
    // Unlike `eprintln!`, this is shown for a test that passes.
    std::io::stderr()
        .write_all(b"skipped a test of moves: redis-server is not installed\n")
        .unwrap();
    None
}

/// A command of `replica-node`, as an operator runs it beside a node.
fn beside(node: &Node, line: &str) -> Command {
    let mut command = program(line.split(' '));
    command.env("REPLICA__RESP__LISTEN", node.resp.to_string());
    command
}

#[track_caller]
fn succeed(node: &Node, line: &str) -> String {
    process::run(&mut beside(node, line)).unwrap()
}

/// Returns the output and the error.
#[track_caller]
fn fail(node: &Node, line: &str) -> String {
    let output = beside(node, line).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    text
}

fn health(node: &Node) -> u16 {
    Client::new().get(node.http, "/health").unwrap().status
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

/// Runs commands on a connection of its own, which `move-in` does not find afterwards.
#[track_caller]
fn expect_at(address: SocketAddr, script: &[(&str, &str)]) {
    let mut client = RespClient::connect(address).unwrap();
    expect(&mut client, script);
    client.run("PING").unwrap();
}

#[track_caller]
fn assert_lives_an_hour(client: &mut RespClient, name: &str) {
    let ttl = client.call(["TTL", name]).unwrap();
    assert!(matches!(ttl, Reply::Integer(3_000..=3_600)), "{name} lives {ttl} s");
}

#[test]
fn until_the_move_both_sides_see_the_same_keys_and_messages() {
    let Some(redis) = start_redis(&[]) else { return };
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let mut old = redis.client().unwrap();
    let mut new = node.client();
    expect(&mut old, &[("SET sess:1 ada", "OK"), ("SET sess:2 bob", "OK"), ("DEL sess:2", "1")]);
    expect(&mut new, &[("MGET sess:1 sess:2", "[ada nil]"), ("DEL sess:1", "1")]);
    expect(&mut old, &[("GET sess:1", "nil")]);
    // The port knows this script, but Redis must run it. Symfony compares the error, and then loads
    // its script.
    let unlock = format!("EVALSHA {UNLOCK_DIGEST} 1 lock token");
    expect(&mut new, &[(&unlock, "-NOSCRIPT No matching script. Please use EVAL.")]);
    expect(&mut new, &[(&format!("SCRIPT EXISTS {UNLOCK_DIGEST}"), "[0]")]);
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
fn keys_move_in_and_back_with_their_times_and_logouts() {
    let Some(redis) = start_redis(&["--databases", "32"]) else { return };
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
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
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
}

#[test]
fn a_repeated_move_drops_what_has_ended_since_the_first() {
    let Some(redis) = start_redis(&[]) else { return };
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
fn a_move_waits_for_every_node_and_ends_with_its_command() {
    let Some(redis) = start_redis(&[]) else { return };
    let mut commands = cluster_commands(2, MODES[0], &[]);
    commands[0].env(MOVE_FROM, redis.url());
    let nodes = start_all(&mut commands);
    expect(&mut nodes[0].client(), &[("SET sess:1 ada", "OK")]);
    assert_has(&fail(&nodes[1], "move-in"), &["knows no Redis", "resp.move_from"]);

    let mut interrupted = Process::start(&mut beside(&nodes[0], "move-in")).unwrap();
    interrupted.wait_for_line("waiting for all nodes").unwrap();
    interrupted.kill().unwrap();
    nodes[0].process.wait_for_error("a move has stopped: it was interrupted").unwrap();
    expect_at(redis.address, &[("KEYS *", "[sess:1]")]);
    assert_eq!(nodes[0].metric(FORWARDING), 1);
    let status = Client::new().get_ok(nodes[1].http, "/status.json");
    let name = status.unwrap().json().unwrap()["name"].as_str().unwrap().to_owned();
    succeed(&nodes[0], &format!("move-in --ignore-node {name}"));
    expect(&mut nodes[1].client(), &[("GET sess:1", "ada")]);
}

#[test]
fn a_move_in_stops_for_an_instance_that_begins_to_use_redis_meanwhile() {
    let Some(redis) = start_redis(&[]) else { return };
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
fn keys_do_not_move_into_a_cluster_that_may_have_an_older_member() {
    let Some(redis) = start_redis(&[]) else { return };
    // n2 never tells its wire version.
    let cluster = Cluster::fixed(2);
    let mut command = cluster.node("n1");
    command.env("REPLICA__RESP__LISTEN", "127.0.0.1:0").env(MOVE_FROM, redis.url());
    let node = Node::start(&mut command);
    assert_has(&fail(&node, "move-in --ignore-node n2"), &["replica-node upgrade"]);
    assert_eq!(node.metric(FORWARDING), 1);
}

#[test]
fn after_the_move_a_node_with_the_old_setting_never_goes_back_to_redis() {
    let Some(mut redis) = start_redis(&[]) else { return };
    let url = redis.url();
    let secret = run_ok(["secret"]);
    let variables = [(MOVE_FROM, url.as_str()), ("REPLICA__CLUSTER__SECRET", secret.trim())];
    let mut commands = cluster_commands(3, MODES[0], &variables);
    let mut nodes = start_all(&mut commands);
    expect(&mut nodes[0].client(), &[("SET sess:1 ada", "OK"), ("SET sess:2 bob", "OK")]);
    succeed(&nodes[0], "move-in --database 0");
    expect(&mut nodes[1].client(), &[("DEL sess:2", "1")]);

    // The cluster is lost, so only Redis knows of the move.
    let alone = start_all(&mut cluster_commands(1, MODES[0], &variables)).remove(0);
    expect(&mut alone.client(), &[("GET sess:2", "nil")]);
    alone.process.wait_for_error("have moved in before").unwrap();

    // Another application on that Redis has not moved.
    let other = start_all(&mut cluster_commands(1, MODES[0], &[(MOVE_FROM, &url)])).remove(0);
    expect(&mut other.client(), &[("GET sess:2", "bob")]);
    drop(other);

    // Only the cluster knows of it.
    redis.process.kill().unwrap();
    nodes[2].process.kill().unwrap();
    nodes[2] = Node::start(&mut commands[2]);
    wait_until_connected(&nodes);
    expect(&mut nodes[2].client(), &[("MGET sess:1 sess:2", "[ada nil]")]);
    assert_eq!(health(&nodes[2]), 200);
    let from_backup = Redis::start_at(redis.address, &[]).unwrap();
    expect_at(from_backup.address, &[("SET sess:2 bob", "OK")]);
    succeed(&nodes[2], "move-back --database 0 --delete-stale");
    expect_at(from_backup.address, &[("MGET sess:1 sess:2", "[ada nil]")]);
}

#[test]
fn a_command_that_reaches_redis_after_the_move_runs_in_the_cluster() {
    let Some(redis) = start_redis(&[]) else { return };
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let mut client = node.client();
    expect(&mut client, &[("SET sess:1 stale", "OK")]);
    // The last step of a move that has not waited for this node.
    expect_at(redis.address, &[("INCR replica-node:phase", "1")]);
    expect(&mut client, &[("APPEND sess:1 ada", "3"), ("GET sess:1", "ada")]);
}

#[test]
fn a_node_that_misses_the_end_of_a_move_back_serves_nothing() {
    let Some(mut redis) = start_redis(&[]) else { return };
    let node = Node::alone(&[(MOVE_TO, &redis.url())]);
    let mut client = node.client();
    expect(&mut client, &[("SET sess:1 ada", "OK")]);
    // The cutover of a move that another node runs.
    let mut old = redis.client().unwrap();
    expect(&mut old, &[("SET replica-node:cutover 1", "OK"), ("SADD replica-node:changed ", "1")]);
    expect(&mut old, &[("HSET replica-node:move id other", "1")]);
    let is_holding =
        || old.run("HVALS replica-node:move").unwrap().to_string().contains("other/1/");
    wait_until("the node has confirmed the cutover", is_holding).unwrap();
    redis.process.kill().unwrap();
    assert_has(&client.run("GET sess:1").unwrap().to_string(), &["may have the keys now"]);
    assert_eq!(health(&node), 503);

    let _without_a_move = Redis::start_at(redis.address, &[]).unwrap();
    wait_until("the node is healthy", || health(&node) == 200).unwrap();
    expect(&mut client, &[("GET sess:1", "ada")]);
}

#[test]
fn a_cluster_that_never_had_a_redis_moves_to_one() {
    let Some(redis) = start_redis(&[]) else { return };
    let node = Node::alone(&[(MOVE_TO, &redis.url())]);
    expect(&mut node.client(), &[("SET sess:1 ada", "OK")]);
    expect_at(redis.address, &[("DBSIZE", "0")]);
    assert_has(&succeed(&node, "move-back"), &["moved 1 keys"]);
    expect_at(redis.address, &[("GETDEL sess:1", "ada")]);
    expect(&mut node.client(), &[("GET sess:1", "nil")]);
}

#[test]
fn a_wrong_address_or_password_is_explained_and_changes_nothing() {
    let Some(redis) = start_redis(&["--requirepass", "right-hunter2"]) else { return };
    let nowhere = free_tcp_ports(1).unwrap()[0];
    let check = |url: &str| {
        let mut check = program(["check"]);
        check.env("REPLICA__RESP__LISTEN", "127.0.0.1:0").env("REPLICA__APP__HTTP", "127.0.0.1:0");
        check.env(MOVE_FROM, url);
        check
    };
    let right = format!("redis://:right-hunter2@{}", redis.address);
    process::run(&mut check(&right)).unwrap();
    for (url, cause) in [
        (format!("{right}/1"), "names a database"),
        (format!("hunter2@{}", redis.address), "must be a URL"),
    ] {
        let error = refused(&mut check(&url));
        assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
    }
    let error = refused(check(&right).env(MOVE_TO, &right));
    assert!(error.contains("is set too") && !error.contains("hunter2"), "{error}");

    for (url, cause) in [
        (format!("redis://:wrong-hunter2@{}", redis.address), "refuses the login"),
        (redis.url(), "refuses the login"),
        (format!("redis://:right-hunter2@{nowhere}"), "cannot reach the Redis at"),
    ] {
        let node = Node::alone(&[(MOVE_FROM, &url), ("RUST_LOG", "debug")]);
        let reply = node.client().run("GET sess:1").unwrap();
        assert!(reply.is_error(""), "{reply}");
        let logged = node.process.wait_for_error("commands for keys fail").unwrap();
        for text in [refused(&mut check(&url)), reply.to_string(), fail(&node, "move-in"), logged] {
            assert!(text.contains(cause) && !text.contains("hunter2"), "{text}");
        }
        assert_eq!(health(&node), 503);
        assert!(!node.process.error_lines().concat().contains("hunter2"));
        assert_eq!(node.metric(FORWARDING), 1);
    }
    expect_at(redis.address, &[("AUTH right-hunter2", "OK"), ("DBSIZE", "0")]);
}

#[test]
fn while_redis_is_down_commands_fail_and_no_key_is_called_absent() {
    let Some(mut redis) = start_redis(&[]) else { return };
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let mut client = node.client();
    expect(&mut client, &[("SET sess:1 ada", "OK")]);
    redis.process.kill().unwrap();
    expect(&mut client, &[("GET sess:1", "-LOADING"), ("DEL sess:1", "-TRYAGAIN")]);
    let redis = Redis::start_at(redis.address, &[]).unwrap();
    expect_at(redis.address, &[("SET sess:1 bob", "OK")]);
    expect(&mut client, &[("GET sess:1", "bob")]);
    wait_until("the node is healthy", || health(&node) == 200).unwrap();
}

#[test]
fn tls_works_and_needs_a_trusted_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let [cert, key] = ["cert", "key"].map(|name| folder.path().join(name).display().to_string());
    let address = free_tcp_ports(1).unwrap()[0];
    let mut openssl = Command::new("openssl");
    openssl.args("req -x509 -nodes -subj /CN=redis -newkey ec -pkeyopt".split(' '));
    openssl.args(["ec_paramgen_curve:P-256", "-out", &cert, "-keyout", &key]);
    openssl.args(["-addext", "basicConstraints=CA:FALSE", "-addext"]);
    openssl.arg(format!("subjectAltName=IP:{}", address.ip()));
    if !Redis::is_installed() {
        return drop(start_redis(&[]));
    }
    process::run(&mut openssl).unwrap();
    let port = address.port().to_string();
    let files = ["--tls-cert-file", &cert, "--tls-key-file", &key];
    let ports = ["--port", "0", "--tls-port", &port, "--tls-auth-clients", "no"];
    let _redis = Redis::start_at(address, &[&files[..], &ports].concat()).unwrap();

    let url = format!("rediss://{address}");
    let doubting = Node::alone(&[(MOVE_FROM, &url)]);
    assert_has(&fail(&doubting, "move-in"), &["certificate"]);
    let node = Node::start(command(&[(MOVE_FROM, &url)]).env("SSL_CERT_FILE", &cert));
    expect(&mut node.client(), &[("SET sess:1 ada", "OK")]);
    assert_has(&succeed(&node, "move-in"), &["moved 1 keys"]);
}

/// A client that changes keys of its own, and knows what each must hold.
struct Writer {
    number: usize,
    values: Vec<Option<String>>,
    random: fastrand::Rng,
}

impl Writer {
    /// Enough that a move meets keys that were changed after their copy and never again.
    const KEYS: usize = 200;

    fn new(number: usize, seed: u64) -> Self {
        let random = fastrand::Rng::with_seed(seed + number as u64);
        Self { number, values: vec![None; Self::KEYS], random }
    }

    /// Logs in, saves or logs out. The length after `APPEND` shows a lost or a doubled write.
    fn write(&mut self, client: &mut RespClient) -> Result<(), String> {
        let key = self.random.usize(..Self::KEYS);
        let name = self.name(key);
        let value = &mut self.values[key];
        let (command, expected) = if self.random.u8(..3) == 0 {
            (format!("DEL {name}"), usize::from(value.take().is_some()))
        } else {
            let letter = self.random.alphabetic();
            let value = value.get_or_insert_default();
            value.push(letter);
            (format!("APPEND {name} {letter}"), value.len())
        };
        let reply = client.run(&command).unwrap().to_string();
        let is_right = reply == expected.to_string();
        is_right.then_some(()).ok_or_else(|| format!("{command}: {reply}, not {expected}"))
    }

    fn check(&self, address: SocketAddr) {
        let mut client = RespClient::connect(address).unwrap();
        let reads = (0..Self::KEYS).flat_map(|key| encode(["GET", &self.name(key)]));
        client.stream().write_all(&reads.collect::<Vec<_>>()).unwrap();
        for (key, value) in self.values.iter().enumerate() {
            let expected = value.as_ref().map_or(Reply::Null, Reply::bulk);
            assert_eq!(client.read().unwrap(), expected, "{} at {address}", self.name(key));
        }
        client.run("PING").unwrap();
    }

    fn name(&self, key: usize) -> String {
        format!("sess:{}:{key}", self.number)
    }
}

#[test]
fn no_write_or_logout_is_lost_or_doubled_while_keys_move() {
    const WRITES_AROUND: u64 = 300;
    let seed = fastrand::u64(..u64::MAX / 2);
    println!("seed {seed}");
    let Some(redis) = start_redis(&[]) else { return };
    let nodes = start_all(&mut cluster_commands(3, MODES[0], &[(MOVE_FROM, &redis.url())]));
    let writers: Vec<_> =
        (0..nodes.len()).map(|it| std::sync::Mutex::new(Writer::new(it, seed))).collect();
    let addresses: Vec<SocketAddr> = nodes.iter().map(|node| node.resp).collect();
    for line in ["move-in --database 0", "move-back --database 0 --delete-stale"] {
        let writes = AtomicU64::new(0);
        let write = |number: usize, is_over: IsOver<'_>| {
            let mut client = RespClient::connect(addresses[number]).unwrap();
            let mut writer = writers[number].lock().unwrap();
            let mut outcome = Ok(());
            while !is_over() {
                outcome = outcome.and_then(|()| writer.write(&mut client));
                writes.fetch_add(1, Ordering::Relaxed);
            }
            outcome
        };
        let let_them_write = || {
            let goal = writes.load(Ordering::Relaxed) + WRITES_AROUND;
            wait_until("they write", || writes.load(Ordering::Relaxed) >= goal).unwrap();
        };
        let (outcomes, ()) = in_background(nodes.len(), write, || {
            let_them_write();
            succeed(&nodes[0], line);
            let_them_write();
        });
        let outcome: Result<(), String> = outcomes.into_iter().collect();
        outcome.unwrap_or_else(|problem| panic!("{line}: {problem}"));
        wait_until_connected(&nodes);
        for writer in &writers {
            addresses.iter().for_each(|address| writer.lock().unwrap().check(*address));
        }
    }
    writers.iter().for_each(|writer| writer.lock().unwrap().check(redis.address));
}
