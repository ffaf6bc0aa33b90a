//! Decides when the cluster stops preparing for the log of an absent node.
//!
//! While such a log may return, each deletion leaves a tombstone for 30 days. That is too dear for a
//! machine that was replaced. But later tombstones may be short, so from then on the log must bring no
//! sessions. The lists of processes record the write-off, so it outlasts a stop of all nodes.

use super::{Observed, OwnLog};
use crate::limits::LONG_ABSENCE_MS;

impl OwnLog {
    /// Writes the absent logs off after each hour in which the members have had all sessions.
    // Rule absent-logs-are-written-off (J13).
    pub(super) fn write_off_absent_logs(&mut self, observed: &Observed<'_>) {
        let mut lacks_sessions = self.view.as_ref().is_some_and(|view| !view.losses.is_empty());
        let mut missed = Vec::new();
        for report in self.member_reports(observed).chain([&self.report]) {
            lacks_sessions |= report.sessions > 0;
            missed.extend(report.missing.keys());
        }
        let now = observed.now;
        for start in missed {
            self.summary.processes.note_missed(start, now);
        }
        if lacks_sessions {
            self.complete_since = None;
        } else if now.since(*self.complete_since.get_or_insert(now)) > LONG_ABSENCE_MS {
            self.summary.processes.write_off_absent(&self.members, now);
            self.complete_since = Some(now);
        }
    }
}
