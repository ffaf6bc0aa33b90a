//! The Redis port beside Redis: reads, replicated writes, a Flask application, and atomic commands.

mod atomic;
mod quiet;
mod store;

use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bench::bars::{self, Bar};
use bench::{Output, Progress, Results};
use clap::{Args, ValueEnum};
use processes::applications::Application;
use processes::client::Client;
use processes::cluster::{Cluster, Nodes as _, Setup};
use processes::node_program::NodeProgram;
use processes::ports::free_tcp_ports;
use processes::process::{self, Process};
use processes::resp::{Reply, RespClient, encode};
use processes::scenario::Mode;
use processes::wait::{IsOver, in_background, run_for};
use serde::Serialize;

use self::store::Store;
use crate::load::median;
use crate::servers::{Kind, NODES, start_redis};

const INSTALL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../scripts/applications.sh");

const KEYS: usize = 10_000;

/// Connections that read or write; the default of redis-benchmark.
const CLIENTS: usize = 50;

/// Commands that a pipelining client sends at once.
const PIPELINE: usize = 16;

/// Browsers of the Flask application: enough to keep its instances busy.
const BROWSERS: usize = 12;

/// Compares the Redis port with Redis. Needs the Debian package redis-server, and Python
#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Interleaved rounds
    #[arg(long, default_value_t = 11)]
    rounds: usize,
    /// Length of each load, in seconds; about that for GET
    #[arg(long, default_value_t = 1.5)]
    seconds: f64,
    /// Size of the values of GET and SET
    #[arg(long, default_value_t = 200)]
    value_bytes: usize,
    /// Makes only this table
    #[arg(long, value_enum)]
    only: Option<Table>,
    /// The mode of the tables atomic and quiet
    #[arg(long, default_value = "all-to-all")]
    mode: Mode,
    /// Another build of replica-node, such as the last release, for a column of those tables
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Table {
    /// Reads, writes and Flask, per second
    Rates,
    /// The commands that lock their key
    Atomic,
    /// Ordinary commands for keys that nobody else uses
    Quiet,
}

/// Rates per second.
#[derive(Debug, Serialize)]
struct Row {
    title: &'static str,
    port: f64,
    redis: f64,
}

/// Measures one rate, given the index of the contestant: the port, then Redis.
type Measure<'a> = &'a dyn Fn(usize) -> Result<f64>;

pub(crate) fn run(settings: &Settings) -> Result<()> {
    Kind::Redis.check_requirements()?;
    let length = Duration::try_from_secs_f64(settings.seconds).context("--seconds")?;
    let makes = |table| settings.only.is_none_or(|only| only == table);
    if makes(Table::Rates) || makes(Table::Quiet) {
        process::run_build(Command::new("bash").args([INSTALL, "--install-python"]))?;
    }
    if makes(Table::Rates) {
        run_plain(settings, length)?;
    }
    if makes(Table::Atomic) {
        let table = atomic::run(settings, &Store::all(settings)?, length)?;
        settings.output.write_part("resp", "atomic", &table)?;
    }
    if makes(Table::Quiet) {
        let table = quiet::run(settings, &Store::all(settings)?, length)?;
        settings.output.write_part("resp", "quiet", &table)?;
    }
    Ok(())
}

fn run_plain(settings: &Settings, length: Duration) -> Result<()> {
    let bytes = settings.value_bytes;
    let (cluster, ports) = start_cluster(&NodeProgram::this()?, Mode::AllToAll, None)?;
    let (_alone, addresses) = start_redis(1)?;
    let alone = addresses[0];
    let (replicated, addresses) = start_redis(NODES)?;
    let primary = addresses[0];
    for address in [ports[0], alone, primary] {
        fill(address, bytes)?;
    }
    let flask = [&ports[..], &[alone; NODES], &[primary; NODES]];
    let flask = flask.map(|stores| Application::Flask.start(stores));
    let flask = flask.into_iter().collect::<Result<Vec<_>>>()?;

    let readers = [ports[0], alone];
    let write = |side| match side {
        0 => writes(&ports, None, bytes, length),
        _ => writes(&[primary], Some(NODES - 1), bytes, length),
    };
    let nodes = (0..NODES).map(|node| cluster.process(node)).collect::<Result<Vec<_>>>()?;
    let servers = [nodes, replicated.iter().collect()];
    let write_on_own_core = |side: usize| per_cpu_second(&servers[side], || write(side));
    let browse = |side: usize| visits(&flask[side].addresses, length);
    let rows: [(&str, Measure<'_>); 6] = [
        ("`GET`", &|side| reads(readers[side], 1, bytes, length)),
        ("`GET`, 16 in a pipeline", &|side| reads(readers[side], PIPELINE, bytes, length)),
        ("`SET`; Redis with two replicas and `WAIT 2`", &write),
        ("the same, per CPU second of the busiest server", &write_on_own_core),
        ("Flask; one Redis without replicas", &browse),
        ("Flask; Redis with two replicas, without `WAIT`", &|side| browse(2 * side)),
    ];
    let progress = Progress::new(rows.len());
    let mut results = Vec::new();
    for (title, measure) in rows {
        progress.step(title);
        let mut rates = [Vec::new(), Vec::new()];
        for _ in 0..settings.rounds.max(1) {
            for (side, rates) in rates.iter_mut().enumerate() {
                rates.push(measure(side)?);
            }
        }
        let [port, redis] = rates.map(|mut rates| median(&mut rates));
        results.push(Row { title, port, redis });
    }
    progress.finish();
    report(settings, &results)
}

/// Three nodes, and the addresses of their ports. With a `proxy_seed`, their links can be delayed.
fn start_cluster(
    program: &NodeProgram,
    mode: Mode,
    proxy_seed: Option<u64>,
) -> Result<(Cluster, Vec<SocketAddr>)> {
    // The harness reads `/status.json`.
    let variables =
        &[("REPLICA__REPLICATION__MODE", mode.name()), ("REPLICA__APP__CONTRACT", "true")];
    let setup = Setup { variables, proxy_seed, ..Setup::default() };
    let mut cluster = Cluster::prepare(program, NODES, setup)?;
    let ports = free_tcp_ports(NODES)?;
    for (node, port) in ports.iter().enumerate() {
        cluster.set_variables(node, [("REPLICA__RESP__LISTEN", port.to_string())]);
    }
    cluster.start_nodes(0..NODES)?;
    cluster.wait_until_connected()?;
    Ok((cluster, ports))
}

/// As redis-benchmark names its random keys.
fn key(number: usize) -> String {
    format!("session:{number:012}")
}

fn set(number: usize, value: &[u8]) -> Vec<u8> {
    encode([&b"SET"[..], key(number).as_bytes(), value, b"EX", b"1800"])
}

fn fill(address: SocketAddr, bytes: usize) -> Result<()> {
    let mut client = RespClient::connect(address)?;
    for number in 0..KEYS {
        client.stream().write_all(&set(number, &vec![b'x'; bytes]))?;
        ensure!(client.read()? == Reply::ok(), "cannot fill {address}");
    }
    Ok(())
}

/// redis-benchmark ends with an error at the first error reply.
fn reads(address: SocketAddr, pipeline: usize, bytes: usize, length: Duration) -> Result<f64> {
    // It takes a number of commands, and no time.
    let commands = (50_000.0 * (pipeline as f64).sqrt() * length.as_secs_f64()) as usize;
    let mut benchmark = Command::new("redis-benchmark");
    benchmark.args(["-h", &address.ip().to_string(), "-p", &address.port().to_string()]);
    for (flag, number) in [("-c", CLIENTS), ("-P", pipeline), ("-r", KEYS), ("-n", commands)] {
        benchmark.args([flag, &number.to_string()]);
    }
    let printed = process::run(benchmark.args(["--csv", "GET", "session:__rand_int__"]))?;
    let value = RespClient::connect(address)?.call(["GET", &key(KEYS - 1)])?;
    ensure!(value.to_string().len() == bytes, "the reads have found nothing");
    let rate = printed.lines().last().and_then(|line| line.split(',').nth(1));
    Ok(rate.with_context(|| format!("no rate in {printed}"))?.trim_matches('"').parse()?)
}

/// `SET` and `WAIT` travel together, so that Redis too needs one round trip.
fn writes(
    addresses: &[SocketAddr],
    replicas: Option<usize>,
    bytes: usize,
    length: Duration,
) -> Result<f64> {
    let wait = replicas.map(|count| encode(["WAIT", &count.to_string(), "0"])).unwrap_or_default();
    rate(CLIENTS, length, |client, is_over| {
        let mut connection = RespClient::connect(addresses[client % addresses.len()])?;
        let mut random = fastrand::Rng::with_seed(client as u64);
        let mut value = vec![0; bytes];
        let mut count = 0;
        while !is_over() {
            value.fill(random.alphanumeric() as u8);
            let commands = [&set(random.usize(..KEYS), &value)[..], &wait].concat();
            connection.stream().write_all(&commands)?;
            let reply = connection.read()?;
            ensure!(reply == Reply::ok(), "SET: {reply}");
            if let Some(replicas) = replicas {
                ensure!(connection.read()? == Reply::Integer(replicas as i64), "WAIT has failed");
            }
            count += 1;
        }
        Ok(count)
    })
}

/// Estimates the rate of a load if each server had a core to itself.
fn per_cpu_second(servers: &[&Process], load: impl Fn() -> Result<f64>) -> Result<f64> {
    let cpu_times = || servers.iter().map(|server| server.cpu_time()).collect::<Result<Vec<_>>>();
    let before = cpu_times()?;
    let since = Instant::now();
    let done = load()? * since.elapsed().as_secs_f64();
    let busiest = cpu_times()?.into_iter().zip(before).map(|(after, before)| after - before).max();
    Ok(done / busiest.context("no server")?.as_secs_f64())
}

/// Each request reads and writes the session, on the next instance.
fn visits(sites: &[SocketAddr], length: Duration) -> Result<f64> {
    rate(BROWSERS, length, |browser, is_over| {
        let mut client = Client::logged_in(sites[browser % sites.len()], "ada")?;
        let mut count = 0;
        while !is_over() {
            count += 1;
            let answer = client.get_ok(sites[(browser + count) % sites.len()], "/visit")?.body;
            ensure!(answer == format!("ada {count}"), "visit {count} is answered with {answer}");
        }
        Ok(count)
    })
}

/// Runs clients for a while. Each returns how much it has done.
fn rate(
    clients: usize,
    length: Duration,
    client: impl Fn(usize, IsOver<'_>) -> Result<usize> + Sync,
) -> Result<f64> {
    let since = Instant::now();
    let (counts, ()) = in_background(clients, client, || run_for(length));
    Ok(counts.into_iter().sum::<Result<usize>>()? as f64 / since.elapsed().as_secs_f64())
}

fn report(settings: &Settings, rows: &[Row]) -> Result<()> {
    let mut markdown = format!(
        "Three nodes in `all-to-all` store {KEYS} values of {} bytes. The `GET` and \
         `SET` tests each use {CLIENTS} connections. `redis-benchmark` sends every `GET` to the \
         same node, whereas the `SET` commands are spread over all nodes. Flask runs as three \
         instances, and each request reads and writes its session. \
         The figures are medians of {} rounds.\n\n\
         | per second | the port | Redis | ratio |\n|---|---|---|---|\n",
        settings.value_bytes, settings.rounds
    );
    let mut panels = Vec::new();
    for Row { title, port, redis } in rows {
        markdown += &format!("| {title} | {port:.0} | {redis:.0} | {:.2} |\n", port / redis);
        let redis = Bar { is_ours: false, ..Bar::new("Redis", *redis) };
        panels.push((chart_title(title), vec![Bar::new("the port", *port), redis]));
    }
    let json = serde_json::to_value(rows)?;
    let svg = bars::svg(&panels)?;
    settings.output.write("resp", &Results { markdown, json, svg })
}

/// A panel has no Markdown, no heading with the unit, and no row above it.
fn chart_title(title: &str) -> String {
    match title.strip_prefix("the same, ") {
        Some(unit) => format!("SET: requests {unit}"),
        None => format!("{}: requests per second", title.replace('`', "")),
    }
}
