//! Rate limiters on the keys of the Redis port, over the slowest links that the port is built for.
//! These scripts are Rust, and take their turn as the port does for Lua.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use replica::keyspace::{Condition, ExpireIf, Expiry, Key, Keyspace, KeyspaceError};
use test_support::wait::{IsOver, in_background};

use super::up_to;
use crate::cluster::Cluster;
use crate::network::Link;

const ROUND_TRIP: Duration = Duration::from_millis(100);
const NODES: usize = 3;
const LIMIT: i64 = 5;
const ATTEMPTS: usize = 20;
const WINDOW: Expiry = Expiry::InMs(900_000);

/// Keys for each limiter, so that they have different owners.
const USERS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limiter {
    /// A script reads, decides and writes, so two of them at once would both pass.
    ReadThenWrite,
    /// A script adds, and gives a new counter its expiry.
    AddInScript,
    /// The client compares the reply of `INCR`.
    Increment,
}

pub(super) fn far_scripts(cluster: &Cluster) -> Result<()> {
    check(cluster, &[Limiter::ReadThenWrite, Limiter::AddInScript])
}

pub(super) fn far_counters(cluster: &Cluster) -> Result<()> {
    check(cluster, &[Limiter::Increment])
}

/// Exactly the limit passes, and every attempt gets an answer.
fn check(cluster: &Cluster, limiters: &[Limiter]) -> Result<()> {
    cluster.network.set_link(Link { delay: ROUND_TRIP / 2, ..Link::LAN });
    cluster.form(NODES)?;
    for &limiter in limiters {
        for user in 0..USERS {
            let name = format!("{limiter:?} {user}");
            let attempt = |number: usize, _: IsOver<'_>| {
                sleep(up_to(3 * ROUND_TRIP));
                let name = name.clone();
                cluster.call(number % NODES, async move |app| {
                    let key = Key { database: 0, name: name.as_bytes() };
                    limiter.count(app.keyspace(), key).await
                })?
            };
            let began = Instant::now();
            let counts = in_background(ATTEMPTS, attempt, || ()).0;
            let mut counts: Vec<i64> = counts.into_iter().collect::<Result<_>>()?;
            counts.sort_unstable();
            tracing::info!("{name}: {counts:?} after {:.1?}", began.elapsed());
            let passed = counts.iter().copied().filter(|count| *count <= LIMIT);
            ensure!(passed.eq(1..=LIMIT), "{name} has counted {counts:?}");
        }
    }
    Ok(())
}

impl Limiter {
    /// The number of this attempt. It passes if that is within the limit.
    async fn count(self, keys: &Keyspace, key: Key<'_>) -> Result<i64> {
        if self == Self::Increment {
            return Ok(keys.for_clients().add_integer(key, None, 1).await?);
        }
        // In `primary-backup`, twenty writes in a row take about `resp.wait_max`. The last scripts may
        // get `LOADING`, after which a client sends them again.
        let turns = match keys.take_turns(&[key]).await {
            Err(KeyspaceError::NotReady) => keys.take_turns(&[key]).await?,
            turns => turns?,
        };
        let mut script = keys.begin_script(turns);
        let keys = script.keys().clone();
        ensure!(script.keep_turns().await, "the turn is lost");
        let count;
        if self == Self::AddInScript {
            count = keys.add_integer(key, None, 1).await?;
            if count == 1 {
                ensure!(script.keep_turns().await, "the turn is lost");
                keys.expire(key, WINDOW, ExpireIf::default()).await?;
            }
        } else {
            // The string has one byte for each attempt that has passed.
            let mut used = keys.get(key).await?.unwrap_or_default();
            used.push(0);
            count = i64::try_from(used.len())?;
            if count <= LIMIT {
                ensure!(script.keep_turns().await, "the turn is lost");
                keys.set(key, &used, WINDOW, Condition::Always).await?;
            }
        }
        script.finish().await?;
        Ok(count)
    }
}
