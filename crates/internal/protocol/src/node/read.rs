//! Opens a session or reads a range: from the local copy if it is good enough, else from other
//! owners.

use session::{
    Delta, DeltaBody, HybridClock, Incarnation, Session, SessionKey, SessionState, Time,
    VersionToken, VersionVector,
};

use super::Node;
use crate::event::{Event, OpenOutcome, Ticket};
use crate::limits::RANGE_PAGE_SESSIONS_MAX;
use crate::message::{Lane, Message};
use crate::numbers::Number;
use crate::range::{KeyRange, RangePage};
use crate::read::{PendingRead, Purpose, ReadContext, ReadResult, first_page};
use crate::store::{ApplyOutcome, StateRef};
use crate::unavailable::UnavailableReason;
use crate::violation::Violation;

impl Node {
    /// Reads the first page of a range. [`Event::RangeRead`] answers, at once or by `deadline`.
    // Rule range-reads (N5).
    pub fn read_range(&mut self, ticket: Ticket, range: KeyRange, deadline: Time, now: Time) {
        if !self.store.holds(range.first.slot()) {
            return self.events.push_back(Event::RangeRead(ticket, None));
        }
        // Nothing is ever stored under this key, so the read ends when its absence is confirmed.
        let key = range.first.any_user();
        let purpose = Purpose::Range(ticket, Box::new(range));
        self.start_read(
            PendingRead::new(key, purpose, VersionVector::new(), None, now, deadline),
            now,
        );
    }

    /// Opens the session `key` for a request that has seen `token`. [`Event::Opened`] answers, at
    /// once or by `deadline`.
    pub fn open(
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
        let time = self.cluster.clock_state.to_cluster(now);
        if self.cluster.doubt(may_expire.is_some(), now).is_none()
            && let Some(opened) = self.read_context().open_locally(key, &required, may_expire, time)
        {
            let opened = self.read_context().unless_uncertain(opened, may_expire, now);
            // The clock is compared in a moment, so the read waits for that.
            let awaits_clock =
                matches!(opened, OpenOutcome::Unavailable(UnavailableReason::UncheckedClock));
            if !awaits_clock {
                return self.opened(ticket, opened);
            }
        }
        let purpose = Purpose::Open(ticket);
        self.start_read(PendingRead::new(key, purpose, required, may_expire, now, deadline), now);
    }

    /// Advances the clock beyond all that a client has seen, so that its next write is later.
    pub(super) fn observe(&mut self, version: &VersionVector, now: Time) {
        if !HybridClock::is_skewed(
            version.newest().time(),
            self.cluster.clock_state.to_cluster(now),
        ) {
            self.clock.observe(version);
        }
    }

    pub(super) fn start_read(&mut self, mut read: PendingRead, now: Time) {
        self.counters.fetches += 1;
        self.retry_budget.earn();
        // An owner leaves out what its batches carry, but this node may lack the base of a batch.
        read.wants_full_copy = self.cluster.doubt(read.may_expire.is_some(), now).is_some();
        if let Some(copy) = self.leftover_copy(read.key) {
            read.request_copy = Some(copy);
        }
        match self.pending_reads.add(read) {
            Ok(number) => self.advance_read(number, now),
            Err(read) => {
                self.finish_read(
                    *read,
                    ReadResult::unavailable(UnavailableReason::Overloaded),
                    now,
                );
            }
        }
    }

    pub(super) fn tick_pending_reads(&mut self, now: Time) {
        for number in self.pending_reads.numbers() {
            self.advance_read(number, now);
        }
    }

    /// The owners have changed: earlier answers no longer count, and new owners may lack data.
    pub(super) fn restart_pending_reads(&mut self) {
        self.pending_reads.restart();
        for number in self.pending_reads.numbers() {
            let key = self.pending_reads.get(number).map(|read| read.key);
            if let Some(copy) = key.and_then(|key| self.leftover_copy(key))
                && let Some(read) = self.pending_reads.get_mut(number)
            {
                read.join(copy);
            }
        }
    }

    /// The copy of a session that this node does not own. It may have owned it until now, and the
    /// new owners may lack the copy. But only an owner knows whether the user of a restored copy has
    /// signed out everywhere.
    fn leftover_copy(&self, key: SessionKey) -> Option<SessionState> {
        if self.cluster.owns(key) || self.has_restored_copies {
            return None;
        }
        self.store.get(key).map(StateRef::to_state)
    }

    /// Answers the read if possible, else asks further owners.
    fn advance_read(&mut self, number: u64, now: Time) {
        let Some(read) = self.pending_reads.get(number) else {
            return;
        };
        if let Some(answer) = self.read_context().evaluate(read, now) {
            if let Some(read) = self.pending_reads.remove(number) {
                self.finish_read(read, answer, now);
            }
            return;
        }
        let asks_all_owners = read.asks_all_owners
            || read.has_all_answers()
            || now.since(read.started) >= self.pending_reads.hedge_after_ms();
        let fetch_targets = self.read_context().fetch_targets(read, asks_all_owners, now);
        let key = read.key;
        let have = self.read_context().known_version(read);
        let Some(read) = self.pending_reads.get_mut(number) else {
            return;
        };
        read.asks_all_owners = asks_all_owners;
        let mut may_repeat = |peer, sent| {
            let may =
                self.lanes.confirm_loss(peer, Lane::Live, sent) && self.retry_budget.spend(now);
            self.counters.fetches_repeated += u64::from(may);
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

    fn finish_read(&mut self, read: PendingRead, answer: ReadResult, now: Time) {
        // Rule owners-write (N2): the edits of this request must not go to a crashed owner.
        for peer in read.awaited() {
            self.cluster.note_missing_answer(peer, read.started);
        }
        let opened = match answer {
            ReadResult::Serve { lost } => {
                self.counters.writes_lost += lost.len() as u64;
                match self.read_context().copy_for(&read) {
                    Some(StateRef::Alive(session)) => {
                        OpenOutcome::Session { session: Box::new(session.clone()), lost }
                    }
                    Some(StateRef::Ended(_)) | None => OpenOutcome::NotFound,
                }
            }
            // No tombstone (rule E2): a copy that was used beyond a partition returns alive.
            ReadResult::Idle => OpenOutcome::NotFound,
            ReadResult::Final(opened) => opened,
        };
        // Ranges and lists ask for a key without a session.
        let is_confirmed = !opened.is_unavailable();
        match read.purpose {
            Purpose::Open(ticket) => {
                self.opened(
                    ticket,
                    self.read_context().unless_uncertain(opened, read.may_expire, now),
                );
            }
            Purpose::Range(ticket, ref range) => {
                let page =
                    is_confirmed.then(|| self.read_context().combine_pages(&read, range, now));
                self.counters.unavailable += u64::from(!is_confirmed);
                self.events.push_back(Event::RangeRead(ticket, page));
            }
            Purpose::Commit(requester, ref commit) if is_confirmed && read.is_for_user() => {
                self.resume_list(requester, (**commit).clone(), &read, now);
            }
            Purpose::Commit(requester, commit) => {
                let opened = self.read_context().unless_uncertain(opened, read.may_expire, now);
                self.resume_commit(requester, *commit, &opened, read.deadline, now);
            }
        }
    }

    fn opened(&mut self, ticket: Ticket, opened: OpenOutcome) {
        if opened.is_unavailable() {
            self.counters.unavailable += 1;
        }
        self.events.push_back(Event::Opened(ticket, opened));
    }

    const fn read_context(&self) -> ReadContext<'_> {
        ReadContext {
            store: &self.store,
            cluster: &self.cluster,
            outside_holders: &self.outside_holders,
            has_user_limit: self.options.user_limit.is_some(),
        }
    }

    // --- messages ---

    pub(super) fn handle_fetch(
        &mut self,
        from: Incarnation,
        request: u64,
        key: SessionKey,
        mut have: VersionVector,
        now: Time,
    ) {
        let time = self.cluster.clock_state.to_cluster(now);
        let dead = self.store.session(key).is_some_and(|session| session.is_past_deadline(time));
        // Do not send what a batch already carries: it arrives before this answer.
        let batch = self.outbox.peer(from).and_then(|outbox| outbox.version_in_flight(key));
        if let Some(version) = batch.filter(|_| !have.is_empty()) {
            have.join(version);
        }
        let delta = if dead { None } else { self.store.extract(key, &have) };
        let synced = self.cluster.is_authoritative_for(key);
        self.send_stale_notice(from, request, now);
        self.send(from, Lane::Live, Message::Fetched { request, synced, delta });
    }

    /// Warns the peer if the next answer may lack writes. `synced: false` would not do: without a
    /// synced owner, a read fails.
    // Rule catch-up-after-silence (N7).
    fn send_stale_notice(&mut self, to: Incarnation, request: u64, now: Time) {
        let is_read = matches!(Number::of_request(request), Number::Ordinary(_));
        if is_read && (self.cluster.doubt(false, now).is_some() || self.is_minority()) {
            let request = Number::StaleNotice(request).encode();
            self.send(to, Lane::Live, Message::Fetched { request, synced: false, delta: None });
        }
    }

    pub(super) fn handle_fetched(
        &mut self,
        (from, epoch): (Incarnation, u64),
        request: u64,
        synced: bool,
        delta: Option<Delta>,
        now: Time,
    ) {
        match Number::of_request(request) {
            Number::Probe => return self.handle_probe_answer(now),
            Number::Barrier(sent) => return self.lanes.handle_answer(from, Lane::Live, sent),
            Number::StaleNotice(read) => return self.pending_reads.note_stale_answer(read, from),
            Number::Ordinary(_) | Number::Touches(_) => {}
        }
        let read = self.pending_reads.get(request);
        let asked_for =
            read.filter(|read| !matches!(read.purpose, Purpose::Range(..))).map(|read| read.key);
        if asked_for.is_none() || delta.as_ref().is_some_and(|d| Some(d.key) != asked_for) {
            return;
        }
        if let Some(delta) = delta {
            if !self.accepts_delta(from, &delta, now) {
                return;
            }
            match self.merge_fetched(request, delta, now) {
                FetchMerge::Merged => {}
                // Rule ignore-bad-tokens (K4): ignore a copy from the future.
                FetchMerge::FromFuture => return,
                // The batch that it builds on was lost: request the whole copy.
                FetchMerge::MissingBase => {
                    if let Some(read) = self.pending_reads.get_mut(request) {
                        read.ask_for_full_copy(from);
                    }
                    return self.advance_read(request, now);
                }
            }
        }
        self.note_answer((from, epoch), request, synced, now);
    }

    pub(super) fn handle_fetch_range(
        &mut self,
        from: Incarnation,
        request: u64,
        range: &KeyRange,
        now: Time,
    ) {
        let RangePage { sessions, next, .. } = first_page(&self.store, range);
        let whole =
            |(key, session): &(SessionKey, Session)| session.extract(*key, &VersionVector::new());
        let deltas = sessions.iter().map(whole).collect();
        let synced = self.cluster.is_authoritative_for(range.first);
        self.send_stale_notice(from, request, now);
        self.send(from, Lane::Live, Message::FetchedRange { request, synced, deltas, next });
    }

    pub(super) fn handle_fetched_range(
        &mut self,
        (from, epoch): (Incarnation, u64),
        request: u64,
        synced: bool,
        (deltas, next): (Vec<Delta>, Option<SessionKey>),
        now: Time,
    ) {
        if deltas.len() > RANGE_PAGE_SESSIONS_MAX {
            return self.report_violation(from, Violation::LimitExceeded);
        }
        if !deltas.iter().all(|delta| self.accepts_delta(from, delta, now)) {
            return;
        }
        let Some(read) = self.pending_reads.get_mut(request).filter(|read| read.awaits(from))
        else {
            return;
        };
        let Purpose::Range(_, range) = &read.purpose else { return };
        // A reader would repeat a page that leads back for ever.
        if next.is_some_and(|next| next <= range.first || next.slot() != range.first.slot()) {
            return self.report_violation(from, Violation::MalformedDelta);
        }
        let session_of = |Delta { key, body }| match body {
            DeltaBody::Fragment(whole) => Some((key, whole.into_session()?)),
            DeltaBody::End(_) => None,
        };
        let sessions = deltas.into_iter().filter_map(session_of).collect();
        read.pages.insert(from, RangePage { sessions, next, ..RangePage::default() });
        self.note_answer((from, epoch), request, synced, now);
    }

    /// Counts the answer of a peer for a pending read, as far as its epoch allows.
    fn note_answer(
        &mut self,
        (from, epoch): (Incarnation, u64),
        request: u64,
        synced: bool,
        now: Time,
    ) {
        let asked_for = self.pending_reads.get(request).map(|read| read.key);
        // Rule confirm-absence (N1): a peer that still uses a layout which is over for this node
        // may have been an owner long ago, and may lack later writes. It is asked again.
        if self.cluster.view.layouts.first().is_some_and(|oldest| epoch < oldest.epoch) {
            return;
        }
        // A peer that was an owner in such a layout and is one again cannot confirm either. Nor can
        // one that does not know yet that its slot has moved: it no longer hears of ends.
        // Rule fetch-without-keeping (N3).
        let can_confirm = |key: SessionKey| {
            let may_own = epoch > self.cluster.view.epoch
                || self.cluster.placement.is_owner(key.slot(), from);
            may_own && !self.cluster.is_outdated(from, epoch, key)
        };
        let synced = synced && asked_for.is_none_or(can_confirm);
        if self.pending_reads.answer(request, from, synced, now) {
            self.advance_read(request, now);
        }
    }

    /// Merges a fetched copy: into the store if this node is an owner, else only for this read.
    // Promise P11: a node that does not own a session keeps nothing of it.
    fn merge_fetched(&mut self, request: u64, delta: Delta, now: Time) -> FetchMerge {
        if self.cluster.owns(delta.key) {
            return match self.apply_delta(delta, now) {
                ApplyOutcome::FromFuture => FetchMerge::FromFuture,
                ApplyOutcome::MissingBase(_) => FetchMerge::MissingBase,
                ApplyOutcome::Merged(_) | ApplyOutcome::Ended(_) | ApplyOutcome::Expired => {
                    FetchMerge::Merged
                }
            };
        }
        let now = self.cluster.clock_state.to_cluster(now);
        let key = delta.key;
        let state = match delta.body {
            DeltaBody::End(tombstone) => Some(SessionState::Ended(tombstone)),
            DeltaBody::Fragment(change) if HybridClock::is_skewed(change.newest(), now) => {
                self.counters.skew_refused += 1;
                return FetchMerge::FromFuture;
            }
            DeltaBody::Fragment(change) if !change.base.is_empty() => {
                self.clock.observe(&change.version);
                let merged =
                    self.pending_reads.get_mut(request).is_some_and(|read| read.merge(&change));
                return if merged { FetchMerge::Merged } else { FetchMerge::MissingBase };
            }
            DeltaBody::Fragment(change) => {
                self.clock.observe(&change.version);
                change.into_session().map(|session| SessionState::Alive(Box::new(session)))
            }
        };
        let state = state.filter(|state| !self.store.is_over(key, state.into(), now));
        if let (Some(read), Some(state)) = (self.pending_reads.get_mut(request), state) {
            read.join(state);
        }
        FetchMerge::Merged
    }
}

/// Result of merging a fetched copy.
enum FetchMerge {
    Merged,
    /// Its stamp is in the future.
    FromFuture,
    /// It builds on a version that is missing here.
    MissingBase,
}
