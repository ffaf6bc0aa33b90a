//! The Raft state machine: applies committed commands to [`MembershipState`] and publishes the
//! resulting view.

use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use protocol::{MembershipState, View};
use tokio::sync::watch;

use crate::raft_types::{
    CommandResult, Entry, LogId, Membership, RaftStorageError, SnapshotMeta, TypeConfig,
};
use crate::store::{RaftStore, Snapshot};

/// The state machine of one voter. A clone builds a snapshot.
#[derive(Clone)]
pub(crate) struct StateMachine {
    store: RaftStore,
    /// State after the last applied entry.
    state: Snapshot,
    views: watch::Sender<Arc<View>>,
}

impl StateMachine {
    /// Starts from the snapshot in the store, if there is one.
    pub(crate) fn new(store: RaftStore, slots: u16, views: watch::Sender<Arc<View>>) -> Self {
        let state = store.snapshot().unwrap_or_else(|| Snapshot {
            meta: SnapshotMeta::default(),
            membership_state: MembershipState::new(slots),
        });
        let machine = Self { store, state, views };
        machine.publish();
        machine
    }

    /// Publishes the current view if it has changed.
    fn publish(&self) {
        let view = self.state.membership_state.view();
        self.views.send_if_modified(|published| {
            let is_later = !view.is_fixed() && view.supersedes(published);
            if is_later {
                *published = Arc::new(view.clone());
            }
            is_later
        });
    }

    fn apply_one(&mut self, entry: &Entry) -> CommandResult {
        let index = entry.log_id.index;
        self.state.meta.last_log_id = Some(entry.log_id);
        let refused = match &entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(command) => {
                self.state.membership_state.apply(index, command).err()
            }
            EntryPayload::Membership(membership) => {
                self.state.meta.last_membership =
                    Membership::new(Some(entry.log_id), membership.clone());
                None
            }
        };
        CommandResult { index, refused }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), RaftStorageError> {
        Ok((self.state.meta.last_log_id, self.state.meta.last_membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<CommandResult>, RaftStorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut outcomes = Vec::new();
        for entry in entries {
            outcomes.push(self.apply_one(&entry));
            // Publish each view, not only the last one, so that tests can compare the views of two
            // voters.
            self.publish();
        }
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<MembershipState>, RaftStorageError> {
        Ok(Box::new(MembershipState::new(0)))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<MembershipState>,
    ) -> Result<(), RaftStorageError> {
        self.state = Snapshot { meta: meta.clone(), membership_state: *snapshot };
        self.store.keep_snapshot(self.state.clone());
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<openraft::Snapshot<TypeConfig>>, RaftStorageError> {
        Ok(self.store.snapshot().map(raft_snapshot))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<openraft::Snapshot<TypeConfig>, RaftStorageError> {
        // The same last entry means the same snapshot.
        let meta = &mut self.state.meta;
        meta.snapshot_id = meta.last_log_id.map_or_else(|| "none".into(), |last| last.to_string());
        self.store.keep_snapshot(self.state.clone());
        Ok(raft_snapshot(self.state.clone()))
    }
}

fn raft_snapshot(stored: Snapshot) -> openraft::Snapshot<TypeConfig> {
    openraft::Snapshot { meta: stored.meta, snapshot: Box::new(stored.membership_state) }
}
