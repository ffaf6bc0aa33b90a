//! What `persistence.dir` costs: requests, disk space, pauses, and the time until sessions are back.

use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bench::bars::{self, Bar};
use bench::{Output, Progress, Results};
use clap::Args;
use cluster_tests::node_program::NodeProgram;
use cluster_tests::ports::free_tcp_ports;
use cluster_tests::process::Process;
use cluster_tests::wait::in_background;
use replica::{Register, Replica, SessionId};
use serde::Serialize;

use crate::load::{self, Load};
use crate::servers::{Kind, Servers};

const VALUE: Register<String> = Register::new("value");

/// The value in each session, in bytes.
const VALUE_BYTES: usize = 100;

/// Redis gets the value and this many bytes for the user, the id and the expiry.
const REDIS_EXTRA_BYTES: usize = 60;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// Measures the cost of persistence.dir. Needs the Debian package redis-server
#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Sessions that are written, compacted and loaded
    #[arg(long, default_value_t = 1_000_000)]
    sessions: usize,
    /// Interleaved rounds of the load. The results are medians
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Length of each load, in seconds
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Serialize)]
struct Figures {
    /// Without and with a log.
    requests_per_cpu_second: [f64; 2],
    /// The longest write while all sessions are written again: without and with a log.
    longest_write_ms: [f64; 2],
    compactions: u64,
    /// The log when each session was written once, and the most that it reaches afterwards.
    live_bytes: u64,
    peak_bytes: u64,
    restore_seconds: f64,
    redis_seconds: f64,
}

pub(crate) fn run(settings: &Settings) -> Result<()> {
    Kind::Redis.check_requirements()?;
    let (folder, progress) = (tempfile::tempdir()?, Progress::new(5));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    progress.step("requests");
    let requests_per_cpu_second = requests_per_cpu_second(settings, &folder.path().join("nodes"))?;
    let start = |settings: &str| runtime.block_on(Replica::local_with(settings));
    let unlimited = "limits.memory = '16GiB'\n";
    let logged = format!("{unlimited}persistence.dir = '{}'", folder.path().display());

    progress.step("writes without a log");
    let node = start(unlimited)?;
    let ids = runtime.block_on(create(&node, settings.sessions))?;
    let longest_without = runtime.block_on(write_all(&node, &ids))?;
    drop(node);

    progress.step("writes with a log");
    let node = start(&logged)?;
    let ids = runtime.block_on(create(&node, settings.sessions))?;
    runtime.block_on(node.stop())?;
    let live_bytes = std::fs::metadata(folder.path().join("local/sessions.log"))?.len();
    drop(node);
    let node = start(&logged)?;
    let log = || node.status().persistence.unwrap_or_default();
    let sample = |_, is_over: &(dyn Fn() -> bool + Sync)| {
        let mut peak = 0;
        while !is_over() {
            peak = log().bytes.max(peak);
            std::thread::sleep(SAMPLE_INTERVAL);
        }
        peak
    };
    let (peaks, longest_with) =
        in_background(1, sample, || runtime.block_on(write_all(&node, &ids)));
    let compactions = log().compactions;
    runtime.block_on(node.stop())?;
    drop(node);

    progress.step("restore");
    let started = Instant::now();
    let node = start(&logged)?;
    runtime.block_on(node.ready());
    let restore_seconds = started.elapsed().as_secs_f64();
    ensure!(node.status().sessions == settings.sessions, "sessions were lost");
    drop(node);
    progress.step("Redis");
    let figures = Figures {
        requests_per_cpu_second,
        longest_write_ms: [longest_without, longest_with?].map(|time| time.as_secs_f64() * 1e3),
        compactions,
        live_bytes,
        peak_bytes: peaks[0],
        restore_seconds,
        redis_seconds: redis_load_time(folder.path(), settings.sessions)?.as_secs_f64(),
    };
    progress.finish();
    report(settings, &figures)
}

fn requests_per_cpu_second(settings: &Settings, dir: &Path) -> Result<[f64; 2]> {
    let (program, dir) = (NodeProgram::this()?, dir.display().to_string());
    let without = Servers::replica_with(&program, &[], 0)?;
    let with = Servers::replica_with(&program, &[("REPLICA__PERSISTENCE__DIR", &dir)], 0)?;
    let length = Duration::try_from_secs_f64(settings.seconds).context("--seconds")?;
    let load =
        Load { clients: 64, clients_per_session: 1, length, only_writes: false, is_sticky: false };
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..settings.rounds.max(1) {
        for (servers, rates) in [&without, &with].into_iter().zip(&mut rates) {
            rates.push(load::use_sessions(servers, load, || Ok(()))?.per_cpu_second());
        }
    }
    Ok(rates.map(|mut rates| crate::scale::median(&mut rates)))
}

/// Random, so that Redis cannot compress it.
fn text(bytes: usize) -> String {
    let mut random = fastrand::Rng::new();
    (0..bytes).map(|_| random.alphanumeric()).collect()
}

async fn create(node: &Replica, count: usize) -> Result<Vec<SessionId>> {
    let mut ids = Vec::with_capacity(count);
    for number in 0..count {
        let session = node.new_session();
        session.sign_in(&format!("user{number}"))?;
        session.set(VALUE, text(VALUE_BYTES))?;
        session.save().await?;
        ids.push(session.id().context("the session was not created")?);
    }
    Ok(ids)
}

/// Writes each session again, and returns the longest time for one.
async fn write_all(node: &Replica, ids: &[SessionId]) -> Result<Duration> {
    let mut longest = Duration::ZERO;
    for id in ids {
        let (value, started) = (text(VALUE_BYTES), Instant::now());
        let session = node.open(id.clone(), None).await?;
        session.set(VALUE, value)?;
        session.save().await?;
        longest = longest.max(started.elapsed());
    }
    Ok(longest)
}

/// From the start of Redis until it has loaded this many sessions from its snapshot.
fn redis_load_time(dir: &Path, count: usize) -> Result<Duration> {
    let start = |address: SocketAddr| {
        let mut redis = Command::new("redis-server");
        redis.args(["--save", "", "--protected-mode", "no", "--dir"]).arg(dir);
        redis.args(["--bind", &address.ip().to_string(), "--port", &address.port().to_string()]);
        let redis = Process::start(&mut redis)?;
        redis.wait_for_line("Ready to accept connections")?;
        anyhow::Ok(redis)
    };
    let addresses = free_tcp_ports(2)?;
    let first = start(addresses[0])?;
    let stream = TcpStream::connect(addresses[0])?;
    let mut commands = BufWriter::new(&stream);
    write!(commands, "CLIENT REPLY OFF\r\n")?;
    for _ in 0..count {
        write!(commands, "SET {} {} EX 1800\r\n", text(22), text(VALUE_BYTES + REDIS_EXTRA_BYTES))?;
    }
    write!(commands, "SAVE\r\nCLIENT REPLY ON\r\nDBSIZE\r\n")?;
    commands.flush()?;
    let size = BufReader::new(&stream).lines().nth(1).context("Redis does not answer")??;
    ensure!(size == format!(":{count}"), "Redis has {size} sessions");
    ensure!(dir.join("dump.rdb").exists(), "Redis has saved no snapshot");
    drop(first);
    let started = Instant::now();
    let _second = start(addresses[1])?;
    Ok(started.elapsed())
}

fn report(settings: &Settings, figures: &Figures) -> Result<()> {
    let Figures { compactions, restore_seconds, redis_seconds, .. } = *figures;
    let [without, with] = figures.requests_per_cpu_second;
    let [longest_without, longest_with] = figures.longest_write_ms;
    let [live, peak] = [figures.live_bytes, figures.peak_bytes].map(|bytes| bytes as f64 / 1e6);
    let markdown = format!(
        "Requests: three nodes, all-to-all, half of them writes. The rest: one node with {} \
         sessions of {VALUE_BYTES} bytes, each of which is written again.\n\n\
         | | with a log | compared with | ratio |\n|---|---|---|---|\n\
         | requests per processor second | {with:.0} | {without:.0} without a log | {:.2} |\n\
         | sessions are back after | {restore_seconds:.2} s | {redis_seconds:.2} s for Redis | {:.2} |\n\
         | largest size of the folder | {peak:.0} MB | {live:.0} MB of live data | {:.2} |\n\
         | longest write, during {compactions} compactions | {longest_with:.1} ms | \
         {longest_without:.1} ms without a log | |\n",
        settings.sessions,
        with / without,
        restore_seconds / redis_seconds,
        peak / live,
    );
    let rates = vec![Bar::new("without a log", without), Bar::new("with a log", with)];
    let times = vec![Bar::new("replica", restore_seconds), Bar::new("Redis", redis_seconds)];
    let svg = bars::svg(&[("requests per processor second", rates), ("seconds to load", times)])?;
    let json = serde_json::to_value(figures)?;
    settings.output.write("persistence", &Results { markdown, json, svg })
}
