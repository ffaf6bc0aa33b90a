//! Benchmarks of `replica-node` alone: replicated writes, memory, a join, and a crash.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bench::bars::{self, Bar};
use bench::{Output, Progress, Results};
use clap::Args;
use cluster_tests::client::Client;
use cluster_tests::cluster::{Cluster, Nodes as _};
use cluster_tests::node_program::NodeProgram;
use cluster_tests::scenario::Mode;
use cluster_tests::wait::run_for;
use serde::Serialize;

use crate::load::{self, Load};
use crate::quic;
use crate::servers::{Kind, NODES, Servers};

/// Clients that watch the crash of a node.
const WATCHERS: usize = 8;

/// How long they watch before the crash, and after it.
const WATCH_TIME: Duration = Duration::from_secs(3);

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
    /// Allocated for each copy of a session.
    bytes_per_copy: f64,
    /// From the start of the process until it serves.
    join_seconds: f64,
    /// What the node has received in that time, and how long QUIC alone takes for as many bytes.
    join_bytes: u64,
    quic_seconds: f64,
    gaps: Gaps,
}

/// The longest times without a successful response, before and after the crash.
#[derive(Debug, Serialize)]
struct Gaps {
    one_client_ms: [f64; 2],
    all_clients_ms: [f64; 2],
}

pub(crate) fn run(settings: &Settings) -> Result<()> {
    let progress = Progress::new(10);
    let kinds = [(Kind::AllToAll, Mode::AllToAll), (Kind::PrimaryBackup, Mode::PrimaryBackup)];
    let figures = kinds.map(|(kind, mode)| measure(settings, kind, mode, &progress));
    let figures = figures.into_iter().collect::<Result<Vec<_>>>()?;
    progress.finish();
    let panel = |value: fn(&Figures) -> f64| {
        figures.iter().map(|figures| Bar::new(figures.mode, value(figures))).collect()
    };
    let svg = bars::svg(&[
        ("writes per second, until all nodes have them", panel(|it| it.writes_per_second)),
        ("bytes per copy of a session", panel(|it| it.bytes_per_copy)),
        ("seconds until a new node serves", panel(|it| it.join_seconds)),
        ("longest wait of a client after a crash, in ms", panel(|it| it.gaps.one_client_ms[1])),
    ])?;
    let (markdown, json) = (markdown(settings, &figures), serde_json::to_value(&figures)?);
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
        is_sticky: false,
    };
    let cluster = servers.cluster().context("no cluster")?;
    let sent = servers.bytes_between_nodes()?;
    let written = load::use_sessions(&servers, load, || cluster.wait_until_converged())?;
    let sent = servers.bytes_per_write(sent, written.checked.writes)?.context("no cluster")?;
    step("creating sessions");
    let before = servers.memory_bytes()?;
    load::create_sessions(&servers, settings.sessions)?;
    servers.cluster().context("no cluster")?.wait_until_converged()?;
    let copies = settings.sessions * kind.copies_per_session();
    let bytes_per_copy = (servers.memory_bytes()? as f64 - before as f64) / copies as f64;
    step("a node joins");
    let cluster = servers.cluster_mut().context("no cluster")?;
    let started = Instant::now();
    cluster.start_node(NODES)?;
    let join_seconds = started.elapsed().as_secs_f64();
    let join_bytes = cluster.counter(NODES, "network.bytes_received")?;
    let quic_seconds = join_bytes as f64 / quic::bulk_rate(join_bytes)?;
    step("a node is killed");
    cluster.wait_for_full_copies()?;
    Ok(Figures {
        mode: mode.name(),
        writes_per_second: written.per_second(),
        writes_per_cpu_second: written.per_cpu_second(),
        bytes_per_write: sent / (kind.copies_per_session() - 1) as f64,
        bytes_per_copy,
        join_seconds,
        join_bytes,
        quic_seconds,
        gaps: gaps_around_crash(cluster)?,
    })
}

/// Kills a node while clients use all nodes. A client that gets no response asks the next node.
fn gaps_around_crash(cluster: &mut Cluster) -> Result<Gaps> {
    let (addresses, is_over) = (cluster.addresses(), AtomicBool::new(false));
    let watch = |watcher: usize| -> Result<Vec<Instant>> {
        let mut client = Client::logged_in(addresses.of(0), &format!("watcher{watcher}"))?;
        let mut responses = vec![Instant::now()];
        while !is_over.load(Ordering::Relaxed) {
            let first = fastrand::usize(..addresses.node_count());
            let mut nodes =
                (first..first + addresses.node_count()).map(|node| node % addresses.node_count());
            let succeeds = |node| client.get_ok(addresses.of(node), "/incr").is_ok();
            if nodes.any(succeeds) {
                responses.push(Instant::now());
            }
        }
        Ok(responses)
    };
    std::thread::scope(|scope| {
        let watch = &watch;
        let watchers: Vec<_> =
            (0..WATCHERS).map(|watcher| scope.spawn(move || watch(watcher))).collect();
        run_for(WATCH_TIME);
        let killed_at = Instant::now();
        let killed = cluster.kill(1);
        run_for(WATCH_TIME);
        is_over.store(true, Ordering::Relaxed);
        killed?;
        let mut clients = Vec::new();
        for watcher in watchers {
            let responses = watcher.join().ok().context("a client panicked")??;
            ensure!(
                responses.last() > Some(&killed_at),
                "a client got no response after the crash"
            );
            clients.push(responses);
        }
        let mut all = clients.concat();
        all.sort_unstable();
        Ok(Gaps {
            one_client_ms: longest_gaps_ms(&clients, killed_at),
            all_clients_ms: longest_gaps_ms(&[all], killed_at),
        })
    })
}

/// The longest time between two responses of any list, before and after the crash.
fn longest_gaps_ms(lists: &[Vec<Instant>], killed_at: Instant) -> [f64; 2] {
    let mut gaps = [Duration::ZERO; 2];
    for pair in lists.iter().flat_map(|responses| responses.windows(2)) {
        let gap = &mut gaps[usize::from(pair[1] >= killed_at)];
        *gap = (pair[1] - pair[0]).max(*gap);
    }
    gaps.map(|gap| gap.as_secs_f64() * 1e3)
}

fn markdown(settings: &Settings, figures: &[Figures]) -> String {
    let Settings { clients, sessions, .. } = settings;
    let mut text = format!(
        "{NODES} nodes and {clients} clients that write 100 bytes each time; then a node joins \
         with {sessions} sessions, and another one is killed while {WATCHERS} clients use \
         all of them.\n\n"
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
    row("memory per copy of a session", |it| format!("{:.0} B", it.bytes_per_copy));
    row("a node joins", |it| format!("{:.2} s", it.join_seconds));
    row("data", |it| format!("{:.0} MB", it.join_bytes as f64 / 1e6));
    row("QUIC alone", |it| format!("{:.2} s", it.quic_seconds));
    row("longest time without any response", |it| around_crash(it.gaps.all_clients_ms));
    row("longest wait of one client", |it| around_crash(it.gaps.one_client_ms));
    text
}

fn around_crash([before, after]: [f64; 2]) -> String {
    format!("{after:.0} ms ({before:.0} ms before the crash)")
}
