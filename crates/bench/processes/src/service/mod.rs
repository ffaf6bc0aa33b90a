//! The same service with different ways to store sessions, under the same load.

mod loads;
mod report;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bench::{Output, Progress};
use clap::{Args, ValueEnum as _};
use cluster_tests::node_program::NodeProgram;
use cluster_tests::wait::run_for;
use serde::Serialize;

use crate::load::{self, Load, Measurement, Mix, quantile_ms};
use crate::servers::{Kind, Servers};
use loads::{OtherLoads, ROUND_TRIP};

/// Length of the short load with several clients in each session. It is only checked.
const PARALLEL_LENGTH: Duration = Duration::from_secs(1);

/// How long the propagation delay of single writes is measured.
const PROPAGATION_LENGTH: Duration = Duration::from_secs(1);

/// Time for copies to arrive after the logins, before memory is measured.
const REPLICATION_TIME: Duration = Duration::from_millis(500);

/// Compares services that differ only in how they store sessions: requests, logins, memory, and
/// what was lost. Needs the Debian packages redis-server, libtomcat10-java and
/// default-jdk-headless.
#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Measure only these, separated by commas
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Kind>,
    /// Interleaved rounds per service. The results are medians
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Length of each load, in seconds
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// Concurrent clients
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Concurrent clients that create sessions
    #[arg(long, default_value_t = 32)]
    login_clients: usize,
    /// Keep each client on one node, which Tomcat requires. Otherwise each request goes to a random
    /// node
    #[arg(long)]
    sticky: bool,
    /// Another build of `replica-node`, to compare with this one
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
}

/// A service and its results.
struct Contender {
    title: String,
    kind: Kind,
    servers: Servers,
    /// The same service with [`ROUND_TRIP`] between its machines.
    distant: Option<Servers>,
    rounds: Vec<Round>,
}

impl Contender {
    /// `None` if no round has the figure.
    fn median(&self, figure: impl Fn(&Round) -> Option<f64>) -> Option<f64> {
        let mut values: Vec<f64> = self.rounds.iter().filter_map(figure).collect();
        values.sort_unstable_by(f64::total_cmp);
        values.get(values.len() / 2).copied()
    }
}

/// The results of one round.
#[derive(Debug, Serialize)]
struct Round {
    mixed: Measurement,
    parallel: Measurement,
    /// Not measured for Tomcat, which refuses too many requests without sticky sessions.
    others: Option<OtherLoads>,
    logins: Measurement,
    /// Memory of all processes together, for each session that was created.
    bytes_per_session: f64,
    /// Not measured without sessions.
    propagation: Option<Propagation>,
    /// Sent between nodes for each write of `mixed`, reads included.
    bytes_per_write: Option<f64>,
}

/// One write after another, without other load.
#[derive(Debug, Serialize)]
struct Propagation {
    p50_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    bytes_per_write: Option<f64>,
}

pub(crate) fn run(settings: &Settings) -> Result<()> {
    let kinds = match settings.only.is_empty() {
        true => Kind::value_variants(),
        false => &settings.only,
    };
    kinds.iter().try_for_each(|kind| kind.check_requirements())?;
    let progress = Progress::new(kinds.len() * (settings.rounds + 2));
    let mut contenders = start(settings, kinds, &progress)?;
    // The first round warms up connections, caches and the JIT compiler.
    for round in 0..=settings.rounds {
        for contender in &mut contenders {
            progress.step(&contender.title);
            let result = measure(contender, settings)
                .with_context(|| format!("cannot measure {}", contender.title))?;
            contender.rounds.extend((round > 0).then_some(result));
        }
    }
    progress.finish();
    report::write(settings, &contenders)
}

fn start(settings: &Settings, kinds: &[Kind], progress: &Progress) -> Result<Vec<Contender>> {
    let this = NodeProgram::this()?;
    let mut contenders = Vec::new();
    for kind in kinds {
        let mut add = |title: String, program: &NodeProgram| {
            progress.step(&format!("starting {title}"));
            let servers = Servers::start(*kind, program);
            let servers = servers.with_context(|| format!("cannot start {title}"))?;
            let distant = Servers::start_distant(*kind, program, ROUND_TRIP / 2)?;
            contenders.push(Contender { title, kind: *kind, servers, distant, rounds: Vec::new() });
            anyhow::Ok(())
        };
        add(kind.title().to_owned(), &this)?;
        if let (true, Some(baseline)) = (kind.is_ours(), &settings.baseline) {
            add(format!("{}, baseline", kind.title()), &NodeProgram::at(baseline))?;
        }
    }
    Ok(contenders)
}

fn measure(contender: &Contender, settings: &Settings) -> Result<Round> {
    let servers = &contender.servers;
    let length = Duration::try_from_secs_f64(settings.seconds).context("--seconds")?;
    let clients = settings.clients;
    let is_sticky = settings.sticky;
    let load = Load { clients, clients_per_session: 1, length, mix: Mix::HalfWrites, is_sticky };
    let sent = servers.bytes_between_nodes()?;
    let mixed = load::use_sessions(servers, load, || Ok(()))?;
    let bytes_per_write = servers.bytes_per_write(sent, mixed.checked.writes)?;
    let parallel = Load { clients_per_session: 2, length: PARALLEL_LENGTH, ..load };
    let parallel = load::use_sessions(servers, parallel, || Ok(()))?;
    let is_tomcat = matches!(contender.kind, Kind::TomcatDelta | Kind::TomcatBackup);
    let others = (!is_tomcat).then(|| OtherLoads::measure(contender, load)).transpose()?;
    let stores_sessions = contender.kind.copies_per_session() > 0;
    let propagation = stores_sessions.then(|| Propagation::measure(servers)).transpose()?;
    let memory = servers.memory_bytes()?;
    let logins = load::log_in(servers, Load { clients: settings.login_clients, ..load })?;
    run_for(REPLICATION_TIME);
    let memory = servers.memory_bytes()?.saturating_sub(memory);
    let bytes_per_session = memory as f64 / logins.requests as f64;
    Ok(Round { mixed, parallel, others, logins, bytes_per_session, propagation, bytes_per_write })
}

impl Propagation {
    fn measure(servers: &Servers) -> Result<Self> {
        let sent = servers.bytes_between_nodes()?;
        let times = load::propagate(servers, PROPAGATION_LENGTH)?;
        Ok(Self {
            p50_ms: quantile_ms(&times, 500),
            p99_ms: quantile_ms(&times, 990),
            p999_ms: quantile_ms(&times, 999),
            bytes_per_write: servers.bytes_per_write(sent, times.len() as u64)?,
        })
    }
}
