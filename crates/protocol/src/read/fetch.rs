//! The messages with which a read gets a copy from another node.

use session::{
    Delta, DeltaBody, HybridClock, Incarnation, SessionKey, SessionState, Time, VersionVector,
};

use crate::commit::PROBE;
use crate::message::{Lane, Message};
use crate::node::Node;
use crate::read::Purpose;
use crate::rules::Rule;
use crate::store::ApplyOutcome;

impl Node {
    pub(crate) fn handle_fetch(
        &mut self,
        from: Incarnation,
        request: u64,
        key: SessionKey,
        mut have: VersionVector,
        now: Time,
    ) {
        let time = self.clock_state.to_cluster(now);
        let dead = self.store.session(key).is_some_and(|session| session.is_past_deadline(time));
        // Do not send what a batch already carries: it arrives before this answer.
        let batch = self.outbox.peer(from).and_then(|outbox| outbox.version_in_flight(key));
        if let Some(version) = batch.filter(|_| !have.is_empty()) {
            have.join(version);
        }
        let delta = if dead { None } else { self.store.extract(key, &have) };
        let synced =
            self.is_authoritative_for(key) || self.options.rules.off(Rule::OnlyAuthoritativeDeny);
        self.send(from, Lane::Live, Message::Fetched { request, synced, delta });
    }

    pub(crate) fn handle_fetched(
        &mut self,
        (from, epoch): (Incarnation, u64),
        request: u64,
        synced: bool,
        delta: Option<Delta>,
        now: Time,
    ) {
        if request == PROBE {
            return self.handle_probe_answer(now);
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
                    self.pending_reads
                        .get_mut(request)
                        .into_iter()
                        .for_each(|read| read.ask_for_full_copy(from));
                    return self.advance_read(request, now);
                }
            }
        }
        self.note_answer((from, epoch), request, synced, now);
    }

    /// Counts the answer of a peer for a pending read, as far as its epoch allows.
    pub(crate) fn note_answer(
        &mut self,
        (from, epoch): (Incarnation, u64),
        request: u64,
        synced: bool,
        now: Time,
    ) {
        let asked_for = self.pending_reads.get(request).map(|read| read.key);
        // Rule confirm-absence (N1): a peer that still uses a layout which is over for this node
        // may have been an owner long ago, and may lack later writes. It is asked again.
        if self.view.layouts.first().is_some_and(|oldest| epoch < oldest.epoch) {
            return;
        }
        // A peer that was an owner in such a layout and is one again cannot confirm either. Nor can
        // one that does not know yet that its slot has moved: it no longer hears of ends.
        // Rule fetch-without-keeping (N3).
        let can_confirm = |key: SessionKey| {
            let may_own = epoch > self.view.epoch || self.placement.is_owner(key.slot(), from);
            may_own && !self.is_outdated(from, epoch, key)
        };
        let synced = synced && asked_for.is_none_or(can_confirm);
        if self.pending_reads.answer(request, from, synced, now) {
            self.advance_read(request, now);
        }
    }

    /// Merges a fetched copy: into the store if this node is an owner, else only for this read.
    // Promise P11: a node that does not own a session keeps nothing of it.
    fn merge_fetched(&mut self, request: u64, delta: Delta, now: Time) -> FetchMerge {
        if self.owns(delta.key) {
            return match self.apply_delta(delta, now) {
                ApplyOutcome::FromFuture => FetchMerge::FromFuture,
                ApplyOutcome::MissingBase(_) => FetchMerge::MissingBase,
                ApplyOutcome::Merged(_) | ApplyOutcome::Ended(_) | ApplyOutcome::Expired => {
                    FetchMerge::Merged
                }
            };
        }
        let now = self.clock_state.to_cluster(now);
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
