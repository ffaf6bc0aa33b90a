//! Random faults on five real nodes under load, then recovery, and a check of all responses.
//!
//! ```text
//!  clients ──► balancer ──► five nodes ══ proxy             requests all the time
//!  node faults   kill, pause, restart, drain, partitions …  one after another (inject)
//!  link faults   loss, delay, jitter, slow lines …          at the same time (inject_link_faults)
//!  recovery      all nodes run, all links are perfect      until all nodes have all writes
//!  check         every response                             (summary, report, plot)
//! ```
//!
//! A node fault begins only when all nodes are members with full copies. Most faults affect no more
//! nodes than may crash at the acknowledgement level, so no acknowledged write may be lost. An
//! outage ends most nodes or all, and takes exactly the sessions that only they held (holders).
//! Nodes return with their disks, with empty ones, or with new names. No operator repairs anything.

mod faults;
mod holders;
mod inject;
mod plot;
mod report;
mod summary;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use serde::Serialize;

pub use faults::PartitionLength;
pub use plot::plot;
pub use report::markdown;
pub use summary::Summary;

use crate::cluster::{Cluster, Credentials, Nodes as _, Setup};
use crate::history::{CRASH_DETECTED_WITHIN, FaultPeriod, History};
use crate::load::LoadSettings;
use crate::node_program::NodeProgram;
use crate::proxy::{Conditions, DatagramCounts, Proxy};
use crate::scenario::{LOG_LEVEL, LoadTest, Mode, StatusLine};
use crate::wait::{IsOver, in_background, wait_for_within};
use faults::FaultGenerator;
use inject::Injector;

const NODES: usize = 5;

/// Backups of each session in `primary-backup`.
const BACKUPS: u16 = 1;

/// Pause between two link faults.
const LINK_PAUSE_MS: std::ops::Range<u64> = 1_000..5_000;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// With more loss, a request can fail several times in a row, and sessions are unavailable.
const TOLERATED_LOSS_PERCENT: f64 = 10.0;

/// The longest wait of a node that was removed repeatedly, plus one minute.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(660);

#[derive(Debug, Clone, Copy)]
pub struct ChaosSettings {
    pub mode: Mode,
    pub credentials: Credentials,
    /// How long faults are injected.
    pub length: Duration,
    /// Determines the faults and the requests.
    pub seed: u64,
    pub clients: usize,
    /// Pause of each client between two requests.
    pub think_time: Duration,
    pub partitions: PartitionLength,
}

impl ChaosSettings {
    /// Number of nodes that may crash together.
    const fn crashes_max(&self) -> usize {
        match (self.mode, self.partitions) {
            (Mode::AllToAll, PartitionLength::Short) => 2,
            // At level `quorum`, a minority could not acknowledge anything.
            (Mode::AllToAll, PartitionLength::UntilRemoval) | (Mode::PrimaryBackup, _) => 1,
        }
    }

    /// The acknowledgement level that this needs.
    const fn ack_level(&self) -> &'static str {
        if self.crashes_max() > 1 { "quorum" } else { "one" }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct InjectedFault {
    is_link_fault: bool,
    name: &'static str,
    /// Empty if all links were affected.
    nodes: Vec<usize>,
    /// Times since the start of the load.
    from: Duration,
    until: Duration,
    /// Datagrams on the affected links.
    datagrams: DatagramCounts,
}

#[derive(Debug)]
pub struct ChaosRun {
    pub settings: ChaosSettings,
    pub faults: Vec<InjectedFault>,
    history: History,
    /// Length of the load.
    elapsed: Duration,
    /// Time from the end of the faults until all nodes had all writes.
    convergence: Duration,
    /// Errors that do not concern a response.
    problems: Vec<String>,
}

pub fn run(
    program: &NodeProgram,
    settings: &ChaosSettings,
    status: &StatusLine,
) -> Result<ChaosRun> {
    let mut cluster = start(program, settings)?;
    let proxy = std::sync::Arc::clone(cluster.proxy()?);
    let ChaosSettings { clients, seed, think_time, .. } = *settings;
    let load = LoadSettings { clients, seed, think_time };
    let mut injector = Injector::new(program, settings, &cluster)?;
    let (mut faults, mut disruptions, started) = (Vec::new(), Vec::new(), Instant::now());
    let (load, record, injected) = LoadTest::run(&mut cluster, status, &load, |test| {
        let started = test.progress.started;
        let (link_faults, injected) = in_background(
            1,
            |_, is_over| inject_link_faults(settings, &proxy, started, is_over),
            || injector.run(test),
        );
        for (fault, disruption) in link_faults.into_iter().flatten() {
            faults.push(fault);
            disruptions.extend(disruption);
        }
        injected
    });
    let elapsed = started.elapsed();
    faults.extend(injector.faults);
    faults.sort_by_key(|fault| fault.until);
    proxy.heal();
    status.step("waiting until all nodes have all writes");
    let since = Instant::now();
    let running = cluster.running();
    let restarted = cluster.start_nodes((0..NODES).filter(|node| !running.contains(node)));
    let recovered =
        wait_for_recovery(&cluster, || cluster.has_full_copies() && cluster.has_converged());
    let convergence = since.elapsed();
    let errors = [injected.err(), restarted.err(), recovered.err()].into_iter().flatten();
    let mut problems: Vec<String> = errors.map(|error| format!("{error:#}")).collect();
    if !problems.is_empty() {
        problems.push(format!("last log lines of the nodes:\n{}", cluster.logs()));
    }
    status.step("checking");
    let (downtimes, disruptions) = (record.downtimes, [record.disruptions, disruptions].concat());
    let removed_nodes_keep_writes = settings.partitions == PartitionLength::UntilRemoval;
    let history = History {
        downtimes,
        disruptions,
        outages: injector.outages,
        removed_nodes_keep_writes,
        ..load.into_history()
    };
    Ok(ChaosRun { settings: *settings, faults, history, elapsed, convergence, problems })
}

fn start(program: &NodeProgram, settings: &ChaosSettings) -> Result<Cluster> {
    let backups = BACKUPS.to_string();
    let variables = &[
        ("REPLICA__REPLICATION__MODE", settings.mode.name()),
        ("REPLICA__REPLICATION__BACKUPS", &backups),
        ("REPLICA__REPLICATION__ACK", settings.ack_level()),
        // Longer than the balancer needs to notice.
        ("REPLICA__NODE__DRAIN_GRACE", "1s"),
        ("RUST_LOG", LOG_LEVEL),
    ];
    let setup = Setup {
        variables,
        proxy_seed: Some(settings.seed),
        credentials: settings.credentials,
        ..Setup::default()
    };
    let mut cluster = Cluster::prepare(program, NODES, setup)?;
    cluster.start_nodes(0..NODES)?;
    cluster.wait_for_full_copies()?;
    Ok(cluster)
}

fn wait_for_recovery(cluster: &Cluster, condition: impl Fn() -> bool) -> Result<()> {
    let poll = || condition().then_some(());
    wait_for_within("all nodes have all writes", RECOVERY_TIMEOUT, POLL_INTERVAL, poll)
        .with_context(|| cluster.describe())
}

/// Injects one link fault after another. Returns each with the disruption that it may cause.
fn inject_link_faults(
    settings: &ChaosSettings,
    proxy: &Proxy,
    started: Instant,
    is_over: IsOver<'_>,
) -> Vec<(InjectedFault, Option<FaultPeriod>)> {
    let ChaosSettings { seed, partitions, .. } = *settings;
    let mut generator =
        FaultGenerator::new(seed ^ 0x5eed, NODES, settings.crashes_max(), partitions);
    let mut random = fastrand::Rng::with_seed(seed ^ 0xfa12);
    let mut injected = Vec::new();
    while !is_over() {
        wait(Duration::from_millis(random.u64(LINK_PAUSE_MS)), is_over);
        let fault = generator.next_link_fault();
        let (from, before) = (started.elapsed(), proxy.total(&fault.links));
        proxy.set_conditions(&fault.links, fault.conditions);
        wait(fault.length, is_over);
        proxy.set_conditions(&fault.links, Conditions::PERFECT);
        let until = started.elapsed();
        let datagrams = proxy.total(&fault.links).since(before);
        let disruption = (fault.conditions.loss_percent > TOLERATED_LOSS_PERCENT).then(|| {
            FaultPeriod { nodes: (0..NODES).collect(), from, until: until + CRASH_DETECTED_WITHIN }
        });
        let (name, nodes) = (fault.name, fault.node.into_iter().collect());
        let fault = InjectedFault { is_link_fault: true, name, nodes, from, until, datagrams };
        injected.push((fault, disruption));
    }
    injected
}

/// Waits for this time, or until `is_over`.
fn wait(length: Duration, is_over: IsOver<'_>) {
    let started = Instant::now();
    while !is_over() && started.elapsed() < length {
        std::thread::sleep(POLL_INTERVAL);
    }
}
