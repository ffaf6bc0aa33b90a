//! A script creates a key while a client of another node writes to it with plain commands. No
//! write may be lost, and no command may fail.

use std::time::Duration;

use anyhow::{Result, ensure};
use test_support::wait::{IsOver, in_background};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::choices::{SECOND, shuffled};
use crate::cluster::Cluster;
use crate::port::{Answer, Port, Request};

/// Keys for each race.
const KEYS: usize = 12;

/// A member of this size fills a record.
const LARGE_BYTES: usize = 17 << 10;

/// In a command, `@` stands for the key and `~` for [`LARGE_BYTES`] letters.
struct Race {
    script: &'static [&'static str],
    /// The second command follows the reply to the first.
    plain: [&'static str; 2],
    count: &'static str,
    /// The reply to `count`, in whichever order the writes have run.
    expected: &'static str,
}

static RACES: [Race; 10] = [
    Race {
        script: &["HSET @ a 1"],
        plain: ["HSET @ b 1", "HSET @ c 1"],
        count: "HLEN @",
        expected: "3",
    },
    Race {
        script: &["HSET @ a 1", "HSET @ b 1"],
        plain: ["HSET @ c 1", "HINCRBY @ d 1"],
        count: "HLEN @",
        expected: "4",
    },
    Race {
        script: &["HSET @ a 1"],
        plain: ["HSET @ b 1 c 1", "HDEL @ b"],
        count: "HLEN @",
        expected: "2",
    },
    Race {
        script: &["HSET @ a 1", "HDEL @ a"],
        plain: ["HSET @ b 1", "HSET @ c 1"],
        count: "HLEN @",
        expected: "2",
    },
    Race {
        script: &["SADD @ a"],
        plain: ["SADD @ b", "SADD @ c"],
        count: "SCARD @",
        expected: "3",
    },
    Race {
        script: &["SADD @ a"],
        plain: ["SADD @ b~", "SADD @ c"],
        count: "SCARD @",
        expected: "3",
    },
    Race {
        script: &["ZADD @ 1 a"],
        plain: ["ZADD @ 2 b", "ZADD @ 3 c"],
        count: "ZCARD @",
        expected: "3",
    },
    Race {
        script: &["ZADD @ 1 a~"],
        plain: ["ZADD @ 2 b", "ZADD @ 3 c"],
        count: "ZCARD @",
        expected: "3",
    },
    Race {
        script: &["SET @ a"],
        plain: ["SET @ b KEEPTTL", "SET @ c KEEPTTL"],
        count: "EXISTS @",
        expected: "1",
    },
    Race { script: &["INCR @"], plain: ["INCR @", "INCR @"], count: "GET @", expected: "3" },
];

/// One key, and how its race runs.
#[derive(Clone, Copy)]
struct RacedKey {
    race: &'static Race,
    name: u64,
    /// True if the script ends with `EXPIRE`.
    sets_expiry: bool,
    /// If false, the script has no turn for the key.
    is_declared: bool,
    /// When the script and the plain commands are sent.
    starts: [Duration; 2],
}

/// Call it on a healthy cluster.
// Tests rule lock-stops-writes (Q4).
pub(super) fn run(cluster: &Cluster, round_trip: Duration) -> Result<()> {
    let mut keys = Vec::new();
    for race in &RACES {
        for _ in 0..KEYS {
            let is_declared = fastrand::bool();
            // A script begins when it has its turn.
            let round_trips = if is_declared { 5 } else { 3 };
            let start = SECOND.mul_f64(fastrand::f64());
            keys.push(RacedKey {
                race,
                name: fastrand::u64(..),
                sets_expiry: fastrand::bool(),
                is_declared,
                starts: [
                    start + round_trip,
                    start + (round_trips * round_trip).mul_f64(fastrand::f64()),
                ],
            });
        }
    }
    let nodes = shuffled(cluster.running());
    let client = |side: usize, _: IsOver<'_>| {
        let keys = keys.clone();
        cluster.call(nodes[side], async move |app| {
            let mut clients = JoinSet::new();
            for key in keys {
                clients.spawn(key.write(app.port(), side));
            }
            clients.join_all().await.into_iter().collect::<Result<Vec<_>>>()
        })?
    };
    for side in in_background(2, client, || ()).0 {
        side?;
    }
    cluster.call(cluster.any_running(), async move |app| {
        let mut clients = JoinSet::new();
        for key in keys {
            clients.spawn(key.check(app.port()));
        }
        clients.join_all().await.into_iter().collect()
    })?
}

impl RacedKey {
    /// Side 0 sends the script, and side 1 the plain commands.
    async fn write(self, port: Port, side: usize) -> Result<()> {
        tokio::time::sleep(self.starts[side]).await;
        let script = self.eval();
        let commands = if side == 0 { &[&*script][..] } else { &self.race.plain };
        for command in commands {
            self.send(&port, command).await?;
        }
        Ok(())
    }

    async fn check(self, port: Port) -> Result<()> {
        let Race { plain, count, expected, .. } = *self.race;
        let race = format!("{} beside {plain:?} on race:{}", self.eval(), self.name);
        let found = self.send(&port, count).await?;
        ensure!(found == expected, "after {race}, {count} is {found} instead of {expected}");
        let ttl: i64 = self.send(&port, "TTL @").await?.parse()?;
        // `EXPIRE` may run before the key exists, or miss a record that is created at that moment.
        ensure!(ttl == -1 || (self.sets_expiry && ttl > 800), "after {race}, TTL is {ttl}");
        Ok(())
    }

    fn eval(self) -> String {
        let mut calls = Vec::new();
        for command in self.race.script {
            calls.push(format!("redis.call('{}')", command.replace(' ', "','")));
        }
        if self.sets_expiry {
            calls.push("redis.call('EXPIRE','@',900)".to_owned());
        }
        let script = calls.join("_").replace("'@'", "KEYS[1]_or_ARGV[1]");
        format!("EVAL {script} {} @", u8::from(self.is_declared))
    }

    async fn send(self, port: &Port, command: &str) -> Result<String> {
        let command = command.replace('@', &format!("race:{}", self.name));
        let commands = command.replace('~', &"x".repeat(LARGE_BYTES));
        let answers = port.clone().send(vec![Request { at: Instant::now(), commands }]).await?;
        let Answer { reply, time } = &answers[0];
        tracing::debug!(target: "request", "{command}: {reply} after {time:.3?}");
        Ok(reply.to_string())
    }
}
