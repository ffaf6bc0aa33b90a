//! Applies deltas to the store, with the consequences for the other parts.

use session::{
    Delta, DeltaBody, EndReason, HybridClock, Incarnation, SessionKey, Time, VersionVector,
};

use super::Node;
use crate::commit::Quorum;
use crate::event::Event;
use crate::limits::SWEEP_PER_TICK_MAX;
use crate::session_events::{SessionChange, SessionEvent};
use crate::store::{ApplyOutcome, Effect};
use crate::users::{is_from_future, linked_ends};
use crate::violation::Violation;

impl Node {
    /// Applies a delta to the store, with all that follows from it.
    pub(super) fn apply_delta(&mut self, delta: Delta, now: Time) -> ApplyOutcome {
        let time = self.cluster.clock_state.to_cluster(now);
        let linked_ends = linked_ends(&self.store, &delta, time);
        self.apply_with_linked_ends(delta, &linked_ends, false, now)
    }

    /// Applies a delta, and if its session ends or has ended, the ends that follow from it. Every
    /// owner applies these ends locally. `is_own` is true if this node has written the delta.
    pub(super) fn apply_with_linked_ends(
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
                if self.cluster.is_handing_over(delta.key) {
                    self.mark_owners(delta.key, &VersionVector::new());
                }
            }
        }
        outcome
    }

    /// Updates the counters, and answers the commits whose session the delta ends.
    pub(super) fn apply_one(&mut self, delta: Delta, is_own: bool, now: Time) -> ApplyOutcome {
        if let Some(ended) = self.end_if_signed_out(&delta, now) {
            return ended;
        }
        let key = delta.key;
        let local_now = now;
        let now = self.cluster.clock_state.to_cluster(now);
        if is_from_future(&delta, now) {
            self.counters.skew_refused += 1;
            return ApplyOutcome::FromFuture;
        }
        if let DeltaBody::Fragment(change) = &delta.body
            && !HybridClock::is_skewed(change.newest(), now)
        {
            self.clock.observe(&change.version);
        }
        let ended = self.reporter.end_event(&self.store, &self.cluster, &delta);
        let last_copy = self.ends.copy_ended_by(&self.store, &delta);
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
                        self.note_created(key, is_own, local_now);
                    }
                    Effect::Ended if key.is_user() => self.end_sessions_of(key, is_own, local_now),
                    Effect::Ended => {
                        let note = |event| self.note_event(event, is_own, local_now);
                        ended.into_iter().for_each(note);
                        if let Some(session) = last_copy {
                            self.ends.note_end(&self.store, &self.cluster, key, session, now);
                        }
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
    pub(super) fn apply_local_write(
        &mut self,
        delta: Delta,
        before: &VersionVector,
        now: Time,
    ) -> ApplyOutcome {
        let key = delta.key;
        let time = self.cluster.clock_state.to_cluster(now);
        let linked_ends = linked_ends(&self.store, &delta, time);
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
    pub(super) fn end_session(&mut self, key: SessionKey, reason: EndReason, now: Time) {
        let Some(session) = self.store.session(key) else {
            return;
        };
        let before = session.version.clone();
        let end = self.memory.tombstone_of(&self.store, session, reason, now);
        let delta = Delta { key, body: DeltaBody::End(end) };
        self.apply_local_write(delta, &before, now);
    }

    /// True if a correct peer could have sent the delta; otherwise reports a violation.
    pub(super) fn accepts_delta(&mut self, from: Incarnation, delta: &Delta, now: Time) -> bool {
        if !self.store.holds(delta.key.slot()) {
            self.report_violation(from, Violation::WrongShard);
            return false;
        }
        if !is_well_formed(delta, self.cluster.clock_state.to_cluster(now)) {
            self.report_violation(from, Violation::MalformedDelta);
            return false;
        }
        true
    }

    pub(super) fn tick_sweep(&mut self, now: Time) {
        // Rule wrong-clock (H3): a session that is over by a wrong clock may be alive.
        if self.cluster.has_clock_fault() {
            return;
        }
        let expired = self.store.sweep(now, SWEEP_PER_TICK_MAX);
        self.counters.expired += expired.len() as u64;
        for (key, session) in expired {
            self.note_event(SessionEvent::of(key, SessionChange::Expired, &session), false, now);
            self.ends.note_timeout(&self.store, &self.cluster, key, *session, now);
        }
    }

    fn note_effect(&mut self, effect: Effect, key: SessionKey) {
        match effect {
            Effect::None => return,
            Effect::Created | Effect::Updated => {}
            Effect::Ended => {
                self.counters.ended += u64::from(!key.is_device());
                if let Some(tombstone) = self.store.tombstone(key) {
                    self.pending_reads.end(key, tombstone);
                    let quorum = Quorum::of(&self.cluster);
                    let gone = self.pending_commits.end(key, tombstone.reason, quorum);
                    self.answer_all(gone);
                }
            }
        }
        self.counters.deltas_applied += 1;
    }

    /// A session is new here.
    fn note_created(&mut self, key: SessionKey, is_own: bool, now: Time) {
        self.user_limits.note_created(&self.store, key, now);
        let Self { reporter, store, cluster, outside_holders, .. } = self;
        if let Some(event) = reporter.creation_event(store, cluster, outside_holders, key, now) {
            self.note_event(event, is_own, now);
        }
    }

    /// A writer sends the end of a session that this node does not have, while it is catching up.
    /// Only here does it know that the end is recent: most that it learns from comparisons are old.
    pub(super) fn note_late_end(&mut self, delta: &Delta, now: Time) {
        let key = delta.key;
        let is_late = !self.cluster.is_authoritative_for(key) && self.store.session(key).is_none();
        if let DeltaBody::End(tombstone) = &delta.body
            && is_late
            && !key.is_user()
            && !key.is_device()
        {
            let change = SessionChange::Ended(tombstone.reason);
            self.note_event(SessionEvent { key, change, details: None }, false, now);
        }
    }

    fn note_event(&mut self, event: SessionEvent, is_own: bool, now: Time) {
        if let Some(event) = self.reporter.note(&self.cluster, event, is_own, now) {
            self.events.push_back(Event::Session(event));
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
