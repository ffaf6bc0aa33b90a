//! Takes sessions that were set aside into a running shard, and passes them on to their owners.

use session::{Delta, Time};

use super::Unrestored;
use crate::node::Node;
use crate::store::{ApplyOutcome, Effect};

impl Node {
    /// Sessions may yet return from a log, of this node or of another.
    // Rule unrestored-is-not-absent (J7).
    pub fn handle_unrestored(&mut self, unrestored: Unrestored) {
        self.unrestored = unrestored;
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
                self.placement.owners(slot).for_each(|owner| self.outbox.gained(owner, slot));
            }
        }
    }

    /// True once the owners have all restored sessions, and this node keeps only its own.
    #[must_use]
    pub fn has_spread_sessions(&self) -> bool {
        !self.outbox.awaits_handoff() && self.handoff_progress().kept == 0
    }
}
