//! Decides a read: whether the local copy is good enough, and what the answers of other owners
//! prove.

mod pending;
mod range;
mod sources;

use session::{Session, SessionKey, SessionState, Time, VersionVector};

use crate::cluster::{Cluster, ReasonToAsk};
use crate::event::OpenOutcome;
use crate::liveness::ClockState;
use crate::persistence::Unrestored;
use crate::store::{StateRef, Store};
use crate::unavailable::{Claim, OutsideHolders, UnavailableReason};
pub(crate) use pending::{PendingRead, PendingReads, Purpose};
pub(crate) use range::first_page;

/// What a shard knows, as far as reads depend on it. Its methods only decide.
#[derive(Clone, Copy)]
pub(crate) struct ReadContext<'a> {
    pub(crate) store: &'a Store,
    pub(crate) cluster: &'a Cluster,
    pub(crate) outside_holders: &'a OutsideHolders,
    pub(crate) has_user_limit: bool,
}

/// Result of a pending read.
pub(crate) enum ReadResult {
    /// The copy is good enough; `lost` names the writes that no owner has any more.
    Serve { lost: VersionVector },
    /// All owners agree that the session has been idle for too long.
    Idle,
    /// Any other answer.
    Final(OpenOutcome),
}

impl ReadContext<'_> {
    /// The answer from the local copy alone, if it is good enough.
    // Rules read-covers-token (K2), confirm-idle (E1), confirm-absence (N1).
    pub(crate) fn open_locally(
        &self,
        key: SessionKey,
        required: &VersionVector,
        may_expire: Option<Time>,
        now: Time,
    ) -> Option<OpenOutcome> {
        let is_authoritative = self.cluster.serves_alone(key);
        match self.store.get(key) {
            // A tombstone is valid no matter which node sent it.
            Some(StateRef::Ended(tombstone)) => Some(OpenOutcome::Ended(tombstone)),
            Some(StateRef::Alive(session)) if session.is_past_deadline(now) => {
                Some(OpenOutcome::NotFound)
            }
            Some(StateRef::Alive(session)) => {
                let good = is_authoritative
                    && session.version.covers_all(required)
                    && !session.is_idle(now);
                let session = || Box::new(session.clone());
                good.then(|| OpenOutcome::Session {
                    session: session(),
                    lost: VersionVector::new(),
                })
            }
            None => {
                let nothing_to_ask = match may_expire {
                    Some(time) => time < now,
                    None => self.cluster.reachable_newcomers().next().is_none(),
                };
                (is_authoritative && nothing_to_ask).then_some(OpenOutcome::NotFound)
            }
        }
    }

    /// The result of a pending read; `None` while it must wait.
    pub(crate) fn evaluate(&self, read: &PendingRead, now: Time) -> Option<ReadResult> {
        let doubt = self.doubt_for(read, now);
        if doubt == Some(ReasonToAsk::Withdrawn) {
            return Some(ReadResult::unavailable(UnavailableReason::Withdrawn));
        }
        if self.awaits_current_copy(read, doubt, now) {
            let is_over = read.deadline <= now;
            return is_over.then(|| ReadResult::unavailable(self.why_unfinished(read, now)));
        }
        let confirmed = self.cluster.is_authoritative_for(read.key)
            || read.is_confirmed()
            || self.has_given_up_owners(read.key, now);
        let confirmed = confirmed && self.is_confirmed_by_newest_owner(read);
        let all_answered = self.has_all_answers_for(read, now);
        let time = self.cluster.clock_state.to_cluster(now);
        let answer = match self.copy_for(read) {
            Some(StateRef::Ended(tombstone)) => {
                Some(ReadResult::Final(OpenOutcome::Ended(tombstone)))
            }
            Some(StateRef::Alive(session)) if session.is_past_deadline(time) => {
                Some(ReadResult::Final(OpenOutcome::NotFound))
            }
            Some(StateRef::Alive(session)) if confirmed => {
                self.evaluate_copy(session, read, all_answered, now)
            }
            None if confirmed
                && (self.may_deny_unconfirmed(read, now) || read.has_found_user()) =>
            {
                Some(ReadResult::Final(OpenOutcome::NotFound))
            }
            None if confirmed && all_answered && read.may_expire.is_some() => {
                self.await_writers(read, &read.required, now).unwrap_or_else(|| {
                    let reason = self.why_uncertain(Claim::SessionLost(&read.required), now);
                    let opened = reason.map_or(OpenOutcome::NotFound, OpenOutcome::Unavailable);
                    Some(ReadResult::Final(opened))
                })
            }
            Some(StateRef::Alive(_)) | None => None,
        };
        // Rule wrong-clock (H3): until this clock is compared, the session may be alive.
        let denies =
            matches!(answer, Some(ReadResult::Idle | ReadResult::Final(OpenOutcome::NotFound)));
        let is_unsure =
            self.cluster.clock_state == ClockState::Unknown && read.may_expire.is_some();
        if denies && is_unsure && now < read.deadline {
            return None;
        }
        answer.or_else(|| {
            let over = read.deadline <= now || self.cannot_complete(read, all_answered, now);
            over.then(|| ReadResult::unavailable(self.why_unfinished(read, now)))
        })
    }

    /// Returns `opened`, unless it denies a session and this node may be wrong in that.
    /// `may_expire` comes from the token.
    pub(crate) fn unless_uncertain(
        &self,
        opened: OpenOutcome,
        may_expire: Option<Time>,
        now: Time,
    ) -> OpenOutcome {
        if !matches!(opened, OpenOutcome::NotFound) {
            return opened;
        }
        let claim = if may_expire.is_some() { Claim::Expired } else { Claim::NoSuchSession };
        self.why_uncertain(claim, now).map_or(opened, OpenOutcome::Unavailable)
    }

    /// The known copy for a pending read: an owner's own, else what other nodes have sent.
    // Rule fetch-without-keeping (N3).
    pub(crate) fn copy_for<'a>(&'a self, read: &'a PendingRead) -> Option<StateRef<'a>> {
        let own = if self.cluster.owns(read.key) { self.store.get(read.key) } else { None };
        own.or_else(|| read.request_copy.as_ref().map(StateRef::from))
    }

    /// The version that the answers to a pending read build on.
    pub(crate) fn known_version(&self, read: &PendingRead) -> VersionVector {
        match &read.request_copy {
            _ if read.wants_full_copy => VersionVector::new(),
            _ if self.cluster.owns(read.key) => self.store.version(read.key),
            Some(SessionState::Alive(session)) => session.version.clone(),
            Some(SessionState::Ended(_)) | None => VersionVector::new(),
        }
    }

    /// Why the copies of this node are not enough for a read.
    fn doubt_for(&self, read: &PendingRead, now: Time) -> Option<ReasonToAsk> {
        // A tombstone is valid no matter which node sent it.
        let has_ended = || matches!(self.copy_for(read), Some(StateRef::Ended(_)));
        self.cluster.doubt(read.may_expire.is_some(), now).filter(|_| !has_ended())
    }

    /// True if no request waits for any owner of this key any more. A logout needs an owner, so none
    /// is given up while its log may bring the session back.
    // Rules wait-for-absent (V13), keep-share-without-room (M4).
    fn has_given_up_owners(&self, key: SessionKey, now: Time) -> bool {
        !self.cluster.is_minority()
            && self.outside_holders.unrestored == Unrestored::Nothing
            && self.cluster.has_only_dead_owners(key.slot(), now)
    }

    /// What the client has seen and the known copy lacks.
    fn missing_writes(&self, read: &PendingRead) -> VersionVector {
        match self.copy_for(read) {
            Some(StateRef::Alive(session)) => session.version.missing_from(&read.required),
            Some(StateRef::Ended(_)) | None => read.required.clone(),
        }
    }

    /// True if an owner in the newest layout has answered, if one must. Either it knows all ended
    /// sessions, or it has not caught up, and then the older layouts are still in force.
    // Rule confirm-with-next-owner (N4).
    fn is_confirmed_by_newest_owner(&self, read: &PendingRead) -> bool {
        let slot = read.key.slot();
        !self.cluster.may_have_lost_ownership(slot)
            || self.cluster.placement.newest_owners(slot).any(|owner| read.has_answered(owner))
    }

    // Rules report-lost-writes (K3) and confirm-idle (E1): writes are lost only if all owners
    // answered and the writer is gone; a session has expired only if all owners agree.
    fn evaluate_copy(
        &self,
        session: &Session,
        read: &PendingRead,
        all_answered: bool,
        now: Time,
    ) -> Option<ReadResult> {
        let covered = session.version.covers_all(&read.required);
        let idle = session.is_idle(self.cluster.clock_state.to_cluster(now));
        if covered && !idle {
            return Some(ReadResult::Serve { lost: VersionVector::new() });
        }
        if !all_answered {
            return None;
        }
        let lost = session.version.missing_from(&read.required);
        if let Some(answer) = self.await_writers(read, &lost, now) {
            return answer;
        }
        if !idle {
            let reason = self.why_uncertain(Claim::WritesLost(&lost), now);
            return Some(reason.map_or(ReadResult::Serve { lost }, ReadResult::unavailable));
        }
        // According to its token, the session may have been used on a node that cannot be asked.
        let may_live = read.may_expire.is_some_and(|time| time >= now);
        let reason = self.why_uncertain(Claim::SessionLost(&lost), now).filter(|_| may_live);
        Some(reason.map_or(ReadResult::Idle, ReadResult::unavailable))
    }

    /// Why a read has not got the answers that it needs.
    fn why_unfinished(&self, read: &PendingRead, now: Time) -> UnavailableReason {
        if self.cluster.awaits_silent_owner(read.key) {
            return UnavailableReason::SilentMember;
        }
        if self.cluster.is_catching_up_with(read.key) {
            return UnavailableReason::CatchingUp { members: self.cluster.sync_pending() };
        }
        if self.outside_holders.awaits_merging_members(self.cluster, now) {
            return UnavailableReason::MergingMembers;
        }
        self.why_uncertain(Claim::SessionLost(&read.required), now)
            .unwrap_or(UnavailableReason::NoAnswer)
    }

    fn why_uncertain(&self, claim: Claim<'_>, now: Time) -> Option<UnavailableReason> {
        self.outside_holders.why_uncertain(claim, self.cluster, now)
    }
}

impl ReadResult {
    pub(crate) const fn unavailable(reason: UnavailableReason) -> Self {
        Self::Final(OpenOutcome::Unavailable(reason))
    }
}
