//! Rate limiters, locks and one-time codes on the keys of the Redis port: over the slowest links that
//! the port is built for, with crashes, and with a full memory. These scripts and transactions are
//! Rust, and run in the batches that the port uses for Lua and `MULTI`.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use replica::keyspace::{Condition, ExpireIf, Expiry, Key, Keyspace, KeyspaceError, Ttl};
use test_support::wait::{IsOver, in_background};

use crate::choices::{SECOND, one_of, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN};
use crate::network::Link;
use crate::process::App;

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
    /// A transaction counts the members of a set, adds one, and gives the set its expiry.
    Window,
    /// A script takes a lock with `SETNX`, and then gives it its expiry. It counts 1 or nothing.
    Lock,
}

const fn key(name: &str) -> Key<'_> {
    Key { database: 0, name: name.as_bytes() }
}

pub(super) fn far_scripts(cluster: &Cluster) -> Result<()> {
    check(cluster, &[Limiter::ReadThenWrite, Limiter::AddInScript, Limiter::Window])
}

pub(super) fn far_counters(cluster: &Cluster) -> Result<()> {
    check(cluster, &[Limiter::Increment])?;
    for user in 0..USERS {
        let name = format!("code {user}");
        create_code(cluster, &name)?;
        redeem_at_once(cluster, &name)?;
    }
    Ok(())
}

/// Nodes crash while they create counters and locks. None of these stays without an expiry, and a key
/// that a finished script has left without one stays.
pub(super) fn crashes(cluster: &Cluster) -> Result<()> {
    const CLIENTS: usize = 12;
    const CRASHES: usize = 3;
    cluster.network.set_link(Link { delay: ROUND_TRIP / 4, ..Link::LAN });
    cluster.form(NODES)?;
    let expiring = Mutex::new(Vec::new());
    let lasting = Mutex::new(Vec::new());
    let client = |client: usize, is_over: IsOver<'_>| {
        let mut interrupted = 0;
        while !is_over() {
            let limiter = one_of([Limiter::AddInScript, Limiter::Window, Limiter::Lock]);
            let name = format!("{limiter:?} {}", fastrand::u64(..));
            expiring.lock().push(name.clone());
            let total = format!("total of {name}");
            let kept = total.clone();
            let outcome = cluster.call(client % NODES, async move |app| {
                limiter.count(app.keyspace(), key(&name)).await?;
                create_lasting(app.keyspace(), key(&total)).await
            });
            if let Ok(Ok(())) = outcome {
                lasting.lock().push(kept);
            } else {
                interrupted += 1;
                sleep(SECOND);
            }
        }
        interrupted
    };
    let (interrupted, crashed) = in_background(CLIENTS, client, || {
        for _ in 0..CRASHES {
            sleep(SECOND + up_to(SECOND));
            let node = fastrand::usize(..NODES);
            cluster.end(&[node], one_of([End::Sigkill, End::PowerLoss]))?;
            cluster.start(node)?;
            cluster.await_health(HEALS_WITHIN)?;
        }
        anyhow::Ok(())
    });
    crashed?;
    let (expiring, lasting) = (expiring.into_inner(), lasting.into_inner());
    let interrupted: usize = interrupted.into_iter().sum();
    tracing::info!("{} attempts, of which {interrupted} were interrupted", expiring.len());
    ensure!(interrupted >= CRASHES && lasting.len() > CLIENTS, "too little has happened");
    sleep(5 * SECOND);
    for (name, ttl) in ttls(cluster, expiring)? {
        ensure!(ttl != Ttl::Never, "{name} has no expiry");
    }
    for (name, ttl) in ttls(cluster, lasting)? {
        ensure!(ttl == Ttl::Never, "{name} should have no expiry, and is {ttl:?}");
    }
    Ok(())
}

/// Limiters use the last of the memory. Each counter expires, and a code still serves only once.
// Tests rule memory-pressure (M1).
pub(super) fn full_memory(cluster: &Cluster) -> Result<()> {
    cluster.set("limits.memory", "16MiB");
    cluster.set("replication.backups", 2);
    cluster.form(NODES)?;
    let codes: Vec<String> = (0..USERS).map(|user| format!("code {user}")).collect();
    for name in &codes {
        create_code(cluster, name)?;
    }
    for bytes in [100_000, 4_000] {
        cluster.call(0, async move |app| fill(app.keyspace(), bytes).await)??;
    }
    let mut counters = Vec::new();
    let mut refused = 0;
    while refused < 200 {
        let limiter = one_of([Limiter::AddInScript, Limiter::Window, Limiter::Lock]);
        let name = format!("{limiter:?} {}", counters.len());
        counters.push(name.clone());
        let count = async move |app: App| limiter.count(app.keyspace(), key(&name)).await;
        if let Err(error) = cluster.call(cluster.any_running(), count)? {
            ensure!(error.downcast_ref() == Some(&KeyspaceError::Full), "{error}");
            refused += 1;
        }
    }
    tracing::info!("{} attempts, of which {refused} found no memory", counters.len());
    ensure!(counters.len() > refused, "no counter was created");
    for name in &codes {
        redeem_at_once(cluster, name)?;
    }
    let mut created = 0;
    for (name, ttl) in ttls(cluster, counters.clone())? {
        ensure!(ttl != Ttl::Never, "{name} has no expiry");
        created += usize::from(ttl != Ttl::Absent);
    }
    ensure!(created == counters.len() - refused, "an attempt has failed after its first write");
    Ok(())
}

/// Writes values of this size, until many in a row find no memory.
async fn fill(keys: &Keyspace, bytes: usize) -> Result<()> {
    let mut refused_in_a_row = 0;
    while refused_in_a_row < 50 {
        let name = format!("filler {}", fastrand::u64(..));
        match keys.set(key(&name), &vec![0; bytes], WINDOW, Condition::Always).await {
            Ok(_) => refused_in_a_row = 0,
            Err(KeyspaceError::Full) => refused_in_a_row += 1,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn ttls(cluster: &Cluster, names: Vec<String>) -> Result<Vec<(String, Ttl)>> {
    let mut ttls = Vec::new();
    let node = cluster.any_running();
    for name in names {
        let read = async move |app: App| (app.keyspace().ttl(key(&name)).await, name);
        let (ttl, name) = cluster.call(node, read)?;
        ttls.push((name, ttl?));
    }
    Ok(ttls)
}

fn create_code(cluster: &Cluster, name: &str) -> Result<()> {
    let name = name.to_owned();
    cluster.call(0, async move |app| {
        app.keyspace().set(key(&name), b"ada", WINDOW, Condition::Always).await
    })??;
    Ok(())
}

/// Many clients send `GETDEL`, and exactly one gets the code.
fn redeem_at_once(cluster: &Cluster, name: &str) -> Result<()> {
    let redeem = |number: usize, _: IsOver<'_>| {
        let name = name.to_owned();
        cluster.call(number % NODES, async move |app| {
            command(app.keyspace()).get_and_delete(key(&name)).await
        })
    };
    let mut winners = 0;
    for value in in_background(ATTEMPTS, redeem, || ()).0 {
        winners += usize::from(value??.is_some());
    }
    ensure!(winners == 1, "{winners} clients have got {name}");
    Ok(())
}

/// A script that creates a key and gives it no expiry.
async fn create_lasting(keys: &Keyspace, key: Key<'_>) -> Result<()> {
    let command = command(keys);
    let script = command.begin_batch(&[key]).await?;
    script.keys().add_integer(key, None, 1).await?;
    script.finish(true).await;
    drop(script);
    Ok(command.confirm(None).await?)
}

/// A handle as the port has it for a command.
fn command(keys: &Keyspace) -> Keyspace {
    keys.for_command(tokio::time::Instant::now())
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
                    limiter.count(app.keyspace(), key(&name)).await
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
        let command = command(keys);
        let count = if self == Self::Increment {
            command.add_integer(key, None, 1).await?
        } else {
            let batch = command.begin_batch(&[key]).await?;
            let count = self.run_commands(batch.keys(), key).await?;
            batch.finish(true).await;
            count
        };
        command.confirm(None).await?;
        Ok(count)
    }

    async fn run_commands(self, keys: &Keyspace, key: Key<'_>) -> Result<i64> {
        let count = match self {
            Self::ReadThenWrite => {
                // The string has one byte for each attempt that has passed.
                let mut used = keys.get(key).await?.unwrap_or_default();
                used.push(0);
                let count = i64::try_from(used.len())?;
                if count <= LIMIT {
                    keys.set(key, &used, WINDOW, Condition::Always).await?;
                }
                return Ok(count);
            }
            Self::AddInScript | Self::Increment => keys.add_integer(key, None, 1).await?,
            Self::Lock => keys.set(key, b"", Expiry::Never, Condition::IfAbsent).await?.into(),
            Self::Window => {
                let before = keys.members(key).await?.len();
                keys.add_members(key, &[&fastrand::u64(..).to_be_bytes()]).await?;
                i64::try_from(before)? + 1
            }
        };
        if count == 1 {
            keys.expire(key, WINDOW, ExpireIf::default()).await?;
        }
        Ok(count)
    }
}
