//! Which sessions may end without a copy.

use session::{EndReason, Time};

use crate::limits::{UNPROVEN_ENDS_MAX, UNPROVEN_ENDS_WINDOW_MS};
use crate::message::{Commit, Lifecycle};

/// Counts the tombstones that were written with neither a copy nor a token.
#[derive(Clone, Copy, Default, Hash)]
pub(crate) struct UnprovenEnds {
    since: Time,
    count: usize,
}

impl UnprovenEnds {
    /// Counts one more, unless that is too many.
    pub(crate) fn admit(&mut self, now: Time) -> bool {
        if now.since(self.since) >= UNPROVEN_ENDS_WINDOW_MS {
            *self = Self { since: now, count: 0 };
        }
        let is_admitted = self.count < UNPROVEN_ENDS_MAX;
        self.count += usize::from(is_admitted);
        is_admitted
    }
}

/// True if this commit ends a session although a node that may hold it cannot be asked. That
/// needs no copy, because nothing can follow an end.
// Rules end-without-copy (D7), logout-outlasts-merge (D13).
pub(crate) fn ends_without_copy(commit: &Commit) -> bool {
    let has_token = matches!(commit.lifecycle, Lifecycle::End(_)) && !commit.context.is_empty();
    has_token || is_logout(commit)
}

/// True if the commit ends a session on behalf of its user or of the application.
pub(crate) const fn is_logout(commit: &Commit) -> bool {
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
