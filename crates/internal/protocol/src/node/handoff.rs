//! Handoff of slots between owners after a membership change.

use session::{Incarnation, Time};

use super::Node;
use crate::event::Event;
use crate::handoff::{HandoffProgress, droppable_slots};

impl Node {
    /// How much this node still has to hand over. Useful while it is leaving.
    // Rule drain-then-leave (V12).
    #[must_use]
    pub fn handoff_progress(&self) -> HandoffProgress {
        let waiting = self.pending_commits.len() + self.touches.in_flight();
        HandoffProgress::of(&self.cluster, &self.store, waiting)
    }

    /// True if this node may still forward edits to that member, or waits for its answer to some.
    /// If the member left now, their outcome would be unknown.
    // Rule drain-then-leave (V12).
    #[must_use]
    pub fn depends_on(&self, member: Incarnation) -> bool {
        let mut owners = self.cluster.view.layouts.iter().flat_map(|layout| &layout.members);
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
    pub(super) fn compared_with(&mut self, peer: Incarnation, epoch: u64, now: Time) {
        if self.cluster.sources().contains(&peer) {
            let sealed = self.cluster.view.next_layout().is_none_or(|layout| epoch >= layout.epoch);
            self.counters.unsealed += u64::from(!sealed);
        }
        if !self.cluster.shares_with(peer) {
            // The peer still had data of a slot that it no longer owns.
            self.repair.stop(peer);
        }
        if self.cluster.note_comparison(peer, epoch) {
            self.refresh_sync(now);
        }
    }

    /// Reports the layouts in which this node has become synced.
    pub(super) fn refresh_sync(&mut self, now: Time) {
        let epochs = self.cluster.refresh_sync(self.outbox.awaits_handoff(), now);
        self.events.extend(epochs.into_iter().map(Event::Synced));
    }

    pub(super) fn tick_handoff(&mut self, now: Time) {
        if let Some(epoch) = self.cluster.check_fixed_view_sync(now) {
            self.events.push_back(Event::Synced(epoch));
            self.refresh_sync(now);
        }
        for source in self.cluster.sources().iter().filter(|it| self.cluster.is_reachable(**it)) {
            self.repair.schedule_unless_running(*source, now);
        }
        let droppable = droppable_slots(&self.cluster, &self.store, &self.outbox);
        if !droppable.is_empty() {
            self.counters.handed_over += self.store.drop_slots(&droppable, now) as u64;
        }
    }
}
