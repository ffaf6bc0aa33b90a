//! Lets the leader change the members one at a time, and only as the lists in use allow.

use std::time::Duration;

use membership_machine::MemberLists;
use protocol::MembershipCommand;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::{Instant, timeout_at};

use crate::voter::supervisor::VoterShared;

/// A change waits this long for the members to learn of earlier ones. That takes three round trips,
/// unless too many are cut off. The sender then gets its answer in time, and asks again.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct MemberChanges {
    /// `None` unless the cluster needs a majority.
    pub(crate) lists: watch::Sender<Option<MemberLists>>,
    /// Locked from the check of a change until its commit.
    turn: Mutex<()>,
}

impl VoterShared {
    pub(crate) fn must_await_turn(&self, command: &MembershipCommand) -> bool {
        let lists = self.member_changes.lists.borrow();
        lists.as_ref().is_some_and(|lists| lists.limit(command, &self.views.borrow()))
    }

    /// Waits until the command may be proposed. `None` if it may not for now.
    // Rule majorities-overlap (V18).
    pub(crate) async fn await_turn(
        &self,
        command: &MembershipCommand,
        deadline: Instant,
    ) -> Option<MutexGuard<'_, ()>> {
        let wait = async {
            let turn = self.member_changes.turn.lock().await;
            // An earlier leader, or a proposal that has timed out, may have left a change in the log.
            let mut metrics = self.raft.metrics();
            let last = metrics.borrow().last_log_index;
            metrics.wait_for(|it| it.last_applied.map(|log| log.index) >= last).await.ok()?;
            let mut lists = self.member_changes.lists.subscribe();
            let allow = |lists: &Option<MemberLists>| {
                lists.as_ref().is_none_or(|lists| lists.allow(command, &self.views.borrow()))
            };
            lists.wait_for(allow).await.ok()?;
            Some(turn)
        };
        timeout_at(deadline.min(Instant::now() + WAIT_MAX), wait).await.ok()?
    }
}
