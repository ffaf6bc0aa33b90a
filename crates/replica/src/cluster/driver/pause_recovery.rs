//! After a pause, the process is not ready until it knows which peers still answer.

use std::time::Duration;

use tokio::time::Instant;

/// After a pause the process is not ready for at least this time. It then has noticed broken
/// connections, and peers have told it of newer views.
const RECOVERY_MIN: Duration = Duration::from_secs(1);

/// After this time the process is ready even if some peers do not answer.
const RECOVERY_MAX: Duration = Duration::from_secs(5);

/// The end of the last pause, until all peers answer again.
#[derive(Debug, Default)]
pub(super) struct PauseRecovery(Option<Instant>);

impl PauseRecovery {
    /// Records the end of a pause.
    pub(super) const fn note_resumed(&mut self, now: Instant) {
        self.0 = Some(now);
    }

    pub(super) const fn has_begun(&self) -> bool {
        self.0.is_some()
    }

    /// True until all peers answer again, or the time is up.
    pub(super) fn is_active(&mut self, now: Instant, all_answer: bool) -> bool {
        let Some(at) = self.0 else { return false };
        let since = now.duration_since(at);
        let is_over = since >= RECOVERY_MAX || (since >= RECOVERY_MIN && all_answer);
        if is_over {
            self.0 = None;
        }
        !is_over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE_MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_process_that_never_paused_does_not_wait() {
        assert!(!PauseRecovery::default().is_active(Instant::now(), false));
    }

    #[test]
    fn bound_recovery_min() {
        let (mut pause_recovery, at) = (PauseRecovery::default(), Instant::now());
        pause_recovery.note_resumed(at);
        assert!(
            pause_recovery.is_active(at + RECOVERY_MIN - ONE_MS, true),
            "broken connections may still look alive"
        );
        assert!(!pause_recovery.is_active(at + RECOVERY_MIN, true));
        assert!(
            !pause_recovery.is_active(at + RECOVERY_MIN, false),
            "a finished recovery does not resume"
        );
    }

    #[test]
    fn bound_recovery_max() {
        let (mut pause_recovery, at) = (PauseRecovery::default(), Instant::now());
        pause_recovery.note_resumed(at);
        assert!(pause_recovery.is_active(at + RECOVERY_MAX - ONE_MS, false));
        assert!(!pause_recovery.is_active(at + RECOVERY_MAX, false));
    }

    #[test]
    fn another_pause_restarts_the_wait() {
        let (mut pause_recovery, at) = (PauseRecovery::default(), Instant::now());
        pause_recovery.note_resumed(at);
        pause_recovery.note_resumed(at + RECOVERY_MIN);
        assert!(pause_recovery.is_active(at + RECOVERY_MIN, true));
    }
}
