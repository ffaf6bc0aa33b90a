//! Lets the backups acknowledge a forwarded commit straight to the node that forwarded it. The usual
//! answer follows half a round trip later, so these messages are never repeated.

use session::{EndReason, Incarnation, SessionKey, Time};

use super::Node;
use crate::ack::AckReport;
use crate::commit::{Quorum, Requester};
use crate::event::{CommitOutcome, CommitReceipt};
use crate::limits::DIRECT_ACK_ROUND_TRIP_MS_MIN;
use crate::message::{Commit, Lane, Lifecycle, Message};
use crate::store::StateRef;

impl Node {
    /// Asks the other owners to confirm a commit that this node has just executed.
    // Rule direct-acks (F3).
    pub(super) fn ask_to_confirm(&mut self, requester: Requester, commit: &Commit, now: Time) {
        let Requester::Peer(requester, request) = requester else { return };
        let key = commit.key;
        if !self.is_distant(requester)
            || !self.needs_only_acks(commit)
            || self.groups.contains_key(&Requester::Peer(requester, request))
        {
            return;
        }
        let mut backups = self.owners(key);
        backups.retain(|owner| *owner != self.cluster.local);
        // An owner would have to confirm to itself.
        if backups.contains(&requester) {
            return;
        }
        let asked = Quorum::of(&self.cluster).progress(key, commit.level, &[]).report.asked;
        let report = AckReport { asked, got: asked };
        let receipt = CommitReceipt { version: self.store.version(key), report };
        // The batches with the commit must arrive first.
        while let Some(batch) = self.poll_batch(now) {
            self.transmits.push_back(batch);
        }
        for backup in backups {
            let receipt = receipt.clone();
            let message = Message::Confirm { requester, request, key, receipt };
            self.send(backup, Lane::Live, message);
        }
    }

    fn is_distant(&self, peer: Incarnation) -> bool {
        self.outbox.peer(peer).is_some_and(|it| it.round_trip_ms >= DIRECT_ACK_ROUND_TRIP_MS_MIN)
    }

    /// True if the outcome of the commit depends on nothing but a number of its owners: not on a
    /// disk, a second layout, or the end of another session. The end of a replaced session fails if
    /// a logout reaches this node during the wait (rule D2).
    fn needs_only_acks(&mut self, commit: &Commit) -> bool {
        self.store.log_journal().is_none()
            && self.cluster.view.next_layout().is_none()
            && !self.pending_commits.is_held(commit.key)
            && !commit.key.is_user()
            && commit.lifecycle != Lifecycle::End(EndReason::Rotated)
    }

    /// True if this node has the commit, and the coordinator, whose view has this epoch, would count
    /// its acknowledgement.
    // Rules direct-acks (F3), ack-after-adopting (V2).
    pub(super) fn can_confirm(
        &mut self,
        epoch: u64,
        key: SessionKey,
        receipt: &CommitReceipt,
    ) -> bool {
        let is_end = receipt.version.is_empty();
        let has_commit = match self.store.get(key) {
            Some(StateRef::Alive(session)) => {
                !is_end && session.version.covers_all(&receipt.version)
            }
            Some(StateRef::Ended(_)) => is_end,
            None => false,
        };
        has_commit
            && epoch == self.cluster.view.epoch
            && self.cluster.owns(key)
            && self.store.log_journal().is_none()
    }

    pub(super) fn confirm(
        &mut self,
        coordinator: Incarnation,
        requester: Incarnation,
        request: u64,
        receipt: CommitReceipt,
    ) {
        if self.cluster.is_peer(requester) {
            self.send(requester, Lane::Live, Message::Confirmed { coordinator, request, receipt });
        }
    }

    pub(super) fn handle_confirmed(
        &mut self,
        from: Incarnation,
        coordinator: Incarnation,
        request: u64,
        receipt: CommitReceipt,
    ) {
        let Some(outgoing) = self.forwarded_commits.get_mut(request) else { return };
        let is_owner = self.cluster.placement.is_owner(outgoing.commit.key.slot(), from);
        if outgoing.target != Some(coordinator) || from == coordinator || !is_owner {
            return;
        }
        outgoing.confirmed_by.insert(from);
        if outgoing.confirmed_by.len() >= usize::from(receipt.report.got) {
            self.finish_forward(request, CommitOutcome::Done(receipt));
        }
    }
}
