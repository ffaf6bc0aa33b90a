//! Links between nodes change their ports, as behind a router that translates addresses.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::{ScenarioReport, ScenarioRun};
use crate::cluster::node_name;
use crate::wait::run_for;

const NODES: usize = 5;

/// Time between two changes of ports: longer than nodes need to remove a member.
const PORT_CHANGE_INTERVAL: Duration = Duration::from_secs(8);

/// The ports of all nodes change, one node after another.
pub(super) fn rebinding(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.behind_proxy(NODES, &[], |test| {
        test.begin_disruption(0..NODES);
        test.without_removal(|test| {
            for node in 0..NODES {
                test.step(&format!("the ports of {} change", node_name(node)));
                for other in (0..NODES).filter(|other| *other != node) {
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
