//! How many round trips a command takes on a key that no other client uses.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cluster::{Cluster, Mode};
use crate::port::{Port, Request};

/// Keys for each command. They have different deciders.
const KEYS: usize = 24;

/// Timers count whole milliseconds, which would blur shorter round trips.
const ROUND_TRIP_MIN: Duration = Duration::from_millis(30);

/// What prepares the key, the command, and its most round trips in `all-to-all`. A lock takes one.
const PRICES: [(&str, &str, f64); 14] = [
    ("SET @ 1", "GET @", 0.0),
    ("SET @ 1", "SET @ 2 EX 900", 1.0),
    ("SET @ 1", "EXPIRE @ 900", 1.0),
    ("SET @ 1", "GETEX @ EX 900", 1.0),
    ("HSET @ a 1", "HSET @ b 1", 1.0),
    ("HSET @ a 1", "MULTI; HSET @ b 1; EXPIRE @ 900; EXEC", 1.0),
    ("SET @ 1", "DEL @", 2.0),
    ("SET @ 1", "INCR @", 2.0),
    ("SET @ 1", "RENAME @ new:@", 3.0),
    // The prices of a read and of a plain write with a turn.
    ("SET @ 1", "EVAL return_redis.call('GET',KEYS[1]) 1 @", 1.0),
    ("HSET @ a 1", "EVAL return_redis.call('HSET',KEYS[1],'b',1) 1 @", 2.0),
    ("DEL @", "EVAL redis.call('INCR',KEYS[1])_return_redis.call('EXPIRE',KEYS[1],9) 1 @", 2.0),
    ("HSET @ a 1", "MULTI; HDEL @ a; HSET @ b 1; EXPIRE @ 900; EXEC", 2.0),
    ("ZADD @ 1 a", "ZADD @ 1 b", 2.0),
];

pub(super) fn check(cluster: &Cluster, round_trip: Duration) -> Result<()> {
    if round_trip < ROUND_TRIP_MIN {
        return Ok(());
    }
    for (first, command, most) in PRICES {
        let times = cluster.call(cluster.any_running(), async move |app| {
            let mut clients = JoinSet::new();
            for number in 0..KEYS {
                let delay = number as u32 * round_trip;
                clients.spawn(time_of(app.port(), [first, command], delay));
            }
            clients.join_all().await.into_iter().sum::<Result<Duration>>()
        })??;
        let price = times.div_duration_f64(round_trip) / KEYS as f64;
        tracing::info!("{command} takes {price:.2} round trips");
        ensure!(
            price < most + 0.25 || cluster.mode != Mode::AllToAll,
            "{command} takes {price:.2} round trips instead of {most}"
        );
    }
    Ok(())
}

/// The time of the second command. The default of `resp.final` covers its key.
async fn time_of(port: Port, commands: [&str; 2], delay: Duration) -> Result<Duration> {
    tokio::time::sleep(delay).await;
    let key = format!(
        "spring:session:sessions:00000000-0000-4000-8000-{:012x}",
        fastrand::u128(..) >> 80
    );
    let mut time = Duration::ZERO;
    for command in commands {
        // By then, the lock of the first command has ended.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let request = Request { at: Instant::now(), commands: command.replace('@', &key) };
        time = port.clone().send(vec![request]).await?[0].time;
    }
    Ok(time)
}
