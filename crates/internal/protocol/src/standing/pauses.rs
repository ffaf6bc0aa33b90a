//! Notices that this process has not run. It is then not ready until it knows which peers still
//! answer.

use session::Time;

use crate::limits::PAUSE_MS;

/// After a pause the process is not ready for at least this many milliseconds. It then has noticed
/// broken connections, and peers have told it of newer views.
pub(super) const RECOVERY_MS_MIN: u64 = 1_000;

/// After this many milliseconds the process is ready even if some peers do not answer.
pub(super) const RECOVERY_MS_MAX: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct Pauses {
    pub(super) last_tick: Time,
    /// The last tick, or the end of a pause if that is later.
    last_run: Option<Time>,
    /// The end of the last pause, until the process has recovered.
    resumed: Option<Time>,
}

impl Pauses {
    pub(super) fn is_recovering(&self, all_answer: impl FnOnce() -> bool, now: Time) -> bool {
        let Some(ms) = self.resumed.map(|at| now.since(at)) else { return false };
        ms < RECOVERY_MS_MIN || ms < RECOVERY_MS_MAX && !all_answer()
    }

    /// The milliseconds since the last tick, if they were a pause. Returns each pause once.
    pub(super) fn take_pause(&mut self, now: Time) -> Option<u64> {
        let pause_ms = Some(now.since(self.last_run?)).filter(|ms| *ms > PAUSE_MS)?;
        self.last_run = Some(now);
        Some(pause_ms)
    }

    pub(super) const fn begin_recovery(&mut self, now: Time) {
        self.resumed = Some(now);
    }

    /// A peer that falls silent after the recovery does not resume it.
    pub(super) fn handle_tick(&mut self, is_recovering: bool, now: Time) {
        self.last_tick = now;
        self.last_run = Some(now);
        self.resumed = self.resumed.filter(|_| is_recovering);
    }
}
