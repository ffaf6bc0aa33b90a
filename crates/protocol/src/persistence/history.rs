//! Which processes wrote a log, and with whom they ran last.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::LOG_STARTS_MAX;
use crate::membership::{MemberName, View};

/// What a log says about itself. It is part of the format of logs, and of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogHistory {
    /// The start numbers of the processes that wrote it, the earliest first. It stands for all of
    /// them, because each has taken over the ends of the one before.
    pub starts: Vec<u64>,
    /// The last view in which one of them was a member.
    pub view: Option<LoggedView>,
}

/// The part of a view that a restore needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedView {
    /// Its generation.
    pub generation: u64,
    /// Its epoch.
    pub epoch: u64,
    /// The members by their start numbers.
    pub members: BTreeMap<u64, MemberName>,
    /// The start number of the process that logged it.
    pub writer: u64,
}

impl LogHistory {
    /// Another process writes this log from now on.
    pub(super) fn note_start(&mut self, start: u64) {
        if self.starts.len() >= LOG_STARTS_MAX {
            // A crash loop must not make the log forget the process that the others know.
            let writer = self.view.as_ref().map(|view| view.writer);
            self.starts.remove(usize::from(self.starts.first() == writer.as_ref()));
        }
        self.starts.push(start);
    }

    /// Notes a view, if it has the writing process as a member and tells something new.
    // Rule views-synced-first (J3).
    pub(super) fn note_view(&mut self, view: &View) {
        let Some(&writer) = self.starts.last() else { return };
        let members: BTreeMap<u64, MemberName> =
            view.members.iter().map(|member| (member.start, member.name.clone())).collect();
        let is_known = |logged: &LoggedView| {
            let is_same = logged.generation == view.generation && logged.members == members;
            // While all nodes stop, the slower ones must not leave the faster ones behind.
            let is_stopping = view.members.iter().all(|member| member.leaving)
                && members.keys().all(|start| logged.members.contains_key(start))
                && view.absent.iter().any(|absent| logged.members.contains_key(&absent.start));
            is_same || is_stopping
        };
        if members.contains_key(&writer) && !self.view.as_ref().is_some_and(is_known) {
            let View { generation, epoch, .. } = *view;
            self.view = Some(LoggedView { generation, epoch, members, writer });
        }
    }

    /// True if a process that wrote this log is a member of the view.
    #[must_use]
    pub fn is_listed_in(&self, view: &View) -> bool {
        view.members.iter().any(|member| self.starts.contains(&member.start))
    }

    /// True if the `other` log has a view that this one had no time to log: a later one of the same
    /// generation, or one that lists a later process of this log.
    // Rule all-logs-or-none (J6).
    pub(super) fn is_outdated_by(&self, other: &Self) -> bool {
        let (Some(own), Some(theirs)) = (&self.view, &other.view) else { return false };
        let mut later_starts = self.starts.iter().skip_while(|start| **start != own.writer).skip(1);
        (theirs.generation == own.generation && theirs.epoch > own.epoch)
            || later_starts.any(|start| theirs.members.contains_key(start))
    }

    /// True if the `other` log shows that the cluster went on without this one.
    // Rule left-behind (J5).
    pub(super) fn is_left_behind_by(&self, other: &Self) -> bool {
        let (Some(own), Some(theirs)) = (&self.view, &other.view) else { return false };
        if self.starts.iter().any(|start| theirs.members.contains_key(start)) {
            return false;
        }
        let is_later = (theirs.generation, theirs.epoch) > (own.generation, own.epoch);
        let was_member = |start: &u64| own.members.contains_key(start);
        let mut earlier_starts = other.starts.iter().take_while(|start| **start != theirs.writer);
        earlier_starts.any(was_member)
            || is_later && (theirs.generation == own.generation || was_member(&theirs.writer))
    }
}

#[cfg(test)]
mod tests {
    use session::Incarnation;

    use super::*;
    use crate::fixtures::agreed;
    use crate::membership::AbsentMember;

    fn history(start: u64, view: &View) -> LogHistory {
        let mut history = LogHistory::default();
        history.note_start(start);
        history.note_view(view);
        history
    }

    fn members(history: &LogHistory) -> Vec<u64> {
        history.view.iter().flat_map(|view| view.members.keys().copied()).collect()
    }

    /// Tests rule views-synced-first (J3).
    #[test]
    fn a_node_that_leaves_keeps_its_last_view_as_a_member() {
        let mut log = history(1, &agreed(5, &[&[1, 2, 3]]));
        log.note_view(&agreed(6, &[&[1, 2]]));
        log.note_view(&agreed(7, &[&[2]]));
        assert_eq!(members(&log), [1, 2]);
    }

    /// Tests rule views-synced-first (J3).
    #[test]
    fn members_that_fall_silent_while_all_stop_are_still_needed() {
        let mut log = history(1, &agreed(5, &[&[1, 2]]));
        let mut view = agreed(6, &[&[1]]);
        view.absent.push(AbsentMember { name: "b".into(), incarnation: Incarnation(2), start: 2 });
        view.members[0].leaving = true;
        log.note_view(&view);
        assert_eq!(members(&log), [1, 2]);
        view.members[0].leaving = false;
        log.note_view(&view);
        assert_eq!(members(&log), [1]);
    }

    #[test]
    fn bound_log_starts_max() {
        let mut log = history(1, &agreed(5, &[&[1]]));
        (2..1_000).for_each(|start| log.note_start(start));
        assert_eq!(log.starts.len(), LOG_STARTS_MAX);
        assert_eq!((log.starts.first(), log.starts.last()), (Some(&1), Some(&999)));
    }

    /// Tests rule left-behind (J5).
    #[test]
    fn a_log_is_left_behind_by_its_own_cluster_only() {
        let own = history(1, &agreed(5, &[&[1, 2]]));
        let of =
            |generation, epoch, members: &[u64]| View { generation, ..agreed(epoch, &[members]) };
        assert!(!own.is_left_behind_by(&history(2, &of(1, 6, &[1, 2]))));
        assert!(own.is_left_behind_by(&history(3, &of(1, 9, &[3]))));
        assert!(!own.is_left_behind_by(&history(2, &of(1, 4, &[2]))), "from before it joined");
        assert!(own.is_left_behind_by(&history(2, &of(7, 9, &[2]))), "a member has recovered");
        assert!(!own.is_left_behind_by(&history(3, &of(7, 9, &[3]))), "another cluster");
        let mut restarted = history(2, &of(1, 5, &[1, 2]));
        restarted.note_start(4);
        assert!(!own.is_left_behind_by(&restarted));
        restarted.note_view(&of(1, 2, &[4]));
        assert!(own.is_left_behind_by(&restarted), "a member has since run without it");
    }
}
