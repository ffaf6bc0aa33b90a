//! Lets a starting process stand in for the logs of nodes that may not start again.

use std::collections::BTreeSet;

use session::Time;

use super::{FoundLog, LogSummary, OwnLog};
use crate::membership::{MemberName, View};
use crate::persistence::{Processes, Stop};
use crate::profile::MemoryUse;

impl OwnLog {
    /// The nodes whose logs a restore needs, as far as this log knows.
    #[must_use]
    pub fn needed_logs(&self) -> BTreeSet<MemberName> {
        let stops = self.summary.stops.iter().filter(|stop| !stop.is_superseded);
        stops.flat_map(|stop| self.missing(stop).into_values()).collect()
    }

    /// True if that log is recent enough to be [borrowed](Self::borrow_log).
    #[must_use]
    pub fn may_borrow(&self, found: &FoundLog, now: Time) -> bool {
        !self.is_expired(found.served, now)
    }

    /// True if this log has the stop with this id. Its file must not be replaced.
    #[must_use]
    pub fn has_stop(&self, id: u64) -> bool {
        self.summary.stops.iter().any(|stop| stop.id() == id)
    }

    /// Before the process starts: it has copied the ends of another node's log, whose processes have
    /// all ended. It has also copied the files that this log lists, and has set `found.sessions`
    /// aside under the id of the last writer.
    // Rule free-logs-are-borrowed (J12).
    pub fn borrow_log(&mut self, found: FoundLog, name: &MemberName, now: Time) {
        let LogSummary { history, mut processes, mut stops, .. } = found.summary;
        let Some(view) = history.view else { return };
        processes.note_running(&view.members, found.served);
        history.starts.iter().for_each(|start| processes.settle(*start, name, now));
        processes.note_missed(view.writer, now);
        let mut last = Stop::new(view, found.served, false, &processes, now);
        last.sessions = found.sessions;
        stops.push(last);
        for stop in stops {
            if stop.sessions > 0 && !self.has_stop(stop.id()) {
                self.summary.stops.push(stop.into_borrowed());
            }
        }
        self.summary.processes.merge(processes, &Processes::new());
    }

    /// The id of this node's largest stop, if borrowed sessions wait beside it.
    #[must_use]
    pub fn stop_beside_borrowed(&self) -> Option<u64> {
        let stops = self.summary.stops.iter().filter(|stop| stop.sessions > 0);
        let (borrowed, own): (Vec<&Stop>, _) = stops.partition(|stop| self.is_borrowed(stop));
        let largest = own.into_iter().max_by_key(|stop| stop.sessions)?;
        (!borrowed.is_empty()).then_some(largest.id())
    }

    /// The memory that this node used at its stop, and its present limit.
    pub const fn note_memory(&mut self, memory: MemoryUse) {
        self.memory = Some(memory);
    }

    /// True if `stop` is borrowed, and its node has come to restore it.
    pub(super) fn is_owner_back(&self, stop: &Stop) -> bool {
        self.is_borrowed(stop) && self.other_members().any(|name| Some(name) == stop.node())
    }

    /// True while a restore would evict sessions, and the owners of the borrowed logs may yet come.
    // Rule free-logs-are-borrowed (J12).
    pub(super) fn awaits_room(&self, now: Time) -> bool {
        let layout = self.view.as_ref().and_then(View::stable_layout);
        let (Some(memory), Some(layout)) = (self.memory, layout) else { return false };
        let lacks_room = |stop: &Stop| {
            self.is_borrowed(stop)
                && !stop.is_superseded
                && !memory.has_room_in(layout, stop.view.members.len())
        };
        self.member_since.is_some_and(|since| now.since(since) < self.policy.wait_ms)
            && self.summary.stops.iter().any(lacks_room)
    }

    fn is_borrowed(&self, stop: &Stop) -> bool {
        stop.is_borrowed(&self.summary.history, &self.name)
    }
}
