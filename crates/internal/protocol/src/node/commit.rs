//! Executes the edits of a request on the copy of this node, and answers once enough owners have
//! them.

use session::reserved::UNLESS_LOCKED;
use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, AttributeName, Delta, DeltaBody, Edit, EndReason, HybridTime, Session,
    SessionHeader, SessionKey, Time, Timestamp, Tombstone, VersionVector,
};

use super::Node;
use crate::ack::{Ack, AckReport};
use crate::commit::{
    PendingCommit, Quorum, Requester, Target, coordinator, ends_without_copy, is_guarded,
    is_logout, lacks_other_owner, limits_for, may_begin, may_still_acknowledge, refusal_of,
    required_level, touched,
};
use crate::event::{CommitOutcome, CommitReceipt, Event, OpenOutcome, Ticket};
use crate::limits::FORWARD_RETRY_MS;
use crate::message::{Commit, Lane, Lifecycle, Message};
use crate::persistence::Unrestored;
use crate::read::PendingRead;
use crate::store::{ApplyOutcome, StateRef};
use crate::unavailable::UnavailableReason;
use crate::users::{device_deadline, ended_device, only_sets_expiry, sign_out_tombstone};

impl Node {
    pub(super) fn start_commit(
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
        if coordinator(&self.cluster, &self.options, &commit, |_| true) == Some(self.cluster.local)
        {
            return self.execute(Requester::Local(ticket), commit, deadline, now);
        }
        // Rules login-rotates-id (D2), no-write-after-end (D4): any node that knows that the
        // session has ended may say so.
        let fails_if_ended = match commit.lifecycle {
            Lifecycle::Create(_)
            | Lifecycle::Replace(..)
            | Lifecycle::Keep
            | Lifecycle::End(EndReason::Rotated) => true,
            Lifecycle::End(_) | Lifecycle::EndAll(_) | Lifecycle::List | Lifecycle::Group(_) => {
                false
            }
        };
        if fails_if_ended && matches!(self.store.get(commit.key), Some(StateRef::Ended(_))) {
            return self.answer(Requester::Local(ticket), CommitOutcome::Gone);
        }
        self.forward(ticket, commit, deadline, now);
    }

    /// Executes edits on this copy, once it is new enough.
    pub(super) fn execute(
        &mut self,
        requester: Requester,
        commit: Commit,
        deadline: Time,
        now: Time,
    ) {
        match commit.lifecycle {
            Lifecycle::EndAll(time) => return self.end_all_sessions(requester, &commit, time, now),
            Lifecycle::List => return self.start_list(requester, commit, deadline, now),
            Lifecycle::Group(writes) => {
                return self.execute_group(requester, writes, commit.level, now);
            }
            // Rule catch-up-after-silence (N7): one of the user's sessions may have ended.
            Lifecycle::Create(ref header) | Lifecycle::Replace(ref header, _)
                if self.may_have_missed_writes(now)
                    && self.user_limits.is_reached(&self.store, header) =>
            {
                return self.start_list(requester, commit, deadline, now);
            }
            Lifecycle::Keep | Lifecycle::Create(_) | Lifecycle::Replace(..) | Lifecycle::End(_) => {
            }
        }
        let covered = match self.store.get(commit.key) {
            // Rule no-write-after-end (D4): a request that was in flight at logout does not bring
            // the session back.
            Some(StateRef::Ended(_)) if !matches!(commit.lifecycle, Lifecycle::End(_)) => {
                return self.answer(requester, CommitOutcome::Gone);
            }
            Some(StateRef::Ended(_)) => return self.execute_locally(requester, &commit, now),
            Some(StateRef::Alive(session)) => {
                session.version.covers_all(&commit.context)
                    && !self.cluster.may_have_lost_ownership(commit.key.slot())
                    && !self.lacks_current_copy(&commit, now)
            }
            None => commit.lifecycle.header().is_some() || commit.key.is_device(),
        };
        if covered {
            return self.execute_locally(requester, &commit, now);
        }
        let deadline = self.read_deadline(requester, deadline, now);
        self.start_read(PendingRead::for_commit(requester, commit, now, deadline), now);
    }

    /// True if the commit must fail after a write or an end that this node may have missed. All other
    /// commits merge.
    // Rule catch-up-after-silence (N7).
    fn lacks_current_copy(&self, commit: &Commit, now: Time) -> bool {
        self.may_have_missed_writes(now)
            && (commit.lifecycle == Lifecycle::End(EndReason::Rotated)
                || commit.edits.iter().any(Edit::is_conditional))
    }

    /// Continues with edits that waited for a newer copy.
    pub(super) fn resume_commit(
        &mut self,
        requester: Requester,
        commit: Commit,
        opened: &OpenOutcome,
        deadline: Time,
        now: Time,
    ) {
        match (opened, requester) {
            (OpenOutcome::Session { .. }, _) if self.cluster.can_coordinate(commit.key) => {
                self.execute_locally(requester, &commit, now);
            }
            // Another owner stamps it, if its answer can arrive in time.
            (OpenOutcome::Session { .. }, Requester::Local(ticket))
                if deadline > now.plus(FORWARD_RETRY_MS) =>
            {
                self.start_commit(ticket, commit, deadline, now);
            }
            (OpenOutcome::Unavailable(_), _)
                if ends_without_copy(&commit) && !self.lacks_current_copy(&commit, now) =>
            {
                self.execute_locally(requester, &commit, now);
            }
            (OpenOutcome::NotFound, _) if self.ends_unknown_session(&commit) => {
                self.execute_locally(requester, &commit, now);
            }
            (OpenOutcome::Unavailable(reason), _) => self.refuse(requester, *reason),
            (OpenOutcome::Session { .. }, _) => {
                self.refuse(requester, UnavailableReason::NoCoordinator);
            }
            (OpenOutcome::Ended(_) | OpenOutcome::NotFound, _) => {
                self.answer(requester, CommitOutcome::Gone);
            }
        }
    }

    pub(super) fn execute_locally(&mut self, requester: Requester, commit: &Commit, now: Time) {
        let is_forwarded = matches!(requester, Requester::Peer(..));
        if self.lock_table.stops(commit)
            || is_forwarded && self.lock_table.has_overtaken(commit, &self.store)
        {
            let changed = session::EditError::Changed(AttributeName::from_static(UNLESS_LOCKED));
            return self.answer(requester, CommitOutcome::Refused(changed));
        }
        match (&commit.lifecycle, commit.lifecycle.header()) {
            (Lifecycle::End(reason), _) => self.end(requester, commit, *reason, now),
            _ if lacks_other_owner(&self.cluster, &self.options, commit) => {
                self.refuse(requester, UnavailableReason::NoSecondOwner);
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
        let is_sign_in = header.user.is_some();
        let left =
            self.memory.growth_left(&self.store, &self.cluster, commit.key.slot(), is_sign_in, now);
        if left == 0 {
            return self.answer(requester, CommitOutcome::Full);
        }
        if !may_begin(&header, now) {
            return self.refuse(requester, UnavailableReason::SkewedTimestamps);
        }
        self.clock.observe(&header.created.into());
        let mut session = Session::new(header);
        session.last_access = session.last_access.max(now);
        let stamp = self.next_stamp(commit.key, session.header.created.hlc, now);
        let limits = limits_for(&self.options, &session, left);
        match session.make_delta(commit.key, &commit.edits, &commit.context, stamp, &limits) {
            Err(error) => {
                return self.answer(requester, refusal_of(&self.options, &session, error, &limits));
            }
            Ok(None) if session.header.created.incarnation == self.cluster.local => {}
            Ok(None) => session.version.insert(stamp),
            Ok(Some(delta)) => {
                if let DeltaBody::Fragment(change) = &delta.body {
                    session.merge_unchecked(change);
                }
            }
        }
        let Session { header, attributes, .. } = &session;
        if sign_out_tombstone(&self.store, commit.key, header, attributes).is_some() {
            return self.answer(requester, CommitOutcome::Gone);
        }
        let time = self.cluster.clock_state.to_cluster(now);
        let oldest = match self.user_limits.session_to_displace(&self.store, commit, &session, time)
        {
            Ok(oldest) => oldest,
            Err(refusal) => return self.answer(requester, refusal),
        };
        self.counters.created += 1;
        let last = if session.version.covers(stamp) { stamp } else { session.header.created };
        let delta = session.extract(commit.key, &VersionVector::new());
        if let Some((oldest, _)) = oldest {
            self.pending_commits.hold(commit.key, oldest);
        }
        self.write(requester, commit, delta, &VersionVector::new(), Target::Write(last), now);
        if let Some((oldest, reason)) = oldest.filter(|_| self.store.session(commit.key).is_some())
        {
            self.end_session(oldest, reason, now);
        }
        self.release_sign_ins(now);
    }

    pub(super) fn edit(&mut self, requester: Requester, commit: &Commit, now: Time) {
        let key = commit.key;
        let Some(session) = self.store.session(key) else {
            return self.answer(requester, CommitOutcome::Gone);
        };
        if session.is_past_deadline(now) {
            return self.answer(requester, CommitOutcome::Gone);
        }
        let before = session.version.clone();
        let touch = session.needs_touch(now);
        let created = session.header.created.hlc;
        let stamp = self.next_stamp(key, created, now);
        let Some(session) = self.store.session(key) else {
            return;
        };
        // Rule memory-pressure (M1): a key without its expiry would take its memory for good.
        let left = if only_sets_expiry(commit) {
            usize::MAX
        } else {
            self.memory.growth_left(&self.store, &self.cluster, key.slot(), false, now)
        };
        let limits = limits_for(&self.options, session, left);
        let delta = match session.make_delta(key, &commit.edits, &commit.context, stamp, &limits) {
            Err(error) => {
                return self.answer(requester, refusal_of(&self.options, session, error, &limits));
            }
            Ok(Some(delta)) => delta,
            // Rule confirm-idle (E1): a request that changes nothing is at most a touch.
            Ok(None) => {
                if touch {
                    self.touch_copy(requester, key, now);
                }
                return self.answer_unchanged(requester, commit, before, now);
            }
        };
        let delta = if touch { touched(delta, now) } else { delta };
        self.write(requester, commit, delta, &before, Target::Write(stamp), now);
    }

    // Rule login-rotates-id (D2): an end is a write that waits for acknowledgements, even if
    // another node has already ended the session. But a login cannot replace a session that has
    // ended: a session made from its copy would outlive the logout.
    fn end(&mut self, requester: Requester, commit: &Commit, reason: EndReason, now: Time) {
        let key = commit.key;
        // The edits of an end are only its conditions.
        if let Some(name) =
            self.store.session(key).and_then(|it| it.failed_condition(&commit.edits))
        {
            let changed = session::EditError::Changed(name.clone());
            return self.answer(requester, CommitOutcome::Refused(changed));
        }
        let (before, tombstone) = match self.store.get(key) {
            Some(StateRef::Alive(session)) => (
                session.version.clone(),
                self.memory.tombstone_of(&self.store, session, reason, now),
            ),
            Some(StateRef::Ended(_)) if reason == EndReason::Rotated => {
                return self.answer(requester, CommitOutcome::Gone);
            }
            Some(StateRef::Ended(held)) => {
                (VersionVector::new(), held.join(Tombstone { reason, ..held }))
            }
            None if key.is_device() => {
                let deadline = device_deadline(&self.store, key, now);
                (VersionVector::new(), Tombstone { deadline, reason })
            }
            None if !ends_without_copy(commit) => {
                return self.answer(requester, CommitOutcome::Gone);
            }
            None => {
                // Anybody can make up an id. Beyond the bound the client learns that the logout has
                // failed. Rule logout-outlasts-merge (D13).
                if commit.context.is_empty()
                    && (self.memory.has_many_tombstones(&self.store)
                        || !self.unproven_ends.admit(now))
                {
                    return self.refuse(requester, UnavailableReason::UnprovenLogouts);
                }
                // The tombstone outlives every possible session.
                let deadline = now.plus(ABSOLUTE_TIMEOUT_MS_MAX);
                (VersionVector::new(), Tombstone { deadline, reason })
            }
        };
        let delta = Delta { key, body: DeltaBody::End(tombstone) };
        self.write(requester, commit, delta, &before, Target::End(reason), now);
    }

    /// True if this commit ends a session although no known node has it. The token shows that it
    /// has existed, and a cluster that is out of sight may hold it. Without a token, a log may.
    // Rules logout-outlasts-merge (D13), unrestored-is-not-absent (J7).
    fn ends_unknown_session(&self, commit: &Commit) -> bool {
        if commit.context.is_empty() {
            return is_logout(commit) && self.outside_holders.unrestored >= Unrestored::Possible;
        }
        matches!(commit.lifecycle, Lifecycle::End(_))
            && !self.memory.has_many_tombstones(&self.store)
    }

    /// The next stamp for the session `key`, which began at `created`.
    // Rule writer-edition (E4).
    fn next_stamp(&mut self, key: SessionKey, created: HybridTime, now: Time) -> Timestamp {
        debug_assert!(self.cluster.is_member(), "a removed process stamps nothing");
        let Timestamp { hlc, incarnation } = self.clock.next_timestamp(now);
        Timestamp { hlc, incarnation: incarnation.edition(self.store.edition(key, created)) }
    }

    /// Applies a local write like any other delta, and marks it as dirty for the other owners.
    pub(super) fn write(
        &mut self,
        requester: Requester,
        commit: &Commit,
        delta: Delta,
        before: &VersionVector,
        target: Target,
        now: Time,
    ) {
        let key = commit.key;
        let earlier_ends = self.ends.len();
        if self.apply_local_write(delta, before, now) == ApplyOutcome::FromFuture {
            // This clock was ahead, and its stamps still are. Another owner may write.
            return self.refuse(requester, UnavailableReason::SkewedTimestamps);
        }
        if matches!(target, Target::End(_)) {
            // Rule device-ends (D20).
            if let Some(device) = ended_device(commit)
                && let Some(tombstone) = self.store.tombstone(key)
            {
                let end = Delta { key: device, body: DeltaBody::End(tombstone) };
                self.apply_local_write(end, &VersionVector::new(), now);
            }
            self.ends.claim(earlier_ends, commit);
        }
        let version = self.store.version(key);
        self.answer_when_acknowledged(requester, commit, version, target, now);
    }

    /// Answers a commit that has left its session at `version`. It may repeat a failed commit, whose
    /// effect no other owner has, so it waits if acknowledgements are required, or if it is guarded
    /// and an owner may lack the session.
    // Rules required-acks (C2), confirm-with-witness (C3).
    fn answer_unchanged(
        &mut self,
        requester: Requester,
        commit: &Commit,
        version: VersionVector,
        now: Time,
    ) {
        let may_be_missed = self.is_guarded(requester, commit)
            && self.outbox.iter().any(|(_, peer)| peer.may_lack(commit.key));
        if required_level(&self.options, commit) == Ack::Local && !may_be_missed {
            let receipt = CommitReceipt { version, report: AckReport::default() };
            return self.answer(requester, CommitOutcome::Done(receipt));
        }
        self.mark_owners(commit.key, &version);
        self.answer_when_acknowledged(requester, commit, version, Target::Version, now);
    }

    /// Only the Redis port sends groups, and this owner may have none.
    fn is_guarded(&self, requester: Requester, commit: &Commit) -> bool {
        is_guarded(&self.cluster, requester, commit) || self.groups.contains_key(&requester)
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
        let is_guarded = self.is_guarded(requester, commit);
        let wait_ms =
            if is_guarded { self.options.guarded_wait_ms() } else { self.options.ack_timeout_ms };
        let deadline = self.ack_deadline(requester, wait_ms, now);
        let mut pending_commit =
            PendingCommit::new(requester, target, version, commit.level, deadline);
        pending_commit.required = required_level(&self.options, commit);
        pending_commit.is_guarded = is_guarded;
        let quorum = Quorum::of(&self.cluster);
        if let Some((requester, outcome)) = self.pending_commits.add(key, pending_commit, quorum) {
            return self.answer(requester, outcome);
        }
        self.ask_to_confirm(requester, commit, now);
        self.answer_hopeless(key, now);
    }

    /// Answers the commits of a session that cannot get another acknowledgement, so that they do
    /// not wait for a tick.
    // Rule ack-level (C1).
    pub(super) fn answer_hopeless(&mut self, key: SessionKey, now: Time) {
        let quorum = Quorum::of(&self.cluster);
        let done = self.pending_commits.give_up(key, quorum, |pending_commit| {
            !may_still_acknowledge(&self.cluster, &self.outbox, key, pending_commit, now)
        });
        self.answer_all(done);
    }

    /// Answers a commit that this node cannot execute now.
    pub(super) fn refuse(&mut self, requester: Requester, reason: UnavailableReason) {
        self.answer(requester, CommitOutcome::Unavailable(reason));
    }

    pub(super) fn answer(&mut self, requester: Requester, outcome: CommitOutcome) {
        if self.groups.contains_key(&requester) {
            return self.answer_grouped(requester, outcome);
        }
        match requester {
            Requester::Local(ticket) => self.events.push_back(Event::Committed(ticket, outcome)),
            Requester::Peer(peer, request) => {
                let is_refused = matches!(outcome, CommitOutcome::Unavailable(_));
                let outcome = if is_refused { None } else { Some(outcome) };
                self.forwarded_commits.answer(peer, request, &outcome);
                self.send(peer, Lane::Live, Message::Forwarded { request, outcome });
            }
        }
    }

    pub(super) fn answer_all(
        &mut self,
        answers: impl IntoIterator<Item = (Requester, CommitOutcome)>,
    ) {
        for (requester, outcome) in answers {
            self.answer(requester, outcome);
        }
    }

    /// Rule ack-level (C1): no commit waits longer than the timeout, or for owners that cannot
    /// answer.
    pub(super) fn tick_pending_commits(&mut self, now: Time) {
        self.release_sign_ins(now);
        for peer in Vec::from_iter(self.overdue_peers(now).filter(|peer| peer.has_timed_out)) {
            self.cluster.give_up_owner(peer.process);
        }
        let quorum = Quorum::of(&self.cluster);
        let done = self.pending_commits.expire(now, quorum, |key, pending_commit| {
            !may_still_acknowledge(&self.cluster, &self.outbox, key, pending_commit, now)
        });
        self.answer_all(done);
    }
}
