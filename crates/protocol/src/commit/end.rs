//! Ends a session, with or without a copy of it.

use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, Delta, DeltaBody, EndReason, Time, Tombstone, VersionVector,
};

use crate::commit::{Requester, Target};
use crate::event::CommitOutcome;
use crate::limits::{UNPROVEN_ENDS_MAX, UNPROVEN_ENDS_WINDOW_MS};
use crate::message::{Commit, Lifecycle};
use crate::node::Node;
use crate::persistence::Unrestored;
use crate::rules::Rule;
use crate::store::StateRef;

/// Counts the tombstones that were written with neither a copy nor a token.
#[derive(Clone, Copy, Default, Hash)]
pub(crate) struct UnprovenEnds {
    since: Time,
    count: usize,
}

impl UnprovenEnds {
    /// Counts one more, unless that is too many.
    fn admit(&mut self, now: Time) -> bool {
        if now.since(self.since) >= UNPROVEN_ENDS_WINDOW_MS {
            *self = Self { since: now, count: 0 };
        }
        let is_admitted = self.count < UNPROVEN_ENDS_MAX;
        self.count += usize::from(is_admitted);
        is_admitted
    }
}

impl Node {
    // Rule login-rotates-id (D2): an end is a write that waits for acknowledgements, even if
    // another node has already ended the session. But a login cannot replace a session that has
    // ended: a session made from its copy would outlive the logout.
    pub(super) fn end(
        &mut self,
        requester: Requester,
        commit: &Commit,
        reason: EndReason,
        now: Time,
    ) {
        let key = commit.key;
        let (before, tombstone) = match self.store.get(key) {
            Some(StateRef::Alive(session)) => {
                (session.version.clone(), self.tombstone_of(session, reason, now))
            }
            Some(StateRef::Ended(_))
                if reason == EndReason::Rotated
                    && !self.options.rules.off(Rule::RotatedWhileAlive) =>
            {
                return self.answer(requester, CommitOutcome::Gone);
            }
            Some(StateRef::Ended(held)) => {
                (VersionVector::new(), held.join(Tombstone { reason, ..held }))
            }
            None if !ends_without_copy(commit)
                || (commit.context.is_empty()
                    && self.options.rules.off(Rule::LogoutWithoutToken)) =>
            {
                return self.answer(requester, CommitOutcome::Gone);
            }
            None => {
                // Anybody can make up an id. Beyond the bound the client learns that the logout has
                // failed. Rule logout-outlasts-merge (D13).
                if commit.context.is_empty()
                    && (self.has_many_tombstones() || !self.unproven_ends.admit(now))
                {
                    return self.answer(requester, CommitOutcome::Unavailable);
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
    pub(super) fn ends_unknown_session(&self, commit: &Commit) -> bool {
        if commit.context.is_empty() {
            return is_logout(commit)
                && self.unrestored >= Unrestored::Possible
                && !self.options.rules.off(Rule::LogoutOfUnrestored);
        }
        matches!(commit.lifecycle, Lifecycle::End(_))
            && !self.has_many_tombstones()
            && !self.options.rules.off(Rule::LogoutOfUnknown)
    }
}

/// True if this commit ends a session although a node that may hold it cannot be asked. That
/// needs no copy, because nothing can follow an end.
// Rules end-without-copy (D7), logout-outlasts-merge (D13).
pub(super) fn ends_without_copy(commit: &Commit) -> bool {
    let has_token = matches!(commit.lifecycle, Lifecycle::End(_)) && !commit.context.is_empty();
    has_token || is_logout(commit)
}

/// True if the commit ends a session on behalf of its user or of the application.
const fn is_logout(commit: &Commit) -> bool {
    matches!(commit.lifecycle, Lifecycle::End(EndReason::Logout | EndReason::Forced))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::NOW;

    /// Tests rule logout-outlasts-merge (D13).
    #[test]
    fn bound_unproven_ends_max() {
        let mut ends = UnprovenEnds::default();
        assert!((0..UNPROVEN_ENDS_MAX).all(|_| ends.admit(NOW)));
        assert!(!ends.admit(NOW));
    }

    #[test]
    fn bound_unproven_ends_window_ms() {
        let mut ends = UnprovenEnds { since: NOW, count: UNPROVEN_ENDS_MAX };
        assert!(!ends.admit(NOW.plus(UNPROVEN_ENDS_WINDOW_MS - 1)));
        assert!(ends.admit(NOW.plus(UNPROVEN_ENDS_WINDOW_MS)));
    }
}
