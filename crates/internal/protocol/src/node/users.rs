//! Lists, signs out and limits the sessions of one user.

use session::{
    Delta, DeltaBody, EndReason, HybridTime, Population, SessionKey, Time, Timestamp, Tombstone,
    VersionVector,
};

use super::Node;
use crate::commit::{Displaced, Quorum, Requester, Target};
use crate::event::CommitOutcome;
use crate::message::{Commit, Lifecycle};
use crate::profile::AppliedLimit;
use crate::read::{PendingRead, Purpose};
use crate::store::ApplyOutcome;
use crate::unavailable::UnavailableReason;
use crate::users::{
    count_sessions, ends_linked_to, ends_of_user, list_sessions, sign_out_tombstone,
};

impl Node {
    /// Replaces the limit for the sessions of one user.
    pub fn handle_user_limit(&mut self, applied: AppliedLimit, now: Time) {
        self.options.user_limit = applied.limit;
        self.user_limits.replace(applied, &self.store, now);
    }

    /// Lists the sessions of a user, after asking other owners if this node may have missed some. A
    /// sign-in at the user's limit waits in the same way.
    // Rules confirm-with-next-owner (N4), catch-up-after-silence (N7).
    pub(super) fn start_list(
        &mut self,
        requester: Requester,
        commit: Commit,
        deadline: Time,
        now: Time,
    ) {
        if !self.cluster.may_have_lost_ownership(commit.key.slot())
            && !self.may_have_missed_writes(now)
        {
            return self.answer_list(requester, commit.key, now);
        }
        // Nothing is ever stored under this key: the answer only tells who is synced.
        let key = commit.key.any_user();
        let deadline = self.read_deadline(requester, deadline, now);
        let purpose = Purpose::Commit(requester, Box::new(commit));
        self.start_read(
            PendingRead::new(key, purpose, VersionVector::new(), None, now, deadline),
            now,
        );
    }

    /// Continues with a list after other owners have answered. Unless the next owner is synced, the
    /// older layouts are still in force. An owner that knows more than this node makes the list.
    pub(super) fn resume_list(
        &mut self,
        requester: Requester,
        commit: Commit,
        read: &PendingRead,
        now: Time,
    ) {
        let slot = commit.key.slot();
        let placement = &self.cluster.placement;
        let is_superseded = !placement.is_newest_owner(slot, self.cluster.local)
            && placement.newest_owners(slot).any(|owner| read.is_confirmed_by(owner));
        let is_behind = self.may_have_missed_writes(now) && read.has_current_answer();
        let knows_all = !is_superseded && !is_behind;
        let is_list = commit.lifecycle == Lifecycle::List;
        match requester {
            _ if !is_list && self.cluster.can_coordinate(commit.key) => {
                self.execute_locally(requester, &commit, now);
            }
            _ if is_list && knows_all && self.cluster.is_authoritative_for(commit.key) => {
                self.answer_list(requester, commit.key, now);
            }
            Requester::Local(ticket) => self.forward(ticket, commit, read.deadline, now),
            Requester::Peer(..) => self.refuse(requester, UnavailableReason::NoCoordinator),
        }
    }

    fn answer_list(&mut self, requester: Requester, user: SessionKey, now: Time) {
        let time = self.cluster.clock_state.to_cluster(now);
        let outcome = match Population::under(user) {
            Some(_) => CommitOutcome::Count(count_sessions(&self.store, user, time)),
            None => CommitOutcome::Sessions(list_sessions(&self.store, user, time)),
        };
        self.answer(requester, outcome);
    }

    /// Ends all sessions of the user that began before `time`, including those still on
    /// their way to this node.
    // Rule sign-out-everywhere (D8).
    pub(super) fn end_all_sessions(
        &mut self,
        requester: Requester,
        commit: &Commit,
        time: Time,
        now: Time,
    ) {
        // Sessions that this node knows may come from a clock that is ahead.
        let latest = self.clock.next_timestamp(now).hlc.time();
        let tombstone = Tombstone::of_user(time.min(latest.plus(1)));
        let delta = Delta { key: commit.key, body: DeltaBody::End(tombstone) };
        let target = Target::End(tombstone.reason);
        self.write(requester, commit, delta, &VersionVector::new(), target, now);
    }

    /// Ends the sessions of a user whose tombstone has arrived. Every owner does this locally.
    // Rule sign-out-everywhere (D8).
    pub(super) fn end_sessions_of(&mut self, user: SessionKey, is_own: bool, now: Time) {
        let Some(all) = self.store.tombstone(user) else { return };
        let at =
            Timestamp { hlc: HybridTime::at(all.signed_out_at()), incarnation: self.cluster.local };
        // The next session of the user begins later.
        self.clock.observe(&at.into());
        for (end, is_over) in ends_of_user(&self.store, user, all) {
            let key = end.key;
            // Rule one-owner-reports (D11): each owner ends the session locally.
            self.apply_one(end, true, now);
            // Other owners may lack the session that makes this one end.
            if (is_own || self.cluster.is_handing_over(key)) && !is_over {
                self.mark_owners(key, &VersionVector::new());
            }
        }
    }

    /// Stores the end of an arriving session that its user has already ended.
    // Rule sign-out-everywhere (D8).
    pub(super) fn end_if_signed_out(&mut self, delta: &Delta, now: Time) -> Option<ApplyOutcome> {
        let DeltaBody::Fragment(change) = &delta.body else { return None };
        let header = change.header.as_ref()?;
        if self.store.get(delta.key).is_some() {
            return None;
        }
        let tombstone = sign_out_tombstone(&self.store, delta.key, header, &change.attributes)?;
        let end = Delta { key: delta.key, body: DeltaBody::End(tombstone) };
        let linked_ends = ends_linked_to(
            &self.store,
            delta.key,
            tombstone,
            Some((header, &change.attributes)),
            self.cluster.clock_state.to_cluster(now),
        );
        // No other node may have noticed that it ends, so the event counts as caused by this node.
        self.apply_with_linked_ends(end, &linked_ends, true, now);
        Some(ApplyOutcome::Ended(tombstone))
    }

    /// Lets sign-ins proceed once every owner that answers knows of the end of the session that
    /// they have displaced. Until then, such an owner would serve one device too many.
    // Rule session-limit (D9).
    pub(super) fn release_sign_ins(&mut self, now: Time) {
        if !self.pending_commits.holds_any() {
            return;
        }
        let may_acknowledge = |owner, displaced| {
            let last_received = self.cluster.last_received(owner).unwrap_or_default();
            let peer = self.outbox.peer(owner).filter(|peer| peer.can_acknowledge(displaced));
            peer.is_some_and(|peer| !peer.is_stalled(last_received, now))
        };
        let is_awaited = |Displaced { key, ack_epoch }| {
            let mut owners = self.cluster.placement.owners(key.slot());
            // Rule ack-after-adopting (V2): a later view may have owners that lack the end.
            let is_behind = ack_epoch > self.cluster.view.epoch;
            self.cluster.is_member()
                && (is_behind || owners.any(|owner| may_acknowledge(owner, key)))
        };
        let quorum = Quorum::of(&self.cluster);
        let done = self.pending_commits.release(quorum, is_awaited);
        self.answer_all(done);
    }

    /// Ends the oldest sessions of users who have too many.
    pub(super) fn tick_user_limits(&mut self, now: Time) {
        if self.may_have_missed_writes(now) {
            return;
        }
        for user in self.user_limits.due(now) {
            for key in self.user_limits.surplus(&self.store, &self.cluster, user, now) {
                self.end_session(key, EndReason::MaxSessions, now);
            }
        }
    }
}
