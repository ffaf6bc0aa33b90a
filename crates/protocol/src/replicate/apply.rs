//! Applying deltas to the store, and the consequences for other parts.

use session::{
    Delta, DeltaBody, EndReason, HybridClock, Incarnation, SessionKey, Time, VersionVector,
};

use crate::commit::quorum;
use crate::limits::SWEEP_PER_TICK_MAX;
use crate::node::Node;
use crate::rules::Rule;
use crate::session_events::{SessionChange, SessionEvent};
use crate::store::{ApplyOutcome, Effect, StateRef};
use crate::violation::Violation;

impl Node {
    /// Applies a delta to the store, with all that follows from it.
    pub(crate) fn apply_delta(&mut self, delta: Delta, now: Time) -> ApplyOutcome {
        let linked_ends = self.linked_ends(&delta);
        self.apply_with_linked_ends(delta, &linked_ends, false, now)
    }

    /// Applies a delta, and if its session ends or has ended, the ends that follow from it. Every
    /// owner applies these ends locally. `is_own` is true if this node has written the delta.
    pub(crate) fn apply_with_linked_ends(
        &mut self,
        delta: Delta,
        linked_ends: &[Delta],
        is_own: bool,
        now: Time,
    ) -> ApplyOutcome {
        let outcome = self.apply_one(delta, is_own, now);
        if matches!(outcome, ApplyOutcome::Merged(Effect::Ended) | ApplyOutcome::Ended(_)) {
            for delta in linked_ends {
                // Other owners may lack the session, so its event counts as one of this node.
                self.apply_one(delta.clone(), true, now);
                if self.is_handing_over(delta.key) {
                    self.mark_owners(delta.key, &VersionVector::new());
                }
            }
        }
        outcome
    }

    /// True if this node is going to drop the session. The next owner may have compared it already,
    /// and would never learn of an end that only this node can derive.
    // Rule refresh-token-ends (D10).
    pub(crate) fn is_handing_over(&self, key: SessionKey) -> bool {
        !self.placement.is_newest_owner(key.slot(), self.options.incarnation)
    }

    /// Updates the counters, and answers the commits whose session the delta ends.
    pub(crate) fn apply_one(&mut self, delta: Delta, is_own: bool, now: Time) -> ApplyOutcome {
        if let Some(ended) = self.end_if_signed_out(&delta, now) {
            return ended;
        }
        let (key, local_now, now) = (delta.key, now, self.clock_state.to_cluster(now));
        if self.is_from_future(&delta, now) {
            self.counters.skew_refused += 1;
            return ApplyOutcome::FromFuture;
        }
        if let DeltaBody::Fragment(change) = &delta.body
            && !HybridClock::is_skewed(change.newest(), now)
        {
            self.clock.observe(&change.version);
        }
        let ended = self.end_event(&delta);
        let outcome = self.store.apply(delta, now);
        debug_assert!(
            !matches!(outcome, ApplyOutcome::Merged(Effect::Ended))
                || self.store.session(key).is_none(),
            "no copy outlives its end"
        );
        match &outcome {
            ApplyOutcome::Merged(effect) => {
                self.note_effect(*effect, key);
                match effect {
                    Effect::Created => {
                        self.check_user_limit(key, local_now);
                        self.note_created(key, is_own, local_now);
                    }
                    Effect::Ended if key.is_user() => self.end_sessions_of(key, is_own, local_now),
                    Effect::Ended => {
                        let note = |event| self.note_event(event, is_own, local_now);
                        ended.into_iter().for_each(note);
                    }
                    Effect::None | Effect::Updated => {}
                }
            }
            ApplyOutcome::MissingBase(_) => self.counters.gaps += 1,
            ApplyOutcome::Ended(_) => {}
            ApplyOutcome::FromFuture => self.counters.skew_refused += 1,
            ApplyOutcome::Expired => self.counters.dead_on_arrival += 1,
        }
        outcome
    }

    /// Applies a write of this node, and marks what it changes as dirty for the other owners.
    pub(crate) fn apply_local_write(
        &mut self,
        delta: Delta,
        before: &VersionVector,
        now: Time,
    ) -> ApplyOutcome {
        let (key, linked_ends) = (delta.key, self.linked_ends(&delta));
        self.outbox.note_write(delta.clone());
        let outcome = self.apply_with_linked_ends(delta, &linked_ends, true, now);
        if outcome != ApplyOutcome::FromFuture {
            self.mark_owners(key, before);
            // Other owners may lack the session that connects them (rule D10).
            for delta in linked_ends {
                self.mark_owners(delta.key, &VersionVector::new());
            }
        }
        outcome
    }

    /// Ends a session for a reason of this node.
    pub(crate) fn end_session(&mut self, key: SessionKey, reason: EndReason, now: Time) {
        let Some(session) = self.store.session(key) else {
            return;
        };
        let (before, end) = (session.version.clone(), self.tombstone_of(session, reason, now));
        let delta = Delta { key, body: DeltaBody::End(end) };
        if reason == EndReason::Evicted && self.options.rules.off(Rule::EvictionReplicated) {
            self.apply_delta(delta, now);
        } else {
            self.apply_local_write(delta, &before, now);
        }
    }

    pub(crate) fn note_effect(&mut self, effect: Effect, key: SessionKey) {
        match effect {
            Effect::None => return,
            Effect::Created | Effect::Updated => {}
            Effect::Ended => {
                self.counters.ended += 1;
                if let Some(StateRef::Ended(tombstone)) = self.store.get(key) {
                    self.pending_reads.end(key, tombstone);
                    let quorum = quorum(&self.placement, &self.view, &self.options);
                    let gone = self.pending_commits.end(key, tombstone.reason, quorum);
                    self.answer_all(gone);
                }
            }
        }
        self.counters.deltas_applied += 1;
    }

    /// True if a correct peer could have sent the delta; otherwise reports a violation.
    pub(crate) fn accepts_delta(&mut self, from: Incarnation, delta: &Delta, now: Time) -> bool {
        if !self.store.holds(delta.key.slot()) {
            self.report_violation(from, Violation::WrongShard);
            return false;
        }
        if !is_well_formed(delta, self.clock_state.to_cluster(now)) {
            self.report_violation(from, Violation::MalformedDelta);
            return false;
        }
        true
    }

    pub(crate) fn tick_sweep(&mut self, now: Time) {
        // Rule wrong-clock (H3): a session that is over by a wrong clock may be alive.
        if self.has_clock_fault() {
            return;
        }
        let swept = self.store.sweep(now, SWEEP_PER_TICK_MAX);
        self.counters.expired += swept.expired.len() as u64;
        for (key, session) in swept.expired {
            self.note_event(SessionEvent::of(key, SessionChange::Expired, &session), false, now);
        }
    }
}

/// True if a correct peer could have sent the delta (rule V10): its parts are consistent, and no
/// deadline is beyond the longest lifetime of a session. Under the key of a user there is only one
/// kind of tombstone: one with a stronger reason would win against every later one (rule D8).
fn is_well_formed(delta: &Delta, now: Time) -> bool {
    let is_user = delta.key.is_user();
    match &delta.body {
        DeltaBody::Fragment(change) => !is_user && change.is_well_formed(),
        DeltaBody::End(tombstone) => {
            (!is_user || tombstone.reason == EndReason::Forced) && tombstone.is_well_formed(now)
        }
    }
}
