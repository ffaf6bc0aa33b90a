//! All nodes stop, in any state of the cluster, and start again in any order (promise P15).

use std::thread::sleep;

use anyhow::Result;

use super::conditions::Conditions;
use super::round::Round;
use crate::cluster::{Cluster, End, HEALS_WITHIN, RETURN_WITHIN};
use crate::scenario::{SECOND, one_of, shuffled, up_to};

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

pub(super) fn full_stop(round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
    use Activity::{CatchUp, Merge, Nothing, Partition};
    use DiskFate::{Late, Lost, Old, Whole};
    let Round { cluster, setup, .. } = *round;
    // After a boot only the wall clock tells the age of a log, and a full disk has no log.
    Conditions { wrong_clocks: Vec::new(), full_disks: Vec::new(), ..conditions.clone() }
        .apply(cluster);
    // A crash may lose the writes of the last second.
    let last_second = SECOND + conditions.sync_time;
    sleep(last_second);
    let unlucky = cluster.any_running();
    let backup = cluster.process(unlucky)?.machine.disk_image()?;
    let fate = if setup.has_logs { one_of([Whole, Whole, Whole, Late, Lost, Old]) } else { Lost };
    let activity = match fate {
        Whole | Late => one_of([Nothing, CatchUp, Partition, Merge]),
        // The only copy of a logout beyond a cut is lost with its disk (P3).
        Lost | Old => one_of([Nothing, CatchUp]),
    };
    tracing::info!("a full stop during {activity:?}, and the disk of n{} is {fate:?}", unlucky + 1);
    match activity {
        Nothing => {}
        CatchUp => restart_one(cluster)?,
        Partition | Merge => {
            cluster.partition(&shuffled(0..setup.nodes)[..fastrand::usize(1..=setup.nodes / 2)]);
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
    let longest_gap = one_of([3 * SECOND, RETURN_WITHIN / 2]);
    for node in shuffled(0..setup.nodes).into_iter().filter(|it| fate != Late || *it != unlucky) {
        sleep(up_to(longest_gap));
        cluster.start(node)?;
    }
    if fastrand::u8(..3) == 0 {
        sleep(up_to(3 * SECOND));
        restart_one(cluster)?;
    }
    if fate == Late {
        sleep(RETURN_WITHIN + up_to(15 * SECOND));
        cluster.start(unlucky)?;
    }
    Conditions::default().apply(cluster);
    cluster.await_health(HEALS_WITHIN)
}

/// A node crashes and starts again. It has yet to catch up.
fn restart_one(cluster: &Cluster) -> Result<()> {
    let node = cluster.any_running();
    cluster.end(&[node], one_of([End::Sigkill, End::PowerLoss]))?;
    cluster.start(node)?;
    sleep(up_to(SECOND));
    Ok(())
}
