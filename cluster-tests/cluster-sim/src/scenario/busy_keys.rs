//! All nodes use one key of the Redis port, at a rate that does not slow down with the replies.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use test_support::resp::Reply;
use test_support::wait::{IsOver, in_background};
use tokio::time::Instant;

use crate::choices::{SECOND, in_turn};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Mode};
use crate::network::Link;
use crate::port::{Answer, Request};

const NODES: usize = 3;
const SECONDS: u32 = 2;
const MILLISECOND: Duration = Duration::from_millis(1);

/// All nodes compete for one in so many members of an index.
const CONTESTED_EVERY: u32 = 5;

#[derive(Clone, Copy, Debug)]
enum Traffic {
    /// `SADD` of new members.
    Index,
    /// What Spring does with its expirations.
    Expirations,
    /// A plain write, which takes no turn, and a deletion that must find it.
    Fields,
    Transaction,
    Script,
}

#[derive(Clone, Copy, Debug)]
enum Connections {
    /// One for each node. Replies keep their order, so the read of a session waits for them all.
    Shared,
    /// One for each request.
    Separate,
}

#[derive(Clone, Copy, Debug)]
struct Load {
    traffic: Traffic,
    connections: Connections,
    /// Requests of all nodes together.
    per_second: u32,
}

pub(super) fn near(cluster: &Cluster) -> Result<()> {
    cluster.form(NODES)?;
    check_rate(cluster, Traffic::Transaction, 300, 2 * MILLISECOND)?;
    check_rate(cluster, Traffic::Script, 300, 2 * MILLISECOND)?;
    check_rate(cluster, Traffic::Expirations, 200, 2 * MILLISECOND)?;
    for connections in [Connections::Separate, Connections::Shared] {
        let load = Load { traffic: Traffic::Fields, connections, per_second: 200 };
        let answers = load.run(cluster, || ()).into_iter().collect::<Result<Vec<_>>>()?;
        load.traffic.check(&answers)?;
    }
    check_rate(cluster, Traffic::Index, 300, MILLISECOND / 2)
}

pub(super) fn far(cluster: &Cluster) -> Result<()> {
    cluster.set("replication.backups", 2);
    cluster.form(NODES)?;
    check_rate(cluster, Traffic::Index, 40, 30 * MILLISECOND)?;
    check_rate(cluster, Traffic::Expirations, 200, 30 * MILLISECOND)?;
    check_rate(cluster, Traffic::Script, 300, 30 * MILLISECOND)?;
    check_rate(cluster, Traffic::Transaction, 300, 100 * MILLISECOND)
}

/// One node has no copy of the key, and so needs round trips for each read.
pub(super) fn without_copy(cluster: &Cluster) -> Result<()> {
    cluster.set("replication.mode", Mode::PrimaryBackup.to_string());
    cluster.form(NODES)?;
    // Each load has a new key, and so other owners.
    for _ in 0..4 {
        check_rate(cluster, Traffic::Index, 40, 30 * MILLISECOND)?;
    }
    check_rate(cluster, Traffic::Script, 300, 30 * MILLISECOND)?;
    // A forwarded write waits for its owner, and the next owner then waits for its backup.
    check_crashes(cluster, Traffic::Expirations, 9 * SECOND / 4)
}

/// One direction is slow, so the end of a lock could overtake its writes by way of the third node.
// Tests rule lock-outlasts-writes (Q6).
pub(super) fn uneven(cluster: &Cluster) -> Result<()> {
    cluster.form(NODES)?;
    let load = Load { traffic: Traffic::Script, connections: Connections::Shared, per_second: 60 };
    for from in 0..NODES {
        for to in [(from + 1) % NODES, (from + 2) % NODES] {
            cluster.network.delay_more((from, to), 50 * MILLISECOND);
            // Each load has a new key, and so other owners.
            for _ in 0..2 {
                let answers = load.run(cluster, || ()).into_iter().collect::<Result<Vec<_>>>()?;
                load.traffic.check(&answers)?;
            }
            cluster.network.delay_more((from, to), Duration::ZERO);
        }
    }
    Ok(())
}

/// A command waits for at most one short lock of each node.
// Tests rule lock-passes-on (Q2).
pub(super) fn in_order(cluster: &Cluster) -> Result<()> {
    cluster.set("replication.backups", 2);
    cluster.form(NODES)?;
    let load =
        Load { traffic: Traffic::Transaction, connections: Connections::Shared, per_second: 300 };
    for round_trip in [2 * MILLISECOND, 30 * MILLISECOND] {
        cluster.network.set_link(Link { delay: round_trip / 2, ..Link::LAN });
        let answers = load.run(cluster, || ()).into_iter().collect::<Result<Vec<_>>>()?;
        let (median, slowest) = median_and_slowest(&answers);
        let result = format!("{round_trip:?}: {median:.1?}, at most {slowest:.1?}");
        tracing::info!("{result}");
        ensure!(slowest < 30 * MILLISECOND + 20 * round_trip, result);
    }
    let round_trip = 10 * MILLISECOND;
    cluster.network.set_link(Link { delay: round_trip / 2, ..Link::LAN });
    let load = Load { connections: Connections::Separate, per_second: 60, ..load };
    let answers = load.run(cluster, || ()).into_iter().collect::<Result<Vec<_>>>()?;
    let (median, _) = median_and_slowest(&answers);
    tracing::info!("60 a second: {median:.1?}");
    ensure!(median <= 7 * round_trip / 2, "a busy counter takes {median:?}");
    Ok(())
}

/// No command fails, no queue grows, and the replies are those of Redis.
fn check_rate(
    cluster: &Cluster,
    traffic: Traffic,
    per_second: u32,
    round_trip: Duration,
) -> Result<()> {
    cluster.network.set_link(Link { delay: round_trip / 2, ..Link::LAN });
    for connections in [Connections::Separate, Connections::Shared] {
        let load = Load { traffic, connections, per_second };
        let answers = load.run(cluster, || ()).into_iter().collect::<Result<Vec<_>>>()?;
        let (median, slowest) = median_and_slowest(&answers);
        let result = format!("{load:?}, {round_trip:?}: {median:.1?}, at most {slowest:.1?}");
        tracing::info!("{result}");
        traffic.check(&answers)?;
        for Answer { reply, time } in answers.iter().flatten() {
            ensure!(*time >= round_trip || *reply == Reply::Integer(0), "a write has not waited");
        }
        let limit = 20 * MILLISECOND + 10 * round_trip;
        ensure!(median < limit && slowest < 4 * limit + SECOND / 4, result);
    }
    Ok(())
}

/// The steps of a command wait for a crashed node together, and not one after the other.
// Tests rule silent-holder-loses-lock (Q3).
pub(super) fn crashes(cluster: &Cluster) -> Result<()> {
    cluster.set("replication.backups", 2);
    cluster.form(NODES)?;
    let traffic = in_turn(cluster, &[Traffic::Expirations, Traffic::Transaction]);
    check_crashes(cluster, traffic, 3 * SECOND / 2)
}

/// A node crashes, perhaps with the lock. The other nodes wait for it only as long as a write would.
fn check_crashes(cluster: &Cluster, traffic: Traffic, wait_max: Duration) -> Result<()> {
    cluster.network.set_link(Link { delay: MILLISECOND, ..Link::LAN });
    let load = Load { traffic, connections: Connections::Shared, per_second: 200 };
    for end in [End::Sigkill, End::PowerLoss] {
        for node in 0..NODES {
            let mut ended = Ok(());
            let mut answers = load.run(cluster, || {
                sleep(SECOND / 2);
                ended = cluster.end(&[node], end);
            });
            ended?;
            ensure!(answers.remove(node).is_err(), "the crash has interrupted nothing");
            let answers = answers.into_iter().collect::<Result<Vec<_>>>()?;
            let (median, slowest) = median_and_slowest(&answers);
            let result = format!("{traffic:?}, {end:?}: {median:.1?}, at most {slowest:.1?}");
            tracing::info!("{result}");
            ensure!(slowest < wait_max, result);
            cluster.start(node)?;
            cluster.await_health(HEALS_WITHIN)?;
        }
    }
    Ok(())
}

/// The decider wakes up, and finds requests that are over. It keeps none for which later scripts wait.
// Tests rule one-holder (Q1).
pub(super) fn pauses(cluster: &Cluster) -> Result<()> {
    cluster.network.set_link(Link { delay: MILLISECOND, ..Link::LAN });
    cluster.form(NODES)?;
    let script = |node: usize, key: u64| {
        cluster.call(node, async move |app| {
            let commands = Traffic::Script.commands(key, node, 0);
            let answers = app.port().send(vec![Request { at: Instant::now(), commands }]).await?;
            anyhow::Ok(answers[0].time)
        })?
    };
    let key = fastrand::u64(..);
    for paused in 0..NODES {
        for node in [(paused + 1) % NODES, (paused + 2) % NODES] {
            let machine = cluster.process(paused)?.machine;
            // The end of this lock meets the pause.
            script(node, key)?;
            let pause = std::thread::spawn(move || machine.pause(450 * MILLISECOND));
            sleep(10 * MILLISECOND);
            script(node, key)?;
            pause.join().expect("no panic");
            sleep(SECOND);
            let time = script(paused, key)?;
            ensure!(time < SECOND / 2, "a script after the pause has taken {time:?}");
            sleep(SECOND);
        }
    }
    Ok(())
}

/// The price of a logout on nodes that have been quiet.
pub(super) fn logouts(cluster: &Cluster) -> Result<()> {
    let round_trip = 30 * MILLISECOND;
    cluster.set("replication.mode", Mode::AllToAll.to_string());
    cluster.network.set_link(Link { delay: round_trip / 2, ..Link::LAN });
    cluster.form(NODES)?;
    // A `DEL` of more than 1,000 names takes no turns.
    for (names, expected) in [(1, 2.0..3.3), (1_000, 2.0..3.3), (1_001, 1.0..1.3)] {
        for node in 0..NODES {
            let answers = cluster.call(node, async move |app| {
                let login = Request { at: Instant::now(), commands: "SET session ada".to_owned() };
                let commands = format!("DEL{}", " session".repeat(names));
                let logout = Request { at: login.at + SECOND, commands };
                app.port().send(vec![login, logout]).await
            })??;
            let round_trips = answers[1].time.div_duration_f64(round_trip);
            let result = format!("DEL of {names} takes {round_trips:.2} round trips");
            tracing::info!("{result}");
            ensure!(answers[1].reply == Reply::Integer(1), "the session is missing");
            ensure!(expected.contains(&round_trips), result);
        }
    }
    // The default of `resp.final` matches these sessions of Spring, and its marker costs nothing.
    for node in 0..NODES {
        let answers = cluster.call(node, async move |app| {
            let name = format!("spring:session:sessions:00000000-0000-4000-8000-{node:012}");
            let mut requests = Vec::new();
            for (second, command) in (0..).zip(["SET @ ada", "DEL @", "SET @ ada", "EXISTS @"]) {
                let commands = command.replace('@', &name);
                requests.push(Request { at: Instant::now() + second * SECOND, commands });
            }
            app.port().send(requests).await
        })??;
        let round_trips = answers[1].time.div_duration_f64(round_trip);
        let result = format!("a final DEL takes {round_trips:.2} round trips");
        tracing::info!("{result}");
        ensure!(answers[3].reply == Reply::Integer(0), "the logout is undone");
        ensure!(round_trips < 3.3, result);
    }
    Ok(())
}

fn median_and_slowest(answers: &[Vec<Answer>]) -> (Duration, Duration) {
    let mut times: Vec<Duration> = answers.iter().flatten().map(|answer| answer.time).collect();
    times.sort_unstable();
    (times[times.len() / 2], times[times.len() - 1])
}

impl Load {
    /// The answers of each node, for a new key.
    fn run(self, cluster: &Cluster, meanwhile: impl FnOnce()) -> Vec<Result<Vec<Answer>>> {
        let key = fastrand::u64(..);
        let client = |node: usize, _: IsOver<'_>| {
            cluster.process(node)?.call(60 * SECOND, async move |app| {
                let requests = self.requests(key, node);
                let connections = match self.connections {
                    Connections::Shared => vec![requests],
                    Connections::Separate => requests.into_iter().map(|it| vec![it]).collect(),
                };
                let mut clients = Vec::new();
                for requests in connections {
                    tokio::time::sleep_until(requests[0].at).await;
                    clients.push(tokio::spawn(app.port().send(requests)));
                }
                let mut answers = Vec::new();
                for client in clients {
                    answers.extend(client.await??);
                }
                anyhow::Ok(answers)
            })?
        };
        in_background(NODES, client, meanwhile).0
    }

    fn requests(self, key: u64, node: usize) -> Vec<Request> {
        let pause = SECOND * NODES as u32 / self.per_second;
        let mut requests = Vec::new();
        for number in 0..SECONDS * self.per_second / NODES as u32 {
            let at = Instant::now() + pause * number + pause.mul_f64(fastrand::f64());
            requests.push(Request { at, commands: self.traffic.commands(key, node, number) });
        }
        requests
    }
}

impl Traffic {
    fn commands(self, key: u64, node: usize, number: u32) -> String {
        const COUNT: &str = "local_n=(redis.call('GET',KEYS[1])or_0)+1_\
            redis.call('SET',KEYS[1],n,'EX',900)_return_n";
        match self {
            Self::Index if number.is_multiple_of(CONTESTED_EVERY) => format!("SADD {key} {number}"),
            Self::Index => format!("SADD {key} {node}:{number}"),
            Self::Expirations => {
                format!("ZADD {key} 1 {node}:{number}; ZREM {key} {node}:{number}")
            }
            Self::Fields => {
                format!("HSET {key} stays 1 {node}:{number} 1; HDEL {key} {node}:{number}")
            }
            Self::Transaction => {
                format!("MULTI; SET {key} 0 EX 900 NX; INCR {key}; PTTL {key}; EXEC")
            }
            Self::Script => format!("EVAL {COUNT} 1 {key}"),
        }
    }

    fn check(self, answers: &[Vec<Answer>]) -> Result<()> {
        let mut replies = Vec::new();
        for Answer { reply, .. } in answers.iter().flatten() {
            let count = if let Reply::Array(replies) = reply { &replies[1] } else { reply };
            replies.push(count.to_string().parse::<usize>()?);
        }
        replies.sort_unstable();
        let expected = match self {
            Self::Index => {
                let losers = (NODES - 1) * answers[0].len().div_ceil(CONTESTED_EVERY as usize);
                [vec![0; losers], vec![1; replies.len() - losers]].concat()
            }
            Self::Expirations => vec![1; replies.len()],
            Self::Fields => replies.iter().map(|reply| *reply.max(&1)).collect(),
            Self::Transaction | Self::Script => (1..=replies.len()).collect(),
        };
        ensure!(replies == expected, "{self:?} has got the replies {replies:?}");
        Ok(())
    }
}
