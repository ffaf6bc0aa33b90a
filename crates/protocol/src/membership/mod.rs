//! Adopting views: which peers need data, what to catch up with, and what to drop.

pub mod clusters;
mod command;
mod placement;
mod state;
mod view;

use std::collections::BTreeSet;

use session::{Incarnation, Slot, Time, VersionVector};

use crate::event::Event;
use crate::limits::NEWER_VIEW_REPORT_MS;
use crate::node::Node;
pub use command::{CommandError, MembershipCommand};
pub use placement::Placement;
pub use state::MembershipState;
pub use view::{AbsentMember, Copies, Layout, Member, MemberName, View, Zone};

/// The first wire version for clusters that merge.
const MERGE_VERSION: u8 = 5;

impl Node {
    /// Adopts a later view, or a fixed one in which a member has a new process.
    // Rules view-epochs (V1), write-to-each-layout (V5), drop-after-handoff (V9), return-with-data
    // (V11).
    pub(crate) fn adopt_view(&mut self, view: View, now: Time) {
        if self.removed || !view.supersedes(&self.view) {
            return;
        }
        if !view.is_fixed() && !view.contains(self.options.incarnation) {
            return self.note_removal(&view, now);
        }
        let placement = self.placement.for_view(&self.view, &view);
        let before = std::mem::replace(&mut self.placement, placement);
        let earlier = std::mem::replace(&mut self.view, view);
        self.held_events.are_due = true;
        self.links_changed = now;
        self.counters.views += 1;
        self.behind = None;
        self.report_losses(earlier.epoch);
        self.update_peers(&before, now);
        self.replicate_to_new_owners(&before);
        self.forwarded_commits.follow(&earlier, &self.view, self.options.rules, now);
        self.drop_arrived_companions();
        self.note_absent(now);
        self.restart_pending_reads();
        // Two generations may continue the same layouts in different ways, so the epoch of a
        // comparison in one says nothing about the other. Rule sealed-comparison (V6).
        let is_same_generation = earlier.generation == self.view.generation;
        self.catch_up.retain(|incarnation| is_same_generation && self.view.contains(incarnation));
        self.refresh_sync(now);
        self.schedule_comparisons(now);
        self.tick_pending_commits(now);
    }

    /// Notes which removed processes may return, and since when this node knows that.
    // Rule wait-for-absent (V13).
    fn note_absent(&mut self, now: Time) {
        let absent = &self.view.absent;
        self.absent.retain(|incarnation, _| {
            absent.iter().any(|member| member.incarnation == *incarnation)
        });
        for member in absent {
            self.absent.entry(member.incarnation).or_insert(now);
        }
    }

    /// The absent processes that this node no longer waits for. The leader proposes
    /// [`MembershipCommand::ExpireAbsent`] for each, so that nodes that start later do not wait
    /// again. There are none while members use a wire version without that command.
    // Rule absent-entries-expire (V17).
    pub fn expired_absent(&self, now: Time) -> impl Iterator<Item = Incarnation> + '_ {
        let is_over = move |since: Time| {
            self.view.protocol >= MERGE_VERSION && now.since(since) >= self.options.return_within_ms
        };
        self.absent.iter().filter(move |(_, since)| is_over(**since)).map(|(absent, _)| *absent)
    }

    /// A peer has a later view. The driver is told at once if it has not heard of that view,
    /// and then every second while peers report it. A peer that names a wrong epoch does not
    /// suppress later reports.
    // Rule view-epochs (V1).
    pub(crate) fn note_newer_view(&mut self, generation: u64, epoch: u64, now: Time) {
        let (seen, mine) = ((generation, epoch), (self.view.generation, self.view.epoch));
        if self.view.is_fixed() || seen <= mine {
            return;
        }
        let known = self
            .behind
            .is_some_and(|(reported, at)| seen <= reported && now.since(at) < NEWER_VIEW_REPORT_MS);
        if !known {
            self.behind = Some((seen, now));
            self.events.push_back(Event::Behind(generation, epoch));
        }
    }

    /// Reports lost slots. Ignores losses from before this process joined, but not those that its
    /// own join revealed: their epoch is its incarnation.
    fn report_losses(&mut self, since: u64) {
        let since = match self.view.is_fixed() {
            true => since,
            false => since.max(self.options.incarnation.0.saturating_sub(1)),
        };
        let holds = |slot: &Slot| self.store.holds(*slot);
        let new = self.view.losses.iter().filter(|(_, epoch)| **epoch > since);
        let lost: Vec<Slot> = new.map(|(slot, _)| *slot).filter(holds).collect();
        if !lost.is_empty() {
            self.counters.losses_accepted += lost.len() as u64;
            self.events.push_back(Event::LossAccepted(lost));
        }
    }

    /// Removes processes that are gone. New ones get an outbox with all slots that they own,
    /// because they may lack anything. For the others, updates the slots that they have gained or
    /// lost.
    fn update_peers(&mut self, before: &Placement, now: Time) {
        let others = self.view.members.iter().filter_map(|member| member.incarnation);
        let present: BTreeSet<Incarnation> =
            others.filter(|incarnation| *incarnation != self.options.incarnation).collect();
        let gone: Vec<Incarnation> = self.peers.difference(&present).copied().collect();
        for incarnation in gone {
            self.outbox.remove(incarnation);
            self.repair.stop(incarnation);
            for request in self.pending_reads.forget(incarnation) {
                // If it returns and asks again, it learns that nothing was executed.
                self.forwarded_commits.answer(incarnation, request, &None);
            }
        }
        for peer in &present {
            let is_new = !self.peers.contains(peer);
            if is_new {
                self.outbox.add(*peer, std::iter::empty(), now);
                if let (true, Some(outbox)) =
                    (self.is_connected(*peer), self.outbox.peer_mut(*peer))
                {
                    outbox.set_reachable(true, now);
                }
            }
            for slot in self.placement.slots() {
                let kept = !is_new && self.placement.has_kept(before, slot, *peer);
                if !is_new && !kept && before.is_owner(slot, *peer) {
                    self.outbox.lost(*peer, slot);
                }
                if !kept && self.placement.is_owner(slot, *peer) && self.may_hold(slot) {
                    self.outbox.gained(*peer, slot);
                }
            }
        }
        self.last_received.retain(|incarnation, _| present.contains(incarnation));
        self.lanes.forget_all();
        self.peers = present;
        debug_assert!(
            self.outbox.iter().map(|(peer, _)| peer).eq(self.peers.iter().copied()),
            "exactly the other members have an outbox"
        );
        self.peer_pressures.retain(|incarnation, _| self.peers.contains(incarnation));
    }

    /// True if this node holds data of the slot, or may write to it.
    fn may_hold(&self, slot: Slot) -> bool {
        self.placement.is_owner(slot, self.options.incarnation) || !self.store.is_empty(slot)
    }

    /// Sends waiting writes to new owners, and drops the acknowledgements of owners that have given
    /// up the slot since.
    // Rules acks-from-owners (V3), drop-after-handoff (V9).
    fn replicate_to_new_owners(&mut self, before: &Placement) {
        let placement = &self.placement;
        self.pending_commits.retain_acks(|key, incarnation, ack_epoch| {
            placement.has_kept(before, key.slot(), incarnation)
                || placement
                    .owned_since(key.slot(), incarnation)
                    .is_some_and(|since| since <= ack_epoch)
        });
        for key in self.pending_commits.keys() {
            let slot = key.slot();
            let new: Vec<Incarnation> = self
                .placement
                .owners(slot)
                .filter(|owner| *owner != self.options.incarnation)
                .filter(|owner| !self.placement.has_kept(before, slot, *owner))
                .collect();
            for owner in new {
                self.outbox.mark(owner, key, &VersionVector::new(), &mut self.counters);
            }
        }
    }

    /// Starts comparisons with all peers that share a slot with this node, and stops the others.
    fn schedule_comparisons(&mut self, now: Time) {
        let peers: Vec<Incarnation> = self.peers.iter().copied().collect();
        for peer in peers {
            if !self.shares_with(peer) {
                self.repair.stop(peer);
            } else if self.is_reachable(peer) {
                self.repair.schedule_now(peer, now);
            }
        }
    }

    /// True if any slot of this shard is owned by this node and by `peer`.
    pub(crate) fn shares_with(&self, peer: Incarnation) -> bool {
        let local = self.options.incarnation;
        let both = |slot: Slot| {
            self.placement.is_owner(slot, local) && self.placement.is_owner(slot, peer)
        };
        self.placement.slots().any(both)
    }
}
