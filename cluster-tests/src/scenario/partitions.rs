//! Links between nodes that are cut, that fail and return, or that change their ports.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{LoadTest, Mode, Role, ScenarioReport, ScenarioRun};
use crate::cluster::{Cluster, Nodes as _, node_name, node_names};
use crate::proxy::{Link, links, links_between};
use crate::wait::run_for;

const NODES: usize = 5;

/// Shortest time between two membership changes while links are flapping.
const MEMBER_CHANGE_INTERVAL: Duration = Duration::from_secs(10);

/// Time between two changes of ports: longer than nodes need to remove a member.
const PORT_CHANGE_INTERVAL: Duration = Duration::from_secs(8);

/// Longer than nodes need to remove a member, and shorter than they wait before they recover.
const BRIEF_SPLIT: Duration = Duration::from_secs(6);

/// Long enough for both sides to recover.
const LONG_SPLIT: Duration = Duration::from_secs(20);

fn all_except(nodes: &[usize]) -> Vec<usize> {
    (0..NODES).filter(|node| !nodes.contains(node)).collect()
}

/// Settings with which no acknowledged write is lost if two nodes are removed.
const fn surviving_two(mode: Mode) -> &'static [(&'static str, &'static str)] {
    match mode {
        Mode::AllToAll => &[("REPLICA__REPLICATION__ACK", "quorum")],
        Mode::PrimaryBackup => {
            &[("REPLICA__REPLICATION__ACK", "all"), ("REPLICA__REPLICATION__BACKUPS", "2")]
        }
    }
}

/// Cuts links for a while, and waits until all nodes are members with full copies again. Meanwhile
/// the nodes at the ends of these links may refuse requests.
fn cut(test: &mut LoadTest<'_>, what: &str, links: &[Link], length: Duration) -> Result<()> {
    test.step(&format!("{what} for {length:?}"));
    test.begin_disruption(links.iter().flat_map(|(from, to)| [*from, *to]));
    let before = test.cluster.proxy()?.counts(links);
    test.cluster.proxy()?.cut(links);
    run_for(length);
    let after = test.cluster.proxy()?.counts(links);
    test.cluster.proxy()?.reconnect(links);
    let since = Instant::now();
    for ((link, before), after) in links.iter().zip(before).zip(after) {
        ensure!(after.since(before).cut_off > 0, "{what}: nothing was cut off on {link:?}");
    }
    test.wait_for_full_copies(since)?;
    test.end_disruption();
    test.wait_for_requests()
}

/// One node cannot send, then another cannot receive.
pub(super) fn one_way(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.behind_proxy(NODES, &[], |test| {
        let (sender, receiver, length) = (3, 4, run.settings.fault);
        let lost = links(&[sender], &all_except(&[sender]));
        cut(test, &format!("{} cannot send", node_name(sender)), &lost, length)?;
        let lost = links(&all_except(&[receiver]), &[receiver]);
        cut(test, &format!("{} cannot receive", node_name(receiver)), &lost, length)
    })
}

/// Two nodes cannot reach each other, but reach all others. One of them is removed, and nobody
/// recovers the cluster (rule G2).
pub(super) fn pair_cut(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let cut_pair = |with_leader: bool| {
        run.behind_proxy(NODES, &[], |test| {
            let leader = test.node_with(Role::Leader)?;
            // The first of them has the lowest name, and would be the one to recover.
            let others = all_except(&[leader]);
            let pair = [others[0], if with_leader { leader } else { others[1] }];
            let before = test.cluster.counter(leader, "generation")?;
            let what = format!("{} are disconnected", node_names(&pair));
            let length = LONG_SPLIT.max(run.settings.fault);
            cut(test, &what, &links_between(&pair[..1], &pair[1..]), length)?;
            ensure!(test.cluster.counter(leader, "generation")? == before, "a node has recovered");
            Ok(())
        })
    };
    let mut report = cut_pair(false)?;
    report.merge(cut_pair(true)?);
    Ok(report)
}

/// Only one node reaches both of two groups.
pub(super) fn bridge(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.behind_proxy(NODES, surviving_two(run.settings.mode), |test| {
        cut(test, "only n3 reaches all", &links_between(&[0, 1], &[3, 4]), run.settings.fault)
    })
}

/// One node is cut off, then two.
pub(super) fn cut_off(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.behind_proxy(NODES, surviving_two(run.settings.mode), |test| {
        for minority in [&[3][..], &[2, 3]] {
            let links = links_between(minority, &all_except(minority));
            let what = format!("{} cut off", node_names(minority));
            cut(test, &what, &links, run.settings.fault)?;
        }
        Ok(())
    })
}

/// Two halves are disconnected. At first neither may remove the other. After a longer time each is
/// a cluster of its own, and the two must merge.
pub(super) fn even_split(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.behind_proxy(4, &[], |test| {
        let links = links_between(&[0, 1], &[2, 3]);
        test.without_removal(|test| cut(test, "two halves", &links, BRIEF_SPLIT))?;
        let before = test.cluster.counter(0, "generation")?;
        cut(test, "two clusters", &links, LONG_SPLIT.max(run.settings.fault))?;
        test.wait_until("they are one cluster", Cluster::is_one_cluster)?;
        ensure!(test.cluster.counter(0, "generation")? > before, "no half has recovered");
        Ok(())
    })
}

/// The links of one node fail and return again and again.
pub(super) fn flapping(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.behind_proxy(NODES, &[], |test| {
        let (node, length) = (3, run.settings.fault);
        test.step(&format!("the links of {} flap for {length:?}", node_name(node)));
        let links = links_between(&[node], &all_except(&[node]));
        test.begin_recurring_disruption(0..NODES);
        let (mut members, mut changes) = (test.incarnations(0)?, 0);
        let (started, before) = (Instant::now(), test.cluster.proxy()?.total(&links));
        while started.elapsed() < length {
            test.cluster.proxy()?.flap(&links);
            let now = test.incarnations(0)?;
            changes += u64::from(now != members);
            members = now;
        }
        let counts = test.cluster.proxy()?.total(&links).since(before);
        test.step(&format!("{changes} membership changes; {counts}"));
        ensure!(counts.cut_off > 0, "nothing was cut off");
        // The first change may come at once.
        let changes_max = 1 + length.as_secs() / MEMBER_CHANGE_INTERVAL.as_secs();
        ensure!(changes <= changes_max, "{changes} membership changes, at most {changes_max}");
        test.wait_for_full_copies(Instant::now())?;
        test.end_disruption();
        test.wait_for_requests()
    })
}

/// The ports of all nodes change, one node after another.
pub(super) fn rebinding(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.behind_proxy(NODES, &[], |test| {
        test.begin_disruption(0..NODES);
        test.without_removal(|test| {
            for node in 0..NODES {
                test.step(&format!("the ports of {} change", node_name(node)));
                for other in all_except(&[node]) {
                    test.cluster.proxy()?.change_port(node, other)?;
                }
                // The other nodes would remove a node that they cannot reach.
                run_for(PORT_CHANGE_INTERVAL);
                test.wait_for_full_copies(Instant::now())?;
            }
            Ok(())
        })?;
        test.end_disruption();
        test.wait_for_requests()
    })
}
