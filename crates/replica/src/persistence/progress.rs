//! How far the sessions are back after a stop of all nodes, for operators.

use membership_machine::RestoreProgress;
use serde::Serialize;
use session::Time;

/// Sessions that are not back from the logs yet, on all nodes in reach.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RestoreStatus {
    /// True while nodes restore sessions, or find out whether they can.
    pub is_running: bool,
    /// Copies of sessions that wait to be restored.
    pub sessions: u64,
    /// The nodes whose logs are missing.
    pub missing_logs: Vec<String>,
    /// For how much longer sessions that may be in these logs get 503, in seconds. Afterwards their
    /// users count as signed out.
    pub wait_s: u64,
}

impl RestoreStatus {
    /// `None` if there is nothing to restore.
    pub(crate) fn of(progress: &RestoreProgress, now: Time) -> Option<Self> {
        if *progress == RestoreProgress::default() {
            return None;
        }
        Some(Self {
            is_running: progress.is_running,
            sessions: progress.sessions,
            missing_logs: progress.missing_names(),
            wait_s: progress.waits_until.map_or(0, |until| until.since(now).div_ceil(1_000)),
        })
    }
}
