//! Joins, views and removals: what each means for the parts of a shard.

use session::{HybridClock, Incarnation, Time, VersionVector};

use super::Node;
use crate::cluster::{Cluster, ViewChange};
use crate::commit::{PendingCommits, Quorum, Requester, UnprovenEnds};
use crate::counters::Counters;
use crate::event::Event;
use crate::lanes::Lanes;
use crate::membership::{Placement, View};
use crate::memory::Memory;
use crate::outbox::Outbox;
use crate::repair::{Repair, Supplier};
use crate::retry_budget::RetryBudget;
use crate::unavailable::UnavailableReason;

impl Node {
    /// This process is a member of `view`, as `incarnation`: for the first time, after a removal,
    /// or in another cluster. The shard sends its data to the owners, and goes on with the requests
    /// that have waited. It knows no reachable process yet. `jitter_seed` replaces that of the
    /// [`Options`](crate::Options).
    // Rules return-with-data (V11), requests-outlast-removal (V15).
    pub fn handle_join(
        &mut self,
        incarnation: Incarnation,
        jitter_seed: u64,
        view: View,
        now: Time,
    ) {
        self.handle_removal(now);
        self.options.incarnation = incarnation;
        self.options.jitter_seed = jitter_seed;
        let earlier = self.begin_membership(&view, now);
        self.clock = HybridClock::resume(incarnation, &self.clock);
        self.store.forget_editions();
        self.unsynced.forget_incarnation();
        self.outside_holders.handle_join(&earlier, &view);
        self.pending_reads.resume(now);
        let mut answers = self.forwarded_commits.resume(&self.options.name, &earlier, &view, now);
        answers.extend(self.take_overdue_requests(now));
        self.forwarded_commits.follow(&earlier, &view, now);
        self.handle_view(view, now);
        self.events.extend(answers);
    }

    /// The view changed, or a member has a new process. Views that are not later than the current
    /// one are ignored (rule V1). One without this process is a [removal](Self::handle_removal).
    // Rules view-epochs (V1), write-to-each-layout (V5), drop-after-handoff (V9).
    pub fn handle_view(&mut self, view: View, now: Time) {
        if !self.is_member() || !view.supersedes(&self.cluster.view) {
            return;
        }
        if !view.is_fixed() && !view.contains(self.cluster.local) {
            return self.handle_removal(now);
        }
        self.cluster.note_time(now);
        let ViewChange { earlier, before, gone } = self.cluster.adopt(view, now);
        self.counters.views += 1;
        self.reporter.handle_members_changed();
        self.report_losses(earlier.epoch);
        let may_lack_data = !gone.is_empty()
            || earlier.is_fixed()
            || earlier.generation != self.cluster.view.generation
            || self.has_gained_slots(&before);
        for process in gone {
            self.forget_peer(process);
            self.ends.note_departure(self.cluster.clock_state.to_cluster(now));
        }
        self.lanes.forget_all();
        self.update_outbox(&before, now);
        self.replicate_to_new_owners(&before);
        self.forwarded_commits.follow(&earlier, &self.cluster.view, now);
        self.outside_holders.handle_view(&self.cluster.view, now);
        self.restart_pending_reads();
        self.refresh_sync(now);
        self.schedule_comparisons(may_lack_data, now);
        self.tick_pending_commits(now);
    }

    /// This process may not serve sessions, and the members ignore it, until it has joined again.
    /// Commits that it has executed report the acknowledgements that they have. Its other requests
    /// wait for the next join; those of peers go to another owner.
    // Rules return-with-data (V11), requests-outlast-removal (V15).
    pub fn handle_removal(&mut self, now: Time) {
        if !self.is_member() {
            return;
        }
        self.cluster.handle_removal();
        self.forget_locks();
        self.unsynced.forget_incarnation();
        self.release_sign_ins(now);
        // Rule confirm-with-witness (C3): the others go on without this node, and perhaps without
        // the owners that have acknowledged.
        let needs_peers = self.cluster.needs_peers();
        let quorum = Quorum {
            needs_witness: needs_peers,
            witnesses: self.cluster.peer_need(),
            needs_all: needs_peers,
            ..Quorum::of(&self.cluster)
        };
        let written = self.pending_commits.expire(now, quorum, |_, _| true);
        self.answer_all(written);
        for peer in Vec::from_iter(self.cluster.peers()) {
            for request in self.pending_reads.forget(peer) {
                self.refuse(Requester::Peer(peer, request), UnavailableReason::Joining);
            }
        }
        debug_assert_eq!(self.pending_commits.len(), 0, "no executed commit outlasts a removal");
        self.events.push_back(Event::Removed);
    }

    /// This process will not join again. If it is not a member, its waiting requests fail.
    pub fn abandon_requests(&mut self) {
        if !self.is_member() {
            self.expire_requests(Time(u64::MAX));
        }
    }

    /// The absent processes that this node no longer waits for. The leader proposes
    /// [`ExpireAbsent`](crate::MembershipCommand::ExpireAbsent) for each, so that nodes that start
    /// later do not wait again.
    // Rule absent-entries-expire (V17).
    pub fn expired_absent(&self, now: Time) -> impl Iterator<Item = Incarnation> + '_ {
        self.outside_holders.expired_absent(&self.cluster, now)
    }

    /// The tick of a process that is not a member: its overdue requests fail.
    // Rule requests-outlast-removal (V15).
    pub(super) fn expire_requests(&mut self, now: Time) {
        let answers = self.take_overdue_requests(now);
        self.events.extend(answers);
        self.store.log_journal().into_iter().for_each(|journal| journal.handle_tick(now));
    }

    fn take_overdue_requests(&mut self, now: Time) -> Vec<Event> {
        let mut answers = self.forwarded_commits.give_up(|outgoing| outgoing.deadline <= now);
        answers.extend(self.pending_reads.give_up(now));
        answers
    }

    /// Replaces the parts that belong to one membership. Returns the last view of the previous one.
    fn begin_membership(&mut self, view: &View, now: Time) -> View {
        let options = &self.options;
        self.lanes = Lanes::new(options.has_reliable_lanes);
        self.outbox = Outbox::new(options.outbox_sessions_max);
        self.pending_commits = PendingCommits::default();
        self.repair = Repair::new(options.repair_interval_ms, options.jitter_seed);
        self.supplier = Supplier::new(options.repair_bytes_per_second, now);
        self.retry_budget = RetryBudget::new(now);
        self.memory = Memory::new(options.bytes_max);
        self.unproven_ends = UnprovenEnds::default();
        self.counters = Counters::default();
        let mut cluster = Cluster::new(options, view, !self.store.is_vacant(), now);
        cluster.doubts = std::mem::take(&mut self.cluster.doubts).rejoin(now);
        std::mem::replace(&mut self.cluster, cluster).view
    }

    fn report_losses(&mut self, since: u64) {
        let lost = self.cluster.losses_since(since);
        if !lost.is_empty() {
            self.counters.losses_accepted += lost.len() as u64;
            self.events.push_back(Event::LossAccepted(lost));
        }
    }

    fn forget_peer(&mut self, process: Incarnation) {
        self.outbox.remove(process);
        self.repair.stop(process);
        self.memory.forget(process);
        for request in self.pending_reads.forget(process) {
            // If it returns and asks again, it learns that nothing was executed.
            self.forwarded_commits.answer(process, request, &None);
        }
    }

    /// New peers get an outbox with all slots that they own, because they may lack anything. For
    /// the others, updates the slots that they have gained or lost.
    fn update_outbox(&mut self, before: &Placement, now: Time) {
        let placement = &self.cluster.placement;
        let may_hold =
            |slot| placement.is_owner(slot, self.cluster.local) || !self.store.is_empty(slot);
        for peer in self.cluster.peers() {
            let is_new = self.outbox.peer(peer).is_none();
            if is_new {
                self.outbox.add(peer, std::iter::empty(), now);
                if self.cluster.is_reachable(peer)
                    && let Some(outbox) = self.outbox.peer_mut(peer)
                {
                    outbox.set_reachable(true, now);
                }
            }
            for slot in placement.slots() {
                let kept = !is_new && placement.has_kept(before, slot, peer);
                if !is_new && !kept && before.is_owner(slot, peer) {
                    self.outbox.lost(peer, slot);
                }
                if !kept && placement.is_owner(slot, peer) && may_hold(slot) {
                    self.outbox.gained(peer, slot);
                }
            }
        }
        debug_assert!(
            self.outbox.iter().map(|(peer, _)| peer).eq(self.cluster.peers()),
            "exactly the other members have an outbox"
        );
    }

    /// Sends waiting writes to new owners, and drops the acknowledgements of owners that have given
    /// up the slot since.
    // Rules acks-from-owners (V3), drop-after-handoff (V9).
    fn replicate_to_new_owners(&mut self, before: &Placement) {
        let placement = &self.cluster.placement;
        self.pending_commits.retain_acks(|key, incarnation, ack_epoch| {
            placement.has_kept(before, key.slot(), incarnation)
                || placement
                    .owned_since(key.slot(), incarnation)
                    .is_some_and(|since| since <= ack_epoch)
        });
        for key in self.pending_commits.keys() {
            let slot = key.slot();
            let new: Vec<Incarnation> = self
                .cluster
                .placement
                .owners(slot)
                .filter(|owner| *owner != self.cluster.local)
                .filter(|owner| !self.cluster.placement.has_kept(before, slot, *owner))
                .collect();
            for owner in new {
                self.outbox.mark(owner, key, &VersionVector::new(), &mut self.counters);
            }
        }
    }

    /// True if this node owns a slot that it has not owned ever since `before`.
    fn has_gained_slots(&self, before: &Placement) -> bool {
        let Cluster { local, ref placement, .. } = self.cluster;
        let mut owned = placement.slots().filter(|slot| placement.is_owner(*slot, local));
        owned.any(|slot| !placement.has_kept(before, slot, local))
    }

    /// Compares with the peers that share a slot with this node from now on, and with no others. If
    /// the view gives no reason to expect a difference, it does not hurry with the peers that it has
    /// compared with. The next tick adds those that a transition needs (rule V7).
    // Rule pull-repair (R1).
    fn schedule_comparisons(&mut self, may_lack_data: bool, now: Time) {
        for peer in self.cluster.peers() {
            if !self.cluster.shares_with(peer) {
                self.repair.stop(peer);
            } else if self.cluster.is_reachable(peer)
                && (may_lack_data || !self.repair.is_settled_with(peer))
            {
                self.repair.schedule_now(peer, now);
            }
        }
    }
}
