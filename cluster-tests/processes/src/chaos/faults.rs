//! Generates random faults from a seed.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use crate::proxy::{Conditions, Link};

/// Shorter than the silence after which nodes suspect each other.
const SHORT_MS: Range<u64> = 300..1_800;

/// Long enough that the other nodes may remove the node.
const LONG_MS: Range<u64> = 2_000..9_000;

/// One fault in this many is long. A node that is removed repeatedly must wait longer and longer
/// before it joins again, and meanwhile no other fault can be injected.
const LONG_INTERVAL: u8 = 4;

/// Long enough that the other nodes always remove a node that is cut off.
const REMOVAL_MS: Range<u64> = 8_000..15_000;

/// Long enough that the survivors of a lost majority continue without the others.
const RECOVERY_MS: Range<u64> = 12_000..16_000;

/// One node in this many starts again with an empty disk, and one in this many with a new name.
const DISK_LOSS_INTERVAL: u8 = 3;

const LINK_FAULT_MS: Range<u64> = 3_000..15_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NodeFaultKind {
    /// SIGKILL, and a restart.
    Kill,
    /// SIGKILL to more than half of the nodes, and a restart.
    KillMost,
    /// SIGKILL to all nodes, and a restart.
    KillAll,
    /// SIGTERM to all nodes, and a restart.
    StopAll,
    /// SIGSTOP, then SIGCONT.
    Pause,
    /// SIGTERM, and a restart.
    Restart,
    /// An operator drains the node. Then it restarts.
    Drain,
    /// Some nodes can reach only each other.
    Partition,
    CannotSend,
    CannotReceive,
    /// Two nodes cannot reach each other.
    PairCut,
    /// The links of a node fail and return repeatedly.
    Flapping,
    /// The ports of a node change.
    Rebinding,
}

impl NodeFaultKind {
    /// Whether more nodes end at once than any acknowledgement level survives.
    const fn is_outage(self) -> bool {
        matches!(self, Self::KillMost | Self::KillAll | Self::StopAll)
    }

    const fn restarts_nodes(self) -> bool {
        self.is_outage() || matches!(self, Self::Kill | Self::Restart | Self::Drain)
    }
}

/// All kinds with their names in reports.
const NODE_FAULTS: [(NodeFaultKind, &str); 13] = [
    (NodeFaultKind::Kill, "kill"),
    (NodeFaultKind::KillMost, "kill most"),
    (NodeFaultKind::KillAll, "kill all"),
    (NodeFaultKind::StopAll, "stop all"),
    (NodeFaultKind::Pause, "pause"),
    (NodeFaultKind::Restart, "restart"),
    (NodeFaultKind::Drain, "drain"),
    (NodeFaultKind::Partition, "partition"),
    (NodeFaultKind::CannotSend, "cannot send"),
    (NodeFaultKind::CannotReceive, "cannot receive"),
    (NodeFaultKind::PairCut, "pair cut"),
    (NodeFaultKind::Flapping, "flapping"),
    (NodeFaultKind::Rebinding, "rebinding"),
];

type DrawConditions = fn(&mut Rng) -> Conditions;

const LINK_FAULTS: [(&str, DrawConditions); 6] = [
    ("loss", |random| {
        let loss_percent = [1.0, 5.0, 20.0, 40.0][random.usize(..4)];
        Conditions { loss_percent, loss_burst: random.u32(1..=4), ..Conditions::PERFECT }
    }),
    ("delay", |random| Conditions { delay: ms(random.u64(10..200)), ..Conditions::PERFECT }),
    ("jitter", |random| {
        let jitter = ms(random.u64(10..100));
        Conditions { delay: ms(10), jitter, ..Conditions::PERFECT }
    }),
    ("slow line", |random| {
        let bits_per_second = Some(random.u64(1_000_000..4_000_000));
        Conditions { bits_per_second, ..Conditions::PERFECT }
    }),
    ("duplication", |random| Conditions {
        duplication_percent: ten_to_fifty(random),
        ..Conditions::PERFECT
    }),
    ("reordering", |random| Conditions {
        reordering_percent: ten_to_fifty(random),
        reordering_delay: ms(random.u64(5..40)),
        ..Conditions::PERFECT
    }),
];

fn ten_to_fifty(random: &mut Rng) -> f64 {
    random.f64().mul_add(40.0, 10.0)
}

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NodeFault {
    pub(super) kind: NodeFaultKind,
    pub(super) name: &'static str,
    pub(super) nodes: Vec<usize>,
    pub(super) length: Duration,
    /// Those of the nodes that start again with an empty disk.
    pub(super) wiped: Vec<usize>,
    /// Those that start again with an empty disk and a new name.
    pub(super) renamed: Vec<usize>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct LinkFault {
    pub(super) name: &'static str,
    pub(super) links: Vec<Link>,
    /// Set if only the links of this node are affected.
    pub(super) node: Option<usize>,
    pub(super) conditions: Conditions,
    pub(super) length: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartitionLength {
    /// Mostly too short for a removal. No more nodes are cut off than may crash.
    Short,
    /// Until the nodes are removed. Any minority is cut off, and there are clients on both sides.
    UntilRemoval,
}

#[derive(Debug)]
pub(super) struct FaultGenerator {
    random: Rng,
    nodes: usize,
    /// Number of nodes that may crash together.
    crashes_max: usize,
    partitions: PartitionLength,
    /// How often each kind was drawn.
    node_faults: [u32; NODE_FAULTS.len()],
    link_faults: [u32; LINK_FAULTS.len()],
}

impl FaultGenerator {
    pub(super) fn new(
        seed: u64,
        nodes: usize,
        crashes_max: usize,
        partitions: PartitionLength,
    ) -> Self {
        Self {
            random: Rng::with_seed(seed),
            nodes,
            crashes_max,
            partitions,
            node_faults: [0; NODE_FAULTS.len()],
            link_faults: [0; LINK_FAULTS.len()],
        }
    }

    pub(super) fn next_node_fault(&mut self) -> NodeFault {
        let (kind, name) = NODE_FAULTS[draw_rarest(&mut self.random, &mut self.node_faults)];
        let is_until_removal =
            kind == NodeFaultKind::Partition && self.partitions == PartitionLength::UntilRemoval;
        let count = match kind {
            NodeFaultKind::Kill | NodeFaultKind::Partition => {
                let minority = (self.nodes - 1) / 2;
                let max = if is_until_removal { minority } else { self.crashes_max };
                self.random.usize(1..=max)
            }
            NodeFaultKind::KillMost => self.random.usize(self.nodes / 2 + 1..self.nodes),
            NodeFaultKind::KillAll | NodeFaultKind::StopAll => self.nodes,
            NodeFaultKind::PairCut => 2,
            NodeFaultKind::Pause
            | NodeFaultKind::Restart
            | NodeFaultKind::Drain
            | NodeFaultKind::CannotSend
            | NodeFaultKind::CannotReceive
            | NodeFaultKind::Flapping
            | NodeFaultKind::Rebinding => 1,
        };
        let has_length = !matches!(
            kind,
            NodeFaultKind::Restart | NodeFaultKind::Drain | NodeFaultKind::Rebinding
        );
        let is_long = self.random.u8(..LONG_INTERVAL) == 0 && has_length;
        let length = if is_until_removal {
            REMOVAL_MS
        } else if kind == NodeFaultKind::KillMost && self.random.bool() {
            RECOVERY_MS
        } else if is_long || kind == NodeFaultKind::Flapping {
            LONG_MS
        } else {
            SHORT_MS
        };
        let length = ms(self.random.u64(length));
        let mut nodes: Vec<usize> = (0..self.nodes).collect();
        self.random.shuffle(&mut nodes);
        nodes.truncate(count);
        let mut fault = NodeFault { kind, name, nodes, length, wiped: vec![], renamed: vec![] };
        for node in fault.nodes.iter().filter(|_| kind.restarts_nodes()) {
            match self.random.u8(..DISK_LOSS_INTERVAL) {
                0 => fault.wiped.push(*node),
                1 => fault.renamed.push(*node),
                _ => {}
            }
        }
        fault
    }

    /// Draws a fault of all links, or of the links of one node.
    pub(super) fn next_link_fault(&mut self) -> LinkFault {
        let (name, draw) = LINK_FAULTS[draw_rarest(&mut self.random, &mut self.link_faults)];
        let conditions = draw(&mut self.random);
        let node = self.random.bool().then(|| self.random.usize(..self.nodes));
        let all = (0..self.nodes).flat_map(|from| (0..self.nodes).map(move |to| (from, to)));
        let is_affected =
            |(from, to): &Link| from != to && node.is_none_or(|node| [*from, *to].contains(&node));
        let length = ms(self.random.u64(LINK_FAULT_MS));
        LinkFault { name, links: all.filter(is_affected).collect(), node, conditions, length }
    }
}

/// Draws one of the kinds that were drawn least often, so that a short run has many kinds.
fn draw_rarest(random: &mut Rng, counts: &mut [u32]) -> usize {
    let min = counts.iter().min().copied().unwrap_or_default();
    let rarest: Vec<usize> = (0..counts.len()).filter(|kind| counts[*kind] == min).collect();
    let kind = rarest[random.usize(..rarest.len())];
    counts[kind] += 1;
    kind
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_kind_occurs_before_any_is_repeated() {
        let mut generator = FaultGenerator::new(3, 5, 1, PartitionLength::Short);
        let faults = NODE_FAULTS.map(|_| generator.next_node_fault().kind);
        assert_eq!(BTreeSet::from(faults).len(), NODE_FAULTS.len());
        for _ in 0..100 {
            let fault = generator.next_link_fault();
            assert_ne!(fault.conditions, Conditions::PERFECT, "{}", fault.name);
            assert!([8, 20].contains(&fault.links.len()));
        }
    }

    #[test]
    fn only_an_outage_affects_more_nodes_than_may_crash() {
        for crashes_max in [1, 2] {
            let mut generator = FaultGenerator::new(4, 5, crashes_max, PartitionLength::Short);
            let faults = (0..500).map(|_| generator.next_node_fault());
            let sizes = faults.filter(|fault| !fault.kind.is_outage()).map(|fault| {
                let distinct: BTreeSet<&usize> = fault.nodes.iter().collect();
                assert_eq!(distinct.len(), fault.nodes.len());
                // Only one node of a pair may be removed.
                if fault.kind == NodeFaultKind::PairCut { 1 } else { fault.nodes.len() }
            });
            assert_eq!(sizes.max(), Some(crashes_max));
        }
    }

    #[test]
    fn most_nodes_die_and_return_with_their_disks_without_them_or_with_new_names() {
        let mut generator = FaultGenerator::new(5, 5, 1, PartitionLength::Short);
        let mut faults: Vec<_> = (0..500).map(|_| generator.next_node_fault()).collect();
        faults.retain(|fault| fault.kind == NodeFaultKind::KillMost);
        let sizes: BTreeSet<usize> = faults.iter().map(|fault| fault.nodes.len()).collect();
        assert_eq!(sizes, BTreeSet::from([3, 4]));
        assert!(faults.iter().any(|fault| fault.length >= ms(RECOVERY_MS.start)));
        assert!(faults.iter().any(|fault| {
            let changed = [fault.wiped.len(), fault.renamed.len()];
            !changed.contains(&0) && changed[0] + changed[1] < fault.nodes.len()
        }));
    }

    #[test]
    fn long_partitions_cut_off_any_minority_until_it_is_removed() {
        let mut generator = FaultGenerator::new(6, 5, 1, PartitionLength::UntilRemoval);
        let faults = (0..500).map(|_| generator.next_node_fault());
        let partitions = faults.filter(|fault| fault.kind == NodeFaultKind::Partition);
        let sizes: BTreeSet<usize> = partitions
            .inspect(|fault| assert!(fault.length >= ms(REMOVAL_MS.start)))
            .map(|fault| fault.nodes.len())
            .collect();
        assert_eq!(sizes, BTreeSet::from([1, 2]));
    }
}
