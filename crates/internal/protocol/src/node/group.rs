//! Executes the writes to several records of one key in one step.

use session::Time;

use super::Node;
use crate::ack::Ack;
use crate::commit::{PendingGroup, Requester};
use crate::event::CommitOutcome;
use crate::message::{Commit, GroupedWrite};
use crate::store::StateRef;
use crate::unavailable::UnavailableReason;

impl Node {
    /// Executes the writes in their order, up to the first that fails. No read and no batch comes
    /// between them. A group never waits for a newer copy: another owner may have one.
    // Rule one-step (Q5).
    pub(super) fn execute_group(
        &mut self,
        requester: Requester,
        writes: Vec<GroupedWrite>,
        level: Ack,
        now: Time,
    ) {
        if writes.is_empty() || !writes.iter().all(|write| self.is_ready_for(write)) {
            return self.refuse(requester, UnavailableReason::NoCoordinator);
        }
        let mut unexecuted = writes.len();
        self.groups.insert(requester, PendingGroup::new(unexecuted));
        for write in writes {
            let mut commit = Commit { level, ..write.into() };
            // Under the lock, the writer has seen all that this copy has.
            commit.context.join(&self.store.version(commit.key));
            self.observe(&commit.context, now);
            self.execute_locally(requester, &commit, now);
            unexecuted -= 1;
            let Some(group) = self.groups.get_mut(&requester) else { return };
            group.has_begun = true;
            if group.has_failed() {
                group.left -= unexecuted;
                return self.finish_group(requester);
            }
        }
    }

    fn is_ready_for(&self, write: &GroupedWrite) -> bool {
        let has_copy = match self.store.get(write.key) {
            Some(StateRef::Alive(record)) => record.version.covers_all(&write.context),
            Some(StateRef::Ended(_)) => true,
            None => write.header.is_some() || write.end.is_some(),
        };
        has_copy && self.cluster.serves_alone(write.key)
    }

    /// Takes the outcome of one write. The last one answers for the group.
    pub(super) fn answer_grouped(&mut self, requester: Requester, outcome: CommitOutcome) {
        if let Some(group) = self.groups.get_mut(&requester) {
            group.note(outcome);
        }
        self.finish_group(requester);
    }

    fn finish_group(&mut self, requester: Requester) {
        if self.groups.get(&requester).is_some_and(|group| group.left == 0)
            && let Some(outcome) = self.groups.remove(&requester).and_then(|group| group.outcome)
        {
            self.answer(requester, outcome);
        }
    }
}
