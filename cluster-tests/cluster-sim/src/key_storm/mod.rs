//! The storm of the Redis port: clients on all nodes compete for a few keys, first during a fault and
//! then on the healed cluster. Every reply must keep the promises of the reference.

mod burst;
mod checks;
mod excuses;
mod races;
mod workloads;

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use protocol::limits::NEWCOMER_MS;
use test_support::wait::{IsOver, in_background};
use virtual_os::now;

use crate::choices::{SECOND, in_turn, one_of, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Mode};
use crate::network::Link;
use burst::History;
use excuses::{Disruption, Excuses};
use workloads::{LOGIN, WORKLOADS, Workload};

/// A round has only one. A write may miss a silent owner, so a crash at that time could lose it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Crash,
    Pause,
    Loss,
    Join,
    Leave,
}

const FAULTS: [Fault; 5] = [Fault::Crash, Fault::Pause, Fault::Loss, Fault::Join, Fault::Leave];

/// Users who sign in during the fault. Several of them then meet the node that has it.
const LOGINS: usize = 12;

/// The time before a round in which its first keys are created: ten of the longest round trips.
const CREATION_TIME: Duration = SECOND;

/// The requests for one key. Times count from the start of the round.
struct Burst {
    workload: &'static Workload,
    /// When the key is created; `None` for a key from before the round.
    creation: Option<Duration>,
    start: Duration,
    length: Duration,
}

// Tests rules one-holder (Q1), lock-outlasts-writes (Q6).
// Tests rule groups-in-order (Q7).
pub(crate) fn run(cluster: &Cluster) -> Result<()> {
    let nodes = one_of([3, 3, 4]);
    let backups = fastrand::usize(1..nodes - 1);
    let delay = Duration::from_micros(one_of([250, 1_000, 5_000, 15_000, 50_000]));
    // Over such links, a lock takes about a second to visit all nodes.
    let is_far = delay > SECOND / 25;
    let link = Link { delay, jitter: one_of([Duration::ZERO, delay / 4]), ..Link::LAN };
    tracing::info!("{nodes} nodes, {backups} backups in primary-backup, {link:?}");
    if cluster.mode == Mode::PrimaryBackup {
        cluster.set("replication.backups", backups);
        if is_far {
            // As the reference advises for busy keys.
            cluster.set("resp.wait_max", "10s");
        }
    }
    cluster.set("resp.final", ["session:*"]);
    cluster.network.set_link(link);
    cluster.form(nodes)?;

    let fault = in_turn(cluster, &FAULTS);
    if fault == Fault::Pause && in_turn(cluster, &[false, true, true, true]) {
        // While a member is new, the others ask it before they call a key absent, even without a pause.
        sleep(Duration::from_millis(NEWCOMER_MS));
    }
    // Some faults outlast a lock, and some end after the removal of their node.
    let length = SECOND / 4 + up_to(10 * SECOND);
    let spread = SECOND / 10 + 20 * delay;
    let fault_start = up_to(spread);
    let mut bursts = first_bursts(spread);
    for workload in &WORKLOADS {
        let creation = fault_start + up_to(length);
        let mut burst = Burst {
            workload,
            creation: fastrand::bool().then_some(creation),
            start: length,
            length: spread.mul_f64(fastrand::f64()),
        };
        if fastrand::u8(..3) == 0 {
            // Most of these requests find the one before them answered.
            burst.start = creation;
            burst.length += length;
        }
        bursts.push(burst);
    }
    for _ in 0..LOGINS {
        let start = fault_start + up_to(length);
        bursts.push(Burst { workload: &LOGIN, creation: Some(start), start, length: spread });
    }
    let excuses = Excuses { mode: cluster.mode, disruption: None };
    round(cluster, &bursts, || {
        sleep(fault_start);
        Ok(Excuses { disruption: Some(fault.inject(cluster, link, length)?), ..excuses })
    })?;
    tracing::info!("the fault is over");
    round(cluster, &first_bursts(spread), || Ok(excuses))?;
    races::run(cluster, 2 * delay + link.jitter)
}

/// One burst of each workload, which begins with the round and lasts up to `spread`.
fn first_bursts(spread: Duration) -> Vec<Burst> {
    let mut bursts = Vec::new();
    for workload in &WORKLOADS {
        let length = spread.mul_f64(fastrand::f64());
        bursts.push(Burst { workload, creation: None, start: Duration::ZERO, length });
    }
    bursts
}

fn round(
    cluster: &Cluster,
    bursts: &[Burst],
    meanwhile: impl FnOnce() -> Result<Excuses>,
) -> Result<()> {
    let began = now() + CREATION_TIME;
    let sleep_until = |time: Duration| sleep((began + time).saturating_sub(now()));
    let client = |number: usize, _: IsOver<'_>| {
        let Burst { workload, creation, start, length } = bursts[number];
        if let Some(creation) = creation {
            sleep_until(creation);
        }
        let history = History::of_new_key(cluster, workload);
        if history.is_created() {
            sleep_until(start);
            history.send_burst(cluster, length);
        }
        history
    };
    let (mut keys, excuses) = in_background(bursts.len(), client, || {
        sleep(CREATION_TIME);
        meanwhile()
    });
    let excuses = excuses?;
    cluster.await_health(HEALS_WITHIN)?;
    for history in &keys {
        if history.is_created() {
            history.read_on_all_nodes(cluster);
        }
        checks::check(history, excuses)?;
    }
    keys.retain(|history| history.workload.name != LOGIN.name);
    let written = keys.iter().filter(|history| checks::has_acknowledged_write(history)).count();
    ensure!(written > keys.len() / 3, "only {written} keys have taken a write");
    Ok(())
}

impl Fault {
    /// Returns when the cluster has healed.
    fn inject(self, cluster: &Cluster, link: Link, length: Duration) -> Result<Disruption> {
        let node = cluster.any_running();
        tracing::info!("{self:?} for {length:.1?}");
        let incarnation = cluster.status(node)?.incarnation;
        let began = now();
        match self {
            Self::Crash => {
                cluster.end(&[node], one_of([End::Sigkill, End::PowerLoss]))?;
                sleep(length);
                cluster.start(node)?;
            }
            Self::Pause => {
                let machine = cluster.process(node)?.machine;
                tracing::info!("{} pauses", machine.name());
                machine.pause(length);
            }
            Self::Loss => {
                cluster.network.set_link(Link { loss_percent: one_of([3, 10, 20]), ..link });
                sleep(length);
                cluster.network.set_link(link);
            }
            Self::Join => cluster.start(cluster.running().len())?,
            Self::Leave => cluster.end(&[node], End::Sigterm)?,
        }
        let ended = now();
        cluster.await_health(HEALS_WITHIN)?;
        let was_removed = self == Self::Pause && cluster.status(node)?.incarnation != incarnation;
        Ok(Disruption { fault: self, node, was_removed, began, ended, healed: now() })
    }
}
