//! Injects one node fault after another, each when all nodes are members with full copies.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use super::faults::{FaultGenerator, NodeFault, NodeFaultKind, PartitionLength};
use super::holders::SessionHolders;
use super::{
    ChaosSettings, InjectedFault, NODES, POLL_INTERVAL, RECOVERY_TIMEOUT, wait_for_recovery,
};
use crate::cluster::{Cluster, Credentials, Nodes as _, node_name, node_names};
use crate::history::Outage;
use crate::node_program::NodeProgram;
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

/// Injects the node faults of a run, and records them.
pub(super) struct Injector<'i> {
    program: &'i NodeProgram,
    settings: &'i ChaosSettings,
    holders: SessionHolders,
    pub(super) faults: Vec<InjectedFault>,
    pub(super) outages: Vec<Outage>,
}

impl<'i> Injector<'i> {
    pub(super) fn new(
        program: &'i NodeProgram,
        settings: &'i ChaosSettings,
        cluster: &Cluster,
    ) -> Result<Self> {
        let holders = SessionHolders::find(cluster, settings)?;
        Ok(Self { program, settings, holders, faults: Vec::new(), outages: Vec::new() })
    }

    /// Injects faults until the time is over.
    pub(super) fn run(&mut self, test: &mut LoadTest<'_>) -> Result<()> {
        let ChaosSettings { seed, partitions, length, .. } = *self.settings;
        let mut generator =
            FaultGenerator::new(seed, NODES, self.settings.crashes_max(), partitions);
        let mut random = fastrand::Rng::with_seed(seed ^ 0x2e57);
        loop {
            run_for(Duration::from_millis(random.u64(PAUSE_MS)));
            if test.elapsed() >= length {
                return Ok(());
            }
            let fault = generator.next_node_fault();
            let what =
                format!("{} {} for {:?}", fault.name, node_names(&fault.nodes), fault.length);
            test.step(&what);
            self.inject(test, &fault).with_context(|| what.clone())?;
            test.step("waiting for full copies");
            wait_for_recovery(test.cluster, || test.cluster.has_full_copies())
                .with_context(|| format!("after {what}"))?;
            test.end_disruption();
            if let Some(outage) = self.outages.last_mut() {
                outage.until = outage.until.min(test.elapsed());
            }
        }
    }

    fn inject(&mut self, test: &mut LoadTest<'_>, fault: &NodeFault) -> Result<()> {
        let NodeFault { kind, name, ref nodes, length, .. } = *fault;
        let partitions = self.settings.partitions;
        let (from, links) = (test.elapsed(), links_of(kind, nodes));
        let proxy = Arc::clone(test.cluster.proxy()?);
        let before = proxy.total(&links);
        if !links.is_empty() {
            test.begin_disruption(links.iter().flat_map(|(from, to)| [*from, *to]));
        }
        match kind {
            NodeFaultKind::Kill => {
                test.kill_together(nodes)?;
                self.start_again(test, fault)?;
            }
            NodeFaultKind::KillMost | NodeFaultKind::KillAll | NodeFaultKind::StopAll => {
                let progress = test.progress;
                progress.between_requests(|| self.begin_outage(test, fault))?;
                self.start_again(test, fault)?;
            }
            NodeFaultKind::Pause => test.pause_for(nodes[0], length, RESUME_DELAY)?,
            NodeFaultKind::Restart | NodeFaultKind::Drain => {
                stop(test, kind, nodes[0])?;
                self.start_again(test, fault)?;
            }
            NodeFaultKind::Partition
            | NodeFaultKind::CannotSend
            | NodeFaultKind::CannotReceive
            | NodeFaultKind::PairCut => {
                if kind == NodeFaultKind::Partition && partitions == PartitionLength::UntilRemoval {
                    test.balancer.cut_off(nodes);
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
        let until = test.elapsed();
        let mut record = |name, nodes: &[usize], datagrams| {
            if !nodes.is_empty() {
                let nodes = nodes.to_vec();
                self.faults.push(InjectedFault {
                    is_link_fault: false,
                    name,
                    nodes,
                    from,
                    until,
                    datagrams,
                });
            }
        };
        record(name, nodes, datagrams);
        record("empty disk", &fault.wiped, DatagramCounts::default());
        record("new name", &fault.renamed, DatagramCounts::default());
        Ok(())
    }

    /// Ends the nodes when all copies are equal. So each session either survives with all its
    /// writes or is gone, and it is known which.
    fn begin_outage(&mut self, test: &mut LoadTest<'_>, fault: &NodeFault) -> Result<()> {
        let cluster = &*test.cluster;
        wait_for_recovery(cluster, || cluster.has_full_copies() && cluster.has_converged())?;
        let clients = self.holders.clients_only_on(cluster, &fault.nodes);
        self.outages.push(Outage { clients, from: test.elapsed(), until: Duration::MAX });
        if fault.kind != NodeFaultKind::StopAll {
            return test.kill_together(&fault.nodes);
        }
        let hanging = test.cluster.terminate(&fault.nodes, EXIT_TIMEOUT)?;
        ensure!(hanging.is_empty(), "nodes did not exit:\n{}", hanging.concat());
        Ok(())
    }

    /// Starts the nodes of a fault when its time is over.
    fn start_again(&self, test: &mut LoadTest<'_>, fault: &NodeFault) -> Result<()> {
        for node in fault.wiped.iter().chain(&fault.renamed) {
            test.cluster.wipe_disk(*node)?;
        }
        // With a secret, every process has a new name.
        if self.settings.credentials == Credentials::Files {
            fault.renamed.iter().try_for_each(|node| self.rename(test.cluster, *node))?;
        }
        run_for(fault.length);
        start(test, &fault.nodes)
    }

    /// Issues a certificate with a new name, for the next start of a node.
    fn rename(&self, cluster: &mut Cluster, node: usize) -> Result<()> {
        let name = format!("{}-{}", node_name(node), self.faults.len());
        let path = |name: &str| cluster.path(name).display().to_string();
        let folder = path(&name);
        self.program.run(["cert", "node", &name, "--ca", &path("ca"), "--out", &folder])?;
        let variables = [
            ("REPLICA__NODE__NAME", name),
            ("REPLICA__TLS__CERT", format!("{folder}/node.pem")),
            ("REPLICA__TLS__KEY", format!("{folder}/node.key")),
        ];
        cluster.set_variables(node, variables);
        Ok(())
    }
}

/// This does not count as downtime, because no request may fail.
fn stop(test: &mut LoadTest<'_>, kind: NodeFaultKind, node: usize) -> Result<()> {
    if kind == NodeFaultKind::Drain {
        test.cluster.operate(node, &["drain"])?;
    } else {
        test.cluster.process(node)?.signal(Signal::TERM)?;
    }
    let status = test.cluster.wait_for_exit(node, EXIT_TIMEOUT)?;
    ensure!(status.success(), "{} ended with {status}", node_name(node));
    Ok(())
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
        | NodeFaultKind::KillMost
        | NodeFaultKind::KillAll
        | NodeFaultKind::StopAll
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
