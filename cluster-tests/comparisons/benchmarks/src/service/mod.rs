//! The same service with different ways to store sessions, under the same load.

mod loads;
mod pausing;
mod report;
mod sizes;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bench::{Output, Progress, geometric_mean};
use clap::{Args, ValueEnum as _};
use processes::node_program::NodeProgram;
use processes::wait::run_for;
use serde::Serialize;

use crate::load::{self, Load, Measurement, Mix, Routing, quantile_ms};
use crate::servers::{Kind, NODES, Servers};
use loads::LoadName;
use pausing::PausingTable;
use sizes::SizesTable;

/// The time for a message and its answer between two machines of a data centre.
const ROUND_TRIP: Duration = Duration::from_micros(500);

/// Few enough that requests wait for the network, and not for the processor.
const DISTANT_CLIENTS: usize = 8;

/// Length of the short load with several clients in each session. It is only checked.
const PARALLEL_LENGTH: Duration = Duration::from_secs(1);

/// How long the propagation delay of single writes is measured.
const PROPAGATION_LENGTH: Duration = Duration::from_secs(1);

/// Time for copies to arrive after the logins, before memory is measured.
const REPLICATION_TIME: Duration = Duration::from_millis(500);

/// Only stops a service that hangs while it creates the sessions whose memory is measured.
const MEMORY_LENGTH_MAX: Duration = Duration::from_secs(3_600);

/// A client keeps no more connections. With more nodes, a load would measure how it connects.
const NODES_MAX: usize = 32;

/// Tomcat creates sessions this many times more slowly, so it gets fewer.
const TOMCAT_SLOWDOWN: u64 = 10;

/// Compares services that differ only in how they store sessions: requests, logins, memory, and
/// what was lost. Needs the Debian packages redis-server, postgresql, tomcat10-common and
/// default-jdk-headless.
#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Measure only these, separated by commas
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Kind>,
    /// Run only these loads, separated by commas
    #[arg(long, value_enum, value_delimiter = ',')]
    loads: Vec<LoadName>,
    /// Numbers of nodes, separated by commas. With other numbers than 3, only all-to-all,
    /// primary-backup, redis, redis-replicas and postgres run, and only the loads few-writes,
    /// half-writes and pausing
    #[arg(long, value_delimiter = ',', default_values_t = [NODES])]
    nodes: Vec<usize>,
    /// Rounds after those that warm up. In each, the services take turns at every load
    #[arg(long, default_value_t = 10)]
    rounds: usize,
    /// After these rounds, repeat a load until the 95 % interval of each of its ratios is within
    /// this share of the ratio: 0.05 for ± 5 %
    #[arg(long, value_name = "SHARE")]
    half_width: Option<f64>,
    /// The most rounds that --half-width may lead to
    #[arg(long, default_value_t = 60)]
    rounds_max: usize,
    /// Sessions whose memory is measured
    #[arg(long, default_value_t = 100_000)]
    sessions: u64,
    /// Length of each load, in seconds
    #[arg(long, default_value_t = 1.0)]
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
    /// Let each signed-in client visit the nodes in turn
    #[arg(long, conflicts_with = "sticky")]
    in_turn: bool,
    /// Run the nodes with this `replica-node`, such as that of `cargo x dist`, instead of with a
    /// build of this source
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Rounds that only warm up. Tomcat's compiler needs several
    #[arg(long, default_value_t = 1)]
    warm_up_rounds: usize,
    /// Another build of `replica-node` or of this benchmark, to compare with this one
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
}

impl Settings {
    /// The services that run on this many nodes.
    fn kinds(&self, nodes: usize) -> Vec<Kind> {
        let mut kinds = self.only.clone();
        if kinds.is_empty() {
            kinds.extend(Kind::value_variants());
        }
        if nodes != NODES {
            let has_pausing = self.loads(nodes).contains(&LoadName::Pausing);
            kinds.retain(|kind| {
                sizes::KINDS.contains(kind) || (has_pausing && *kind == Kind::RedisReplicas)
            });
        }
        kinds
    }

    /// The loads that run on this many nodes.
    fn loads(&self, nodes: usize) -> Vec<LoadName> {
        let mut loads = LoadName::value_variants().to_vec();
        loads.retain(|load| self.loads.is_empty() || self.loads.contains(load));
        if nodes != NODES {
            loads.retain(|load| {
                *load == LoadName::Pausing || sizes::LOADS.iter().any(|(name, _)| name == load)
            });
        }
        loads
    }

    fn routing(&self) -> Routing {
        if self.sticky {
            Routing::Sticky
        } else if self.in_turn {
            Routing::InTurn
        } else {
            Routing::Random
        }
    }

    /// The load that the others vary.
    fn half_writes(&self) -> Result<Load> {
        Ok(Load {
            clients: self.clients,
            clients_per_session: 1,
            length: Duration::try_from_secs_f64(self.seconds).context("--seconds")?,
            mix: Mix::HalfWrites,
            routing: self.routing(),
        })
    }
}

/// A service and its results.
struct Contender {
    title: String,
    kind: Kind,
    is_baseline: bool,
    servers: Servers,
    /// The same service with [`ROUND_TRIP`] between its machines.
    distant: Option<Servers>,
    /// The same nodes with a short idle timeout.
    with_short_timeout: Option<Servers>,
    /// Memory of all processes together, for each session.
    bytes_per_session: Option<f64>,
    /// Rounds with the same index ran at the same time in all services.
    rounds: Vec<Round>,
}

impl Contender {
    /// `None` if no round has the figure.
    fn median(&self, figure: impl Fn(&Round) -> Option<f64>) -> Option<f64> {
        let mut values: Vec<f64> = self.rounds.iter().filter_map(figure).collect();
        values.sort_unstable_by(f64::total_cmp);
        values.get(values.len() / 2).copied()
    }

    fn median_of(&self, load: LoadName, figure: fn(&Measurement) -> f64) -> Option<f64> {
        self.median(|round| round.loads.get(&load).map(figure))
    }

    /// The requests per processor second. The quotient of two is their paired ratio.
    fn rate(&self, load: LoadName) -> Option<f64> {
        geometric_mean(self.measurements(load).map(Measurement::per_cpu_second))
    }

    fn measurements(&self, load: LoadName) -> impl Iterator<Item = &Measurement> {
        self.rounds.iter().filter_map(move |round| round.loads.get(&load))
    }
}

/// The results of one round.
#[derive(Debug, Default)]
struct Round {
    loads: BTreeMap<LoadName, Measurement>,
    propagation: Option<Propagation>,
    /// Sent between nodes for each write of the load with half writes, reads included.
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
    for &nodes in &settings.nodes {
        ensure!((1..=NODES_MAX).contains(&nodes), "--nodes must be from 1 to {NODES_MAX}");
        let kinds = settings.kinds(nodes);
        ensure!(
            !kinds.is_empty() && !settings.loads(nodes).is_empty(),
            "--only and --loads leave nothing to run on {nodes} nodes; see --nodes in --help"
        );
        kinds.iter().try_for_each(|kind| kind.check_requirements())?;
    }
    let mut sizes = SizesTable::default();
    let mut pausing = PausingTable::default();
    for &nodes in &settings.nodes {
        let contenders = run_size(settings, nodes)?;
        let loads = settings.loads(nodes);
        if loads.contains(&LoadName::Pausing) {
            pausing.add(nodes, &contenders);
            settings.output.write_part("service", "pausing", &pausing.markdown())?;
        }
        // The other tables would be empty.
        if loads == [LoadName::Pausing] {
            continue;
        }
        if nodes == NODES {
            report::write(settings, &contenders)?;
        }
        if settings.nodes != [NODES] {
            // After each size, so that a failure of the next one keeps these results.
            sizes.add(nodes, &contenders);
            settings.output.write_part("service", "sizes", &sizes.markdown(settings))?;
        }
    }
    Ok(())
}

/// Starts each service on this many nodes, and runs all rounds.
fn run_size(settings: &Settings, nodes: usize) -> Result<Vec<Contender>> {
    let kinds = settings.kinds(nodes);
    let mut loads = settings.loads(nodes);
    loads.retain(|load| *load != LoadName::Memory);
    let rounds_max = match settings.half_width {
        Some(_) => settings.rounds_max.max(settings.rounds),
        None => settings.rounds,
    };
    let baselines =
        kinds.iter().filter(|kind| kind.runs_replica_node() && settings.baseline.is_some());
    let steps = loads.len() * (settings.warm_up_rounds + rounds_max);
    let progress = Progress::new(kinds.len() + baselines.count() + steps);
    let mut contenders = start(settings, nodes, &progress)?;
    // These rounds warm up connections, caches and the JIT compiler.
    for _ in 0..settings.warm_up_rounds {
        run_round(&contenders, &loads, 0, settings, &progress)?;
    }
    for number in 1..=rounds_max {
        if let Some(share) = settings.half_width.filter(|_| number > settings.rounds) {
            loads.retain(|load| {
                loads::compare(&contenders, *load).iter().any(|it| !it.ratio.is_within(share))
            });
        }
        if loads.is_empty() {
            break;
        }
        let rounds = run_round(&contenders, &loads, number, settings, &progress)?;
        for (contender, round) in contenders.iter_mut().zip(rounds) {
            contender.rounds.push(round);
        }
    }
    progress.finish();
    Ok(contenders)
}

fn start(settings: &Settings, nodes: usize, progress: &Progress) -> Result<Vec<Contender>> {
    let this = match &settings.program {
        Some(path) => NodeProgram::at(path),
        None => NodeProgram::this()?,
    };
    let mut contenders = Vec::new();
    for kind in settings.kinds(nodes) {
        let needs = |load: LoadName| settings.loads(nodes).contains(&load) && load.suits(kind);
        let mut add = |title: String, program: &NodeProgram, is_baseline| {
            progress.step(&format!("starting {title} on {nodes} nodes"));
            let memory = needs(LoadName::Memory).then(|| measure_memory(kind, program, settings));
            let bytes_per_session =
                memory.transpose().with_context(|| format!("cannot measure {title}"))?;
            let servers = Servers::start(kind, program, nodes);
            let servers = servers.with_context(|| format!("cannot start {title}"))?;
            let distant = match needs(LoadName::Distant) {
                true => Servers::start_distant(kind, program, ROUND_TRIP / 2)?,
                false => None,
            };
            let mut with_short_timeout = None;
            if needs(LoadName::Pausing) && servers.cluster().is_some() {
                let variables = [("REPLICA__SESSION__IDLE_TIMEOUT", pausing::IDLE_TIMEOUT)];
                with_short_timeout = Some(Servers::start_with(kind, program, nodes, &variables)?);
            }
            contenders.push(Contender {
                title,
                kind,
                is_baseline,
                servers,
                distant,
                with_short_timeout,
                bytes_per_session,
                rounds: Vec::new(),
            });
            anyhow::Ok(())
        };
        add(kind.title().to_owned(), &this, false)?;
        if let (true, Some(baseline)) = (kind.runs_replica_node(), &settings.baseline) {
            add(format!("{}, baseline", kind.title()), &NodeProgram::at(baseline), true)?;
        }
    }
    Ok(contenders)
}

/// Bytes of all processes for each session. Tables and trees grow in steps, so every service starts
/// empty and gets the same number of sessions.
fn measure_memory(kind: Kind, program: &NodeProgram, settings: &Settings) -> Result<f64> {
    let servers = Servers::start(kind, program, NODES)?;
    let load = Load { clients: settings.login_clients, ..settings.half_writes()? };
    // Buffers reach their working size, which does not depend on the number of sessions.
    load::use_sessions(&servers, load)?;
    run_for(REPLICATION_TIME);
    let before = servers.memory_bytes()?;
    let sessions = settings.sessions.div_ceil(if kind.is_tomcat() { TOMCAT_SLOWDOWN } else { 1 });
    let logins = load::log_in(&servers, Load { length: MEMORY_LENGTH_MAX, ..load }, sessions)?;
    run_for(REPLICATION_TIME);
    Ok(servers.memory_bytes()?.saturating_sub(before) as f64 / logins.requests as f64)
}

/// Returns a round for each service. All run a load before the next load begins, so that the two
/// figures of a ratio are close in time. Every other round has the reverse order.
fn run_round(
    contenders: &[Contender],
    loads: &[LoadName],
    number: usize,
    settings: &Settings,
    progress: &Progress,
) -> Result<Vec<Round>> {
    let mut rounds: Vec<Round> = contenders.iter().map(|_| Round::default()).collect();
    for load in loads {
        progress.step(&format!("round {number}: {load:?}"));
        let turns = contenders.iter().zip(&mut rounds);
        let mut turns: Vec<_> = turns.filter(|(it, _)| load.suits(it.kind)).collect();
        if number % 2 == 1 {
            turns.reverse();
        }
        for (contender, round) in turns {
            measure(contender, *load, settings, round)
                .with_context(|| format!("cannot measure {}", contender.title))?;
        }
    }
    Ok(rounds)
}

fn measure(
    contender: &Contender,
    name: LoadName,
    settings: &Settings,
    round: &mut Round,
) -> Result<()> {
    let servers = &contender.servers;
    let load = settings.half_writes()?;
    let logins = Load { clients: settings.login_clients, ..load };
    let sticky = Load { routing: Routing::Sticky, ..load };
    let run = load::use_sessions;
    let measured = match name {
        LoadName::HalfWrites => {
            let sent = servers.bytes_between_nodes()?;
            let measured = run(servers, load)?;
            round.bytes_per_write = servers.bytes_per_write(sent, measured.checked.writes)?;
            measured
        }
        LoadName::FewWrites => run(servers, Load { mix: Mix::FewWrites, ..load })?,
        LoadName::Large => run(servers, Load { mix: Mix::FewWritesLarge, ..load })?,
        LoadName::Pages => run(servers, Load { mix: Mix::FewWritesAfter("/strings"), ..sticky })?,
        LoadName::ListPages => run(servers, Load { mix: Mix::FewWritesAfter("/lists"), ..sticky })?,
        LoadName::BeanPages => run(servers, Load { mix: Mix::FewWritesAfter("/beans"), ..sticky })?,
        LoadName::Reads => run(servers, Load { mix: Mix::OnlyReads, ..load })?,
        LoadName::Logins => load::log_in(servers, logins, u64::MAX)?,
        LoadName::ReplacingLogins => load::replace_sessions(servers, logins)?,
        LoadName::Distant => {
            let distant = contender.distant.as_ref().context("it has no distant machines")?;
            run(distant, Load { clients: DISTANT_CLIENTS, mix: Mix::FewWrites, ..load })?
        }
        LoadName::Parallel => {
            run(servers, Load { clients_per_session: 2, length: PARALLEL_LENGTH, ..load })?
        }
        LoadName::Attributes => load::set_two_attributes(servers, load)?,
        LoadName::Propagation => {
            round.propagation = Some(Propagation::measure(servers)?);
            return Ok(());
        }
        LoadName::Pausing | LoadName::NoPause => {
            let servers = contender.with_short_timeout.as_ref().unwrap_or(servers);
            return pausing::measure(servers, load, round);
        }
        LoadName::Memory => unreachable!("memory is measured once, before the rounds"),
    };
    round.loads.insert(name, measured);
    Ok(())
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
