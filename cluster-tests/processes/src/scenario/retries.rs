//! After a crash, nodes ask about requests that the crashed node did not answer. This must add only
//! little load.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::{LoadTest, Role, ScenarioReport, ScenarioRun};
use crate::cluster::{Cluster, Nodes as _, node_name};

/// With three voters, five nodes include each role.
const NODES: usize = 5;

/// Largest share of requests between nodes that may be repeated (rule B6).
const REPEATED_PERCENT_MAX: f64 = 10.0;

/// Kills the leader, which is removed only after the election of another one, and then a node that
/// does not vote. The nodes do not remove more within half a minute.
pub(super) fn crashes(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.on(NODES, |test| {
        for role in [Role::Leader, Role::NonVoter] {
            let node = test.node_with(role)?;
            crash(test, node, role)?;
            test.start(node)?;
            test.wait_for_full_copies(Instant::now())?;
            test.wait_for_requests()?;
        }
        Ok(())
    })
}

/// Counts the requests of the other nodes from the crash until they have full copies.
fn crash(test: &mut LoadTest<'_>, node: usize, role: Role) -> Result<()> {
    let count = |cluster: &Cluster| -> Result<[u64; 5]> {
        let sum = |counter: &str| -> Result<u64> {
            let others = (0..NODES).filter(|other| *other != node);
            others.map(|node| cluster.counter(node, &format!("counters.{counter}"))).sum()
        };
        let [fetches, fetches_repeated] = [sum("fetches")?, sum("fetches_repeated")?];
        Ok([
            sum("forwarded")?,
            sum("forwards_repeated")?,
            fetches,
            fetches_repeated,
            sum("barriers")?,
        ])
    };
    let (before, since) = (count(test.cluster)?, Instant::now());
    test.kill(node)?;
    test.wait_until("it is removed", Cluster::members_are_running)?;
    test.wait_for_full_copies(since)?;
    let after = count(test.cluster)?;
    let [edits, edits_repeated, fetches, fetches_repeated, barriers] =
        std::array::from_fn(|index| after[index] - before[index]);
    ensure!(barriers > 0, "no request to {} was overdue", node_name(node));
    let (all, repeated) = (edits + fetches, edits_repeated + fetches_repeated + barriers);
    let percent = repeated as f64 * 100.0 / all as f64;
    test.note(format!(
        "{role:?} crashed: {edits_repeated} of {edits} forwarded edits and {fetches_repeated} of \
         {fetches} fetches were repeated, with {barriers} barriers: {percent:.1} %, \
         at most {REPEATED_PERCENT_MAX} %"
    ));
    ensure!(percent <= REPEATED_PERCENT_MAX, "{percent:.1} % of the requests were repeated");
    Ok(())
}
