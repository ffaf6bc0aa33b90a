//! Makes the [`LogReport`] of this node. [`crate::persistence`] explains the terms.

use session::Time;

use super::{Observed, OwnLog};
use crate::membership::MemberName;
use crate::persistence::{LogReport, Stop, Unrestored};

impl OwnLog {
    // Rule unrestored-is-not-absent (J7).
    pub(super) fn make_report(&self, observed: &Observed<'_>, is_informed: bool) -> LogReport {
        let mut report = LogReport { has_copies: observed.has_copies, ..LogReport::default() };
        if self.summary.processes.expects_log(&self.members) || !self.summary.stops.is_empty() {
            report.unrestored = Unrestored::Possible;
        }
        let is_joining = |name: &MemberName| self.members.values().all(|member| member != name);
        let expects_log =
            observed.peers.iter().any(|(name, report)| report.is_some() && is_joining(name));
        // A node that cannot join must not keep the others waiting.
        let is_stuck = observed.now.since(self.active_at) > self.policy.wait_ms;
        for stop in &self.summary.stops {
            self.report_missing(stop, observed.now, &mut report);
            if !is_stuck {
                self.report_wait(stop, observed, !is_informed || expects_log, &mut report);
            }
        }
        // A node that has its own sessions back does not wait for those that an earlier stop left.
        let is_served = |peer: &&LogReport| {
            peer.unrestored < Unrestored::Needed || self.has_restored && peer.restoring.is_none()
        };
        report.is_established = self.report.is_established
            || observed.is_ready
                && self.is_member()
                && report.unrestored < Unrestored::Needed
                && observed.peers.values().flatten().all(is_served);
        report
    }

    fn report_missing(&self, stop: &Stop, now: Time, report: &mut LogReport) {
        report.redundant_views.extend(stop.redundant_view());
        if !self.is_continued(stop) {
            report.sessions += stop.sessions;
            report.missing.extend(self.missing(stop));
            report.missing.extend(self.awaited(stop, now));
        }
    }

    /// `may_change` is true while news of other logs is on its way.
    fn report_wait(
        &self,
        stop: &Stop,
        observed: &Observed<'_>,
        may_change: bool,
        report: &mut LogReport,
    ) {
        let now = observed.now;
        let is_in_time = Self::waits(stop, self.policy.wait_ms, now) && !stop.is_superseded;
        let is_restoring =
            self.is_under_way(stop) || self.is_restorable(stop, now) || is_in_time && may_change;
        let awaits_logs = !self.awaited(stop, now).is_empty();
        let awaits_clock_or_disk = is_in_time && stop.sessions > 0 && self.missing(stop).is_empty();
        if is_restoring {
            report.restoring = report.restoring.max(Some(stop.served));
        }
        if awaits_logs {
            let until = stop.waits_since.map(|since| since.plus(self.policy.wait_ms));
            report.waits_until = report.waits_until.max(until);
        }
        if is_restoring || awaits_logs || awaits_clock_or_disk {
            let is_needed = self.is_needed(stop, observed);
            let level = if is_needed { Unrestored::Needed } else { Unrestored::Awaited };
            report.unrestored = report.unrestored.max(level);
        }
    }

    /// True if the cluster lacks the sessions from before `stop` as a whole.
    fn is_needed(&self, stop: &Stop, observed: &Observed<'_>) -> bool {
        let has_lost_slots =
            self.view.as_ref().is_some_and(|view| view.has_lost_slots_since(stop.view.epoch));
        let mut reports = observed.peers.values().flatten().copied().chain([&self.report]);
        (stop.sessions > 0 || !self.missing(stop).is_empty())
            && !self.is_continued(stop)
            && (has_lost_slots || !reports.any(|report| report.is_established))
    }
}
