//! Two processes with one name, because a node's files were copied.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::{LoadTest, Role, ScenarioReport, ScenarioRun};
use crate::cluster::{Nodes as _, members, node_name};
use crate::ports::free_udp_ports;

/// With three voters, four nodes include each role.
const NODES: usize = 4;

/// The log message of the second process while the first one runs.
const REFUSED: &str = "another process runs as";

/// Starts a second process for a node of each role. It must wait until the first one has ended.
pub(super) fn duplicate_name(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.on(NODES, |test| {
        for role in Role::ALL {
            let node = test.node_with(role)?;
            test.step(&format!("a second process as {}: {role:?}", node_name(node)));
            replace(test, node)?;
            test.wait_for_requests()?;
        }
        Ok(())
    })
}

fn replace(test: &mut LoadTest<'_>, node: usize) -> Result<()> {
    let (name, address) = (node_name(node), free_udp_ports(1)?[0]);
    let before = test.incarnations(node)?;
    let folder = test.cluster.path(&format!("{name}-{}", address.port()));
    let variables = [
        ("REPLICA__NODE__LISTEN", address.to_string()),
        ("REPLICA__NODE__ADVERTISE", address.to_string()),
        ("REPLICA__NODE__DATA_DIR", folder.display().to_string()),
    ];
    test.cluster.set_variables(node, variables);
    test.begin_downtime(node);
    test.begin_disruption(0..NODES);
    let mut first = test.cluster.detach(node)?;
    test.cluster.spawn(node)?;
    test.wait_until("the second process reports the first one", |cluster| {
        cluster.process(node).is_ok_and(|second| second.errors().contains(REFUSED))
    })?;
    let meanwhile = test.incarnations((node + 1) % NODES)?;
    ensure!(meanwhile.get(&name) == before.get(&name), "the second {name} has replaced the first");
    let since = Instant::now();
    first.kill()?;
    test.cluster.wait_until_serving(node)?;
    let took = since.elapsed().as_secs_f64();
    test.note(format!("{name} serves {took:.1} s after the end of the first process"));
    test.wait_for_full_copies(since)?;
    test.end_downtime(node);
    test.end_disruption();
    let status = test.cluster.status(node)?;
    ensure!(members(&status).len() == NODES, "unexpected members: {}", status["members"]);
    let after = test.incarnations(node)?;
    let is_replaced = after.contains_key(&name) && after.get(&name) != before.get(&name);
    ensure!(is_replaced, "{name} is still the first process");
    Ok(())
}
