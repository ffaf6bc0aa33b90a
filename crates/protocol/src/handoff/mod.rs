//! Handoff of slots between owners after a membership change.

mod catch_up;

use std::collections::BTreeSet;

use session::{Incarnation, Slot, Time};

use crate::event::Event;
use crate::membership::MemberName;
use crate::node::Node;
use crate::rules::Rule;
pub(crate) use catch_up::CatchUp;

/// What a leaving node still has to hand over. All fields are zero when it is done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HandoffProgress {
    /// Slots that it owns in a layout in force.
    pub owned: usize,
    /// Slots that it does not own, but still holds data of.
    pub kept: usize,
    /// Sessions and tombstones in these slots.
    pub sessions: usize,
    /// Commits that wait for acknowledgements.
    pub waiting: usize,
}

impl HandoffProgress {
    /// True if this process can stop without losing data.
    #[must_use]
    pub const fn is_complete(self) -> bool {
        self.owned == 0 && self.kept == 0 && self.waiting == 0
    }
}

impl Node {
    /// How much this node still has to hand over. Useful while it is leaving.
    // Rule drain-then-leave (V12).
    #[must_use]
    pub fn handoff_progress(&self) -> HandoffProgress {
        let local = self.options.incarnation;
        let owned = |slot: &Slot| self.placement.is_owner(*slot, local);
        let kept = self.placement.slots().filter(|s| !owned(s) && !self.store.is_empty(*s));
        let (kept, sessions) =
            kept.fold((0, 0), |(kept, sum), slot| (kept + 1, sum + self.store.count(slot)));
        let owned = self.placement.slots().filter(owned).count();
        HandoffProgress { owned, kept, sessions, waiting: self.pending_commits.len() }
    }

    /// True if this node may still forward edits to that member, or waits for its answer to some.
    /// If the member left now, their outcome would be unknown.
    // Rule drain-then-leave (V12).
    #[must_use]
    pub fn depends_on(&self, member: Incarnation) -> bool {
        let mut owners = self.view.layouts.iter().flat_map(|layout| &layout.members);
        owners.any(|owner| owner.incarnation == Some(member))
            || self.forwarded_commits.awaits(member)
    }

    /// True if no request waits, and the other members have all writes of this node.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.pending_reads.len() + self.pending_commits.len() == 0
            && !self.forwarded_commits.has_outgoing()
            && self.is_drained()
    }

    /// A comparison with `peer` is complete, and all its answers were from `epoch` or later.
    pub(crate) fn compared_with(&mut self, peer: Incarnation, epoch: u64, now: Time) {
        let name = self.view.name_of(peer).cloned();
        let is_new = self.catch_up.compared_with(name.as_ref(), peer, epoch);
        if self.sources.contains(&peer) {
            let sealed = self.view.next_layout().is_none_or(|layout| epoch >= layout.epoch);
            self.counters.unsealed += u64::from(!sealed);
        }
        if !self.shares_with(peer) {
            // The peer still had data of a slot that it no longer owns.
            self.repair.stop(peer);
        }
        // With only one layout in force, there is nothing to catch up with.
        let matters = match self.view.is_fixed() {
            true => is_new || self.catch_up.pending() > 0,
            false => is_new && self.view.layouts.len() > 1,
        };
        if matters {
            self.refresh_sync(now);
        }
    }

    /// Recomputes the slots for which this node is authoritative, and reports the layouts in which
    /// it is synced. A process that has returned reports that only once every owner has the data
    /// that it brought. Until then it is a newcomer, which others ask before they deny a session.
    // Rules catch-up-before-switch (V7), wait-for-absent (V13).
    pub(crate) fn refresh_sync(&mut self, now: Time) {
        let local = self.options.incarnation;
        self.check_fixed_view_sync(now);
        self.catch_up.refresh(&self.view, &self.placement, local);
        self.returning &= self.outbox.awaits_handoff();
        if !self.returning {
            for epoch in self.catch_up.take_newly_synced_layouts(&self.view, &self.placement, local)
            {
                self.events.push_back(Event::Synced(epoch));
            }
        }
        self.sources = self.catch_up.sources(&self.view, &self.placement, local);
    }

    /// Under a fixed view, a new node catches up once, with every member that answers.
    fn check_fixed_view_sync(&mut self, now: Time) -> bool {
        if !self.view.is_fixed() {
            return false;
        }
        let (view, reachable) = (&self.view, &self.reachable);
        let is_silent = |name: &MemberName| {
            let incarnation =
                view.members.iter().find(|m| m.name == *name).and_then(|m| m.incarnation);
            !incarnation.is_some_and(|incarnation| reachable.contains(&incarnation))
        };
        let is_new = self.catch_up.check_fixed_view_sync(now, is_silent);
        if is_new {
            self.events.push_back(Event::Synced(self.view.epoch));
        }
        is_new
    }

    pub(crate) fn tick_handoff(&mut self, now: Time) {
        if self.view.is_fixed() && self.check_fixed_view_sync(now) {
            self.refresh_sync(now);
        }
        let sources: Vec<Incarnation> = self
            .sources
            .iter()
            .copied()
            .filter(|incarnation| self.is_reachable(*incarnation))
            .collect();
        for source in sources {
            self.repair.schedule_unless_running(source, now);
        }
        self.drop_unowned_slots(now);
    }

    /// Drops the data of slots that this node no longer owns, once no owner is known to lack any of
    /// it.
    // Rule drop-after-handoff (V9): the layouts in which this node owned them are no longer in
    // force, so all new owners have caught up with it (V7), and they have everything that it
    // stamped since.
    fn drop_unowned_slots(&mut self, now: Time) {
        // A member that is in no layout yet is about to own slots.
        let local = self.options.incarnation;
        let is_waiting = self.placement.newcomers().contains(&local)
            && !self.view.is_leaving(local)
            && self.placement.slots().all(|slot| !self.placement.is_owner(slot, local));
        if self.view.is_fixed() || self.removed || is_waiting {
            return;
        }
        let rules = self.options.rules;
        let early = rules.off(Rule::DropAfterFinish);
        if self.placement.owns_all(local) && !early {
            return;
        }
        let owned = |slot: Slot| match self.view.layouts.len().checked_sub(1) {
            Some(newest) if early => self.placement.is_owner_in(newest, slot, local),
            Some(_) | None => self.placement.is_owner(slot, local),
        };
        let clean = |slot: Slot| rules.off(Rule::DropWhenClean) || self.outbox.is_slot_clean(slot);
        // After a forced recovery, this node may be the only member, and leaving. Then no other
        // node has its data.
        let has_owner = |slot| self.placement.owners(slot).any(|owner| self.view.contains(owner));
        let can_drop = |slot: &Slot| {
            !self.store.is_empty(*slot) && !owned(*slot) && has_owner(*slot) && clean(*slot)
        };
        let droppable: BTreeSet<Slot> = self.placement.slots().filter(can_drop).collect();
        if !droppable.is_empty() {
            self.counters.handed_over += self.store.drop_slots(&droppable, now) as u64;
        }
    }
}
