//! Decides when the sessions that this node has set aside return to the cluster. The
//! [parent module](super) explains the terms and the invariant.
//!
//! ```text
//! start ─► set aside ─► join ─► a stable view, and the lists of all members
//!                                   │ no process is missing            │ some are
//!                                   ▼                                  ▼
//!                          read ─► spread ─► delete          wait, then keep until max_age
//! ```

mod borrowing;
mod reporting;
#[cfg(test)]
mod tests;
mod write_off;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use session::{HybridClock, Time};

use super::processes::processes_of;
use super::{KnownProcesses, LogHistory, LogReport, ProcessList, Processes, Stop};
use crate::limits::{
    LATER_STOP_MS, LONG_ABSENCE_MS, READ_RETRY_MS, SERVED_INTERVAL_MS, SPARE_WAIT_MS, STOPS_MAX,
};
use crate::membership::{MemberName, View};
use crate::profile::MemoryUse;

/// What a log says besides its sessions. Part of the format of logs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSummary {
    /// Who wrote the log, and with whom it ran last.
    pub history: LogHistory,
    processes: KnownProcesses,
    stops: Vec<Stop>,
    /// True if every logout of the last view is on the disks of two members.
    is_redundant: bool,
}

impl LogSummary {
    /// For a log of format 1, which has only the history.
    #[must_use]
    pub fn of_history(history: LogHistory) -> Self {
        Self { history, ..Self::default() }
    }

    /// True if every logout of the last view is on the disks of two members.
    #[must_use]
    pub const fn is_redundant(&self) -> bool {
        self.is_redundant
    }

    /// The ids of the stops whose sessions are set aside.
    pub fn set_aside(&self) -> impl Iterator<Item = u64> {
        self.stops.iter().filter(|stop| stop.sessions > 0).map(Stop::id)
    }
}

/// The settings that concern a restore.
#[derive(Clone, Copy, Debug)]
pub struct RestorePolicy {
    /// An older log counts as missing, in milliseconds.
    pub max_age_ms: u64,
    /// How long requests get "unavailable" for a missing log, in milliseconds.
    pub wait_ms: u64,
    /// True if sessions are restored without a missing log after `wait_ms`.
    pub restores_without_all: bool,
}

/// What a starting process finds in its log.
#[derive(Clone, Debug)]
pub struct FoundLog {
    /// What the log says about itself.
    pub summary: LogSummary,
    /// When an earlier process last served with this log.
    pub served: Time,
    /// The number of sessions in the log.
    pub sessions: u64,
}

/// What becomes of the sessions in a log. Its tombstones always stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// They stay: the node ran alone, or has no sessions to set aside.
    Keep,
    /// They move to the file with this id.
    SetAside(u64),
    /// They are deleted: the log is older than allowed.
    TooOld,
}

/// What the node observes. The caller measures it.
#[derive(Clone, Debug)]
pub struct Observed<'a> {
    /// The nodes in reach, and the reports of those that have a log.
    pub peers: BTreeMap<MemberName, Option<&'a LogReport>>,
    /// True if the shards have the latest view, and know the cluster time.
    pub is_ready: bool,
    /// True if the owners have all sessions that this node has restored.
    pub has_spread: bool,
    /// See [`LogReport::has_copies`].
    pub has_copies: bool,
    /// The cluster time.
    pub now: Time,
}

/// Tells one [`ProcessList`] of this node from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListId {
    view: (u64, u64),
    version: u64,
}

/// How far the sessions of the stop with this [`Stop::id`] are restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RestoreStage {
    Reading(u64),
    Spreading(u64),
}

/// The log of this process.
#[derive(Clone, Debug)]
pub struct OwnLog {
    summary: LogSummary,
    policy: RestorePolicy,
    name: MemberName,
    start: u64,
    /// The latest view, whether it lists this process or not.
    view: Option<View>,
    /// The members of `view`; empty unless this process is one.
    members: Processes,
    /// Lists that were made in another view than this node's.
    early_lists: BTreeMap<MemberName, ProcessList>,
    /// The members whose list of the present stable view is merged.
    merged: BTreeSet<MemberName>,
    /// Counts the changes of the known processes that the members must learn from this node.
    list_version: u64,
    step: Option<RestoreStage>,
    /// No restore begins before this time, because a file could not be read.
    retry_at: Time,
    /// When this process last took part in its cluster, or knew none.
    active_at: Time,
    /// When an earlier process last served with this log.
    served: Time,
    /// True once this process has kept the sessions of its log, or those of a stop have spread.
    has_restored: bool,
    resumes_alone: bool,
    /// What this node held at its stop, and its present limit.
    memory: Option<MemoryUse>,
    /// When this process first was a member.
    member_since: Option<Time>,
    /// Since when the members have had all sessions, or the last write-off if that is later.
    complete_since: Option<Time>,
    report: LogReport,
}

impl OwnLog {
    /// The process `start` of the node `name` takes over a log. Carry out the verdict and sync the
    /// [`summary`](Self::summary) before any other node learns of the process.
    // Rule set-aside-at-start (J4).
    #[must_use]
    pub fn new(
        found: FoundLog,
        name: &MemberName,
        start: u64,
        policy: RestorePolicy,
        now: Time,
    ) -> (Self, Verdict) {
        let mut own = Self {
            summary: found.summary,
            policy,
            name: name.clone(),
            start,
            view: None,
            members: Processes::new(),
            early_lists: BTreeMap::new(),
            merged: BTreeSet::new(),
            list_version: 0,
            step: None,
            retry_at: Time(0),
            active_at: now,
            served: found.served,
            has_restored: false,
            resumes_alone: false,
            memory: None,
            member_since: None,
            complete_since: None,
            report: LogReport::default(),
        };
        let verdict = match own.summary.history.view {
            None => Verdict::Keep,
            // The log may be an old backup of a process that ran much longer, so it settles nobody.
            Some(_) if own.is_expired(found.served, now) => {
                own.summary = LogSummary::default();
                Verdict::TooOld
            }
            Some(_) => own.note_stop(found.served, found.sessions, name, now),
        };
        own.summary.history.note_start(start);
        (own, verdict)
    }

    fn note_stop(&mut self, served: Time, sessions: u64, name: &MemberName, now: Time) -> Verdict {
        let LogSummary { history, processes, stops, is_redundant } = &mut self.summary;
        let Some(view) = history.view.clone() else { return Verdict::Keep };
        // The previous process may have set the sessions aside, and never have become a member. It
        // may have settled members of the view, by borrowing their logs.
        let is_noted = stops.iter().any(|stop| stop.id() == view.writer && stop.sessions > 0);
        if !is_noted {
            processes.note_running(&view.members, served);
        }
        history.starts.iter().for_each(|start| processes.settle(*start, name, now));
        if is_noted {
            return Verdict::Keep;
        }
        let recent = served.minus(self.policy.wait_ms);
        let mut stop = Stop::new(view, served, *is_redundant, processes, recent);
        let ran_alone = stop.missing(processes, &Processes::new()).is_empty();
        self.has_restored =
            ran_alone && !HybridClock::is_skewed(served, now) && !stop.may_be_written_off(now);
        self.resumes_alone = self.has_restored && now.since(served) < self.policy.wait_ms;
        if !self.has_restored {
            stop.sessions = sessions;
        }
        let verdict = if stop.sessions > 0 { Verdict::SetAside(stop.id()) } else { Verdict::Keep };
        stops.retain(|earlier| earlier.id() != stop.id());
        let is_borrowed = |stop: &Stop| stop.is_borrowed(history, name);
        if stops.iter().filter(|stop| !is_borrowed(stop)).count() >= STOPS_MAX {
            stops.sort_by_key(|stop| (is_borrowed(stop), !stop.is_superseded, stop.sessions));
            stops.remove(0);
        }
        stops.push(stop);
        verdict
    }

    /// For the disk.
    #[must_use]
    pub const fn summary(&self) -> &LogSummary {
        &self.summary
    }

    /// For the other nodes, as of the last [`review`](Self::review).
    #[must_use]
    pub const fn report(&self) -> &LogReport {
        &self.report
    }

    /// True if the process is a member of the latest view.
    #[must_use]
    pub fn is_member(&self) -> bool {
        !self.members.is_empty()
    }

    /// True if a peer's time would cost the sessions of this log. A later time may expire them, and
    /// they are not restored before the time at which they were written.
    // Rule start-at-cluster-time (H5).
    #[must_use]
    pub fn refuses_time(&self, offered: Time, now: Time) -> bool {
        let brings_sessions = self.has_restored || !self.summary.stops.is_empty();
        brings_sessions && (offered > now || HybridClock::is_skewed(self.served, offered))
    }

    /// True if a clock that is `ms` milliseconds ahead would cost sessions: it makes the log that this
    /// process found too old, or ages the sessions that are set aside by more than an hour.
    #[must_use]
    pub fn expires_within(&self, ms: i64, now: Time) -> bool {
        let later = Time(now.0.saturating_add_signed(ms));
        let ages_sessions = self.summary.set_aside().next().is_some()
            && later.since(now.max(self.served)) > LONG_ABSENCE_MS;
        ages_sessions || self.is_expired(self.served, later) && !self.is_expired(self.served, now)
    }

    /// True if the node ran alone, keeps its sessions, and has stopped only briefly. During a longer
    /// stop, another node may have given up waiting for this one, and taken logouts.
    // Rule no-second-cluster (G11).
    #[must_use]
    pub const fn resumes_alone(&self) -> bool {
        self.resumes_alone
    }

    /// The id of the stop whose sessions must be passed to the shards now.
    #[must_use]
    pub const fn sessions_to_read(&self) -> Option<u64> {
        match self.step {
            Some(RestoreStage::Reading(id)) => Some(id),
            Some(RestoreStage::Spreading(_)) | None => None,
        }
    }

    /// True while the owners take over the sessions that the shards have got.
    #[must_use]
    pub const fn is_spreading(&self) -> bool {
        matches!(self.step, Some(RestoreStage::Spreading(_)))
    }

    /// Changes whenever the members need a new [`list`](Self::list); `None` unless the view is
    /// stable.
    #[must_use]
    pub fn list_id(&self) -> Option<ListId> {
        Some(ListId { view: self.stable_view()?, version: self.list_version })
    }

    /// For the other members; `None` unless the view is stable.
    #[must_use]
    pub fn list(&self) -> Option<ProcessList> {
        Some(ProcessList { view: self.stable_view()?, processes: self.summary.processes.clone() })
    }

    /// The process is about to adopt this view. It may do so once its summary is synced.
    pub fn handle_view(&mut self, view: &View, now: Time) {
        if self.view.as_ref() == Some(view) {
            return;
        }
        let stable_before = self.stable_view();
        let LogSummary { history, processes, is_redundant, .. } = &mut self.summary;
        if let Some(before) = self.view.replace(view.clone()) {
            processes.note_departures(&before, view, self.start, now);
        }
        *is_redundant &= !history.note_view(view);
        let mut members = processes_of(view);
        if !members.contains_key(&self.start) {
            members.clear();
        }
        if members != self.members {
            processes.note_running(&members, now);
            self.members = members;
        }
        if self.stable_view() != stable_before {
            self.merged.clear();
            self.handle_interruption();
        }
    }

    /// A peer has sent its list. It counts in the view in which it was made.
    // Rule known-processes (J5).
    pub fn handle_list(&mut self, peer: MemberName, list: ProcessList) {
        self.early_lists.insert(peer, list);
    }

    /// Settles `processes` without their logs. The next [`list`](Self::list) tells the members.
    // Rule spare-log (J9).
    pub fn give_up(&mut self, processes: &Processes, now: Time) {
        for (start, name) in processes {
            if !self.members.contains_key(start) {
                self.summary.processes.settle(*start, name, now);
                self.summary.processes.note_missed(*start, now);
                self.list_version += 1;
            }
        }
    }

    /// The shards have all [sessions to read](Self::sessions_to_read), and the log has synced them.
    pub fn handle_read(&mut self, id: u64) {
        if self.step == Some(RestoreStage::Reading(id)) {
            self.step = Some(RestoreStage::Spreading(id));
        }
    }

    /// The shards cannot take sessions now. The restore begins again later.
    pub fn handle_interruption(&mut self) {
        self.step.take_if(|step| matches!(step, RestoreStage::Reading(_)));
    }

    /// The disk has failed to read the sessions. They stay set aside, for another attempt.
    pub fn handle_read_failure(&mut self, now: Time) {
        self.handle_interruption();
        self.retry_at = now.plus(READ_RETRY_MS);
    }

    /// Takes the next steps, and updates the report.
    pub fn review(&mut self, observed: &Observed<'_>) {
        let now = observed.now;
        self.merge_lists(observed);
        if observed.is_ready || self.view.is_none() {
            self.active_at = now;
        }
        if observed.is_ready && self.is_member() {
            self.member_since.get_or_insert(now);
            self.summary.stops.iter_mut().for_each(|stop| _ = stop.waits_since.get_or_insert(now));
            self.note_redundancy(observed);
            self.forget_old(now);
        }
        if let Some(RestoreStage::Spreading(id)) = self.step.filter(|_| observed.has_spread) {
            let stops = self.summary.stops.iter_mut();
            stops.filter(|stop| stop.id() == id).for_each(|stop| stop.sessions = 0);
            self.step = None;
            self.has_restored = true;
        }
        let is_informed = self.is_informed(observed);
        if is_informed {
            self.note_superseded();
            self.forget_needless(now);
            self.give_up_where_allowed(observed);
            self.step =
                self.step.or_else(|| self.next_restore(observed).map(RestoreStage::Reading));
        }
        let mut stops = std::mem::take(&mut self.summary.stops);
        stops.retain(|stop| stop.sessions > 0 || !self.awaited(stop, now).is_empty());
        self.summary.stops = stops;
        self.report = self.make_report(observed, is_informed);
        if is_informed {
            self.write_off_absent_logs(observed);
        }
    }

    /// Identifies the view if this process is a member, and each member owns all that it holds.
    fn stable_view(&self) -> Option<(u64, u64)> {
        let view = self.view.as_ref().filter(|_| self.is_member())?;
        Some((view.generation, view.stable_layout()?.epoch))
    }

    fn other_members(&self) -> impl Iterator<Item = &MemberName> {
        self.members.iter().filter(|(start, _)| **start != self.start).map(|(_, name)| name)
    }

    fn member_reports<'a>(&self, observed: &Observed<'a>) -> impl Iterator<Item = &'a LogReport> {
        self.other_members().filter_map(|name| *observed.peers.get(name)?)
    }

    fn merge_lists(&mut self, observed: &Observed<'_>) {
        let view = self.stable_view();
        for (peer, list) in std::mem::take(&mut self.early_lists) {
            if Some(list.view) == view && self.members.values().any(|name| *name == peer) {
                self.summary.processes.merge(list.processes, &self.members);
                self.merged.insert(peer);
            } else if observed.peers.contains_key(&peer) {
                self.early_lists.insert(peer, list);
            }
        }
    }

    /// True if the owners have the tombstones of all members, and `merged` has each member with a
    /// log. Until then, [`missing`](Self::missing) may be incomplete.
    // Rule all-ends-first (J6).
    fn is_informed(&self, observed: &Observed<'_>) -> bool {
        let has_told = |name: &MemberName| {
            self.merged.contains(name) || observed.peers.get(name).is_some_and(Option::is_none)
        };
        observed.is_ready && self.stable_view().is_some() && self.other_members().all(has_told)
    }

    // Rule spare-log (J9).
    fn note_redundancy(&mut self, observed: &Observed<'_>) {
        let has_copies = |name| {
            let report = observed.peers.get(name).copied().flatten();
            report.is_some_and(|report| report.has_copies && report.is_written)
        };
        let is_logged =
            self.summary.history.view.as_ref().is_some_and(|it| it.members == self.members);
        if observed.has_copies && is_logged && self.other_members().all(has_copies) {
            self.summary.is_redundant = true;
        }
    }

    fn is_expired(&self, served: Time, now: Time) -> bool {
        now.since(served) > self.policy.max_age_ms
    }

    fn forget_old(&mut self, now: Time) {
        let mut stops = std::mem::take(&mut self.summary.stops);
        stops.retain(|stop| self.is_under_way(stop) || !self.is_expired(stop.served, now));
        self.summary.stops = stops;
        // A process may have been seen last a little before a stop that it has outlived.
        let kept_ms = self.policy.max_age_ms.saturating_add(2 * SERVED_INTERVAL_MS);
        self.summary.processes.forget_before(now.minus(kept_ms), &self.members);
    }

    fn forget_needless(&mut self, now: Time) {
        let Some(view) = &self.view else { return };
        let mut stops = std::mem::take(&mut self.summary.stops);
        stops.retain(|stop| {
            let is_needless =
                stop.is_obsolete(view, &self.summary.processes, now) || self.is_owner_back(stop);
            self.is_under_way(stop) || !is_needless
        });
        self.summary.stops = stops;
    }

    fn is_under_way(&self, stop: &Stop) -> bool {
        matches!(self.step, Some(RestoreStage::Reading(id) | RestoreStage::Spreading(id)) if id == stop.id())
    }

    fn note_superseded(&mut self) {
        let Some(view) = &self.view else { return };
        for stop in &mut self.summary.stops {
            stop.is_superseded |= stop.is_continued_by(view);
        }
    }

    /// True if the cluster has gone on, and has everything that was acknowledged before `stop`.
    fn is_continued(&self, stop: &Stop) -> bool {
        stop.is_superseded || self.view.as_ref().is_some_and(|view| stop.is_continued_by(view))
    }

    fn missing(&self, stop: &Stop) -> Processes {
        stop.missing(&self.summary.processes, &self.members)
    }

    /// True until `wait_ms` after `stop.waits_since`.
    fn waits(stop: &Stop, wait_ms: u64, now: Time) -> bool {
        stop.waits_since.is_none_or(|since| now.since(since) < wait_ms)
    }

    /// The processes for whose logs requests get "unavailable".
    fn awaited(&self, stop: &Stop, now: Time) -> Processes {
        if self.is_continued(stop) || !Self::waits(stop, self.policy.wait_ms, now) {
            return Processes::new();
        }
        let mut awaited = self.missing(stop);
        awaited.extend(stop.expected(&self.summary.processes, &self.members));
        awaited
    }

    /// Gives up the missing logs after [`SPARE_WAIT_MS`] if [`Stop::can_spare`] allows it, or after
    /// `wait_ms` with `restores_without_all`.
    // Rule spare-log (J9).
    fn give_up_where_allowed(&mut self, observed: &Observed<'_>) {
        let now = observed.now;
        let mut given_up = Processes::new();
        for stop in &self.summary.stops {
            let missing = self.missing(stop);
            let is_alike = |report: &&LogReport| {
                stop.redundant_view().is_some_and(|view| report.redundant_views.contains(&view))
            };
            let alike = self.member_reports(observed).filter(is_alike).count();
            let wait_ms = if stop.can_spare(&missing, alike) {
                SPARE_WAIT_MS.min(self.policy.wait_ms)
            } else if self.policy.restores_without_all && !stop.is_superseded {
                self.policy.wait_ms
            } else {
                continue;
            };
            // A node that is back and has not settled its old process has lost that log for good.
            let is_back = |name: &MemberName| self.members.values().any(|member| member == name);
            if missing.values().all(is_back) || !Self::waits(stop, wait_ms, now) {
                given_up.extend(missing);
            }
        }
        self.give_up(&given_up, now);
    }

    fn is_restorable(&self, stop: &Stop, now: Time) -> bool {
        stop.sessions > 0
            && now >= self.retry_at
            && !HybridClock::is_skewed(stop.served, now)
            && self.missing(stop).is_empty()
    }

    /// The latest stop that can be restored, unless another member is about to restore a later one.
    // Rule later-stops-first (J10).
    fn next_restore(&self, observed: &Observed<'_>) -> Option<u64> {
        if self.awaits_room(observed.now) {
            return None;
        }
        let stops = self.summary.stops.iter().filter(|stop| self.is_restorable(stop, observed.now));
        let stop = stops.max_by_key(|stop| stop.served)?;
        let latest = self.member_reports(observed).filter_map(|report| report.restoring).max();
        let must_wait = latest.is_some_and(|served| served.since(stop.served) > LATER_STOP_MS);
        (!must_wait).then_some(stop.id())
    }
}
