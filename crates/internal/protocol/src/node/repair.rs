//! The messages of a comparison: one node catches up, the other answers.

use session::{Incarnation, SessionKey, Slot, Time, VersionVector};

use super::Node;
use crate::limits::{LIST_KEYS_MAX, NEED_KEYS_MAX};
use crate::message::{Lane, Message, Supply};
use crate::numbers::Number;
use crate::repair::{RepairAction, RoundStep, answer_root, shared_root};
use crate::store::{ApplyOutcome, Digest};
use crate::users::ends_refresh_token;
use crate::violation::Violation;

impl Node {
    // --- the side that catches up ---

    pub(super) fn tick_repair(&mut self, now: Time) {
        for (peer, due) in self.repair.handle_tick(now, &mut self.lanes) {
            match due {
                RepairAction::Start(round) => {
                    self.counters.rounds += 1;
                    self.send_step(peer, round, RoundStep::Root, now);
                }
                RepairAction::Repeat(round, step) => self.send_step(peer, round, step, now),
                RepairAction::Failed(round) => {
                    self.counters.rounds_failed += 1;
                    if self.catches_up_by(round) && self.cluster.awaits_comparison_with(peer) {
                        self.cluster.stop_awaiting(peer);
                        let name = self.cluster.view.name_of(peer).cloned();
                        self.report_given_up(Vec::from_iter(name));
                    }
                }
            }
        }
        for peer in self.repair.peers() {
            self.advance_round(peer, now);
        }
    }

    pub(super) fn handle_same(&mut self, from: Incarnation, epoch: u64, round: u64, now: Time) {
        let adopted = self.cluster.view.epoch;
        if epoch > adopted {
            self.repair.note_peer_ahead(from);
        }
        self.note_comparison_begun(from, round);
        if let Some(round) = self.repair.round_mut(from, round) {
            round.note_same(epoch.min(adopted));
            round.note_differing(Vec::new(), now);
        }
        self.advance_round(from, now);
    }

    pub(super) fn handle_digests(
        &mut self,
        from: Incarnation,
        epoch: u64,
        round: u64,
        theirs: &[(Slot, Digest)],
        now: Time,
    ) {
        let ours = theirs.iter().all(|(slot, _)| self.store.holds(*slot));
        if !ours || !theirs.is_sorted_by(|(a, _), (b, _)| a < b) {
            return self.report_violation(from, Violation::LimitExceeded);
        }
        // Ignore slots that this node does not own, whatever the peer's view says.
        let local = self.cluster.local;
        let is_wanted = |(slot, digest): &&(Slot, Digest)| {
            self.store.digest(*slot) != *digest && self.cluster.placement.is_owner(*slot, local)
        };
        let mut differing: Vec<_> = theirs.iter().filter(is_wanted).copied().collect();
        self.repair.order_slots(from, &mut differing);
        let adopted = self.cluster.view.epoch;
        if epoch > adopted {
            self.repair.note_peer_ahead(from);
        }
        self.note_comparison_begun(from, round);
        if let Some(round) = self.repair.round_mut(from, round) {
            // Rule sealed-comparison (V6). The epoch of this node counts too, because it ignores
            // slots that it does not own yet.
            round.note_epoch(epoch.min(adopted));
            round.note_differing(differing, now);
        }
        self.advance_round(from, now);
    }

    fn note_comparison_begun(&mut self, peer: Incarnation, round: u64) {
        if self.repair.round_mut(peer, round).is_some() && self.catches_up_by(round) {
            self.cluster.note_first_answer(peer);
        }
    }

    /// True if this comparison finds the writes that this node has missed. An earlier one goes on,
    /// or a node that pauses again and again would never finish its join.
    // Rule catch-up-after-silence (N7).
    fn catches_up_by(&self, round: u64) -> bool {
        self.repair.is_current(round) && !self.cluster.is_in_silence()
    }

    pub(super) fn handle_list(
        &mut self,
        (from, epoch): (Incarnation, u64),
        round: u64,
        (slot, after): (Slot, Option<SessionKey>),
        entries: &[(SessionKey, u64)],
        more: bool,
        now: Time,
    ) {
        let outside = entries.iter().any(|(key, _)| key.slot() != slot || Some(*key) <= after)
            || !entries.is_sorted_by(|(a, _), (b, _)| a < b);
        if entries.len() > LIST_KEYS_MAX || outside {
            return self.report_violation(from, Violation::LimitExceeded);
        }
        let awaited = self.repair.round_mut(from, round).is_some_and(|r| r.awaits(slot, after));
        if !awaited {
            return;
        }
        let wanted = self.differing_keys(from, entries);
        let rest = entries.last().map(|(key, _)| *key).filter(|_| more);
        let adopted = self.cluster.view.epoch;
        if let Some(round) = self.repair.round_mut(from, round) {
            round.note_epoch(epoch.min(adopted));
            round.note_list(slot, after, wanted, rest, now);
        }
        self.advance_round(from, now);
    }

    /// Keys whose content differs from the peer's list. If a session is alive there and has ended
    /// here, an owner gets the tombstone instead (rule T5). A node that is no owner in the newest
    /// layout will drop its copy. That copy is requested only if it may be the last to name a refresh
    /// token which must end too (rule D10).
    // Rule pull-repair (R1): at once, however recent the last write on either side is.
    fn differing_keys(
        &mut self,
        from: Incarnation,
        entries: &[(SessionKey, u64)],
    ) -> Vec<(SessionKey, u64)> {
        let mut wanted = Vec::new();
        for &(key, theirs) in entries {
            let mine = self.store.short_hash(key);
            if mine == Some(theirs) {
                continue;
            }
            if let Some(tombstone) = self.store.tombstone(key)
                && !Digest::is_ended(theirs)
            {
                if self.cluster.placement.is_owner(key.slot(), from) {
                    self.counters.tombstones_sent_back += 1;
                    self.outbox.mark(from, key, &VersionVector::new(), &mut self.counters);
                }
                let stays = self.cluster.placement.is_newest_owner(key.slot(), from);
                if stays || !ends_refresh_token(tombstone.reason) {
                    continue;
                }
            }
            wanted.push((key, theirs));
        }
        wanted
    }

    pub(super) fn handle_supplied(
        &mut self,
        from: Incarnation,
        request: u64,
        supply: Supply,
        now: Time,
    ) {
        if let Number::Barrier(sent) = Number::of_request(request) {
            return self.lanes.handle_answer(from, Lane::Bulk, sent);
        }
        let Supply { deltas, absent, deferred } = &supply;
        if deltas.len() + absent.len() + deferred.len() > NEED_KEYS_MAX {
            return self.report_violation(from, Violation::LimitExceeded);
        }
        // The comparison may have ended with a suspicion. On a slow link, the sessions that were
        // in transit then take minutes to send again.
        if !self.repair.has_sent(request) {
            return;
        }
        if !supply.deltas.iter().all(|delta| self.accepts_delta(from, delta, now)) {
            return;
        }
        let mut again = supply.deferred;
        again.retain(|key| self.store.holds(key.slot()));
        for delta in supply.deltas {
            let key = delta.key;
            // This node is no longer an owner, or did not request the session.
            if !self.cluster.owns(key) {
                continue;
            }
            match self.apply_delta(delta, now) {
                ApplyOutcome::Merged(_) => self.counters.repaired += 1,
                ApplyOutcome::MissingBase(_) | ApplyOutcome::FromFuture => again.push(key),
                ApplyOutcome::Ended(_) | ApplyOutcome::Expired => {}
            }
        }
        if let Some(round) = self.repair.round_needing(from, request) {
            round.note_supply(request, again, now);
        }
        self.advance_round(from, now);
        self.tick_pending_reads(now);
    }

    /// Continues the comparison with `peer` until it must wait for an answer.
    fn advance_round(&mut self, peer: Incarnation, now: Time) {
        while let Some((round, step)) = self.repair.next_step(peer, &self.store, now) {
            self.send_step(peer, round, step, now);
        }
    }

    fn send_step(&mut self, peer: Incarnation, round: u64, step: RoundStep, now: Time) {
        let message = match step {
            RoundStep::Root => {
                // Rule touches-travel-together (E5): a waiting touch would make the digests differ.
                self.send_touches(now);
                if let Some(round) = self.repair.round_mut(peer, round) {
                    round.note_local_epoch(self.cluster.view.epoch);
                }
                Message::Root { round, root: shared_root(&self.cluster, &self.store, peer) }
            }
            RoundStep::Compare(slot, after) => Message::Compare { round, slot, after },
            RoundStep::Need(request, keys) => {
                let wants = keys.into_iter().map(|key| (key, self.store.version(key)));
                Message::Need { request, wants: wants.collect() }
            }
            RoundStep::Complete(epoch) => {
                if self.catches_up_by(round) {
                    self.cluster.stop_awaiting(peer);
                }
                self.compared_with(peer, epoch, now);
                Message::Compared { round }
            }
        };
        self.send(peer, Lane::Bulk, message);
    }

    // --- the side that answers ---

    // Rules pull-repair (R1), outbox-overflow (L1). A peer with an earlier epoch ignores slots that
    // it does not know it owns. They must not count as compared, so they stay in the outbox.
    pub(super) fn handle_root(
        &mut self,
        from: Incarnation,
        epoch: u64,
        round: u64,
        root: Digest,
        now: Time,
    ) {
        // Rule catch-up-after-silence (N7): the peer would trust its copies again, although no write
        // waits for it yet.
        if self.cluster.has_clients_without_tokens() && !self.cluster.is_reachable(from) {
            return;
        }
        if let Some(outbox) = self.outbox.peer_mut(from) {
            match epoch >= self.cluster.view.epoch {
                true => outbox.begin_comparison(round, now),
                false => outbox.skip_comparison(round),
            }
        }
        self.send_touches(now);
        self.send(from, Lane::Bulk, answer_root(&self.cluster, &self.store, from, round, root));
    }

    pub(super) fn handle_compare(
        &mut self,
        from: Incarnation,
        round: u64,
        slot: Slot,
        after: Option<SessionKey>,
    ) {
        let (entries, more) = self.store.list(slot, after, LIST_KEYS_MAX);
        self.send(from, Lane::Bulk, Message::List { round, slot, after, entries, more });
    }

    pub(super) fn handle_need(
        &mut self,
        from: Incarnation,
        request: u64,
        wants: Vec<(SessionKey, VersionVector)>,
        now: Time,
    ) {
        if wants.len() > NEED_KEYS_MAX {
            return self.report_violation(from, Violation::LimitExceeded);
        }
        let supply = self.supplier.supply(wants, &self.store, &mut self.counters, now);
        self.send(from, Lane::Bulk, Message::Supplied { request, supply });
    }

    pub(super) fn handle_compared(&mut self, from: Incarnation, round: u64, now: Time) {
        if let Some(outbox) = self.outbox.peer_mut(from) {
            self.counters.slots_recovered += outbox.end_comparison(round) as u64;
        }
        if self.cluster.is_returning() {
            self.refresh_sync(now);
        }
    }
}
