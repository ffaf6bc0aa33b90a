//! What the commands cost that lock their key: counters, a limiter's script, and PHP's session lock.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bench::Progress;
use processes::resp::{Reply, RespClient, encode};
use processes::wait::{IsOver, in_background, run_for};

use super::Settings;
use super::store::{FAR, NEAR, Request, Store, plain_set};
use crate::load::median;

const LIMITER: &str = "local n = redis.call('INCR', KEYS[1]) \
    redis.call('EXPIRE', KEYS[1], 1800) return n";

/// How phpredis frees the lock of a session.
const RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";

/// How long phpredis 5 waits before it asks for a lock again.
const LOCK_POLL: Duration = Duration::from_millis(2);

const PARALLEL_REQUESTS: usize = 6;
const COUNTS_PER_SECOND: usize = 60;

type Measure = fn(&Store, Duration) -> Result<f64>;

const ROWS: [(&str, Measure); 7] = [
    ("processor time of an `INCR`, in plain `SET`s", |store, length| {
        in_plain_sets(store, length, |key| vec![encode(["INCR", &format!("count:{key}")])])
    }),
    ("of a script with `INCR` and `EXPIRE`", |store, length| {
        in_plain_sets(store, length, |key| {
            vec![encode(["EVAL", LIMITER, "1", &format!("limit:{key}")])]
        })
    }),
    ("one PHP request with a locked session, in round trips", |store, _| {
        Ok(php_requests(&store.at(FAR)?, 1)?.div_duration_f64(FAR))
    }),
    ("six parallel ones, at a round trip of 1 ms, in ms", |store, _| {
        Ok(php_requests(&store.at(NEAR)?, PARALLEL_REQUESTS)?.as_secs_f64() * 1e3)
    }),
    ("60 `INCR` a second on one counter, at 10 ms: the median, in ms", |store, length| {
        busy_counter(&store.at(FAR)?, length)
    }),
    ("the same, with all clients on the node that is slowest for it", |store, length| {
        let mut slowest = 0.0_f64;
        for address in store.at(FAR)? {
            slowest = slowest.max(busy_counter(&[address], length)?);
        }
        Ok(slowest)
    }),
    ("counters that miss their expiry between `SET NX` and `INCR`, at 10 ms, in %", |store, _| {
        late_counters(&store.at(FAR)?)
    }),
];

/// Returns the table.
pub(super) fn run(
    settings: &Settings,
    stores: &[(&str, Store)],
    length: Duration,
) -> Result<String> {
    let names = Vec::from_iter(stores.iter().map(|(name, _)| *name));
    let mut markdown = format!(
        "Three nodes in `{}`, with clients on all of them. The round trip is that between the \
         nodes, or between the clients and Redis. The figures are medians of {} rounds.\n\n\
         | | {} |\n|---|{}\n",
        settings.mode.name(),
        settings.rounds,
        names.join(" | "),
        "---|".repeat(names.len())
    );
    let progress = Progress::new(ROWS.len());
    for (title, measure) in ROWS {
        progress.step(title);
        let mut figures = vec![Vec::new(); stores.len()];
        for _ in 0..settings.rounds.max(1) {
            for ((_, store), figures) in stores.iter().zip(&mut figures) {
                figures.push(measure(store, length)?);
            }
        }
        let cells = Vec::from_iter(figures.iter_mut().map(|it| format!("{:.1}", median(it))));
        markdown += &format!("| {title} | {} |\n", cells.join(" | "));
    }
    progress.finish();
    Ok(markdown)
}

fn in_plain_sets(store: &Store, length: Duration, command: Request) -> Result<f64> {
    Ok(store.processor_time(length, 1, command)? / store.processor_time(length, 1, plain_set)?)
}

/// A new name in each call.
fn unique(prefix: &str) -> String {
    format!("{prefix}:{:?}", Instant::now())
}

/// The mean time until so many parallel requests of one session have ended. They send what phpredis
/// sends, and each counts its visit.
fn php_requests(addresses: &[SocketAddr], parallel: usize) -> Result<Duration> {
    const SESSIONS: u32 = 12;
    let mut total = Duration::ZERO;
    for first in 0..SESSIONS as usize {
        let session = unique("PHPREDIS_SESSION");
        let lock = format!("{session}_LOCK");
        let connect = |number: usize| RespClient::connect(addresses[number % addresses.len()]);
        connect(first)?.call(["SETEX", &session, "1800", "0"])?;
        let request = |number: usize, _: IsOver<'_>| {
            let (mut php, secret) = (connect(first + number)?, number.to_string());
            let began = Instant::now();
            while php.call(["SET", &lock, &secret, "NX", "EX", "30"])? != Reply::ok() {
                run_for(LOCK_POLL);
            }
            let visits: usize = php.call(["GET", &session])?.to_string().parse()?;
            ensure!(php.call(["GET", &lock])?.to_string() == secret, "the lock is lost");
            php.call(["SETEX", &session, "1800", &(visits + 1).to_string()])?;
            ensure!(php.call(["EVAL", RELEASE, "1", &lock, &secret])? == Reply::Integer(1));
            Ok(began.elapsed())
        };
        let times = in_background(parallel, request, || ()).0.into_iter();
        total += times.collect::<Result<Vec<_>>>()?.into_iter().max().unwrap_or_default();
        let visits = connect(first)?.call(["GET", &session])?;
        ensure!(visits.to_string() == parallel.to_string(), "{visits} of {parallel} visits count");
    }
    Ok(total / SESSIONS)
}

/// The median time of an `INCR` in milliseconds. Each has a client of its own, and a random moment.
fn busy_counter(addresses: &[SocketAddr], length: Duration) -> Result<f64> {
    let key = "busy";
    RespClient::connect(addresses[0])?.call(["SET", key, "0"])?;
    let count = (length.as_secs_f64() * COUNTS_PER_SECOND as f64).ceil() as usize;
    let mut random = fastrand::Rng::with_seed(count as u64);
    let starts = Vec::from_iter((0..count).map(|_| length.mul_f64(random.f64())));
    let client = |number: usize, _: IsOver<'_>| {
        let mut connection = RespClient::connect(addresses[number % addresses.len()])?;
        run_for(starts[number]);
        let began = Instant::now();
        let sum: usize = connection.call(["INCR", key])?.to_string().parse()?;
        anyhow::Ok((sum, began.elapsed().as_secs_f64() * 1e3))
    };
    let answers = in_background(count, client, || ()).0.into_iter().collect::<Result<Vec<_>>>()?;
    let (mut sums, mut times): (Vec<usize>, Vec<f64>) = answers.into_iter().unzip();
    sums.sort_unstable();
    ensure!(sums.into_iter().eq(1..=count), "two clients have got the same number");
    Ok(median(&mut times))
}

/// The percentage of counters that never expire. Each client finds its counter with `SET NX`, within
/// 50 ms of the expiry, and then sends `INCR`.
fn late_counters(addresses: &[SocketAddr]) -> Result<f64> {
    const COUNTERS: usize = 200;
    let prefix = unique("late");
    let client = |number: usize, _: IsOver<'_>| {
        let mut limiter = RespClient::connect(addresses[number % addresses.len()])?;
        let key = format!("{prefix}:{number}");
        run_for(Duration::from_millis(5 * number as u64));
        limiter.call(["SET", &key, "0", "PX", "200"])?;
        run_for(Duration::from_micros(140_000 + 500 * number as u64));
        limiter.call(["SET", &key, "0", "NX", "PX", "60000"])?;
        limiter.call(["INCR", &key])?;
        Ok(usize::from(limiter.call(["TTL", &key])? == Reply::Integer(-1)))
    };
    let late: usize = in_background(COUNTERS, client, || ()).0.into_iter().sum::<Result<_>>()?;
    Ok(100.0 * late as f64 / COUNTERS as f64)
}
