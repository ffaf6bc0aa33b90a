//! Clusters form or restart as a whole. In the end there must be exactly one.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use super::load_test::LOG_LEVEL;
use super::untouched_sessions::UntouchedSessions;
use super::{ScenarioReport, ScenarioRun};
use crate::cluster::{Cluster, Nodes as _, Setup, node_name, voters};
use crate::wait::{TIMEOUT, run_for, wait_for_within};

/// Longest time between the starts of two nodes.
const START_DELAY_MS_MAX: u64 = 400;

const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Sessions that are lost when all nodes are down.
const SESSIONS: usize = 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Variant {
    AllTogether,
    /// One node starts after the others have formed the cluster.
    LateNode,
    /// One node is killed after the cluster has formed, and returns without its memory of it.
    Restart,
    /// One node crashes while the cluster forms, and returns.
    Crash,
}

/// Forms several clusters of three to five nodes, started in random order.
pub(super) fn bootstrap(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    let variants = [Variant::AllTogether, Variant::LateNode, Variant::Restart, Variant::Crash];
    for (round, variant) in (1..=run.settings.options.rounds).zip(variants.into_iter().cycle()) {
        let (nodes, seed) = (3 + round % 3, fastrand::u64(..1 << 32));
        let what = format!("round {round}: {nodes} nodes, {variant:?}, seed {seed}");
        run.status.step(&what);
        let since = Instant::now();
        if let Err(error) = form_cluster(run, nodes, variant, seed) {
            report.fail(format!("{what}: {error:#}"));
        }
        report.recovery = report.recovery.max(since.elapsed());
    }
    Ok(report)
}

fn form_cluster(run: &ScenarioRun<'_>, nodes: usize, variant: Variant, seed: u64) -> Result<()> {
    let mut random = fastrand::Rng::with_seed(seed);
    let founders = nodes - usize::from(variant == Variant::LateNode);
    let variables = &[
        ("REPLICA__REPLICATION__MODE", run.settings.mode.name()),
        ("REPLICA__CLUSTER__EXPECT", &founders.to_string()),
        ("RUST_LOG", LOG_LEVEL),
    ];
    let mut cluster =
        Cluster::prepare(run.program, nodes, Setup { variables, ..Setup::default() })?;
    let mut order: Vec<usize> = (0..nodes).collect();
    random.shuffle(&mut order);
    let (first, late) = order.split_at(founders);
    for node in first {
        cluster.spawn(*node)?;
        run_for(Duration::from_millis(random.u64(..START_DELAY_MS_MAX)));
    }
    let victim = first[random.usize(..founders)];
    if variant == Variant::Crash {
        cluster.kill(victim)?;
        cluster.spawn(victim)?;
    }
    for node in first {
        let serves = cluster.wait_until_serving(*node);
        serves.with_context(|| format!("{} does not serve", node_name(*node)))?;
    }
    let group = raft_group(&cluster)?;
    cluster.start_nodes(late.iter().copied())?;
    if variant == Variant::Restart {
        cluster.wait_until("three nodes vote", || cluster.all(|it| voters(it).len() >= 3))?;
        cluster.kill(victim)?;
        cluster.start_node(victim)?;
    }
    ensure!(raft_group(&cluster)? == group, "a second cluster has replaced the first");
    Ok(())
}

/// Waits until all running nodes are members of one cluster, and returns its Raft group.
fn raft_group(cluster: &Cluster) -> Result<String> {
    let is_one = || cluster.is_one_cluster().then_some(());
    wait_for_within("all nodes are one cluster", CLUSTER_TIMEOUT, POLL_INTERVAL, is_one)
        .with_context(|| cluster.describe())?;
    Ok(cluster.status(cluster.running()[0])?["group"].to_string())
}

/// Stops all nodes and starts them, then kills all and starts them. They must form one cluster
/// again, say at once that the old sessions are lost, and accept new ones.
pub(super) fn all_down(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut cluster = run.start(3)?;
    let nodes = cluster.running();
    let mut recovery = Duration::ZERO;
    for signal in [Signal::TERM, Signal::KILL] {
        let sessions = UntouchedSessions::create(&cluster, SESSIONS, run.status)?;
        run.status.step(&format!("{signal:?} to all nodes"));
        nodes.iter().try_for_each(|node| cluster.process(*node)?.signal(signal))?;
        nodes.iter().try_for_each(|node| cluster.wait_for_exit(*node, TIMEOUT).map(drop))?;
        let since = Instant::now();
        cluster.start_nodes(nodes.iter().copied())?;
        cluster.wait_until_connected()?;
        recovery = recovery.max(since.elapsed());
        raft_group(&cluster)?;
        let mut report = run.new_report();
        sessions.check_with_lost(&cluster, &(0..SESSIONS).collect(), &mut report);
        ensure!(report.has_passed(), "after {signal:?}: {}", report.problems.join("; "));
    }
    let mut report = run.under_load(&mut cluster, None, |_| Ok(()))?;
    report.recovery = recovery;
    Ok(report)
}
