//! One node has most turns of a key of the Redis port. Each node takes that role, so in
//! `primary-backup` it falls to a node without a copy of the key.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use test_support::resp::Reply;
use test_support::wait::{IsOver, in_background};
use tokio::time::Instant;

use crate::choices::SECOND;
use crate::cluster::{Cluster, HEALS_WITHIN};
use crate::network::Link;
use crate::port::{Answer, Request};

const NODES: usize = 3;
const MILLISECOND: Duration = Duration::from_millis(1);
const COUNT: &str = "MULTI; INCR @; GET @; EXEC";

/// The requests of one connection, each with its time after the start. `@` stands for the key.
type Plan = Vec<(Duration, String)>;

/// The busy node builds no queue, and lets in a node that uses the key now and then.
// Tests rule lock-passes-on (Q2).
pub(super) fn one_busy_node(cluster: &Cluster) -> Result<()> {
    let round_trip = 10 * MILLISECOND;
    let key = form(cluster, round_trip)?;
    for node in 0..NODES {
        // The first pause is shorter than a write, and the second longer than a lock lasts.
        for (pause, rivals) in [(round_trip / 2, 0), (4 * round_trip, 5)] {
            let busy = repeated(COUNT, 100, pause);
            let answers = send(cluster, key, node, &[busy, repeated(COUNT, rivals, 20 * pause)])?;
            let slowest = answers.iter().flatten().map(|it| it.time).max().unwrap_or_default();
            tracing::info!("a pause of {pause:?}, at most {slowest:.1?}");
            ensure!(slowest < SECOND / 2, "a transaction has taken {slowest:?}");
        }
    }
    Ok(())
}

/// A logout follows queued transactions on its session, while the other nodes write to the session.
// Tests rule groups-in-order (Q7).
pub(super) fn busy_session(cluster: &Cluster) -> Result<()> {
    cluster.set("resp.final", ["*"]);
    let first_key = form(cluster, 30 * MILLISECOND)?;
    for number in 0..4 * NODES {
        let key = first_key + number as u64;
        let node = number % NODES;
        send(cluster, key, node, &[once("HSET @ user ada; EXPIRE @ 900")])?;
        let click = "MULTI; HGET @ user; HINCRBY @ clicks 1; EXPIRE @ 600; EXEC";
        let clicks_and_logout = [repeated(click, 10, MILLISECOND), once("DEL @")].concat();
        // These change nothing, but like any write they end a session whose logout has begun.
        let writes = repeated("HDEL @ flash", 250, 2 * MILLISECOND);
        let answers = send(cluster, key, node, &[clicks_and_logout, writes])?;
        ensure!(answers[0][10].reply == Reply::Integer(1), "the logout has found no session");
        for answers in send(cluster, key, node, &vec![once("EXISTS @"); NODES])? {
            ensure!(answers[0].reply == Reply::Integer(0), "the logout is undone");
        }
    }
    // A `DEL` of so many names takes no turn, so it meets the groups of the other nodes.
    let logout = vec![(400 * MILLISECOND, format!("DEL{}", " @".repeat(1_001)))];
    for number in 4 * NODES..8 * NODES {
        let key = first_key + number as u64;
        let node = number % NODES;
        send(cluster, key, node, &[once("HSET @ user ada; EXPIRE @ 600")])?;
        let clicks = repeated("EXPIRE @ 900 GT", 100, 8 * MILLISECOND);
        let answers = send(cluster, key, node, &[logout.clone(), clicks.clone(), clicks])?;
        ensure!(answers[0][0].reply == Reply::Integer(1), "the logout has found no session");
    }
    Ok(())
}

/// A client that waits for each reply does not pay for a lock each time.
// Tests rule lock-passes-on (Q2).
pub(super) fn one_client(cluster: &Cluster) -> Result<()> {
    const REQUESTS: u32 = 30;
    let round_trip = 10 * MILLISECOND;
    cluster.set("replication.backups", 2);
    let key = form(cluster, round_trip)?;
    for node in 0..NODES {
        let mut total = Duration::ZERO;
        for _ in 0..REQUESTS {
            total += send(cluster, key, node, &[once(COUNT)])?[0][0].time;
        }
        let mean = total / REQUESTS;
        ensure!(mean < 2 * round_trip, "a transaction takes {mean:?}");
    }
    Ok(())
}

/// A script keeps its turn although it runs for seconds.
// Tests rule silent-holder-loses-lock (Q3).
pub(super) fn long_script(cluster: &Cluster) -> Result<()> {
    cluster.set("replication.backups", 2);
    let key = form(cluster, 100 * MILLISECOND)?;
    let script = "EVAL for_n=1,40_do_redis.call('SETEX',n,9,n)_redis.call('DBSIZE')_end_return_redis.call('INCR',KEYS[1]) 1 @";
    let rival = vec![(2 * SECOND, COUNT.to_owned())];
    let answers = send(cluster, key, cluster.any_running(), &[once(script), rival])?;
    ensure!(answers[0][0].time > 4 * SECOND, "the script is too short");
    ensure!(answers[0][0].reply == Reply::Integer(1), "a transaction has run during the script");
    Ok(())
}

/// A node pauses until it has lost its locks, at each step of a script that creates a counter.
/// Another node counts meanwhile. The late script must count too, or fail.
// Tests rule silent-holder-loses-lock (Q3).
pub(super) fn late_script(cluster: &Cluster) -> Result<()> {
    const KEYS: u32 = 30;
    const SCRIPTS: [&str; 2] = [
        "EVAL return_redis.call('INCR',KEYS[1]) 1 @",
        "EVAL redis.call('INCR',KEYS[1])_return_redis.call('EXPIRE',KEYS[1],900) 1 @",
    ];
    let round_trip = 10 * MILLISECOND;
    let first_key = form(cluster, round_trip)?;
    let paused = cluster.any_running();
    let machine = cluster.process(paused)?.machine;
    let step = round_trip / 3;
    let count_twice = |number: usize, _: IsOver<'_>| {
        let key = first_key + number as u64;
        let script = SCRIPTS[number % 2];
        let client = |offset: usize, _: IsOver<'_>| {
            let start = [number as u32 * step, 4 * SECOND][offset];
            send(cluster, key, paused + offset, &[vec![(start, script.to_owned())]])
        };
        in_background(2, client, || ()).0.iter().flatten().count()
    };
    let (successes, ()) = in_background(KEYS as usize, count_twice, || {
        sleep(KEYS * step);
        machine.pause(6 * SECOND);
    });
    cluster.await_health(HEALS_WITHIN)?;
    tracing::info!("scripts that have succeeded, by key: {successes:?}");
    ensure!(successes.contains(&2) && !successes.contains(&0), "scripts fail without a pause");
    for (key, least) in (first_key..).zip(successes) {
        let count = send(cluster, key, paused, &[once("GET @")])?[0][0].reply.to_string();
        let is_right = count.parse().is_ok_and(|count| (least..=2).contains(&count));
        ensure!(is_right, "{least} scripts have succeeded, and the count is {count}");
    }
    Ok(())
}

/// Returns a random key.
fn form(cluster: &Cluster, round_trip: Duration) -> Result<u64> {
    cluster.network.set_link(Link { delay: round_trip / 2, ..Link::LAN });
    cluster.form(NODES)?;
    Ok(fastrand::u32(..).into())
}

fn once(commands: &str) -> Plan {
    repeated(commands, 1, Duration::ZERO)
}

fn repeated(commands: &str, count: u32, pause: Duration) -> Plan {
    (0..count).map(|number| (number * pause, commands.to_owned())).collect()
}

/// Sends the first plan to `node`, and the others to the next nodes. Fails if a command fails.
fn send(cluster: &Cluster, key: u64, node: usize, plans: &[Plan]) -> Result<Vec<Vec<Answer>>> {
    let client = |number: usize, _: IsOver<'_>| {
        let plan = plans[number].clone();
        cluster.call((node + number) % NODES, async move |app| {
            let mut requests = Vec::new();
            for (time, commands) in plan {
                let commands = commands.replace('@', &key.to_string());
                requests.push(Request { at: Instant::now() + time, commands });
            }
            app.port().send(requests).await
        })?
    };
    in_background(plans.len(), client, || ()).0.into_iter().collect()
}
