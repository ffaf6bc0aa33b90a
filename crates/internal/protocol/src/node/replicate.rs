//! Sends deltas to the other owners, and handles their acknowledgements.

use session::{DeltaBody, EndReason, Incarnation, SessionKey, Time, VersionVector};

use super::Node;
use crate::commit::Quorum;
use crate::limits::BATCH_DELTAS_MAX;
use crate::message::{Batch, DeltaRefusal, Lane, Message, Transmit};
use crate::numbers::Number;
use crate::store::ApplyOutcome;
use crate::violation::Violation;

impl Node {
    /// Marks the session as dirty for every other owner. `before` is its version before the write.
    // Rules writer-replicates (B2), write-to-each-layout (V5): only the coordinator marks. A node
    // that merges a delta does not pass it on.
    pub(super) fn mark_owners(&mut self, key: SessionKey, before: &VersionVector) {
        let owners = self
            .cluster
            .placement
            .owners(key.slot())
            .filter(|incarnation| *incarnation != self.cluster.local);
        for owner in owners {
            self.outbox.mark(owner, key, before, &mut self.counters);
        }
    }

    pub(super) fn poll_batch(&mut self, now: Time) -> Option<Transmit> {
        let (to, batch) = self.outbox.next_batch(&self.store, now, &mut self.counters)?;
        let envelope = self.address(to, Message::Deltas(batch));
        Some(Transmit { to, lane: Lane::Live, envelope })
    }

    pub(super) fn handle_deltas(&mut self, from: Incarnation, batch: Batch, now: Time) {
        if batch.deltas.len() > BATCH_DELTAS_MAX {
            return self.report_violation(from, Violation::LimitExceeded);
        }
        if !batch.deltas.iter().all(|delta| self.accepts_delta(from, delta, now)) {
            return;
        }
        let mut refused = Vec::new();
        for delta in batch.deltas {
            let key = delta.key;
            if !self.cluster.placement.is_owner(key.slot(), self.cluster.local) {
                self.counters.not_owned += 1;
                refused.push((key, DeltaRefusal::NotOwner));
                continue;
            }
            self.note_late_end(&delta, now);
            let is_rotation =
                matches!(&delta.body, DeltaBody::End(end) if end.reason == EndReason::Rotated);
            let mut outcome = self.apply_delta(delta, now);
            // Each owner ends the sessions of a signed-out user without telling the others. So only
            // this answer stops a renewal that has overtaken the sign-out.
            // Rule sign-out-everywhere (D8).
            if is_rotation
                && let Some(held) = self.store.tombstone(key)
                && held.reason == EndReason::Forced
            {
                outcome = ApplyOutcome::Ended(held);
            }
            let refusal = match outcome {
                ApplyOutcome::Merged(_) => continue,
                ApplyOutcome::MissingBase(version) => DeltaRefusal::MissingBase(version),
                ApplyOutcome::Ended(tombstone) => {
                    self.counters.tombstones_sent_back += 1;
                    DeltaRefusal::Ended(tombstone)
                }
                ApplyOutcome::FromFuture => DeltaRefusal::FromFuture,
                ApplyOutcome::Expired => DeltaRefusal::Expired,
            };
            refused.push((key, refusal));
        }
        self.send(from, Lane::Live, Message::Ack { batch: batch.number, refused });
    }

    pub(super) fn handle_ack(
        &mut self,
        from: Incarnation,
        epoch: u64,
        batch: u64,
        refused: Vec<(SessionKey, DeltaRefusal)>,
        now: Time,
    ) {
        if refused.len() > BATCH_DELTAS_MAX {
            return self.report_violation(from, Violation::LimitExceeded);
        }
        let mut tombstones = refused.iter().filter_map(|(key, refusal)| refusal.end_delta(*key));
        if !tombstones.all(|delta| self.accepts_delta(from, &delta, now)) {
            return;
        }
        if let Number::Touches(_) = Number::of_batch(batch) {
            return self.handle_touch_ack(from, batch, &refused, now);
        }
        let mut keys: Vec<SessionKey> = refused.iter().map(|(key, _)| *key).collect();
        let carried = || self.outbox.carried(from, batch);
        let was_sent = carried().next().is_some();
        let outdated: Vec<SessionKey> =
            carried().filter(|key| self.cluster.is_outdated(from, epoch, *key)).collect();
        keys.extend(&outdated);
        for (key, version) in self.outbox.acknowledge(from, batch, &keys) {
            self.count_ack((from, epoch), key, version.as_ref());
            // Rule ack-after-adopting (V2): an answer from a later epoch ends no wait.
            if epoch <= self.cluster.view.epoch {
                self.answer_hopeless(key, now);
            }
            self.answer_locks_of(key, now);
        }
        for (key, refusal) in refused {
            let has_ended = refusal.end_delta(key).is_some();
            self.handle_refusal(from, key, refusal, now);
            self.answer_locks_of(key, now);
            if has_ended && was_sent && !outdated.contains(&key) {
                // The peer knows of the end, even if this node's own tombstone is still on its way.
                self.count_ack((from, epoch), key, None);
            }
        }
        for key in outdated {
            self.outbox.peer_mut(from).into_iter().for_each(|peer| peer.postpone(key, now));
        }
        self.release_sign_ins(now);
    }

    /// The process has `version` of the session, or its tombstone. In a later epoch than this
    /// node's, there may be owners that lack it. Such an acknowledgement counts once this node has
    /// adopted the epoch and sent them the write.
    // Rule ack-after-adopting (V2).
    pub(super) fn count_ack(
        &mut self,
        (from, epoch): (Incarnation, u64),
        key: SessionKey,
        version: Option<&VersionVector>,
    ) {
        self.counters.fenced += u64::from(epoch > self.cluster.view.epoch);
        let quorum = Quorum::of(&self.cluster);
        let done = self.pending_commits.acknowledge((from, epoch), key, version, quorum);
        self.answer_all(done);
    }

    /// If a peer has refused a delta because its session has ended, the session ends here too.
    pub(super) fn apply_refused_end(&mut self, key: SessionKey, refusal: &DeltaRefusal, now: Time) {
        // Do not bring back data of a slot that this node has dropped.
        if let Some(delta) = refusal.end_delta(key)
            && (self.cluster.owns(key) || self.store.get(key).is_some())
        {
            self.apply_delta(delta, now);
        }
    }

    fn handle_refusal(
        &mut self,
        from: Incarnation,
        key: SessionKey,
        refusal: DeltaRefusal,
        now: Time,
    ) {
        self.apply_refused_end(key, &refusal, now);
        let Some(outbox) = self.outbox.peer_mut(from) else {
            return;
        };
        match refusal {
            DeltaRefusal::MissingBase(version) => outbox.rebase(key, version),
            DeltaRefusal::FromFuture => outbox.postpone(key, now),
            // Either the peer does not know yet that it is an owner, or this node does not know yet
            // that the peer no longer is. One of them will adopt the other's view.
            DeltaRefusal::NotOwner => outbox.postpone(key, now),
            DeltaRefusal::Expired | DeltaRefusal::Ended(_) => outbox.clear(key),
        }
    }

    pub(super) fn tick_outbox(&mut self, now: Time) {
        for peer in self.outbox.handle_tick(now, &mut self.lanes, &mut self.counters) {
            self.send(peer, Lane::Bulk, Message::Pull);
        }
    }
}
