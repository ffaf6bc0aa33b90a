//! Single faults on five nodes, with clients that use all of them. Each also checks who is removed.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use test_support::program::node_name;

use crate::choices::{SECOND, one_of, shuffled};
use crate::cluster::{Cluster, End, HEALS_WITHIN};
use crate::network::{Link, both_ways};
use crate::storm::under_load;

/// Longer than nodes need to remove a member.
const FAULT_TIME: Duration = Duration::from_secs(12);

/// Long enough for a side without a leader to recover.
const LONG_FAULT_TIME: Duration = Duration::from_secs(20);

/// With three voters, five nodes include each role.
pub(super) fn five_nodes(cluster: &Cluster) -> Result<()> {
    cluster.set("cluster.voters", 3);
    cluster.form(5)?;
    cluster.await_status(0, "three nodes vote", |status| status.voters.len() == 3).map(drop)
}

pub(super) fn non_voter(cluster: &Cluster) -> Result<usize> {
    let voters = cluster.status(cluster.leader()?)?.voters;
    let mut nodes = cluster.running().into_iter();
    nodes.find(|node| !voters.contains(&node_name(*node))).context("all nodes vote")
}

fn incarnations(cluster: &Cluster) -> Result<Vec<Option<u64>>> {
    Ok(cluster.status(0)?.members.iter().map(|member| member.incarnation).collect())
}

/// Three nodes without faults. It measures the speed of the simulator.
pub(super) fn calm(cluster: &Cluster) -> Result<()> {
    cluster.form(3)?;
    under_load(cluster, |_| {
        sleep(60 * SECOND);
        Ok(())
    })
}

/// Up to 20 % loss, no request fails and nobody is removed.
pub(super) fn bad_links(cluster: &Cluster) -> Result<()> {
    five_nodes(cluster)?;
    let members = incarnations(cluster)?;
    let links = [
        Link { delay: SECOND / 5, ..Link::LAN },
        Link { delay: SECOND / 50, jitter: SECOND / 10, ..Link::LAN },
        Link { bits_per_second: 1_000_000, ..Link::LAN },
        Link { duplicate_percent: 30, ..Link::LAN },
        Link { loss_percent: 5, ..Link::LAN },
        Link { loss_percent: 20, ..Link::LAN },
    ];
    under_load(cluster, |round| {
        for link in links {
            cluster.network.set_link(link);
            sleep(FAULT_TIME);
            ensure!(incarnations(cluster)? == members, "{link:?} has removed a member");
        }
        round.note_disruption();
        cluster.network.set_link(Link { loss_percent: 40, ..Link::LAN });
        sleep(FAULT_TIME);
        Ok(())
    })
}

/// Only the nodes at the ends of the links may refuse requests.
fn cut_for(cluster: &Cluster, directions: Vec<(usize, usize)>, time: Duration) -> Result<()> {
    under_load(cluster, |round| {
        round.note_disruption_of(directions.iter().flat_map(|&(from, to)| [from, to]).collect());
        cluster.network.cut(directions);
        sleep(time);
        Ok(())
    })
}

pub(super) fn one_way(cluster: &Cluster) -> Result<()> {
    five_nodes(cluster)?;
    let nodes = shuffled(0..5);
    cut_for(cluster, nodes[1..].iter().map(|to| (nodes[0], *to)).collect(), FAULT_TIME)?;
    cut_for(cluster, nodes[..4].iter().map(|from| (*from, nodes[4])).collect(), FAULT_TIME)
}

// Tests rule recover-without-leader (G2).
pub(super) fn pair_cut(cluster: &Cluster) -> Result<()> {
    five_nodes(cluster)?;
    let before = cluster.status(0)?.generation;
    let nodes = shuffled(0..5);
    cut_for(cluster, both_ways(&nodes[..1], &nodes[1..2]), LONG_FAULT_TIME)?;
    ensure!(cluster.status(0)?.generation == before, "a node has recovered");
    Ok(())
}

/// Four nodes lose two links, each in one direction. The leader removes the node that it does not
/// hear, and may remove no second one for 30 s. So long, two members cannot catch up with each other.
pub(super) fn two_pairs_cut(cluster: &Cluster) -> Result<()> {
    cluster.form(4)?;
    let leader = cluster.leader()?;
    let others = shuffled((0..4).filter(|node| *node != leader));
    cut_for(cluster, vec![(others[0], leader), (others[1], others[2])], 30 * SECOND)
}

/// Two groups share one node. Then one node is cut off, then two.
pub(super) fn bridge_and_cut_off(cluster: &Cluster) -> Result<()> {
    cluster.set("replication.backups", 2);
    cluster.set("replication.ack", "all");
    five_nodes(cluster)?;
    for (end, begin) in [(2, 3), (1, 1), (2, 2)] {
        let nodes = shuffled(0..5);
        cut_for(cluster, both_ways(&nodes[..end], &nodes[begin..]), FAULT_TIME)?;
    }
    Ok(())
}

/// Neither half removes the other in a brief split.
pub(super) fn even_split(cluster: &Cluster) -> Result<()> {
    cluster.form(4)?;
    let members = incarnations(cluster)?;
    let before = cluster.status(0)?.generation;
    cut_for(cluster, both_ways(&[0, 1], &[2, 3]), 6 * SECOND)?;
    ensure!(incarnations(cluster)? == members, "a member was removed");
    cut_for(cluster, both_ways(&[0, 1], &[2, 3]), LONG_FAULT_TIME)?;
    ensure!(cluster.status(0)?.generation > before, "no half has recovered");
    Ok(())
}

/// The links of one node fail and return once a second. The members change at most every 10 s.
pub(super) fn flapping(cluster: &Cluster) -> Result<()> {
    const FLAPS: u32 = 30;
    five_nodes(cluster)?;
    let node = fastrand::usize(1..5);
    under_load(cluster, |round| {
        round.note_recurring_disruption();
        let (mut members, mut changes) = (incarnations(cluster)?, 0);
        for _ in 0..FLAPS {
            for side in [&[node][..], &[]] {
                cluster.partition(side);
                sleep(SECOND / 2);
            }
            let now = incarnations(cluster)?;
            changes += u32::from(now != members);
            members = now;
        }
        // The first change may come at once.
        ensure!(changes <= 1 + FLAPS / 10, "the members have changed {changes} times");
        Ok(())
    })
}

/// A crashed node is removed within seconds. Then the leader crashes too.
pub(super) fn crashes(cluster: &Cluster) -> Result<()> {
    five_nodes(cluster)?;
    under_load(cluster, |round| {
        let first = one_of([cluster.leader()?, cluster.any_running()]);
        let began = Instant::now();
        round.end(&[first], End::Sigkill)?;
        cluster.await_status(cluster.any_running(), "it is removed", |it| it.members.len() == 4)?;
        ensure!(began.elapsed() <= 6 * SECOND, "removed only after {:?}", began.elapsed());
        cluster.await_health(HEALS_WITHIN)?;
        let second = cluster.leader()?;
        round.end(&[second], End::Sigkill)?;
        cluster.await_health(HEALS_WITHIN)?;
        [first, second].into_iter().try_for_each(|node| cluster.start(node))
    })
}

/// The routers of all nodes change their ports, one after another. Nobody is removed.
pub(super) fn rebinding(cluster: &Cluster) -> Result<()> {
    (0..5).for_each(|node| cluster.network.rebind(node));
    five_nodes(cluster)?;
    let members = incarnations(cluster)?;
    under_load(cluster, |round| {
        round.note_disruption();
        for node in shuffled(0..5) {
            cluster.network.rebind(node);
            sleep(SECOND);
        }
        sleep(FAULT_TIME);
        Ok(())
    })?;
    ensure!(incarnations(cluster)? == members, "a member was removed");
    Ok(())
}

/// A member is replaced while all disks are full, and again while they hang. Raft runs in memory,
/// so the leader stays.
pub(super) fn bad_disks(cluster: &Cluster) -> Result<()> {
    cluster.set("node.data_dir", ".");
    five_nodes(cluster)?;
    let leader = cluster.leader()?;
    under_load(cluster, |round| {
        for (is_disk_full, sync_time) in [(true, Duration::ZERO), (false, 3_600 * SECOND)] {
            for node in 0..5 {
                cluster.host(node, |host| {
                    host.is_disk_full = is_disk_full;
                    host.sync_time = sync_time;
                });
            }
            let replaced = non_voter(cluster)?;
            round.end(&[replaced], End::Sigkill)?;
            cluster.await_health(HEALS_WITHIN)?;
            round.start(replaced)?;
            cluster.await_health(HEALS_WITHIN)?;
            ensure!(cluster.leader()? == leader, "the leader has changed");
            for node in 0..5 {
                let problem = cluster.status(node)?.raft_problem;
                ensure!(problem.is_none(), "{}: {problem:?}", node_name(node));
            }
        }
        Ok(())
    })
}
