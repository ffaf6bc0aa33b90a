//! A cluster shrinks to one node, and passes from node to node. Then all are down, and any node
//! starts alone. Sessions may be lost, but no log may undo a logout (promise P15).

use std::thread::sleep;

use anyhow::Result;

use super::conditions::Conditions;
use super::round::Round;
use crate::choices::{SECOND, one_of, shuffled, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN, RETURN_WITHIN};

const HANDOVERS_MAX: usize = 3;

pub(super) fn relay(round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
    let Round { cluster, setup, .. } = *round;
    // As in a full stop, clocks are right and disks have room. Slow disks widen the races.
    let sync_time = one_of([conditions.sync_time, SECOND]);
    Conditions { sync_time, link: conditions.link, ..Conditions::default() }.apply(cluster);
    let stopped = || shuffled((0..setup.nodes).filter(|node| !cluster.running().contains(node)));
    let mut last = cluster.any_running();
    end(cluster, &Vec::from_iter((0..setup.nodes).filter(|node| *node != last)))?;
    let mut previous = last;
    for _ in 0..fastrand::usize(1..=HANDOVERS_MAX) {
        let next = stopped()[0];
        cluster.start(next)?;
        // Until then it runs without the other log, which P15 does not cover.
        for node in [last, next] {
            cluster.await_status(node, "two are members", |it| it.members.len() == 2)?;
        }
        sleep(up_to(3 * SECOND));
        (previous, last) = one_of([(last, next), (last, next), (next, last)]);
        end(cluster, &[previous])?;
        round.users.end(cluster, last, 2);
    }
    cluster.end(&[last], any_end())?;
    round.users.allow_loss();

    // By default, a node waits while most of its seeds are silent.
    cluster.set("cluster.expect", 1);
    cluster.start(one_of([previous, stopped()[0]]))?;
    cluster.await_health(RETURN_WITHIN + HEALS_WITHIN)?;
    round.users.check(cluster)?;
    stopped().into_iter().try_for_each(|node| cluster.start(node))?;
    Conditions::default().apply(cluster);
    Ok(())
}

/// Waits until the remaining node has a cluster of its own.
fn end(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    cluster.end(nodes, any_end())?;
    cluster.await_health(HEALS_WITHIN)
}

fn any_end() -> End {
    one_of([End::Sigterm, End::Sigkill, End::PowerLoss, End::PowerLoss])
}
