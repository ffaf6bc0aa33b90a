//! Opening a session: from the local copy if it is good enough, else from other owners.

mod fetch;
mod pending;
mod range;
mod sources;

use session::{
    EndReason, HybridClock, Incarnation, Session, SessionKey, SessionState, Slot, Time,
    VersionToken, VersionVector,
};

use crate::event::{Event, OpenOutcome, Ticket};
use crate::liveness::ClockState;
use crate::message::{Lane, Lifecycle, Message};
use crate::node::Node;
use crate::persistence::Unrestored;
use crate::rules::Rule;
use crate::store::StateRef;
pub(crate) use pending::{PendingRead, PendingReads, Purpose};
pub use range::{KeyRange, RangePage};

/// Result of a pending read.
enum ReadResult {
    /// The copy is good enough; `lost` names the writes that no owner has any more.
    Serve { lost: VersionVector },
    /// All owners agree that the session has been idle for too long.
    Idle,
    /// Any other answer.
    Final(OpenOutcome),
}

impl Node {
    pub(crate) fn start_open(
        &mut self,
        ticket: Ticket,
        key: SessionKey,
        token: Option<VersionToken>,
        deadline: Time,
        now: Time,
    ) {
        if !self.store.holds(key.slot()) {
            return self.opened(ticket, OpenOutcome::NotFound);
        }
        let may_expire = token.as_ref().map(|token| token.may_expire);
        let required = token.map(|token| token.version).unwrap_or_default();
        self.observe(&required, now);
        let time = self.clock_state.to_cluster(now);
        if let Some(opened) = self.open_locally(key, &required, may_expire, time) {
            let opened = self.unless_clock_unsure(opened, may_expire);
            if opened != OpenOutcome::Unavailable || self.clock_state != ClockState::Unknown {
                return self.opened(ticket, self.unless_unrestored(opened, may_expire));
            }
        }
        let purpose = Purpose::Open(ticket);
        self.start_read(PendingRead::new(key, purpose, required, may_expire, now, deadline), now);
    }

    /// Advances the clock beyond all that a client has seen, so that its next write is later.
    pub(crate) fn observe(&mut self, version: &VersionVector, now: Time) {
        if !HybridClock::is_skewed(version.newest().time(), self.clock_state.to_cluster(now)) {
            self.clock.observe(version);
        }
    }

    /// The answer from the local copy alone, if it is good enough.
    // Rules read-covers-token (K2), confirm-idle (E1), confirm-absence (N1).
    fn open_locally(
        &self,
        key: SessionKey,
        required: &VersionVector,
        may_expire: Option<Time>,
        now: Time,
    ) -> Option<OpenOutcome> {
        let is_authoritative =
            self.is_authoritative_for(key) && !self.may_have_lost_ownership(key.slot());
        match self.store.get(key) {
            // A tombstone is valid no matter which node sent it.
            Some(StateRef::Ended(tombstone)) => Some(OpenOutcome::Ended(tombstone)),
            Some(StateRef::Alive(session)) if session.is_past_deadline(now) => {
                Some(OpenOutcome::NotFound)
            }
            Some(StateRef::Alive(session)) => {
                let good =
                    is_authoritative && self.covers(session, required) && !session.is_idle(now);
                let session = || Box::new(session.clone());
                good.then(|| OpenOutcome::Session {
                    session: session(),
                    lost: VersionVector::new(),
                })
            }
            None => {
                let nothing_to_ask = match may_expire {
                    Some(time) => time < now,
                    None => self.reachable_newcomers().next().is_none(),
                };
                let may_deny =
                    is_authoritative || self.options.rules.off(Rule::OnlyAuthoritativeDeny);
                (may_deny && nothing_to_ask).then_some(OpenOutcome::NotFound)
            }
        }
    }

    /// True if the copy has everything that the client has seen (rule K2).
    pub(crate) fn covers(&self, session: &Session, required: &VersionVector) -> bool {
        if self.options.rules.off(Rule::VectorToken) {
            return session.version.newest() >= required.newest();
        }
        session.version.covers_all(required)
    }

    pub(crate) fn start_read(&mut self, mut read: PendingRead, now: Time) {
        self.counters.fetches += 1;
        self.retry_budget.earn();
        // This node may have owned it until now, and the new owners may lack this copy. But only an
        // owner knows whether the user of a restored copy has signed out everywhere.
        if !self.owns(read.key) && !self.has_restored_copies {
            read.request_copy = self.store.get(read.key).map(StateRef::to_state);
        }
        match self.pending_reads.add(read) {
            Ok(number) => self.advance_read(number, now),
            Err(read) => self.finish_read(*read, ReadResult::Final(OpenOutcome::Unavailable), now),
        }
    }

    pub(crate) fn tick_pending_reads(&mut self, now: Time) {
        for number in self.pending_reads.numbers() {
            self.advance_read(number, now);
        }
    }

    /// Answers the read if possible, else asks further owners.
    fn advance_read(&mut self, number: u64, now: Time) {
        let Some(read) = self.pending_reads.get(number) else {
            return;
        };
        if let Some(answer) = self.evaluate(read, now) {
            if let Some(read) = self.pending_reads.remove(number) {
                self.finish_read(read, answer, now);
            }
            return;
        }
        let asks_all_owners = read.asks_all_owners
            || read.has_all_answers()
            || now.since(read.started) >= self.pending_reads.hedge_after_ms();
        let fetch_targets = self.fetch_targets(read, asks_all_owners, now);
        let (key, have) = (read.key, self.known_version(read));
        let (retry_budget, repeated) =
            (&mut self.retry_budget, &mut self.counters.fetches_repeated);
        let Some(read) = self.pending_reads.get_mut(number) else {
            return;
        };
        read.asks_all_owners = asks_all_owners;
        let mut may_repeat = |peer, sent| {
            let may = self.lanes.confirm_loss(peer, Lane::Live, sent) && retry_budget.spend(now);
            *repeated += u64::from(may);
            may
        };
        let asked: Vec<Incarnation> = fetch_targets
            .into_iter()
            .filter(|peer| read.ask(*peer, now, |sent| may_repeat(*peer, sent)))
            .collect();
        let range = match &read.purpose {
            Purpose::Range(_, range) => Some(range.clone()),
            Purpose::Open(_) | Purpose::Commit(..) => None,
        };
        for peer in asked {
            let message = match &range {
                Some(range) => Message::FetchRange { request: number, range: (**range).clone() },
                None => Message::Fetch { request: number, key, have: have.clone() },
            };
            self.send(peer, Lane::Live, message);
        }
    }

    /// The known copy for a pending read: an owner's own, else what other nodes have sent.
    // Rule fetch-without-keeping (N3).
    fn copy_for<'a>(&'a self, read: &'a PendingRead) -> Option<StateRef<'a>> {
        let own = if self.owns(read.key) { self.store.get(read.key) } else { None };
        own.or_else(|| read.request_copy.as_ref().map(StateRef::from))
    }

    /// What the client has seen and the known copy lacks.
    fn missing_writes(&self, read: &PendingRead) -> VersionVector {
        match self.copy_for(read) {
            Some(StateRef::Alive(session)) => session.version.missing_from(&read.required),
            Some(StateRef::Ended(_)) | None => read.required.clone(),
        }
    }

    /// The version that the answers to a pending read build on.
    fn known_version(&self, read: &PendingRead) -> VersionVector {
        match &read.request_copy {
            _ if read.wants_full_copy => VersionVector::new(),
            _ if self.owns(read.key) => self.store.version(read.key),
            Some(SessionState::Alive(session)) => session.version.clone(),
            Some(SessionState::Ended(_)) | None => VersionVector::new(),
        }
    }

    /// The owners have changed: earlier answers no longer count, and new owners may lack data.
    pub(crate) fn restart_pending_reads(&mut self) {
        self.pending_reads.restart();
        for number in self.pending_reads.numbers() {
            let key = self.pending_reads.get(number).map(|read| read.key);
            let Some(held) = key.filter(|key| !self.owns(*key)).and_then(|k| self.store.get(k))
            else {
                continue;
            };
            let held = held.to_state();
            self.pending_reads.get_mut(number).into_iter().for_each(|read| read.join(held.clone()));
        }
    }

    /// Rule read-covers-token (K2): first the primary and missing writers, then all owners.
    fn fetch_targets(
        &self,
        read: &PendingRead,
        asks_all_owners: bool,
        now: Time,
    ) -> Vec<Incarnation> {
        let idle =
            matches!(self.copy_for(read), Some(StateRef::Alive(session)) if session.is_idle(now));
        let missing = self.missing_writes(read);
        let needs_confirmation = self.may_have_lost_ownership(read.key.slot());
        let asks_all = asks_all_owners && !self.options.rules.off(Rule::AskAll);
        let others =
            |peer: &Incarnation| *peer != self.options.incarnation && self.is_reachable(*peer);
        let mut primary = true;
        let mut fetch_targets = Vec::new();
        for owner in self.possible_holders(read.key.slot()).filter(others) {
            let can_confirm =
                needs_confirmation && self.placement.is_newest_owner(read.key.slot(), owner);
            if asks_all || idle || primary || can_confirm || missing.get(owner).is_some() {
                fetch_targets.push(owner);
            }
            primary = false;
        }
        // A writer that was an owner may not have sent all its writes yet.
        let writers = missing.iter().map(|(incarnation, _)| incarnation.process()).filter(others);
        let former = writers
            .filter(|incarnation| !fetch_targets.contains(incarnation))
            .collect::<Vec<Incarnation>>();
        fetch_targets.extend(former);
        fetch_targets
    }

    fn evaluate(&self, read: &PendingRead, now: Time) -> Option<ReadResult> {
        let confirmed = self.is_authoritative_for(read.key)
            || read.is_confirmed()
            || self.has_only_dead_owners(read.key.slot(), now)
            || self.options.rules.off(Rule::OnlyAuthoritativeDeny);
        let confirmed = confirmed && self.is_confirmed_by_newest_owner(read);
        let all_answered = self.has_all_answers_for(read, now);
        let time = self.clock_state.to_cluster(now);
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
                && (self.may_deny_unconfirmed(read, now) || Self::has_found_user(read)) =>
            {
                Some(ReadResult::Final(OpenOutcome::NotFound))
            }
            None if confirmed && all_answered && read.may_expire.is_some() => self
                .await_writers(read, &read.required, now)
                .unwrap_or_else(|| Some(self.unless_absent_may_know(OpenOutcome::NotFound, now)))
                .map(ReadResult::Final),
            Some(StateRef::Alive(_)) | None => None,
        };
        // Rule wrong-clock (H3): until this clock is compared, the session may be alive.
        let denies =
            matches!(answer, Some(ReadResult::Idle | ReadResult::Final(OpenOutcome::NotFound)));
        let is_unsure = self.clock_state == ClockState::Unknown && read.may_expire.is_some();
        if denies && is_unsure && now < read.deadline {
            return None;
        }
        answer.or_else(|| {
            let over = read.deadline <= now || self.cannot_complete(read, all_answered, now);
            over.then_some(ReadResult::Final(OpenOutcome::Unavailable))
        })
    }

    /// True if other members may already use only the newest layout, in which this node does not
    /// own the slot. Then it does not learn which sessions end or begin there. The older layouts
    /// end only after it has reported to be synced. Without a newer owner, it uses its own copy.
    // Rule confirm-with-next-owner (N4).
    pub(crate) fn may_have_lost_ownership(&self, slot: Slot) -> bool {
        let [_, .., newest] = self.view.layouts.as_slice() else { return false };
        let local = self.options.incarnation;
        let is_in_newest = || newest.members.iter().any(|member| member.incarnation == Some(local));
        (self.catch_up.has_reported_sync() || !is_in_newest())
            && !self.placement.is_newest_owner(slot, local)
            && self.placement.newest_owners(slot).any(|owner| self.is_reachable(owner))
    }

    /// True if an owner in the newest layout has answered, if one must. Either it knows all ended
    /// sessions, or it has not caught up, and then the older layouts are still in force.
    // Rule confirm-with-next-owner (N4).
    fn is_confirmed_by_newest_owner(&self, read: &PendingRead) -> bool {
        let slot = read.key.slot();
        !self.may_have_lost_ownership(slot)
            || self.placement.newest_owners(slot).any(|owner| read.has_answered(owner))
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
        let covered = self.covers(session, &read.required);
        let idle = session.is_idle(self.clock_state.to_cluster(now));
        if covered && !idle {
            return Some(ReadResult::Serve { lost: VersionVector::new() });
        }
        if !all_answered {
            return None;
        }
        let lost = session.version.missing_from(&read.required);
        if let Some(answer) = self.await_writers(read, &lost, now) {
            return answer.map(ReadResult::Final);
        }
        if self.options.rules.off(Rule::HonestLoss) {
            return Some(ReadResult::Serve { lost: VersionVector::new() });
        }
        if !idle {
            if self.was_left_behind(&lost, now) {
                return Some(ReadResult::Final(OpenOutcome::Unavailable));
            }
            return Some(ReadResult::Serve { lost });
        }
        // According to its token, the session may have been used on a node that cannot be asked.
        let may_live = read.may_expire.is_some_and(|time| time >= now);
        let awaited = may_live
            && self.unless_absent_may_know(OpenOutcome::NotFound, now) != OpenOutcome::NotFound;
        Some(if awaited { ReadResult::Final(OpenOutcome::Unavailable) } else { ReadResult::Idle })
    }

    fn finish_read(&mut self, read: PendingRead, answer: ReadResult, now: Time) {
        let opened = match answer {
            ReadResult::Serve { lost } => {
                self.counters.writes_lost += lost.len() as u64;
                match self.copy_for(&read) {
                    Some(StateRef::Alive(session)) => {
                        OpenOutcome::Session { session: Box::new(session.clone()), lost }
                    }
                    Some(StateRef::Ended(_)) | None => OpenOutcome::NotFound,
                }
            }
            // No tombstone (rule E2): a copy that was used beyond a partition returns alive.
            ReadResult::Idle => {
                if self.options.rules.off(Rule::IdleNotEnded) && self.owns(read.key) {
                    self.end_session(read.key, EndReason::Expired, now);
                }
                OpenOutcome::NotFound
            }
            ReadResult::Final(opened) => opened,
        };
        let opened = self.unless_clock_unsure(opened, read.may_expire);
        // Ranges and lists ask for a key without a session.
        let is_confirmed = opened != OpenOutcome::Unavailable;
        match read.purpose {
            Purpose::Open(ticket) => {
                self.opened(ticket, self.unless_unrestored(opened, read.may_expire));
            }
            Purpose::Range(ticket, ref range) => {
                let page = is_confirmed.then(|| self.combine_pages(&read, range, now));
                self.counters.unavailable += u64::from(!is_confirmed);
                self.events.push_back(Event::RangeRead(ticket, page));
            }
            Purpose::Commit(requester, ref commit)
                if is_confirmed && commit.lifecycle == Lifecycle::List =>
            {
                self.resume_list(requester, (**commit).clone(), &read, now);
            }
            Purpose::Commit(requester, commit) => {
                self.resume_commit(requester, *commit, &opened, read.deadline, now);
            }
        }
    }

    /// A node with a wrong clock never says that a session which once existed is over.
    // Rule wrong-clock (H3).
    fn unless_clock_unsure(&self, opened: OpenOutcome, may_expire: Option<Time>) -> OpenOutcome {
        let may_be_wrong = self.has_clock_fault() && may_expire.is_some();
        if opened == OpenOutcome::NotFound && may_be_wrong {
            OpenOutcome::Unavailable
        } else {
            opened
        }
    }

    /// After a full stop, a session that no member has may be in a log, also without a token.
    // Rule unrestored-is-not-absent (J7).
    fn unless_unrestored(&self, opened: OpenOutcome, may_expire: Option<Time>) -> OpenOutcome {
        let may_return = may_expire.is_none() && self.unrestored == Unrestored::Needed;
        if may_return && opened == OpenOutcome::NotFound {
            OpenOutcome::Unavailable
        } else {
            opened
        }
    }

    fn opened(&mut self, ticket: Ticket, opened: OpenOutcome) {
        if opened == OpenOutcome::Unavailable {
            self.counters.unavailable += 1;
        }
        self.events.push_back(Event::Opened(ticket, opened));
    }
}
