//! Exchanges reports and lists of processes between the logs of the nodes, so that they can restore
//! their sessions. Each log decides for itself; [`protocol::persistence`] explains how, and the
//! terms.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::persistence::{ListId, LogReport, Unrestored};
use protocol::{Layout, Member, MemberName, View};

use crate::knowledge::Knowledge;
use crate::output::{Action, Output};
use crate::restore_progress::RestoreProgress;

/// A member that has sessions to restore gets the list again after this time, in case it was dropped.
const LIST_REPEAT_INTERVAL: Duration = Duration::from_secs(5);

/// What this node's log must know about the cluster for its next steps.
pub struct LogSurroundings<'a> {
    /// The nodes in reach, and the reports of those that have a log.
    pub peers: BTreeMap<MemberName, Option<&'a LogReport>>,
    /// True if the shards have the view that the log has.
    pub has_view: bool,
    /// True if each logout that this node has confirmed, or will confirm, is on another node too.
    pub has_copies: bool,
}

impl<'a> LogSurroundings<'a> {
    /// `is_idle` is `None` until this process is about to exit. Then `is_idle` says whether the
    /// other members have all writes of this process.
    // Rule spare-log (J9).
    pub(crate) fn of(known: &'a Knowledge, is_idle: Option<bool>) -> Self {
        let with_report = |name| {
            let report = known.peers.log_report(&name);
            (name, report)
        };
        let has_copies = |view: &View| {
            let is_required = known.settings.ack_required && view.next_layout().is_none();
            has_two_owners(view) && is_idle.unwrap_or(is_required)
        };
        Self {
            peers: known.reached_nodes().into_keys().map(with_report).collect(),
            has_view: known.shard_view.is_current(),
            has_copies: known.cluster.view().is_some_and(has_copies),
        }
    }
}

#[derive(Default)]
pub(crate) struct Restore {
    /// The report of this node; `None` without a log.
    report: Option<LogReport>,
    /// The sum of the reports in reach.
    progress: RestoreProgress,
    /// True while sessions that the cluster needs are about to return.
    holds_requests: bool,
    /// The list that each member has got, and when.
    sent: BTreeMap<MemberName, (ListId, Duration)>,
}

impl Restore {
    pub(crate) const fn report(&self) -> Option<&LogReport> {
        self.report.as_ref()
    }

    pub(crate) const fn progress(&self) -> &RestoreProgress {
        &self.progress
    }

    pub(crate) const fn holds_requests(&self) -> bool {
        self.holds_requests
    }

    /// Why a recovery is the wrong step now, if it is.
    pub(crate) fn recovery_refusal(&self, known: &Knowledge) -> Option<String> {
        // The missing logs may be those of the members that this node lacks for its quorum.
        let lacks_quorum = known.observed.needs_quorum && !known.observed.holds_list;
        let waits = known.is_member() && self.progress.waits_until.is_some() && !lacks_quorum;
        (waits && !self.progress.missing.is_empty()).then(|| self.progress.refusal())
    }

    /// Takes the report of this node's log. Returns the highest level of all reports in reach.
    pub(crate) fn handle_report(
        &mut self,
        known: &Knowledge,
        own: Option<LogReport>,
    ) -> Unrestored {
        let is_established = own.as_ref().is_some_and(|own| own.is_established);
        let mut unrestored = own.as_ref().map_or(Unrestored::Nothing, |own| own.unrestored);
        unrestored = unrestored.max(level_for_kept_shares(known));
        let mut reports = Vec::new();
        for (name, node) in known.reached_nodes() {
            let Some(report) = known.peers.log_report(&name) else { continue };
            // A peer without this cluster's view cannot tell yet whether its stop is superseded.
            let is_uninformed = is_established && node.generation != known.cluster.generation();
            let limit = if is_uninformed { Unrestored::Awaited } else { Unrestored::Needed };
            unrestored = unrestored.max(report.unrestored.min(limit));
            reports.push(report);
        }
        reports.extend(&own);
        self.holds_requests = reports.iter().any(|report| report.holds_requests());
        self.progress = RestoreProgress::of(reports);
        self.report = own;
        unrestored
    }

    pub(crate) fn handle_connected(&mut self, peer: &MemberName) {
        self.sent.remove(peer);
    }

    pub(crate) fn handle_list_sent(&mut self, peer: MemberName, list: ListId, now: Duration) {
        self.sent.insert(peer, (list, now));
    }

    /// Call this after the status with `self.report` was sent. A list lets a member restore, and
    /// that member must first know from `LogReport::restoring` whether this node has a later stop.
    // Rule known-processes (J5).
    pub(crate) fn send_lists(&mut self, known: &Knowledge, list: ListId, output: &mut Output) {
        if !known.shard_view.is_current() {
            return;
        }
        self.sent.retain(|_, (sent, _)| *sent == list);
        for Member { name, .. } in known.cluster.members() {
            let Some(report) = known.peers.log_report(name) else { continue };
            let needs_list = report.restoring.is_some() || !report.missing.is_empty();
            let is_due = |at: Duration| needs_list && known.now() >= at + LIST_REPEAT_INTERVAL;
            if self.sent.get(name).is_none_or(|(_, at)| is_due(*at)) {
                output.push(Action::SendList(name.clone(), list));
            }
        }
    }
}

/// The log of a member that keeps its share may return. If the other owners of a slot have restarted,
/// their sessions wait for that log too.
// Rule keep-share-without-room (M4).
fn level_for_kept_shares(known: &Knowledge) -> Unrestored {
    let Some(view) = known.cluster.view() else { return Unrestored::Nothing };
    let has_lost_slots = view.layouts.first().is_some_and(|it| view.has_lost_slots_since(it.epoch));
    if has_lost_slots && !known.kept_shares.awaited().is_empty() {
        Unrestored::Needed
    } else if view.members.iter().any(|member| known.kept_shares.contains(member)) {
        Unrestored::Possible
    } else {
        Unrestored::Nothing
    }
}

/// True if every slot has two owners in each layout.
pub(crate) fn has_two_owners(view: &View) -> bool {
    let is_present = |member: &Member| member.incarnation.is_some_and(|it| view.contains(it));
    let is_whole =
        |layout: &Layout| layout.owners_per_slot() >= 2 && layout.members.iter().all(is_present);
    view.layouts.iter().all(is_whole)
}
