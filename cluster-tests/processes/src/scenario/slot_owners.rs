//! The owners of slots, computed from the names of the nodes, to verify what the nodes report.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use anyhow::{Context as _, Result};
use protocol::{Copies, Placement, View};
use session::{Incarnation, Slot};

use super::untouched_sessions::UntouchedSessions;
use crate::cluster::node_name;

/// The owners of all slots.
pub(super) struct SlotOwners(Placement);

/// Nodes that own slots together, and the sessions in these slots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct OwnerGroup {
    pub(super) nodes: Vec<usize>,
    /// The numbers of the sessions.
    pub(super) sessions: BTreeSet<usize>,
}

impl SlotOwners {
    /// For nodes in one zone, and this many copies of each session.
    pub(super) fn new(nodes: &[usize], copies: usize) -> Result<Self> {
        let copies = NonZeroU16::new(u16::try_from(copies)?).context("there are no copies")?;
        let names = nodes.iter().map(|node| node_name(*node).as_str().into());
        let mut view = View::fixed(names, Copies::Count(copies));
        for node in nodes {
            // Ownership depends on the names, not on the incarnations, which must not be 0.
            view.started(&node_name(*node).as_str().into(), Incarnation(*node as u64 + 1));
        }
        Ok(Self(Placement::new(&view, 0, Slot::COUNT)))
    }

    /// The owners of a slot, the primary first.
    fn of(&self, slot: Slot) -> Vec<usize> {
        self.0.owners(slot).map(|owner| (owner.0 - 1) as usize).collect()
    }

    /// Number of slots whose owners are all among these nodes.
    pub(super) fn slots_owned_only_by(&self, nodes: &[usize]) -> usize {
        let slots = (0..Slot::COUNT).filter_map(Slot::new);
        slots.filter(|slot| self.of(*slot).iter().all(|owner| nodes.contains(owner))).count()
    }

    /// Groups the sessions by their first `count` owners. The largest group comes first.
    pub(super) fn groups(
        &self,
        count: usize,
        sessions: &UntouchedSessions,
    ) -> Result<Vec<OwnerGroup>> {
        let mut groups: BTreeMap<Vec<usize>, BTreeSet<usize>> = BTreeMap::new();
        for (slot, numbers) in sessions.by_slot()? {
            let mut nodes = self.of(slot);
            nodes.truncate(count);
            nodes.sort_unstable();
            groups.entry(nodes).or_default().extend(numbers);
        }
        let groups = groups.into_iter().map(|(nodes, sessions)| OwnerGroup { nodes, sessions });
        let mut groups: Vec<OwnerGroup> = groups.collect();
        groups.sort_by_key(|group| std::cmp::Reverse(group.sessions.len()));
        Ok(groups)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_has_the_configured_number_of_owners() {
        let nodes: Vec<usize> = (0..7).collect();
        let owners = SlotOwners::new(&nodes, 3).unwrap();
        let slots = (0..Slot::COUNT).filter_map(Slot::new);
        assert!(slots.clone().all(|slot| owners.of(slot).len() == 3));
        let three = owners.of(Slot::new(0).unwrap());
        let owned = slots.filter(|slot| three.iter().all(|node| owners.of(*slot).contains(node)));
        assert_eq!(owners.slots_owned_only_by(&three), owned.count());
        assert_eq!(owners.slots_owned_only_by(&nodes), usize::from(Slot::COUNT));
        assert_eq!(owners.slots_owned_only_by(&three[..2]), 0);
    }
}
