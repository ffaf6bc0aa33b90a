//! Injects one node fault after another, each when all nodes are members with full copies.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use super::faults::{FaultGenerator, NodeFault, NodeFaultKind, PartitionLength};
use super::{ChaosSettings, InjectedFault, NODES, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::cluster::{Nodes as _, node_name, node_names};
use crate::proxy::{DatagramCounts, Link, links, links_between};
use crate::scenario::LoadTest;
use crate::wait::{run_for, wait_for_within};

/// Pause between two faults.
const PAUSE_MS: std::ops::Range<u64> = 1_500..4_000;

/// When a suspended node continues, it reports itself as unhealthy. After this time, the balancer
/// has noticed, and earlier requests are answered.
const RESUME_DELAY: Duration = Duration::from_secs(2);

/// On a bad network, a drain can take longer than its usual minute.
const EXIT_TIMEOUT: Duration = Duration::from_secs(180);

/// Injects faults until the time is over, and adds them to `injected`.
pub(super) fn inject_node_faults(
    test: &mut LoadTest<'_>,
    settings: &ChaosSettings,
    injected: &mut Vec<InjectedFault>,
) -> Result<()> {
    let ChaosSettings { seed, partitions, length, .. } = *settings;
    let mut generator = FaultGenerator::new(seed, NODES, settings.crashes_max(), partitions);
    let mut random = fastrand::Rng::with_seed(seed ^ 0x2e57);
    loop {
        run_for(Duration::from_millis(random.u64(PAUSE_MS)));
        if test.elapsed() >= length {
            return Ok(());
        }
        let fault = generator.next_node_fault();
        let what = format!("{} {} for {:?}", fault.name, node_names(&fault.nodes), fault.length);
        test.step(&what);
        injected.push(inject(test, fault, partitions).with_context(|| what.clone())?);
        test.step("waiting for full copies");
        super::wait_for_recovery(test.cluster, || test.cluster.has_full_copies())
            .with_context(|| format!("after {what}"))?;
        test.end_disruption();
    }
}

fn inject(
    test: &mut LoadTest<'_>,
    fault: NodeFault,
    partitions: PartitionLength,
) -> Result<InjectedFault> {
    let NodeFault { kind, name, nodes, length } = fault;
    let (from, links) = (test.elapsed(), links_of(kind, &nodes));
    let proxy = Arc::clone(test.cluster.proxy()?);
    let before = proxy.total(&links);
    if !links.is_empty() {
        test.begin_disruption(links.iter().flat_map(|(from, to)| [*from, *to]));
    }
    match kind {
        NodeFaultKind::Kill => {
            test.kill_together(&nodes)?;
            run_for(length);
            start(test, &nodes)?;
        }
        NodeFaultKind::Pause => test.pause_for(nodes[0], length, RESUME_DELAY)?,
        NodeFaultKind::Restart | NodeFaultKind::Drain => restart(test, kind, nodes[0], length)?,
        NodeFaultKind::Partition
        | NodeFaultKind::CannotSend
        | NodeFaultKind::CannotReceive
        | NodeFaultKind::PairCut => {
            if kind == NodeFaultKind::Partition && partitions == PartitionLength::UntilRemoval {
                test.balancer.cut_off(&nodes);
            }
            proxy.cut(&links);
            run_for(length);
            proxy.reconnect(&links);
            test.balancer.cut_off(&[]);
        }
        NodeFaultKind::Flapping => {
            while test.elapsed() < from + length {
                proxy.flap(&links);
            }
        }
        NodeFaultKind::Rebinding => {
            links.iter().try_for_each(|(from, to)| proxy.change_port(*from, *to))?;
        }
    }
    let mut datagrams = DatagramCounts::default();
    if kind != NodeFaultKind::Rebinding && !links.is_empty() {
        datagrams = proxy.total(&links).since(before);
        ensure!(datagrams.cut_off > 0, "nothing was cut off");
    }
    Ok(InjectedFault { is_link_fault: false, name, nodes, from, until: test.elapsed(), datagrams })
}

/// This does not count as downtime, because no request may fail.
fn restart(
    test: &mut LoadTest<'_>,
    kind: NodeFaultKind,
    node: usize,
    length: Duration,
) -> Result<()> {
    if kind == NodeFaultKind::Drain {
        test.cluster.operate(node, &["drain"])?;
    } else {
        test.cluster.process(node)?.signal(Signal::TERM)?;
    }
    let status = test.cluster.wait_for_exit(node, EXIT_TIMEOUT)?;
    ensure!(status.success(), "{} ended with {status}", node_name(node));
    run_for(length);
    start(test, &[node])
}

/// A node that was removed repeatedly must wait several minutes before it joins.
fn start(test: &mut LoadTest<'_>, nodes: &[usize]) -> Result<()> {
    nodes.iter().try_for_each(|node| test.cluster.spawn(*node))?;
    for &node in nodes {
        let serves = || test.cluster.wait_until_serving(node).ok();
        wait_for_within(
            &format!("{} serves", node_name(node)),
            RECOVERY_TIMEOUT,
            POLL_INTERVAL,
            serves,
        )?;
        test.end_downtime(node);
    }
    Ok(())
}

/// The links that a fault cuts, or whose ports it changes.
fn links_of(kind: NodeFaultKind, nodes: &[usize]) -> Vec<Link> {
    let others: Vec<usize> = (0..NODES).filter(|node| !nodes.contains(node)).collect();
    match kind {
        NodeFaultKind::Partition | NodeFaultKind::Flapping => links_between(nodes, &others),
        NodeFaultKind::CannotSend | NodeFaultKind::Rebinding => links(nodes, &others),
        NodeFaultKind::CannotReceive => links(&others, nodes),
        NodeFaultKind::PairCut => links(nodes, nodes),
        NodeFaultKind::Kill
        | NodeFaultKind::Pause
        | NodeFaultKind::Restart
        | NodeFaultKind::Drain => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_fault_affects_the_expected_links() {
        let links = links_of(NodeFaultKind::Partition, &[1, 3]);
        assert_eq!(links.len(), 2 * 2 * 3);
        assert!(!links.contains(&(1, 3)) && !links.contains(&(0, 2)) && links.contains(&(3, 0)));
        let links = links_of(NodeFaultKind::CannotSend, &[2]);
        assert_eq!(links, [(2, 0), (2, 1), (2, 3), (2, 4)]);
        let links = links_of(NodeFaultKind::CannotReceive, &[2]);
        assert_eq!(links, [(0, 2), (1, 2), (3, 2), (4, 2)]);
        assert_eq!(links_of(NodeFaultKind::PairCut, &[4, 0]), [(4, 0), (0, 4)]);
    }
}
