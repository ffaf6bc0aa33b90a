//! Links between nodes that fail and return, or that change their ports.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{ScenarioReport, ScenarioRun};
use crate::cluster::node_name;
use crate::proxy::links_between;
use crate::wait::run_for;

const NODES: usize = 5;

/// Shortest time between two membership changes while links are flapping.
const MEMBER_CHANGE_INTERVAL: Duration = Duration::from_secs(10);

/// Time between two changes of ports: longer than nodes need to remove a member.
const PORT_CHANGE_INTERVAL: Duration = Duration::from_secs(8);

fn all_except(nodes: &[usize]) -> Vec<usize> {
    (0..NODES).filter(|node| !nodes.contains(node)).collect()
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
