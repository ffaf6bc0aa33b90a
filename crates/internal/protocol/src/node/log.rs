//! Takes sessions from the log into a shard: at the start, and when those that were set aside are
//! restored.

use session::{Delta, DeltaBody, HybridClock, Time};

use super::Node;
use crate::persistence::{LogRecord, Unrestored};
use crate::store::{ApplyOutcome, Effect};

impl Node {
    /// Takes the next record of a log, before the first join. Returns false if this shard cannot
    /// have written it.
    #[must_use]
    pub fn load(&mut self, record: LogRecord, now: Time) -> bool {
        if let LogRecord::Stored(Delta { body: DeltaBody::Fragment(whole), .. }) = &record
            && !HybridClock::is_skewed(whole.newest(), now)
        {
            self.clock.observe(&whole.version);
        }
        self.store.load(record)
    }

    /// Sessions may yet return from a log, of this node or of another.
    // Rule unrestored-is-not-absent (J7).
    pub fn handle_unrestored(&mut self, unrestored: Unrestored) {
        self.outside_holders.unrestored = unrestored;
        self.has_restored_copies &= unrestored >= Unrestored::Awaited;
    }

    /// Merges these whole sessions like those of a peer, so an end that is known here holds.
    // Rule all-ends-first (J6).
    pub fn restore_sessions(&mut self, sessions: Vec<Delta>, now: Time) {
        self.has_restored_copies = true;
        for session in sessions {
            let slot = session.key.slot();
            if !self.store.holds(slot) {
                continue;
            }
            if self.apply_delta(session, now) != ApplyOutcome::Merged(Effect::None) {
                self.cluster
                    .placement
                    .owners(slot)
                    .for_each(|owner| self.outbox.gained(owner, slot));
            }
        }
    }

    /// True once the owners have all restored sessions, and this node keeps only its own.
    #[must_use]
    pub fn has_spread_sessions(&self) -> bool {
        !self.outbox.awaits_handoff() && self.handoff_progress().kept == 0
    }
}
