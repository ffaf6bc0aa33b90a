//! What a node still holds of slots that it gives up, and when it may drop them.

use std::collections::BTreeSet;

use session::Slot;

use crate::cluster::Cluster;
use crate::outbox::Outbox;
use crate::store::Store;

/// What a leaving node still has to hand over. All fields are zero when it is done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HandoffProgress {
    /// Slots that it owns in a layout in force.
    pub owned: usize,
    /// Slots that it does not own, but still holds data of.
    pub kept: usize,
    /// Sessions and tombstones in these slots.
    pub sessions: usize,
    /// Commits and touches that wait for acknowledgements.
    pub waiting: usize,
}

impl HandoffProgress {
    /// `waiting` commits and touches lack acknowledgements.
    pub(crate) fn of(cluster: &Cluster, store: &Store, waiting: usize) -> Self {
        let mut progress = Self { waiting, ..Self::default() };
        for slot in cluster.placement.slots() {
            if cluster.placement.is_owner(slot, cluster.local) {
                progress.owned += 1;
            } else if !store.is_empty(slot) {
                progress.kept += 1;
                progress.sessions += store.count(slot);
            }
        }
        progress
    }

    /// True if this process can stop without losing data.
    #[must_use]
    pub const fn is_complete(self) -> bool {
        self.owned == 0 && self.kept == 0 && self.waiting == 0
    }
}

/// The slots that this node no longer owns, and of whose data no owner is known to lack anything.
// Rule drop-after-handoff (V9): the layouts in which this node owned them are no longer in
// force, so all new owners have caught up with it (V7), and they have everything that it
// stamped since.
pub(crate) fn droppable_slots(cluster: &Cluster, store: &Store, outbox: &Outbox) -> BTreeSet<Slot> {
    let Cluster { local, ref view, ref placement, .. } = *cluster;
    // A member that is in no layout yet is about to own slots.
    let is_waiting = placement.newcomers().contains(&local)
        && !view.is_leaving(local)
        && placement.slots().all(|slot| !placement.is_owner(slot, local));
    if view.is_fixed() || is_waiting || placement.owns_all(local) {
        return BTreeSet::new();
    }
    // After a forced recovery, this node may be the only member, and leaving. Then no other
    // node has its data.
    let has_owner = |slot| placement.owners(slot).any(|owner| view.contains(owner));
    let can_drop = |slot: &Slot| {
        !placement.is_owner(*slot, local) && has_owner(*slot) && outbox.is_slot_clean(*slot)
    };
    store.filled_slots().filter(can_drop).collect()
}
