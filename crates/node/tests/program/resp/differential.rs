//! Random commands go to Redis and to a random node of three, and must get the same replies.
//!
//! `RESP_COMMANDS` sets their number for each mode, and `RESP_SEED` repeats a run.

use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use fastrand::Rng;
use test_support::redis::Redis;
use test_support::resp::{Reply, RespClient, Text};

use super::support::{
    MODES, UNLOCK, cluster_commands, start_all, wait_until_connected, writes_missing_an_owner,
};

const COMMANDS: u64 = 1_200;

/// One in four commands runs inside this script.
const FORWARD: &[u8] = b"return redis.call(unpack(ARGV))";

/// Each kind of value is mostly under two of these names.
const NAMES: [&[u8]; 10] = [
    b"sess:1",
    b"sess:2",
    b"hash:1",
    b"hash\xff\0\r\n",
    b"set:1",
    b"set:*",
    b"zset:1",
    b"zset:2",
    b"",
    &[b'n'; 1_024],
];

/// Values, fields and members.
const WORDS: [&[u8]; 7] = [b"", b"a", b"b", b"7", "é".as_bytes(), b"\xff\0\r\n", &[b'w'; 200]];

/// Commands with their weight. `$k` is a name of the command's kind, `$w` a word, `$s` and `$ms`
/// are durations, `$at` and `$msat` times, `$i` an integer, `$f` a fraction, `$z` a score and `$b`
/// a bound of scores. `a|b` is one of both, and nothing is left out.
const STRINGS: &[(u32, &str)] = &[
    (6, "GET $k"),
    (4, "SET $k $w |NX|XX |GET |KEEPTTL"),
    (3, "set $k $w |nx|xx ex $s |get"),
    (2, "SET $k $w PX $ms |NX|XX"),
    (1, "SET $k $w EXAT $at"),
    (1, "SET $k $w |GET PXAT $msat"),
    (1, "SETEX $k $s $w"),
    (1, "PSETEX $k $ms $w"),
    (2, "SETNX|GETSET $k $w"),
    // Another digit could make a fraction that Redis does not store exactly.
    (1, "APPEND $k $text"),
    (5, "SET $k $i |KEEPTTL"),
    (5, "INCR|DECR $k"),
    (5, "INCRBY|DECRBY $k $i"),
    (3, "INCRBYFLOAT $k $i|$f"),
    (2, "STRLEN|GETDEL|GETEX $k"),
    (1, "GETEX $k PERSIST"),
    // Redis looks at the key before it refuses a time.
    (1, "GETEX $k EX 720000"),
    (1, "GETEX $k PXAT $msat"),
    (1, "MGET $k $k $k"),
    (2, "EVAL $unlock 1 $k $w"),
];

const HASHES: &[(u32, &str)] = &[
    (4, "HSET|HMSET $k $w $w"),
    (2, "HSET $k $w $w $w $w $w $w"),
    (4, "HGETALL|HGETALL|HKEYS|HVALS|HLEN $k"),
    (2, "HGET|HEXISTS $k $w"),
    (1, "HMGET $k $w $w $w"),
    (4, "HDEL $k $w |$w |$w"),
    (2, "HSET $k $w $i"),
    (6, "HINCRBY $k $w $i"),
    (3, "HINCRBYFLOAT $k $w $i|$f"),
];

const SETS: &[(u32, &str)] = &[
    (5, "SADD $k $w |$w |$w"),
    (5, "SREM $k $w |$w |$w"),
    (4, "SMEMBERS|SMEMBERS|SCARD $k"),
    (1, "SISMEMBER $k $w"),
];

const SORTED_SETS: &[(u32, &str)] = &[
    (4, "ZADD $k $z $w $z $w $z $w"),
    (5, "ZADD $k ||NX|XX ||GT|LT |CH $z $w"),
    (1, "ZADD $k |XX |GT|LT |ch $z $w $z $w"),
    (3, "ZREM $k $w |$w |$w"),
    (1, "ZREMRANGEBYSCORE $k $b $b"),
    (2, "ZSCORE $k $w"),
    (1, "ZCARD $k"),
    (1, "ZCOUNT $k $b $b"),
    (2, "ZRANGE|ZREVRANGE $k $i $i |WITHSCORES"),
    (2, "ZRANGE $k 0 -1 |REV WITHSCORES"),
    (1, "ZRANGE $k $b $b BYSCORE |REV |WITHSCORES"),
    (2, "ZRANGEBYSCORE|ZREVRANGEBYSCORE $k $b $b |WITHSCORES"),
    (1, "ZRANGEBYSCORE $k -inf $b LIMIT $i $i"),
    (1, "ZREVRANGEBYSCORE $k +inf $b LIMIT 0|1 $i |WITHSCORES"),
];

/// Every version of Redis prints these alike.
const SCORES: [&str; 8] = ["-inf", "-1.5", "0", "1", "1.0", "2.25", "1.798500000123E12", "+inf"];

const ANY: &[(u32, &str)] = &[
    (20, "DEL|UNLINK $k |$k"),
    (20, "EXISTS $k |$k"),
    (20, "TYPE|PERSIST $k"),
    (60, "TTL|PTTL|EXPIRETIME|PEXPIRETIME $k"),
    (30, "EXPIRE $k $s ||NX|XX"),
    (10, "PEXPIRE $k $ms ||NX|XX"),
    (20, "EXPIREAT $k $at |NX|XX |GT|LT"),
    (10, "PEXPIREAT $k $msat |GT|LT"),
    (40, "RENAME|RENAMENX $k $k"),
    (1, "DBSIZE"),
    (2, "KEYS *|s*|se?s:[12]|set:\\*|[^s]*"),
];

/// For keys with several records: how each node creates the key, how it is read, and its changes.
/// `$node` is 0 to 2. A set takes its turn, so only a `$large` member gives it a second record.
const RACED: [(&str, &str, &[&str]); 4] = [
    (
        "SET $k 7",
        "GET $k",
        &["INCRBY $k $i", "INCRBYFLOAT $k $f", "SET $k $i |XX |GET", "GETDEL $k"],
    ),
    (
        "HSET $k $node 7",
        "HGETALL $k",
        &["HINCRBY $k 0|1|2 $i", "HINCRBYFLOAT $k 0|1|2 $f", "HDEL $k 0|1|2", "HSET $k 0|1|2 $i"],
    ),
    ("SADD $k $node $large", "SCARD $k", &["SADD|SREM|SREM $k 0|1|2|$large"]),
    (
        "ZADD $k 1 $node 1 0",
        "ZRANGE $k 0 -1 WITHSCORES",
        &["ZADD $k ||GT|LT $z 0|1|2", "ZREM $k 0|1|2", "ZREMRANGEBYSCORE $k $b $b"],
    ),
];

/// Keys of each kind that all nodes create in one pipeline, so that many of the creations meet.
const RACED_KEYS: usize = 20;

/// Changes of each of these keys.
const RACED_CHANGES: usize = 8;

struct Commands {
    rng: Rng,
    /// Unix time in seconds when the run began.
    began: i64,
}

impl Commands {
    fn draw(&mut self) -> Vec<Vec<u8>> {
        let kind = self.rng.usize(..5);
        let table = [STRINGS, HASHES, SETS, SORTED_SETS, ANY][kind];
        let weighted = table.iter().flat_map(|(weight, text)| (0..*weight).map(move |_| *text));
        let template = self.rng.choice(weighted.collect::<Vec<_>>()).unwrap();
        let mut command = self.fill(template, kind);
        // Mistakes of clients. Redis runs a script with any arguments.
        match self.rng.u8(..60) {
            _ if command[0] == b"EVAL" => {}
            0 if command.len() > 1 => drop(command.pop()),
            1 => command.push(b"nonsense".to_vec()),
            _ => {}
        }
        command
    }

    fn fill(&mut self, template: &str, kind: usize) -> Vec<Vec<u8>> {
        let mut command = Vec::new();
        for choices in template.split(' ') {
            let word = self.rng.choice(choices.split('|').collect::<Vec<_>>()).unwrap();
            command.extend((!word.is_empty()).then(|| self.argument(word, kind)));
        }
        command
    }

    /// One of these commands for each of the [`RACED_KEYS`].
    fn for_raced_keys(&mut self, templates: &[&str], kind: usize) -> Vec<Vec<Vec<u8>>> {
        let mut pipeline = Vec::new();
        for number in 0..RACED_KEYS {
            let template = self.rng.choice(templates).unwrap();
            pipeline
                .push(self.fill(&template.replace("$k", &format!("raced:{kind}:{number}")), kind));
        }
        pipeline
    }

    fn argument(&mut self, word: &str, kind: usize) -> Vec<u8> {
        // No key expires during a run, unless at once. Absolute times are far from relative ones,
        // so that `GT` and `LT` do not depend on the clock. Most are beyond 30 days.
        let hours = self.rng.i64(100..110);
        let is_past = self.rng.u8(..8) == 0;
        let relative = if is_past { self.rng.i64(-1..=0) } else { (hours + 1_000) * 3_600 };
        let absolute =
            self.began + 3_600 * if is_past { -1 } else { hours + 2_000 * self.rng.i64(0..=1) };
        match word {
            "$k" if kind < 4 && self.rng.u8(..6) > 0 => {
                NAMES[2 * kind + self.rng.usize(..2)].into()
            }
            "$k" => self.rng.choice(NAMES).unwrap().into(),
            "$w" => self.rng.choice(WORDS).unwrap().into(),
            "$text" => self.rng.choice(WORDS).filter(|it| *it != b"7").unwrap_or_default().into(),
            "$i" => self.rng.i64(-4..=4).to_string().into(),
            "$f" => self.rng.choice(["0.5", "-1.25", "2.0", "75e-2"]).unwrap().into(),
            "$z" => self.rng.choice(SCORES).unwrap().into(),
            "$b" => [self.rng.choice(["", "("]), self.rng.choice(SCORES)]
                .map(Option::unwrap)
                .concat()
                .into(),
            "$s" => relative.to_string().into(),
            "$ms" => (relative * 1_000).to_string().into(),
            "$at" => absolute.to_string().into(),
            "$msat" => (absolute * 1_000).to_string().into(),
            "$large" => vec![b'w'; 17_000],
            "$unlock" => UNLOCK.into(),
            _ => word.into(),
        }
    }
}

/// The reply without what may differ: the order of sets and maps, and the text of errors.
fn normal(command: &[u8], reply: Reply) -> Reply {
    fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
        items.sort();
        items
    }
    match (command, reply) {
        (_, Reply::Error(text)) => Reply::Error(text.split(' ').next().unwrap().to_owned()),
        (_, Reply::Map(pairs)) => Reply::Map(sorted(pairs)),
        (_, Reply::Set(items)) => Reply::Set(sorted(items)),
        (b"HGETALL", Reply::Array(items)) => {
            Reply::Array(sorted(items.chunks(2).map(<[_]>::to_vec).collect()).concat())
        }
        (b"HKEYS" | b"HVALS" | b"SMEMBERS" | b"KEYS", Reply::Array(items)) => {
            Reply::Array(sorted(items))
        }
        (_, reply) => reply,
    }
}

/// A command reaches the two servers at different times. Their times may differ by that much.
fn is_same_time(command: &[u8], expected: &Reply, got: &Reply) -> bool {
    let tolerance = match command {
        b"TTL" | b"EXPIRETIME" => 30,
        b"PTTL" | b"PEXPIRETIME" => 30_000,
        _ => return false,
    };
    matches!((expected, got), (Reply::Integer(a @ 1..), Reply::Integer(b @ 1..)) if a.abs_diff(*b) <= tolerance)
}

/// A connection in RESP2 to database 0, one in RESP3 to the same, and one to another.
fn connect(address: SocketAddr) -> [RespClient; 3] {
    ["HELLO 2", "HELLO 3", "SELECT 15"].map(|command| {
        let mut client = RespClient::connect(address).unwrap();
        assert!(!client.run(command).unwrap().is_error(""));
        client
    })
}

/// Lets all nodes create keys at once, and then changes and reads them. Fails at the first difference.
fn compare_raced_keys(
    commands: &mut Commands,
    redis: &mut RespClient,
    clients: &mut [[RespClient; 3]],
) -> Result<(), String> {
    for (kind, (create, read, changes)) in RACED.into_iter().enumerate() {
        let creations = ["0", "1", "2"]
            .map(|node| commands.for_raced_keys(&[&create.replace("$node", node)], kind));
        for number in 0..RACED_KEYS {
            for ([client, ..], pipeline) in clients.iter_mut().zip(&creations) {
                client.send(&pipeline[number]).unwrap();
            }
        }
        for ([client, ..], pipeline) in clients.iter_mut().zip(&creations) {
            for command in pipeline {
                assert!(!client.read().unwrap().is_error(""));
                redis.call(command).unwrap();
            }
        }
        let (read, read_renamed) = ([read], [&*read.replace("$k", "$k:new")]);
        let mut rounds = [changes, &read].repeat(RACED_CHANGES);
        rounds.extend([&["EXPIRE $k 100000", "PERSIST $k"][..]; 2]);
        rounds.push(&["RENAME $k $k:new", "DEL $k", "EXPIRE $k 0", "SET $k 1"]);
        rounds.extend([&read[..], &read_renamed]);
        for templates in rounds {
            let client = &mut clients[commands.rng.usize(..3)][0];
            let pipeline = commands.for_raced_keys(templates, kind);
            for command in &pipeline {
                client.send(command).unwrap();
            }
            for command in &pipeline {
                let expected = normal(&command[0], redis.call(command).unwrap());
                let got = normal(&command[0], client.read().unwrap());
                if got != expected {
                    let shown = Text(command[..2].join(&b' '));
                    return Err(format!("{shown:?}: {expected}, but the node: {got}"));
                }
            }
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn three_nodes_answer_like_redis() {
    let server = Redis::start(&[]).unwrap();
    let variable = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let began = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let seed = variable("RESP_SEED").unwrap_or_else(|| began.subsec_nanos().into());
    println!("RESP_SEED={seed}");
    let mut commands = Commands { rng: Rng::with_seed(seed), began: began.as_secs().cast_signed() };
    let mut redis = connect(server.address);
    for mode in MODES {
        let nodes = start_all(&mut cluster_commands(3, mode, &[]));
        let mut clients: Vec<_> = nodes.iter().map(|node| connect(node.resp)).collect();
        redis[0].run("FLUSHALL").unwrap();
        let (mut history, mut missed) = (Vec::new(), 0);
        for _ in 0..variable("RESP_COMMANDS").unwrap_or(COMMANDS) {
            let (node, connection) = (commands.rng.usize(..3), commands.rng.usize(..7) / 3);
            let command = commands.draw();
            if command[0] == b"DBSIZE" {
                // Redis counts an expired key until something has looked at it.
                redis[connection].call([&b"EXISTS"[..]].into_iter().chain(NAMES)).unwrap();
            }
            let mut sent = command.clone();
            if commands.rng.u8(..4) == 0 && command.len() > 1 {
                sent.splice(..0, [b"EVAL".into(), FORWARD.into(), b"1".into(), command[1].clone()]);
            }
            let expected = normal(&command[0], redis[connection].call(&sent).unwrap());
            let got = normal(&command[0], clients[node][connection].call(&sent).unwrap());
            let shown: Vec<Text> =
                sent.iter().map(|it| Text(it[..it.len().min(20)].into())).collect();
            history.push(format!("node {node}, connection {connection}: {shown:?} {expected:?}"));
            if got == expected || is_same_time(&command[0], &expected, &got) {
                continue;
            }
            // A node that was starved for 250 ms may serve old data, as documented.
            let before = std::mem::replace(&mut missed, writes_missing_an_owner(&nodes));
            let recent = history[history.len().saturating_sub(40)..].join("\n");
            assert!(missed > before, "{mode}, RESP_SEED={seed}:\n{recent}\nbut the node: {got:?}");
            println!("starting again after a write that an owner has missed");
            wait_until_connected(&nodes);
            for connection in [0, 2] {
                for client in [&mut redis[connection], &mut clients[0][connection]] {
                    assert_eq!(client.run("FLUSHDB").unwrap(), Reply::ok());
                }
            }
        }
        let missed = writes_missing_an_owner(&nodes);
        if let Err(difference) = compare_raced_keys(&mut commands, &mut redis[0], &mut clients) {
            assert!(
                writes_missing_an_owner(&nodes) > missed,
                "{mode}, RESP_SEED={seed}: {difference}"
            );
            println!("not comparing further after a write that an owner has missed");
        }
    }
}
