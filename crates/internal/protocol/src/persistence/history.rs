//! Which processes wrote a log, and with whom they ran last.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::processes::{Processes, processes_of};
use crate::limits::LOG_STARTS_MAX;
use crate::member_list::{ListState, MemberList};
use crate::membership::View;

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
    pub members: Processes,
    /// The start number of the process that logged it.
    pub writer: u64,
}

impl LogHistory {
    /// The list of members that this log stands for. `saved` is a list beside it, with the start number
    /// of its writer. If a later process has logged a view and saved no list, that view is the list.
    // Rule log-keeps-list (G17).
    #[must_use]
    pub fn last_list(&self, saved: Option<(u64, ListState)>) -> Option<ListState> {
        let view = self.view.as_ref()?;
        let position = |writer: u64| self.starts.iter().position(|start| *start == writer);
        if let Some((writer, state)) = saved
            && position(writer).is_some_and(|saved| Some(saved) >= position(view.writer))
        {
            return Some(state);
        }
        let names = BTreeSet::from_iter(view.members.values().cloned());
        Some(MemberList::of_names(view.epoch, names).into())
    }

    /// Another process writes this log from now on.
    pub(super) fn note_start(&mut self, start: u64) {
        if self.starts.len() >= LOG_STARTS_MAX {
            // A crash loop must not make the log forget the process that the others know.
            let writer = self.view.as_ref().map(|view| view.writer);
            self.starts.remove(usize::from(self.starts.first() == writer.as_ref()));
        }
        self.starts.push(start);
    }

    /// Notes a view, and returns true, if it has the writing process as a member and tells something
    /// new.
    // Rule views-synced-first (J3).
    pub(super) fn note_view(&mut self, view: &View) -> bool {
        let Some(&writer) = self.starts.last() else { return false };
        let members = processes_of(view);
        let is_known = |logged: &LoggedView| {
            let is_same = logged.generation == view.generation && logged.members == members;
            // While all nodes stop, the slower ones must not leave the faster ones behind.
            let is_stopping = view.members.iter().all(|member| member.leaving)
                && members.keys().all(|start| logged.members.contains_key(start))
                && view.absent.iter().any(|absent| logged.members.contains_key(&absent.start));
            is_same || is_stopping
        };
        let is_new = members.contains_key(&writer) && !self.view.as_ref().is_some_and(is_known);
        if is_new {
            let View { generation, epoch, .. } = *view;
            self.view = Some(LoggedView { generation, epoch, members, writer });
        }
        is_new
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

    /// Tests rule log-keeps-list (G17): a release without lists may have run in between.
    #[test]
    fn a_saved_list_counts_unless_a_later_process_has_logged_a_view() {
        let saved = ListState::from(MemberList::of_names(9, ["saved".into()]));
        let mut log = history(1, &agreed(5, &[&[1, 2]]));
        log.note_start(2);
        assert_eq!(log.last_list(Some((1, saved.clone()))), Some(saved.clone()));
        log.note_view(&agreed(6, &[&[2, 3, 4]]));
        let of_view = log.last_list(Some((1, saved))).expect("the log has a view");
        assert_eq!((of_view.settled.number, of_view.settled.members.len()), (6, 3));
    }

    #[test]
    fn bound_log_starts_max() {
        let mut log = history(1, &agreed(5, &[&[1]]));
        (2..1_000).for_each(|start| log.note_start(start));
        assert_eq!(log.starts.len(), LOG_STARTS_MAX);
        assert_eq!((log.starts.first(), log.starts.last()), (Some(&1), Some(&999)));
    }
}
