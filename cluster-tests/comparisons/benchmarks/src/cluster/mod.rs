//! Benchmarks of `replica-node` alone: replicated writes, a join, a crash, and more and larger
//! sessions.

mod crash;
mod tenfold;

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bench::bars::{self, Bar};
use bench::{Output, Progress, Results};
use clap::Args;
use processes::cluster::{Nodes as _, Setup};
use processes::node_program::NodeProgram;
use processes::scenario::Mode;
use serde::Serialize;

use crate::load::{self, Load};
use crate::quic;
use crate::servers::{Kind, NODES, Servers};
use crash::{Phases, WATCHERS, Waits};
use tenfold::Cost;

/// Measures clusters of `replica-node`: replicated writes, join time, and the longest stall after
/// `kill -9`
#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Sessions that a joining node receives
    #[arg(long, default_value_t = 100_000)]
    sessions: usize,
    /// Length of the load, in seconds
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Concurrent clients
    #[arg(long, default_value_t = 64)]
    clients: usize,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Serialize)]
struct Figures {
    mode: &'static str,
    /// Writes divided by the time until all nodes have them.
    writes_per_second: f64,
    writes_per_cpu_second: f64,
    /// Sent between nodes, for each copy on another node.
    bytes_per_write: f64,
    /// From the start of the process until it serves.
    join_seconds: f64,
    /// What the node has received in that time, and how long QUIC alone takes for as many bytes.
    join_bytes: u64,
    quic_seconds: f64,
    crash: Waits,
    /// The same if each write waits for all owners, among three members that `all-to-all` fixes.
    crash_at_level_all: Waits,
    tenfold: [Cost; 2],
}

pub(crate) fn run(settings: &Settings) -> Result<()> {
    let progress = Progress::new(12);
    let kinds = [(Kind::AllToAll, Mode::AllToAll), (Kind::PrimaryBackup, Mode::PrimaryBackup)];
    let figures = kinds.map(|(kind, mode)| measure(settings, kind, mode, &progress));
    let figures = figures.into_iter().collect::<Result<Vec<_>>>()?;
    progress.finish();
    let panel = |value: fn(&Figures) -> f64| {
        figures.iter().map(|figures| Bar::new(figures.mode, value(figures))).collect()
    };
    let svg = bars::svg(&[
        ("writes per second, until all nodes have them", panel(|it| it.writes_per_second)),
        ("seconds until a new node serves", panel(|it| it.join_seconds)),
        (
            "longest wait after the crash of this run, in ms",
            panel(|it| it.crash.longest_with_retries_ms[1]),
        ),
    ])?;
    let markdown = markdown(settings, &figures);
    let json = serde_json::to_value(&figures)?;
    settings.output.write("cluster", &Results { markdown, json, svg })
}

fn measure(settings: &Settings, kind: Kind, mode: Mode, progress: &Progress) -> Result<Figures> {
    let step = |step: &str| progress.step(&format!("{}: {step}", mode.name()));
    step("starting");
    let mut servers = Servers::replica(&NodeProgram::this()?, mode, 1)?;
    step("writes");
    let load = Load {
        clients: settings.clients,
        clients_per_session: 1,
        length: Duration::try_from_secs_f64(settings.seconds).context("--seconds")?,
        mix: load::Mix::OnlyWrites,
        routing: load::Routing::Random,
    };
    let cluster = servers.cluster().context("no cluster")?;
    let sent = servers.bytes_between_nodes()?;
    let written = load::use_sessions(&servers, load, || cluster.wait_until_converged())?;
    let sent = servers.bytes_per_write(sent, written.checked.writes)?.context("no cluster")?;
    step("creating sessions");
    load::create_sessions(&servers, settings.sessions)?;
    servers.cluster().context("no cluster")?.wait_until_converged()?;
    step("a node joins");
    let cluster = servers.cluster_mut().context("no cluster")?;
    let started = Instant::now();
    cluster.start_node(NODES)?;
    let join_seconds = started.elapsed().as_secs_f64();
    let join_bytes = cluster.counter(NODES, "network.bytes_received")?;
    let quic_seconds = join_bytes as f64 / quic::bulk_rate(join_bytes)?;
    step("a node is killed");
    cluster.wait_for_full_copies()?;
    let crash = crash::measure(cluster)?;
    drop(servers);
    let variables =
        &[("REPLICA__REPLICATION__MODE", mode.name()), ("REPLICA__REPLICATION__ACK", "all")];
    let setup = Setup { variables, has_fixed_members: kind == Kind::AllToAll, ..Setup::default() };
    let mut servers = Servers::start_cluster(&NodeProgram::this()?, NODES, setup)?;
    let crash_at_level_all = crash::measure(servers.cluster_mut().context("no cluster")?)?;
    drop(servers);
    step("ten times the sessions");
    Ok(Figures {
        mode: mode.name(),
        writes_per_second: written.per_second(),
        writes_per_cpu_second: written.per_cpu_second(),
        bytes_per_write: sent / (kind.copies_per_session() - 1) as f64,
        join_seconds,
        join_bytes,
        quic_seconds,
        crash,
        crash_at_level_all,
        tenfold: tenfold::measure(mode, load)?,
    })
}

fn markdown(settings: &Settings, figures: &[Figures]) -> String {
    let Settings { clients, sessions, .. } = settings;
    let mut text = format!(
        "{NODES} nodes and {clients} clients that write 100 bytes each time; then a node joins \
         with {sessions} sessions, and another one is killed while {WATCHERS} clients use \
         all of them. The usual number of sessions is {}.\n\n",
        tenfold::SESSIONS
    );
    let mut row = |title: &str, cell: fn(&Figures) -> String| {
        let cells: Vec<String> = figures.iter().map(cell).collect();
        let _ = writeln!(text, "| {title} | {} |", cells.join(" | "));
    };
    row("", |it| it.mode.to_owned());
    row("---", |_| "---".to_owned());
    row("writes/s until all nodes have them", |it| format!("{:.0}", it.writes_per_second));
    row("per processor second", |it| format!("{:.0}", it.writes_per_cpu_second));
    row("traffic per write and copy", |it| format!("{:.0} B", it.bytes_per_write));
    row("a node joins", |it| format!("{:.2} s", it.join_seconds));
    row("data", |it| format!("{:.0} MB", it.join_bytes as f64 / 1e6));
    row("QUIC alone", |it| format!("{:.2} s", it.quic_seconds));
    row("a crash: longest successful write", |it| phases(it.crash.longest_ms));
    row("with retries", |it| phases(it.crash.longest_with_retries_ms));
    row("at level `all`: median write", |it| phases(it.crash_at_level_all.median_ms));
    row("longest successful write", |it| phases(it.crash_at_level_all.longest_ms));
    row("with retries", |it| phases(it.crash_at_level_all.longest_with_retries_ms));
    row("ten times the size and number: a login", |it| growth(it, "µs", |it| it.login_us));
    row("a request", |it| growth(it, "µs", |it| it.request_us));
    row("memory of all copies", |it| {
        format!("{:.1} ×", it.tenfold[1].session_bytes / it.tenfold[0].session_bytes)
    });
    text
}

fn phases([before, meanwhile, after]: Phases) -> String {
    format!("{before:.1} → {meanwhile:.1} → {after:.1} ms")
}

fn growth(figures: &Figures, unit: &str, cost: fn(&Cost) -> f64) -> String {
    let [usual, tenfold] = figures.tenfold.each_ref().map(cost);
    format!("{usual:.0} → {tenfold:.0} {unit} ({:.1} ×)", tenfold / usual)
}
