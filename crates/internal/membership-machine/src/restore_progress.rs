//! How far the sessions are back after a stop of all nodes, for operators.

use std::collections::BTreeSet;

use protocol::persistence::{LogReport, Processes};
use session::Time;

/// What an operator accepts by restoring without a log.
const RISK: &str = "which undoes logouts that only the missing logs have";

/// The sum of the reports of the nodes in reach.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreProgress {
    /// True while nodes restore sessions, or find out whether they can.
    pub is_running: bool,
    /// Copies of sessions that are set aside.
    pub sessions: u64,
    /// The processes whose logs are missing.
    pub missing: Processes,
    /// Until when requests get "unavailable" for these logs, in cluster time.
    pub waits_until: Option<Time>,
}

impl RestoreProgress {
    /// Sums these reports.
    pub fn of<'a>(reports: impl IntoIterator<Item = &'a LogReport>) -> Self {
        let mut sum = Self::default();
        for report in reports {
            sum.is_running |= report.restoring.is_some();
            sum.sessions = sum.sessions.saturating_add(report.sessions);
            sum.missing.extend(report.missing.clone());
            sum.waits_until = sum.waits_until.max(report.waits_until);
        }
        sum
    }

    /// What has happened and what to do, if sessions cannot be restored.
    pub fn problem(&self) -> Option<String> {
        let Self { sessions, .. } = self;
        let names = self.missing_names().join(", ");
        if self.is_running || *self == Self::default() {
            None
        } else if self.missing.is_empty() {
            Some(format!(
                "the sessions on disk ({sessions}) are not restored: a clock is behind its session \
                 log, or a disk cannot be read; correct it"
            ))
        } else if self.waits_until.is_some() {
            Some(format!(
                "waiting for the session logs of {names} to restore the sessions: start these \
                 nodes with their persistence.dir, or users sign in again after \
                 cluster.return_within. If the folders are lost, see `replica-node restore`"
            ))
        } else {
            Some(format!(
                "the sessions on disk ({sessions}) are not restored: the session logs of {names} \
                 are missing, and may hold logouts. Within persistence.max_age, start these nodes \
                 with their persistence.dir, or see `replica-node restore`"
            ))
        }
    }

    /// The answer to an operator who wants to recover the cluster meanwhile.
    pub(crate) fn refusal(&self) -> String {
        format!(
            "the nodes wait for the session logs of {}. A recovery would not bring back the {} \
             sessions that wait to be restored, so their users would be signed out. Start these \
             nodes with their persistence.dir, or run `replica-node restore --yes`, {RISK}",
            self.missing_names().join(", "),
            self.sessions
        )
    }

    /// The nodes whose logs are missing, each once.
    pub fn missing_names(&self) -> Vec<String> {
        let names: BTreeSet<String> = self.missing.values().map(ToString::to_string).collect();
        names.into_iter().collect()
    }
}
