//! All nodes stop, in any state of the cluster, and start again in any order (promise P15).

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use super::conditions::Conditions;
use super::round::Round;
use super::watch::Watch;
use crate::choices::{SECOND, one_of, shuffled, up_to};
use crate::cluster::{Cluster, End, RETURN_WITHIN};
use Activity::{CatchUp, Merge, Nothing, Partition};
use DiskFate::{Late, Lost, Old, Whole};

/// What becomes of the disk of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskFate {
    Whole,
    /// It returns after the others have stopped waiting for it.
    Late,
    Lost,
    /// It is replaced by a backup from before the last logouts.
    Old,
}

/// What the cluster is doing when the first node stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Activity {
    Nothing,
    CatchUp,
    Partition,
    Merge,
}

/// What a seed draws for a full stop.
#[derive(Debug)]
struct FullStop {
    activity: Activity,
    unlucky: usize,
    fate: DiskFate,
    /// The order of the starts, without a late node.
    order: Vec<usize>,
    longest_gap: Duration,
    /// A node crashes during the restore.
    has_crash: bool,
}

pub(super) fn full_stop(round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
    // After a boot only the wall clock tells the age of a log, and a full disk has no log.
    let conditions =
        &Conditions { wrong_clocks: Vec::new(), full_disks: Vec::new(), ..conditions.clone() };
    let stop = FullStop::draw(round);
    tracing::info!("{stop:?}");
    round.sometimes_without_clients();
    Watch::during(round.cluster, |watch| {
        if stop.signs_nobody_out() {
            round.under_load(conditions, |round| {
                round
                    .without_requests(|round| stop.until_a_node_serves(round, conditions, watch))?;
                stop.start_the_rest(round)
            })
        } else {
            conditions.apply(round.cluster);
            stop.until_a_node_serves(round, conditions, watch)?;
            round.under_load_from_now(conditions, |round| stop.start_the_rest(round))
        }
    })
}

impl FullStop {
    fn draw(round: &Round<'_>) -> Self {
        let Round { cluster, setup, .. } = *round;
        let unlucky = cluster.any_running();
        let fate =
            if setup.has_logs { one_of([Whole, Whole, Whole, Late, Lost, Old]) } else { Lost };
        let activity = match fate {
            Whole | Late => one_of([Nothing, CatchUp, Partition, Merge]),
            // The only copy of a logout beyond a cut is lost with its disk (P3).
            Lost | Old => one_of([Nothing, CatchUp]),
        };
        Self {
            activity,
            unlucky,
            fate,
            order: shuffled((0..setup.nodes).filter(|node| fate != Late || *node != unlucky)),
            longest_gap: one_of([3 * SECOND, RETURN_WITHIN / 2]),
            has_crash: fastrand::u8(..3) == 0,
        }
    }

    /// True if all logs are back before the nodes stop waiting for them.
    fn signs_nobody_out(&self) -> bool {
        self.fate == Whole && self.longest_gap * (self.order.len() as u32) < RETURN_WITHIN
    }

    /// Writes that are confirmed from then on must stay. Before a crash, they may have one copy.
    fn until_a_node_serves(
        &self,
        round: &mut Round<'_>,
        conditions: &Conditions,
        watch: &Watch,
    ) -> Result<()> {
        let ended_before = round.users.ended();
        self.stop_all(round, conditions)?;
        if round.has_clients() {
            watch.begin(match self.activity {
                Nothing | CatchUp => round.users.ended(),
                // A node that was cut off serves a session until it hears of the end (P3).
                Partition | Merge => ended_before,
            });
        }
        round.note_disruption();
        if self.has_crash {
            self.start(round, &self.order)?;
            sleep(up_to(3 * SECOND));
            restart_one(round.cluster)
        } else {
            self.start(round, &self.order[..1])
        }
    }

    fn start_the_rest(&self, round: &mut Round<'_>) -> Result<()> {
        if !self.has_crash {
            self.start(round, &self.order[1..])?;
        }
        if self.fate == Late {
            sleep(RETURN_WITHIN + up_to(15 * SECOND));
            round.start(self.unlucky)?;
        }
        Ok(())
    }

    fn start(&self, round: &mut Round<'_>, nodes: &[usize]) -> Result<()> {
        for node in nodes {
            sleep(up_to(self.longest_gap));
            round.start(*node)?;
        }
        Ok(())
    }

    fn stop_all(&self, round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
        let Round { cluster, setup, .. } = *round;
        let Self { activity, unlucky, fate, .. } = *self;
        // A crash may lose the writes of the last second.
        let last_second = SECOND + conditions.sync_time;
        sleep(last_second);
        let backup = cluster.process(unlucky)?.machine.disk_image()?;
        match activity {
            Nothing => {}
            CatchUp => restart_one(cluster)?,
            Partition | Merge => {
                let side = fastrand::usize(1..=setup.nodes / 2);
                cluster.partition(&shuffled(0..setup.nodes)[..side]);
                sleep(up_to(RETURN_WITHIN));
                for node in 0..setup.nodes {
                    round.users.try_to_sign_in(cluster, node, 2);
                    round.users.end(cluster, node, 1);
                }
                sleep(last_second);
            }
        }
        if activity == Merge {
            cluster.partition(&[]);
            sleep(up_to(5 * SECOND));
        }

        let end = one_of([End::Sigterm, End::Sigkill, End::PowerLoss]);
        // A backup undoes the logouts that no other log has (P15).
        let is_at_once = fate == Old || fastrand::bool();
        let group = if is_at_once { setup.nodes } else { 1 };
        for nodes in shuffled(cluster.running()).chunks(group) {
            let witness = if fate == Old { (unlucky + 1) % setup.nodes } else { nodes[0] };
            round.users.end_with_copies(cluster, witness, 2, (fate == Old).into());
            cluster.end(nodes, end)?;
            sleep(up_to(12 * SECOND));
        }
        cluster.partition(&[]);
        if matches!(fate, Lost | Old) {
            round.users.allow_loss();
        }
        cluster.host(unlucky, |host| match fate {
            Lost => host.disk.clear(),
            Old => host.disk = backup,
            Whole | Late => {}
        });
        Ok(())
    }
}

/// A node crashes and starts again. It has yet to catch up.
fn restart_one(cluster: &Cluster) -> Result<()> {
    let node = cluster.any_running();
    cluster.end(&[node], one_of([End::Sigkill, End::PowerLoss]))?;
    cluster.start(node)?;
    sleep(up_to(SECOND));
    Ok(())
}
