//! All nodes stop, and start again in any order (promise P15).

use std::thread::sleep;

use anyhow::Result;

use super::conditions::Conditions;
use super::round::Round;
use crate::cluster::{End, HEALS_WITHIN, Mode, RETURN_WITHIN};
use crate::scenario::{SECOND, one_of, shuffled, up_to};

/// What becomes of the disk of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskFate {
    Whole,
    Lost,
    /// It returns after the others have given it up.
    Late,
    /// It is replaced by a backup from before the last logouts.
    Old,
}

pub(super) fn full_stop(round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
    use DiskFate::{Late, Lost, Old, Whole};
    let Round { cluster, setup, .. } = *round;
    // After a boot only the wall clock tells the age of a log, and a full disk has no log.
    Conditions { wrong_clocks: Vec::new(), full_disks: Vec::new(), ..conditions.clone() }
        .apply(cluster);
    // A crash may lose the writes of the last second.
    sleep(SECOND + conditions.sync_time);
    let unlucky = cluster.any_running();
    let backup = cluster.process(unlucky)?.machine.disk_image()?;
    let fate = if setup.has_logs { one_of([Whole, Whole, Whole, Lost, Late, Old]) } else { Lost };
    tracing::info!("a full stop, and the disk of n{} is {fate:?}", unlucky + 1);

    let end = one_of([End::Sigterm, End::Sigkill, End::PowerLoss]);
    // A backup undoes the logouts that no other log has (P15).
    let is_at_once = fate == Old || fastrand::bool();
    let group = if is_at_once { setup.nodes } else { 1 };
    for nodes in shuffled(cluster.running()).chunks(group) {
        let witness = if fate == Old { (unlucky + 1) % setup.nodes } else { nodes[0] };
        round.users.end(cluster, witness, 2);
        cluster.end(nodes, end)?;
        sleep(up_to(12 * SECOND));
    }
    let outlives_owners = !is_at_once && end != End::Sigterm && cluster.mode != Mode::AllToAll;
    if fate != Whole || outlives_owners {
        round.users.allow_loss();
    }

    cluster.host(unlucky, |host| match fate {
        Lost => host.disk.clear(),
        Old => host.disk = backup,
        Whole | Late => {}
    });
    for node in shuffled(0..setup.nodes).into_iter().filter(|it| fate != Late || *it != unlucky) {
        sleep(up_to(3 * SECOND));
        cluster.start(node)?;
    }
    if fate == Late {
        sleep(RETURN_WITHIN + up_to(15 * SECOND));
        cluster.start(unlucky)?;
    }
    Conditions::default().apply(cluster);
    cluster.await_health(HEALS_WITHIN + RETURN_WITHIN * (fate != Whole).into())
}
