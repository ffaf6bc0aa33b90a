//! A stop of this node: who may have run longer, and the sessions that wait for their logs. The
//! [parent module](super) explains the terms.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use session::Time;

use super::{KnownProcesses, LogHistory, LoggedView, Processes};
use crate::limits::LONG_ABSENCE_MS;
use crate::membership::{MemberName, View};

/// What a log said when a new process took it over. Part of the format of logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stop {
    /// The last view of the process that has stopped.
    pub(super) view: LoggedView,
    /// When the stopped process last served.
    pub(super) served: Time,
    /// The start numbers of the unsettled processes that `view` no longer lists.
    outlived: BTreeSet<u64>,
    /// The processes of `outlived` that had only just gone. Their logs may have further sessions.
    expected: Processes,
    /// True if every logout in `view` was on the disks of two members.
    is_redundant: bool,
    /// How many sessions are set aside; 0 if the node has kept them, and once they have spread.
    pub(super) sessions: u64,
    /// When this node began to wait for the other logs, as a member.
    pub(super) waits_since: Option<Time>,
    /// True once [`is_continued_by`](Self::is_continued_by) has held for a stable view.
    pub(super) is_superseded: bool,
}

impl Stop {
    /// Processes that were last seen after `recent` are expected back.
    pub(super) fn new(
        view: LoggedView,
        served: Time,
        is_redundant: bool,
        known: &KnownProcesses,
        recent: Time,
    ) -> Self {
        let gone = || known.unsettled().filter(|(start, ..)| !view.members.contains_key(start));
        let expected = gone().filter(|(.., seen)| *seen >= recent);
        Self {
            outlived: gone().map(|(start, ..)| start).collect(),
            expected: expected.map(|(start, name, _)| (start, name.clone())).collect(),
            view,
            served,
            is_redundant,
            sessions: 0,
            waits_since: None,
            is_superseded: false,
        }
    }

    /// The start number of the stopped process. It names the file with the sessions.
    pub(super) const fn id(&self) -> u64 {
        self.view.writer
    }

    /// The node whose process has stopped.
    pub(super) fn node(&self) -> Option<&MemberName> {
        self.view.members.get(&self.id())
    }

    /// True if the log of the node `name`, which has this history, got the stop from another log.
    pub(super) fn is_borrowed(&self, history: &LogHistory, name: &MemberName) -> bool {
        // A folder may have been renamed, and a log forgets its early processes.
        !history.starts.contains(&self.id()) && self.node() != Some(name)
    }

    /// The same stop in the log of another node, which counts neither as a second disk nor as having
    /// waited.
    pub(super) fn into_borrowed(self) -> Self {
        Self { is_redundant: false, waits_since: None, ..self }
    }

    /// The processes that may have ended some of `self.sessions`, and whose tombstones the present
    /// `members` may lack.
    // Rule all-ends-first (J6).
    pub(super) fn missing(&self, known: &KnownProcesses, members: &Processes) -> Processes {
        let mut missing = unsettled(&self.view.members, known, members);
        if self.sessions > 0 {
            let later = known.unsettled().filter(|(start, _, seen)| {
                // A removed process can return, and then run longer than `self.served`.
                let is_outlived = self.outlived.contains(start) && *seen <= self.served;
                // An old log may name processes that the stopped one had forgotten.
                let is_long_gone = self.served.since(*seen) > LONG_ABSENCE_MS;
                !is_outlived && !is_long_gone && !members.contains_key(start)
            });
            missing.extend(later.map(|(start, name, _)| (start, name.clone())));
        }
        missing
    }

    /// The processes whose logs may bring further sessions, although no restore needs them.
    pub(super) fn expected(&self, known: &KnownProcesses, members: &Processes) -> Processes {
        unsettled(&self.expected, known, members)
    }

    /// Identifies the members of `self.view`, if each logout was on the disks of two of them.
    pub(super) fn redundant_view(&self) -> Option<u64> {
        // Start numbers are random.
        self.is_redundant.then(|| self.view.members.keys().fold(0, |id, start| id ^ start))
    }

    /// True if the other logs have every logout of the `missing` processes. `alike` counts the
    /// other members that report the same [`redundant_view`](Self::redundant_view). A node that ran
    /// on in a later view does not count, because it may have handed its tombstones over. All
    /// members but one must have stopped in this view. They must also be a majority, or two restores
    /// could each go without the other's logs.
    // Rule spare-log (J9).
    pub(super) fn can_spare(&self, missing: &Processes, alike: usize) -> bool {
        let members = &self.view.members;
        let is_one_member = missing.len() == 1 && missing.keys().all(|it| members.contains_key(it));
        self.is_redundant && is_one_member && members.len() >= 3 && alike + 2 >= members.len()
    }

    /// True if a process of `self.view` is still a member of `view`, and no slot was lost between
    /// the two views.
    pub(super) fn is_continued_by(&self, view: &View) -> bool {
        view.members.iter().any(|member| self.view.members.contains_key(&member.start))
            && !view.has_lost_slots_since(self.view.epoch)
    }

    /// True if the cluster has long served without these sessions, so that a tombstone which was kept
    /// only briefly may be gone.
    // Rules set-aside-at-start (J4), absent-logs-are-written-off (J13).
    pub(super) fn is_obsolete(&self, view: &View, known: &KnownProcesses, now: Time) -> bool {
        // A fixed member has the same generation after each start.
        let is_same_cluster = view.members.len() > 1
            && view.generation == self.view.generation
            && !view.has_lost_slots_since(self.view.epoch);
        let has_gone_on = self.is_superseded || is_same_cluster;
        has_gone_on && now.since(self.served) > LONG_ABSENCE_MS
            || known.is_written_off(self.id(), self.served)
    }

    /// True if an outlived process, which may only have been cut off, has had the time for a write-off.
    pub(super) fn may_be_written_off(&self, now: Time) -> bool {
        !self.outlived.is_empty() && now.since(self.served) > LONG_ABSENCE_MS
    }
}

fn unsettled(processes: &Processes, known: &KnownProcesses, members: &Processes) -> Processes {
    let mut processes = processes.clone();
    processes.retain(|start, _| !known.is_settled(*start) && !members.contains_key(start));
    processes
}
