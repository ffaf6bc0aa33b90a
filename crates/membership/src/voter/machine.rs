//! The Raft state machine: applies committed commands to [`MembershipState`] and publishes the
//! resulting view. Snapshots go to the disk; between snapshots the log is the durable copy.

use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, ErrorSubject, ErrorVerb, OptionalSend, RaftSnapshotBuilder};
use protocol::{MembershipState, Rules, View};
use tokio::sync::watch;

use crate::raft_types::{
    CommandResult, Entry, LogId, Membership, RaftStorageError, SnapshotMeta, TypeConfig,
};
use crate::store::{RaftStore, Snapshot, StoreError};
use crate::voter::log::run_blocking;

/// The state machine of one voter.
pub(crate) struct StateMachine {
    store: RaftStore,
    state: AppliedState,
    views: Arc<watch::Sender<Arc<View>>>,
}

/// State after the last applied entry.
#[derive(Clone)]
struct AppliedState {
    membership_state: MembershipState,
    last: Option<LogId>,
    membership: Membership,
}

impl StateMachine {
    /// Loads the latest snapshot; openraft then applies the entries committed after it.
    pub(crate) fn load(
        store: RaftStore,
        slots: u16,
        views: Arc<watch::Sender<Arc<View>>>,
    ) -> Result<Self, StoreError> {
        let state = match store.snapshot()? {
            Some(Snapshot { meta, membership_state }) => AppliedState {
                membership_state,
                last: meta.last_log_id,
                membership: meta.last_membership,
            },
            None => AppliedState {
                membership_state: MembershipState::new(slots, Rules::default()),
                last: None,
                membership: Membership::default(),
            },
        };
        let machine = Self { store, state, views };
        machine.publish();
        Ok(machine)
    }

    /// Publishes the current view unless a later one was published: after a restart, Raft applies
    /// the log again from the snapshot.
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
        self.state.last = Some(entry.log_id);
        let refused = match &entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(command) => {
                self.state.membership_state.apply(index, command).err()
            }
            EntryPayload::Membership(membership) => {
                self.state.membership = Membership::new(Some(entry.log_id), membership.clone());
                None
            }
        };
        CommandResult { index, refused }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), RaftStorageError> {
        Ok((self.state.last, self.state.membership.clone()))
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

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { store: self.store.clone(), state: self.state.clone() }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<MembershipState>, RaftStorageError> {
        Ok(Box::new(MembershipState::new(0, Rules::default())))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<MembershipState>,
    ) -> Result<(), RaftStorageError> {
        let snapshot = Snapshot { meta: meta.clone(), membership_state: *snapshot };
        self.state = AppliedState {
            membership_state: snapshot.membership_state.clone(),
            last: meta.last_log_id,
            membership: meta.last_membership.clone(),
        };
        persist_snapshot(&self.store, snapshot).await?;
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<openraft::Snapshot<TypeConfig>>, RaftStorageError> {
        let subject = ErrorSubject::Snapshot(None);
        let stored =
            run_blocking(&self.store, subject, ErrorVerb::Read, RaftStore::snapshot).await?;
        Ok(stored.map(|stored| openraft::Snapshot {
            meta: stored.meta,
            snapshot: Box::new(stored.membership_state),
        }))
    }
}

/// Writes one copy of the state as a snapshot.
pub(crate) struct SnapshotBuilder {
    store: RaftStore,
    state: AppliedState,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    async fn build_snapshot(&mut self) -> Result<openraft::Snapshot<TypeConfig>, RaftStorageError> {
        let AppliedState { membership_state, last, membership } = self.state.clone();
        // The same last entry means the same snapshot.
        let snapshot_id = last.map_or_else(|| "none".to_owned(), |last| last.to_string());
        let meta = SnapshotMeta { last_log_id: last, last_membership: membership, snapshot_id };
        let snapshot = Snapshot { meta: meta.clone(), membership_state: membership_state.clone() };
        persist_snapshot(&self.store, snapshot).await?;
        Ok(openraft::Snapshot { meta, snapshot: Box::new(membership_state) })
    }
}

async fn persist_snapshot(store: &RaftStore, snapshot: Snapshot) -> Result<(), RaftStorageError> {
    let write = move |store: &RaftStore| store.write_snapshot(&snapshot);
    run_blocking(store, ErrorSubject::Snapshot(None), ErrorVerb::Write, write).await
}
