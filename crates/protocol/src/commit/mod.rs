//! Executes the edits of a request, here or at another owner.

mod end;
mod former;
mod forward;
mod forwarded;
mod pending;
mod quorum;
mod required;

use std::collections::BTreeMap;

use session::{
    Delta, DeltaBody, EditError, EndReason, HybridClock, HybridTime, Incarnation, Session,
    SessionFragment, SessionHeader, SessionKey, SessionLimits, Time, Timestamp, VersionVector,
};

use crate::event::{Ack, AckReport, CommitOutcome, CommitReceipt, Event, OpenOutcome, Ticket};
use crate::limits::FORWARD_RETRY_MS;
use crate::membership::{Placement, View};
use crate::message::{Commit, Lane, Lifecycle, Message};
use crate::node::Node;
use crate::options::Options;
use crate::read::{PendingRead, Purpose};
use crate::replicate::Outbox;
use crate::rules::Rule;
use crate::store::{ApplyOutcome, StateRef};
pub(crate) use end::UnprovenEnds;
use end::ends_without_copy;
pub(crate) use forward::PROBE;
pub(crate) use forwarded::{ForwardState, ForwardedCommits};
pub(crate) use pending::{PendingCommit, PendingCommits, Requester, Target};
pub(crate) use quorum::Quorum;

impl Node {
    /// Only an owner that has caught up and whose clock is right may stamp.
    pub(crate) fn can_coordinate(&self, key: SessionKey) -> bool {
        self.is_authoritative_for(key) && !self.has_clock_fault()
    }

    /// The next stamp for the session `key`, which began at `created`.
    // Rule writer-edition (E4).
    pub(crate) fn next_stamp(
        &mut self,
        key: SessionKey,
        created: HybridTime,
        now: Time,
    ) -> Timestamp {
        debug_assert!(!self.removed, "a removed process stamps nothing");
        let Timestamp { hlc, incarnation } = self.clock.next_timestamp(now);
        Timestamp { hlc, incarnation: incarnation.edition(self.store.edition(key, created)) }
    }

    pub(crate) fn start_commit(
        &mut self,
        ticket: Ticket,
        commit: Commit,
        deadline: Time,
        now: Time,
    ) {
        if !self.store.holds(commit.key.slot()) {
            return self.answer(Requester::Local(ticket), CommitOutcome::Gone);
        }
        self.observe(&commit.context, now);
        if self.coordinator(&commit, |_| true) == Some(self.options.incarnation) {
            return self.execute(Requester::Local(ticket), commit, deadline, now);
        }
        // Rules login-rotates-id (D2), no-write-after-end (D4): any node that knows that the
        // session has ended may say so.
        let fails_if_ended = match commit.lifecycle {
            Lifecycle::Create(_)
            | Lifecycle::Replace(..)
            | Lifecycle::Keep
            | Lifecycle::End(EndReason::Rotated) => true,
            Lifecycle::End(_) | Lifecycle::EndAll(_) | Lifecycle::List => false,
        };
        if fails_if_ended && matches!(self.store.get(commit.key), Some(StateRef::Ended(_))) {
            return self.answer(Requester::Local(ticket), CommitOutcome::Gone);
        }
        self.forward(ticket, commit, deadline, now);
    }

    /// Has another owner execute the commit.
    pub(crate) fn forward(&mut self, ticket: Ticket, commit: Commit, deadline: Time, now: Time) {
        let is_list = commit.lifecycle == Lifecycle::List;
        match self.forwarded_commits.add(ticket, commit, deadline, now) {
            Some(number) => {
                self.counters.forwarded += 1;
                self.retry_budget.earn();
                if let Some(outgoing) = self.forwarded_commits.get_mut(number).filter(|_| is_list) {
                    outgoing.avoid(self.options.incarnation, now);
                }
                self.advance_forward(number, now);
            }
            None => self.answer(Requester::Local(ticket), CommitOutcome::Unavailable),
        }
    }

    /// The owner that should execute these edits: this node if it may stamp, else the first
    /// reachable owner that `may_ask` accepts. Owners in the oldest layout come first, because they
    /// have caught up; leaving owners come last. Edits that wait for the first owner go there,
    /// leaving or not, because not every node learns of that at the same time.
    // Rules owners-write (N2), drain-then-leave (V12).
    pub(crate) fn coordinator(
        &self,
        commit: &Commit,
        may_ask: impl Fn(Incarnation) -> bool,
    ) -> Option<Incarnation> {
        let conditional = self.is_conditional(commit);
        // An owner that has passed a list on must not take it back at once (rule N4).
        let is_able = self.can_coordinate(commit.key)
            && (commit.lifecycle != Lifecycle::List || may_ask(self.options.incarnation));
        if is_able && !conditional {
            return Some(self.options.incarnation);
        }
        let able = |owner: &Incarnation| match *owner == self.options.incarnation {
            true => is_able,
            false => self.is_reachable(*owner) && may_ask(*owner),
        };
        let owners = || self.placement.owners(commit.key.slot());
        // A leaving owner may be gone before the edits arrive over a slow line, and then their
        // outcome is unknown.
        let stays = |owner: &Incarnation| !self.view.is_leaving(*owner);
        let staying = || owners().filter(stays).find(able);
        if self.waits_for_first_owner(commit) { None } else { staying() }
            .or_else(|| owners().find(able))
    }

    /// Executes edits on this copy, once it is new enough.
    pub(crate) fn execute(
        &mut self,
        requester: Requester,
        commit: Commit,
        deadline: Time,
        now: Time,
    ) {
        match commit.lifecycle {
            Lifecycle::EndAll(time) => return self.end_all_sessions(requester, &commit, time, now),
            Lifecycle::List => return self.start_list(requester, commit, deadline, now),
            Lifecycle::Keep | Lifecycle::Create(_) | Lifecycle::Replace(..) | Lifecycle::End(_) => {
            }
        }
        let covered = match self.store.get(commit.key) {
            // Rule no-write-after-end (D4): a request that was in flight at logout does not bring
            // the session back.
            Some(StateRef::Ended(_)) if !matches!(commit.lifecycle, Lifecycle::End(_)) => {
                #[cfg(feature = "mutants")]
                if self.options.rules.off(Rule::GoneAfterEnd) {
                    return self.resurrect(requester, &commit, now);
                }
                return self.answer(requester, CommitOutcome::Gone);
            }
            Some(StateRef::Ended(_)) => return self.execute_locally(requester, &commit, now),
            Some(StateRef::Alive(session)) => {
                self.covers(session, &commit.context)
                    && !self.may_have_lost_ownership(commit.key.slot())
            }
            None => commit.lifecycle.header().is_some(),
        };
        if covered {
            return self.execute_locally(requester, &commit, now);
        }
        let deadline = self.read_deadline(requester, deadline, now);
        self.start_read(read_for_commit(requester, commit, now, deadline), now);
    }

    /// Continues with edits that waited for a newer copy.
    pub(crate) fn resume_commit(
        &mut self,
        requester: Requester,
        commit: Commit,
        opened: &OpenOutcome,
        deadline: Time,
        now: Time,
    ) {
        match (opened, requester) {
            (OpenOutcome::Session { .. }, _) if self.can_coordinate(commit.key) => {
                self.execute_locally(requester, &commit, now);
            }
            // Another owner stamps it, if its answer can arrive in time.
            (OpenOutcome::Session { .. }, Requester::Local(ticket))
                if deadline > now.plus(FORWARD_RETRY_MS) =>
            {
                self.start_commit(ticket, commit, deadline, now);
            }
            (OpenOutcome::Unavailable, _) if ends_without_copy(&commit) => {
                self.execute_locally(requester, &commit, now);
            }
            (OpenOutcome::NotFound, _) if self.ends_unknown_session(&commit) => {
                self.execute_locally(requester, &commit, now);
            }
            (OpenOutcome::Session { .. } | OpenOutcome::Unavailable, _) => {
                self.answer(requester, CommitOutcome::Unavailable);
            }
            (OpenOutcome::Ended(_) | OpenOutcome::NotFound, _) => {
                self.answer(requester, CommitOutcome::Gone);
            }
        }
    }

    pub(crate) fn execute_locally(&mut self, requester: Requester, commit: &Commit, now: Time) {
        match (&commit.lifecycle, commit.lifecycle.header()) {
            (Lifecycle::End(reason), _) => self.end(requester, commit, *reason, now),
            _ if self.lacks_other_owner(commit) => {
                self.answer(requester, CommitOutcome::Unavailable);
            }
            (_, Some(header)) if self.store.get(commit.key).is_none() => {
                self.create(requester, commit, header.clone(), now);
            }
            _ => self.edit(requester, commit, now),
        }
    }

    // Rule creator-sets-header (A5): the node that generated the id made the header. The creation
    // counts as its write, the edits as a write of this node. A session without edits gets a stamp
    // of this node too, because the token must name a node that has the session.
    fn create(&mut self, requester: Requester, commit: &Commit, header: SessionHeader, now: Time) {
        let left = self.growth_left(commit.key.slot(), header.user.is_some(), now);
        if left == 0 {
            return self.answer(requester, CommitOutcome::Full);
        }
        if !may_begin(&header, now) {
            return self.answer(requester, CommitOutcome::Unavailable);
        }
        self.clock.observe(&header.created.into());
        let mut session = Session::new(header);
        session.last_access = session.last_access.max(now);
        let stamp = self.next_stamp(commit.key, session.header.created.hlc, now);
        let limits = self.limits_for(&session, left);
        match session.make_delta(commit.key, &commit.edits, &commit.context, stamp, &limits) {
            Err(error) => return self.answer(requester, self.refusal(&session, error, &limits)),
            Ok(None) if session.header.created.incarnation == self.options.incarnation => {}
            Ok(None) => session.version.insert(stamp),
            Ok(Some(delta)) => {
                if let DeltaBody::Fragment(change) = &delta.body {
                    session.merge_unchecked(change);
                }
            }
        }
        if self.sign_out_tombstone(&session.header, &session.attributes).is_some() {
            return self.answer(requester, CommitOutcome::Gone);
        }
        let oldest = match self.session_to_displace(commit, &session, now) {
            Ok(oldest) => oldest,
            Err(refusal) => return self.answer(requester, refusal),
        };
        self.counters.created += 1;
        let last = if session.version.covers(stamp) { stamp } else { session.header.created };
        let delta = session.extract(commit.key, &VersionVector::new());
        if let Some(oldest) = oldest {
            self.pending_commits.hold(commit.key, oldest);
        }
        self.write(requester, commit, delta, &VersionVector::new(), Target::Write(last), now);
        if let Some(oldest) = oldest.filter(|_| self.store.session(commit.key).is_some()) {
            self.end_session(oldest, EndReason::MaxSessions, now);
        }
        self.release_sign_ins(now);
    }

    pub(crate) fn edit(&mut self, requester: Requester, commit: &Commit, now: Time) {
        let (key, rules) = (commit.key, self.options.rules);
        let Some(session) = self.store.session(key) else {
            return self.answer(requester, CommitOutcome::Gone);
        };
        if session.is_past_deadline(now) {
            return self.answer(requester, CommitOutcome::Gone);
        }
        let before = session.version.clone();
        let (touch, created) = (session.needs_touch(now), session.header.created.hlc);
        let context = if rules.off(Rule::EditsCarryContext) { &before } else { &commit.context };
        let stamp = self.next_stamp(key, created, now);
        let Some(session) = self.store.session(key) else {
            return;
        };
        let limits = self.limits_for(session, self.growth_left(key.slot(), false, now));
        let delta = match session.make_delta(key, &commit.edits, context, stamp, &limits) {
            Err(error) => return self.answer(requester, self.refusal(session, error, &limits)),
            #[cfg(feature = "mutants")]
            Ok(Some(delta)) if rules.off(Rule::FirstAddition) => {
                crate::mutants::open_with_stamp(delta, session, stamp)
            }
            #[cfg(feature = "mutants")]
            Ok(Some(delta)) if rules.off(Rule::OverflowRemoval) => {
                crate::mutants::spare_overflow(delta, session, &commit.edits)
            }
            Ok(Some(delta)) => delta,
            // Rule confirm-idle (E1): a request that changes nothing is at most a touch.
            Ok(None) => {
                if touch {
                    let delta = session.touch(key, now);
                    self.apply_delta(delta, now);
                    self.mark_owners(key, &before);
                }
                return self.answer_unchanged(requester, commit, before, now);
            }
        };
        let touch = touch && !rules.off(Rule::WriteTouches);
        let delta = if touch { touched(delta, now) } else { delta };
        self.write(requester, commit, delta, &before, Target::Write(stamp), now);
    }

    /// Answers a commit that has left its session at `version`. It waits only if acknowledgements
    /// are required: it may repeat a failed commit, whose effect no other owner has.
    // Rule required-acks (C2).
    fn answer_unchanged(
        &mut self,
        requester: Requester,
        commit: &Commit,
        version: VersionVector,
        now: Time,
    ) {
        if self.required_level(commit) == Ack::Local {
            let receipt = CommitReceipt { version, report: AckReport::default() };
            return self.answer(requester, CommitOutcome::Done(receipt));
        }
        self.mark_owners(commit.key, &version);
        self.answer_when_acknowledged(requester, commit, version, Target::Version, now);
    }

    /// Limits for edits to a session that may grow by `left` bytes.
    // Rule memory-pressure (M1).
    fn limits_for(&self, session: &Session, left: usize) -> SessionLimits {
        let session_bytes_max = session.size_bytes().saturating_add(left);
        let limits = self.configured_limits(session);
        SessionLimits {
            session_bytes_max: limits.session_bytes_max.min(session_bytes_max),
            ..limits
        }
    }

    fn configured_limits(&self, session: &Session) -> SessionLimits {
        let limits = self.options.limits;
        if session.header.is_record() { limits.for_records() } else { limits }
    }

    /// The answer to edits that were refused under `limits`.
    // Rule memory-pressure (M1).
    fn refusal(
        &self,
        session: &Session,
        error: EditError,
        limits: &SessionLimits,
    ) -> CommitOutcome {
        let configured = self.configured_limits(session).session_bytes_max;
        let fits = |bytes| limits.session_bytes_max < configured && bytes <= configured as u64;
        if matches!(error, EditError::TooLarge { bytes, .. } if fits(bytes)) {
            return CommitOutcome::Full;
        }
        CommitOutcome::Refused(error)
    }

    /// Applies a local write like any other delta, and marks it as dirty for the other owners.
    pub(crate) fn write(
        &mut self,
        requester: Requester,
        commit: &Commit,
        delta: Delta,
        before: &VersionVector,
        target: Target,
        now: Time,
    ) {
        let key = commit.key;
        if self.apply_local_write(delta, before, now) == ApplyOutcome::FromFuture {
            // This clock was ahead, and its stamps still are. Another owner may write.
            return self.answer(requester, CommitOutcome::Unavailable);
        }
        let version = self.store.version(key);
        self.answer_when_acknowledged(requester, commit, version, target, now);
    }

    /// Answers once enough owners have acknowledged.
    fn answer_when_acknowledged(
        &mut self,
        requester: Requester,
        commit: &Commit,
        version: VersionVector,
        target: Target,
        now: Time,
    ) {
        let key = commit.key;
        let deadline = self.ack_deadline(requester, now);
        let mut pending_commit =
            PendingCommit::new(requester, target, version, commit.level, deadline);
        pending_commit.required = self.required_level(commit);
        let quorum = quorum(&self.placement, &self.view, &self.options);
        if let Some((requester, outcome)) = self.pending_commits.add(key, pending_commit, quorum) {
            return self.answer(requester, outcome);
        }
        self.answer_hopeless(key, now);
    }

    /// Answers the commits of a session that cannot get another acknowledgement, so that they do
    /// not wait for a tick.
    // Rule ack-level (C1).
    pub(crate) fn answer_hopeless(&mut self, key: SessionKey, now: Time) {
        let quorum = quorum(&self.placement, &self.view, &self.options);
        let done = {
            let able = may_still_acknowledge(quorum, &self.outbox, &self.last_received, now);
            self.pending_commits.give_up(key, quorum, |pending_commit| !able(key, pending_commit))
        };
        self.answer_all(done);
    }

    pub(crate) fn answer(&mut self, requester: Requester, outcome: CommitOutcome) {
        match requester {
            Requester::Local(ticket) => self.events.push_back(Event::Committed(ticket, outcome)),
            Requester::Peer(peer, request) => {
                let outcome =
                    Some(outcome).filter(|outcome| *outcome != CommitOutcome::Unavailable);
                self.forwarded_commits.answer(peer, request, &outcome);
                self.send(peer, Lane::Live, Message::Forwarded { request, outcome });
            }
        }
    }

    pub(crate) fn answer_all(
        &mut self,
        answers: impl IntoIterator<Item = (Requester, CommitOutcome)>,
    ) {
        for (requester, outcome) in answers {
            self.answer(requester, outcome);
        }
    }

    /// Rule ack-level (C1): no commit waits longer than the timeout, or for owners that cannot
    /// answer.
    pub(crate) fn tick_pending_commits(&mut self, now: Time) {
        self.release_sign_ins(now);
        let quorum = quorum(&self.placement, &self.view, &self.options);
        let done = {
            let able = may_still_acknowledge(quorum, &self.outbox, &self.last_received, now);
            self.pending_commits
                .expire(now, quorum, |key, pending_commit| !able(key, pending_commit))
        };
        self.answer_all(done);
    }
}

/// How acknowledgements are counted now. It takes parts of the node, because callers change other
/// parts meanwhile.
pub(crate) const fn quorum<'a>(
    placement: &'a Placement,
    view: &View,
    options: &Options,
) -> Quorum<'a> {
    Quorum { placement, local: options.incarnation, epoch: view.epoch, rules: options.rules }
}

/// True if a commit may still get another acknowledgement: from an owner to which the session is on
/// its way, or from one whose acknowledgement counts once this node adopts its view (rule C1).
/// Suspected owners and slots that wait for a comparison do not count, nor, for a write, an owner
/// that has stopped answering. An end waits longer, because its user wants to be sure. A commit that
/// would fail waits for any owner to return (rule C2).
fn may_still_acknowledge<'a>(
    quorum: Quorum<'a>,
    outbox: &'a Outbox,
    last_received: &'a BTreeMap<Incarnation, Time>,
    now: Time,
) -> impl Fn(SessionKey, &PendingCommit) -> bool + 'a {
    move |key, pending_commit| {
        let got = pending_commit.acknowledged_by();
        let is_end = matches!(pending_commit.target, Target::End(_));
        let able = |owner: Incarnation| {
            let last_received = last_received.get(&owner).copied().unwrap_or_default();
            let peer = outbox.peer(owner).filter(|peer| peer.can_acknowledge(key));
            peer.is_some_and(|peer| is_end || !peer.is_stalled(last_received, now))
        };
        let has = |owner: Incarnation| got.iter().any(|(incarnation, _)| *incarnation == owner);
        got.iter().any(|(_, epoch)| *epoch > quorum.epoch)
            || quorum.placement.owners(key.slot()).any(|o| !has(o) && able(o))
            || pending_commit.lacks_required_acks(key, quorum)
    }
}

/// The read that gets a copy new enough for these edits.
pub(crate) fn read_for_commit(
    requester: Requester,
    commit: Commit,
    now: Time,
    deadline: Time,
) -> PendingRead {
    let (key, context, may_expire) = (commit.key, commit.context.clone(), Some(Time(u64::MAX)));
    let purpose = Purpose::Commit(requester, Box::new(commit));
    PendingRead::new(key, purpose, context, may_expire, now, deadline)
}

/// True if a session with this header may begin now: the clock that made it is not too far ahead,
/// and its lifetime is neither over nor too long (rules H4, T1 and T2).
pub(crate) fn may_begin(header: &SessionHeader, now: Time) -> bool {
    let created = header.created.hlc.time();
    !HybridClock::is_skewed(created, now)
        && header.has_valid_lifetime()
        && header.hard_deadline > now
}

/// The delta with `now` as the last access.
fn touched(delta: Delta, now: Time) -> Delta {
    let Delta { key, body } = delta;
    let body = match body {
        DeltaBody::Fragment(change) => DeltaBody::Fragment(SessionFragment {
            last_access: change.last_access.max(now),
            ..change
        }),
        DeltaBody::End(tombstone) => DeltaBody::End(tombstone),
    };
    Delta { key, body }
}
