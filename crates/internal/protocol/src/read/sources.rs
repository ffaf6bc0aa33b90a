//! Which nodes a read asks, and how long it waits for each.

use session::{HybridTime, Incarnation, Time, VersionVector};

use super::{PendingRead, ReadContext, ReadResult};
use crate::cluster::ReasonToAsk;
use crate::limits::{RECONNECT_GRACE_MS, SUSPECT_MS};
use crate::store::StateRef;
use crate::unavailable::UnavailableReason;

impl ReadContext<'_> {
    /// Rule read-covers-token (K2): first the primary and missing writers, then all owners.
    pub(crate) fn fetch_targets(
        &self,
        read: &PendingRead,
        asks_all_owners: bool,
        now: Time,
    ) -> Vec<Incarnation> {
        let idle =
            matches!(self.copy_for(read), Some(StateRef::Alive(session)) if session.is_idle(now));
        let missing = self.missing_writes(read);
        let needs_confirmation = self.cluster.may_have_lost_ownership(read.key.slot());
        let others =
            |peer: &Incarnation| *peer != self.cluster.local && self.cluster.is_reachable(*peer);
        let is_first_round = !asks_all_owners && !needs_confirmation && read.request_copy.is_none();
        if is_first_round
            && !self.cluster.owns(read.key)
            && let Some(owner) =
                self.cluster.likeliest_owner(read.key, &read.required, self.has_user_limit)
        {
            return vec![owner];
        }
        let mut primary = true;
        let mut fetch_targets = Vec::new();
        for owner in self.cluster.possible_holders(read.key.slot()).filter(others) {
            let can_confirm = needs_confirmation
                && self.cluster.placement.is_newest_owner(read.key.slot(), owner);
            if asks_all_owners || idle || primary || can_confirm || missing.get(owner).is_some() {
                fetch_targets.push(owner);
            }
            primary = false;
        }
        // A writer that was an owner may not have sent all its writes yet.
        let writers = missing.iter().map(|(incarnation, _)| incarnation.process()).filter(others);
        let earlier_owners = writers
            .filter(|incarnation| !fetch_targets.contains(incarnation))
            .collect::<Vec<Incarnation>>();
        fetch_targets.extend(earlier_owners);
        fetch_targets
    }

    /// Tells whether a read must wait for the writers of missing changes. A writer that has not
    /// answered may have writes that it has not sent yet, or may be an owner in a later view. The
    /// read waits for it, unless no such writer becomes reachable. It also waits for the view in
    /// which an unknown writer may have joined, and for a writer that was just removed: if it runs,
    /// it joins again at once.
    // Rules report-lost-writes (K3), confirm-absence (N1).
    pub(super) fn await_writers(
        &self,
        read: &PendingRead,
        missing: &VersionVector,
        now: Time,
    ) -> Option<Option<ReadResult>> {
        let may_have_joined =
            |(incarnation, hlc)| self.cluster.may_have_joined(incarnation, hlc, now);
        if missing.iter().any(may_have_joined)
            || self.outside_holders.awaits_merging_members(self.cluster, now)
        {
            return Some(None);
        }
        let is_absent = |writer: Incarnation| {
            self.cluster.view.absent.iter().any(|member| member.incarnation == writer.process())
        };
        if missing.iter().any(|(writer, _)| is_absent(writer))
            && !self.has_waited_for_reconnect(read, now)
        {
            return Some(None);
        }
        let may_have = |incarnation: &Incarnation| {
            self.cluster.view.contains(*incarnation)
                && !self.has_answered(read, *incarnation)
                && !self.cluster.is_presumed_dead(*incarnation, now)
        };
        let writers = missing.iter().map(|(incarnation, _)| incarnation.process());
        let writers: Vec<Incarnation> = writers.filter(may_have).collect();
        let silent = !writers.iter().any(|incarnation| self.cluster.is_reachable(*incarnation));
        let cannot_complete = silent && self.has_waited_for_reconnect(read, now);
        let failure =
            cannot_complete.then_some(ReadResult::unavailable(UnavailableReason::SilentMember));
        (!writers.is_empty()).then_some(failure)
    }

    /// True if the absence of a session needs no further confirmation: its token has expired, or
    /// there is none and the nodes that may just have brought it have had their turn.
    pub(super) fn may_deny_unconfirmed(&self, read: &PendingRead, now: Time) -> bool {
        if let Some(may_expire) = read.may_expire {
            return may_expire < self.cluster.clock_state.to_cluster(now);
        }
        let have_answered =
            self.cluster.reachable_newcomers().all(|newcomer| read.has_answered(newcomer));
        let has_waited = read.peer().is_some() || now.since(read.started) >= RECONNECT_GRACE_MS;
        !self.outside_holders.awaits_merging_members(self.cluster, now)
            && (have_answered || has_waited)
    }

    /// True while all known copies are from nodes that may have missed writes, and another node may
    /// yet answer. One owner that has missed nothing is enough; otherwise the merged answers count.
    // Rule catch-up-after-silence (N7).
    pub(super) fn awaits_current_copy(
        &self,
        read: &PendingRead,
        doubt: Option<ReasonToAsk>,
        now: Time,
    ) -> bool {
        // A tombstone is valid no matter which node sent it. A sign-in cannot use another's copies.
        if matches!(self.copy_for(read), Some(StateRef::Ended(_)))
            || read.has_current_answer() && !read.is_for_sign_in()
        {
            return false;
        }
        let mut holders = self.cluster.possible_holders(read.key.slot());
        let is_unanswered = |holder| {
            let may_answer =
                self.cluster.is_reachable(holder) || self.cluster.was_just_heard(holder, now);
            may_answer && !read.has_answered(holder)
        };
        if doubt.is_none() {
            // A holder that is silent for so long is about to be suspected. But a read may have spent
            // that time in a cut that has just healed.
            let is_young = now.since(read.started) < SUSPECT_MS;
            let is_awaited = |holder| is_young || self.cluster.was_just_heard(holder, now);
            return read.has_stale_answer()
                && holders.any(|holder| is_unanswered(holder) && is_awaited(holder));
        }
        // The answers for a user have no sessions to merge, so only a comparison can help.
        doubt == Some(ReasonToAsk::MayWithdraw)
            || self.cluster.may_have_been_replaced(|peer| read.has_answered(peer), now)
            || holders.any(|holder| {
                is_unanswered(holder)
                    || read.is_for_user() && self.cluster.awaits_comparison_with(holder)
            })
    }

    /// True if every node that may hold the session has answered, reachable or not, heard of or
    /// not, except nodes that no request waits for any more.
    pub(super) fn has_all_answers_for(&self, read: &PendingRead, now: Time) -> bool {
        let slot = read.key.slot();
        let is_known = self.cluster.placement.is_known(slot)
            || !self.cluster.may_return(self.cluster.joined(), now);
        is_known
            && self.cluster.possible_holders(slot).all(|source| {
                self.has_answered(read, source) || self.cluster.is_presumed_dead(source, now)
            })
    }

    /// True if waiting is useless: all reachable nodes have answered, the others had time to
    /// reconnect, and this node is not about to catch up itself. Removed members own nothing and
    /// are not waited for.
    pub(super) fn cannot_complete(
        &self,
        read: &PendingRead,
        all_answered: bool,
        now: Time,
    ) -> bool {
        let silent = |owner: Incarnation| {
            self.has_answered(read, owner) || !self.cluster.is_reachable(owner)
        };
        // A cut may have stopped a change of owners for as long as it lasts.
        // Rule unknown-is-not-absent (V16).
        let is_stuck = self.cluster.is_minority() && read.may_expire.is_none();
        self.has_waited_for_reconnect(read, now)
            && (is_stuck || (!self.cluster.is_catching_up_with(read.key) && !all_answered))
            && self.cluster.possible_holders(read.key.slot()).all(silent)
    }

    /// True if this read knows what `incarnation` holds.
    pub(super) fn has_answered(&self, read: &PendingRead, incarnation: Incarnation) -> bool {
        incarnation == self.cluster.local || read.has_answered(incarnation)
    }

    /// A read on behalf of a peer does not wait for disconnected nodes: the peer asks another owner,
    /// which may have more, and waits itself.
    // Rules read-covers-token (K2), owners-write (N2).
    fn has_waited_for_reconnect(&self, read: &PendingRead, now: Time) -> bool {
        read.peer().is_some()
            || now.since(read.started) >= RECONNECT_GRACE_MS
            || (self.cluster.had_time_to_reconnect(read.started, now)
                && !self.expects_writer(read, now))
    }

    /// True if a writer of the missing changes may yet answer, whatever other node is down.
    fn expects_writer(&self, read: &PendingRead, now: Time) -> bool {
        let may_answer = |(writer, hlc): (Incarnation, HybridTime)| {
            (self.cluster.is_reachable(writer.process()) && !read.has_answered(writer.process()))
                || self.cluster.may_have_joined(writer, hlc, now)
        };
        self.missing_writes(read).iter().any(may_answer)
            || self.outside_holders.awaits_merging_members(self.cluster, now)
    }
}
