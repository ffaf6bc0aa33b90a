//! Long pipelines for one key of the Redis port, in which commands with and without a turn alternate.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::Instant;

use crate::choices::SECOND;
use crate::cluster::Cluster;
use crate::network::Link;
use crate::port::Request;

const NODES: usize = 3;
const REQUESTS: usize = 150;

/// The commands for each kind of key. `#` is a random digit.
const COMMANDS: [&[&str]; 4] = [
    &[
        "GET k",
        "SET k ##",
        "SET k # NX",
        "GETSET k #",
        "INCR k",
        "MULTI; INCRBY k #; GET k; EXEC",
        "EVAL redis.call('SET',KEYS[1],#,'EX',900)_return_redis.call('INCR',KEYS[1]) 1 k",
    ],
    &[
        "HGETALL k",
        "HSET k # #",
        "HDEL k #",
        "HINCRBY k # #",
        "MULTI; HSET k # #; HDEL k #; HGETALL k; EXEC",
    ],
    &[
        "SMEMBERS k",
        "SADD k # #",
        "SREM k #",
        "EVAL return_redis.call('SREM','k',#) 0",
        // The read in between may take a round trip, so the writes are in different groups.
        "EVAL redis.call('SADD','k',5)_redis.call('GET',##)_return_redis.call('SREM','k',5) 1 k",
    ],
    &[
        "ZRANGE k 0 -1 WITHSCORES",
        "ZADD k # #",
        "ZADD k GT # #",
        "ZREM k #",
        "ZREMRANGEBYSCORE k # #",
    ],
];

const RARE_COMMANDS: &[&str] = &["DEL k", "EXPIRE k 900", "EXPIRE k 900 NX", "PERSIST k"];

/// A node without a copy gives the same replies as the owners, and leaves the same value.
// Tests rule groups-in-order (Q7).
pub(super) fn same_on_all_nodes(cluster: &Cluster) -> Result<()> {
    cluster.network.set_link(Link { delay: Duration::from_millis(2), ..Link::LAN });
    cluster.form(NODES)?;
    for commands in COMMANDS {
        let mut lines = vec!["DEL k; EXISTS k".to_owned()];
        for _ in 0..REQUESTS {
            lines.push(random_line(if fastrand::u8(..10) == 0 { RARE_COMMANDS } else { commands }));
        }
        let mut results = Vec::new();
        for node in 0..NODES {
            let mut replies = send(cluster, node, lines.clone())?;
            replies.extend(send(cluster, (node + 1) % NODES, vec![commands[0].to_owned()])?);
            results.push(replies);
        }
        for replies in &results[1..] {
            for (number, (reply, expected)) in replies.iter().zip(&results[0]).enumerate() {
                ensure!(reply == expected, "reply {number} is {reply} or {expected}: {lines:?}");
            }
        }
    }
    Ok(())
}

fn random_line(commands: &[&str]) -> String {
    let command = commands[fastrand::usize(..commands.len())];
    command.chars().map(|it| if it == '#' { fastrand::char('1'..='4') } else { it }).collect()
}

/// Later commands arrive while earlier ones run.
fn send(cluster: &Cluster, node: usize, lines: Vec<String>) -> Result<Vec<String>> {
    let answers = cluster.process(node)?.call(60 * SECOND, async move |app| {
        let mut at = Instant::now();
        let mut requests = Vec::new();
        for commands in lines {
            at += Duration::from_millis(fastrand::u64(..4));
            requests.push(Request { at, commands });
        }
        app.port().send(requests).await
    })??;
    Ok(answers.iter().map(|answer| answer.reply.to_string()).collect())
}
