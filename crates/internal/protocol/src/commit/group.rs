//! Makes one outcome of those of the writes in a [group](crate::Lifecycle::Group).

use crate::event::CommitOutcome;

/// A group whose writes wait for their acknowledgements.
#[derive(Clone, Hash)]
pub(crate) struct PendingGroup {
    /// The writes without an outcome.
    pub(crate) left: usize,
    /// True once a write has been executed, so that the group must not be executed elsewhere.
    pub(crate) has_begun: bool,
    /// The worst outcome so far.
    pub(crate) outcome: Option<CommitOutcome>,
}

impl PendingGroup {
    pub(crate) const fn new(writes: usize) -> Self {
        Self { left: writes, has_begun: false, outcome: None }
    }

    pub(crate) fn note(&mut self, mut outcome: CommitOutcome) {
        self.left -= 1;
        if self.has_begun && matches!(outcome, CommitOutcome::Unavailable(_)) {
            outcome = CommitOutcome::Unknown;
        }
        if self.outcome.as_ref().is_none_or(|worst| rank(worst) < rank(&outcome)) {
            self.outcome = Some(outcome);
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.outcome.as_ref().is_some_and(|worst| rank(worst) == FAILED)
    }
}

const FAILED: u8 = 4;

fn rank(outcome: &CommitOutcome) -> u8 {
    match outcome {
        CommitOutcome::Done(receipt) if !receipt.report.is_reached() => 3,
        CommitOutcome::Gone => 2,
        // The receipt of an end has no version, and waits for the disk (rule J2).
        CommitOutcome::Done(receipt) => u8::from(receipt.version.is_empty()),
        CommitOutcome::Refused(_)
        | CommitOutcome::Full
        | CommitOutcome::Unavailable(_)
        | CommitOutcome::Unknown
        | CommitOutcome::TooManySessions
        | CommitOutcome::Sessions(_)
        | CommitOutcome::Count(_) => FAILED,
    }
}
