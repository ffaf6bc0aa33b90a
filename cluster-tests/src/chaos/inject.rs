//! Injects one node fault after another, each when all nodes are members with full copies.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use super::faults::{FaultGenerator, NodeFault, NodeFaultKind, PartitionLength};
use super::{ChaosSettings, FaultLog, InjectedFault, NODES};
use crate::balancer::Balancer;
use crate::cluster::{Cluster, Nodes as _, node_name, node_names};
use crate::history::FaultPeriod;
use crate::load::LoadProgress;
use crate::proxy::{DatagramCounts, Link, Proxy};
use crate::scenario::StatusLine;
use crate::wait::run_for;

/// Pause between two faults.
const PAUSE_MS: std::ops::Range<u64> = 1_500..4_000;

/// The links of a flapping node are cut for this long, and then work for this long.
const FLAP_PERIOD: Duration = Duration::from_millis(500);

/// When a suspended node continues, it reports itself as unhealthy. After this time, the balancer
/// has noticed, and earlier requests are answered.
const RESUME_DELAY: Duration = Duration::from_secs(2);

/// On a bad network, a drain can take longer than its usual minute.
const EXIT_TIMEOUT: Duration = Duration::from_secs(180);

pub(super) struct NodeFaultInjector<'r> {
    pub(super) settings: &'r ChaosSettings,
    pub(super) cluster: &'r mut Cluster,
    pub(super) proxy: &'r Proxy,
    pub(super) balancer: &'r Balancer,
    pub(super) progress: &'r LoadProgress,
    pub(super) log: &'r FaultLog,
    pub(super) status: &'r StatusLine,
}

impl NodeFaultInjector<'_> {
    /// Injects faults until the time is over.
    pub(super) fn run(&mut self) -> Result<()> {
        let ChaosSettings { seed, partitions, length, .. } = *self.settings;
        let crashes_max = self.settings.crashes_max();
        let mut generator = FaultGenerator::new(seed, NODES, crashes_max, partitions);
        let mut random = fastrand::Rng::with_seed(seed ^ 0x2e57);
        loop {
            run_for(Duration::from_millis(random.u64(PAUSE_MS)));
            if self.now() >= length {
                return Ok(());
            }
            let fault = generator.next_node_fault();
            let what =
                format!("{} {} for {:?}", fault.name, node_names(&fault.nodes), fault.length);
            self.status.step(&what);
            self.inject(&fault).with_context(|| what.clone())?;
            self.recover().with_context(|| format!("after {what}"))?;
        }
    }

    /// Time since the start of the load.
    fn now(&self) -> Duration {
        self.progress.started.elapsed()
    }

    fn inject(&mut self, fault: &NodeFault) -> Result<()> {
        let NodeFault { kind, name, nodes, length } = fault;
        let (from, links) = (self.now(), links_of(*kind, nodes));
        let before = self.proxy.total(&links);
        if !links.is_empty() {
            let nodes = (0..NODES).filter(|node| links.iter().any(|(a, b)| a == node || b == node));
            let disruption = FaultPeriod::begin(nodes.collect(), from);
            self.log.lock().disruptions.push(disruption);
        }
        match kind {
            NodeFaultKind::Kill => self.kill(nodes, *length)?,
            NodeFaultKind::Pause => self.pause(nodes, *length)?,
            NodeFaultKind::Restart | NodeFaultKind::Drain => self.restart(*kind, nodes, *length)?,
            NodeFaultKind::Partition
            | NodeFaultKind::CannotSend
            | NodeFaultKind::CannotReceive
            | NodeFaultKind::PairCut => {
                if *kind == NodeFaultKind::Partition
                    && self.settings.partitions == PartitionLength::UntilRemoval
                {
                    self.balancer.cut_off(nodes);
                }
                self.proxy.cut(&links);
                run_for(*length);
                self.proxy.reconnect(&links);
                self.balancer.cut_off(&[]);
            }
            NodeFaultKind::Flapping => {
                let started = Instant::now();
                while started.elapsed() < *length {
                    self.proxy.cut(&links);
                    run_for(FLAP_PERIOD);
                    self.proxy.reconnect(&links);
                    run_for(FLAP_PERIOD);
                }
            }
            NodeFaultKind::Rebinding => {
                links.iter().try_for_each(|(from, to)| self.proxy.change_port(*from, *to))?;
            }
        }
        let (until, nodes) = (self.now(), nodes.clone());
        let cuts_links = *kind != NodeFaultKind::Rebinding && !links.is_empty();
        let mut datagrams = self.proxy.total(&links).since(before);
        ensure!(!cuts_links || datagrams.cut_off > 0, "nothing was cut off");
        if !cuts_links {
            datagrams = DatagramCounts::default();
        }
        let fault = InjectedFault { is_link_fault: false, name, nodes, from, until, datagrams };
        self.log.lock().faults.push(fault);
        Ok(())
    }

    fn kill(&mut self, nodes: &[usize], length: Duration) -> Result<()> {
        for node in nodes {
            self.begin_downtime(*node);
            self.cluster.kill(*node)?;
        }
        run_for(length);
        nodes.iter().try_for_each(|node| self.cluster.spawn(*node))?;
        for node in nodes {
            self.wait_until_serving(*node)?;
            self.end_downtime(*node, Duration::ZERO);
        }
        Ok(())
    }

    fn pause(&mut self, nodes: &[usize], length: Duration) -> Result<()> {
        for node in nodes {
            self.begin_downtime(*node);
            self.cluster.pause(*node)?;
        }
        run_for(length);
        for node in nodes {
            self.cluster.resume(*node)?;
            self.end_downtime(*node, RESUME_DELAY);
        }
        Ok(())
    }

    /// This does not count as downtime, because no request may fail.
    fn restart(&mut self, kind: NodeFaultKind, nodes: &[usize], length: Duration) -> Result<()> {
        for node in nodes {
            if kind == NodeFaultKind::Drain {
                self.cluster.operate(*node, &["drain"])?;
            } else {
                self.cluster.process(*node)?.signal(Signal::TERM)?;
            }
            let status = self.cluster.wait_for_exit(*node, EXIT_TIMEOUT)?;
            ensure!(status.success(), "{} ended with {status}", node_name(*node));
            run_for(length);
            self.cluster.spawn(*node)?;
            self.wait_until_serving(*node)?;
        }
        Ok(())
    }

    /// A node that was removed repeatedly must wait several minutes before it joins.
    fn wait_until_serving(&self, node: usize) -> Result<()> {
        let started = Instant::now();
        loop {
            let serving = self.cluster.wait_until_serving(node);
            if serving.is_ok() || started.elapsed() > super::RECOVERY_TIMEOUT {
                return serving;
            }
        }
    }

    /// Waits until all nodes are members with full copies, and ends all disruptions by node faults.
    fn recover(&self) -> Result<()> {
        self.status.step("waiting for full copies");
        super::wait_for_recovery(self.cluster, || self.cluster.has_full_copies())?;
        let now = self.now();
        for disruption in &mut self.log.lock().disruptions {
            // Disruptions from link faults already have an end.
            if disruption.until == Duration::MAX {
                disruption.until = now;
            }
        }
        Ok(())
    }

    fn begin_downtime(&self, node: usize) {
        self.log.lock().downtimes.push(FaultPeriod::begin(vec![node], self.now()));
    }

    fn end_downtime(&self, node: usize, delay: Duration) {
        FaultPeriod::end(&mut self.log.lock().downtimes, node, self.now() + delay);
    }
}

/// The links that a fault cuts, or whose ports it changes.
fn links_of(kind: NodeFaultKind, nodes: &[usize]) -> Vec<Link> {
    let is_affected = |(from, to): &Link| {
        let (from_is_faulty, to_is_faulty) = (nodes.contains(from), nodes.contains(to));
        match kind {
            NodeFaultKind::Partition | NodeFaultKind::Flapping => from_is_faulty != to_is_faulty,
            NodeFaultKind::CannotSend | NodeFaultKind::Rebinding => from_is_faulty && !to_is_faulty,
            NodeFaultKind::CannotReceive => !from_is_faulty && to_is_faulty,
            NodeFaultKind::PairCut => from != to && from_is_faulty && to_is_faulty,
            NodeFaultKind::Kill
            | NodeFaultKind::Pause
            | NodeFaultKind::Restart
            | NodeFaultKind::Drain => false,
        }
    };
    let all = (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to)));
    all.filter(is_affected).collect()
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
        assert_eq!(links_of(NodeFaultKind::PairCut, &[4, 0]), [(0, 4), (4, 0)]);
    }
}
