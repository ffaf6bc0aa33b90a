//! Checks that nodes withdraw only in a split, and never all of them (rules G12 and G13).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use test_support::addresses::Nodes as _;
use test_support::client::Client;
use test_support::wait::{IsOver, in_background};

use crate::choices::SECOND;
use crate::cluster::Cluster;
use crate::process::Process;
use crate::warnings;

/// In `/health` and the log of a node that has withdrawn.
pub(crate) const WITHDRAWN: &str = "this node has stopped serving";

/// The side that serves may be unready for this long while its members change.
const UNREADY_MAX: Duration = Duration::from_secs(5);

/// The last writes of a side that has ended make others withdraw for this long (rule G13).
const PROOF_AGE_MAX: Duration = Duration::from_secs(15);

/// If the highest side ends, no node is ready for this long at most (rule G13).
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(130);

/// Follows the nodes that serve, to tell whether the highest side may have ended.
#[derive(Default)]
struct ReadyNodes {
    /// Those of the last check that found any.
    latest: BTreeMap<usize, Arc<Process>>,
    /// When a ready node has ended that was cut off from all other ready nodes. If there were others,
    /// two sides have served at once, and the lower one may not have withdrawn yet.
    side_ended: Option<Instant>,
}

impl ReadyNodes {
    fn note(&mut self, cluster: &Cluster, ready: BTreeMap<usize, Arc<Process>>) {
        if !ready.is_empty() {
            self.side_ended.take_if(|ended| ended.elapsed() > PROOF_AGE_MAX);
        }
        let (ended, running): (Vec<usize>, Vec<usize>) =
            self.latest.keys().partition(|node| self.latest[node].is_stopping());
        for node in ended {
            if running.iter().all(|&other| cluster.network.separates(node, other)) {
                self.side_ended = Some(Instant::now());
            }
        }
        if !ready.is_empty() {
            self.latest = ready;
        }
    }
}

/// Runs `act`, and watches the nodes meanwhile.
pub(crate) fn watch<T>(cluster: &Cluster, act: impl FnOnce() -> Result<T>) -> Result<T> {
    let (mut watched, result) = in_background(1, |_, is_over| watch_health(cluster, is_over), act);
    let was_cut = watched.remove(0)?;
    let has_withdrawn = warnings::take().contains(WITHDRAWN);
    ensure!(was_cut || !has_withdrawn, "a node has withdrawn without a split");
    result
}

/// Returns true if the network was cut at some time.
fn watch_health(cluster: &Cluster, is_over: IsOver<'_>) -> Result<bool> {
    let mut client = Client::new().with_timeout(SECOND);
    let mut was_cut = false;
    let mut ready_nodes = ReadyNodes::default();
    let mut last_served = Instant::now();
    while !is_over() {
        sleep(SECOND / 2);
        if !cluster.network.has_cuts() {
            last_served = Instant::now();
            continue;
        }
        was_cut = true;
        let mut ready = BTreeMap::new();
        let mut withdrawn = 0;
        let running = cluster.running();
        for &node in &running {
            let Ok(health) = cluster.get(&mut client, node, "/health") else { continue };
            if health.body.contains(WITHDRAWN) {
                withdrawn += 1;
                check_alive(cluster, &mut client, node)?;
            }
            if health.status == 200
                && let Ok(process) = cluster.process(node)
            {
                ready.insert(node, process);
            }
        }
        let is_served = withdrawn == 0 || !ready.is_empty();
        ready_nodes.note(cluster, ready);
        if is_served {
            last_served = Instant::now();
            continue;
        }
        let outage_max = if ready_nodes.side_ended.is_some() {
            OUTAGE_MAX
        } else if withdrawn < running.len() {
            UNREADY_MAX
        } else {
            Duration::ZERO
        };
        ensure!(
            last_served.elapsed() < outage_max,
            "no node is ready for more than {outage_max:?}: {:?}",
            cluster.healths()
        );
    }
    Ok(was_cut)
}

/// A liveness probe must not restart a node that has withdrawn. The node may have ended meanwhile.
fn check_alive(cluster: &Cluster, client: &mut Client, node: usize) -> Result<()> {
    if let Ok(live) = cluster.get(client, node, "/live") {
        ensure!(live.status == 200, "/live of a withdrawn node is {}: {}", live.status, live.body);
    }
    Ok(())
}
