//! Log storage for openraft. Each call is one call of [`RaftStore`] on a blocking thread, and
//! returns once the data is on the disk.

use std::fmt::Debug;
use std::ops::RangeBounds;

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{
    AnyError, ErrorSubject, ErrorVerb, LogState, OptionalSend, RaftLogReader, StorageIOError,
};

use crate::raft_types::{Entry, LogId, RaftId, RaftStorageError, TypeConfig, Vote};
use crate::store::{RaftStore, StoreError};

impl RaftStore {
    /// Reads also block: they wait for a write in progress.
    pub(super) async fn spawn_read<T: Send + 'static>(
        &self,
        subject: ErrorSubject<RaftId>,
        read: impl FnOnce(&Self) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, RaftStorageError> {
        self.spawn(subject, ErrorVerb::Read, read).await
    }

    pub(super) async fn spawn_write(
        &self,
        subject: ErrorSubject<RaftId>,
        write: impl FnOnce(&Self) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), RaftStorageError> {
        self.spawn(subject, ErrorVerb::Write, write).await
    }

    /// Runs disk access on a blocking thread.
    async fn spawn<T: Send + 'static>(
        &self,
        subject: ErrorSubject<RaftId>,
        verb: ErrorVerb,
        work: impl FnOnce(&Self) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, RaftStorageError> {
        let store = self.clone();
        let done = tokio::task::spawn_blocking(move || work(&store)).await;
        // The task fails only if the runtime shuts down or the task panics.
        let result = done.unwrap_or(Err(StoreError::Closed));
        result.map_err(|error| StorageIOError::new(subject, verb, AnyError::new(&error)).into())
    }
}

impl RaftLogReader<TypeConfig> for RaftStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, RaftStorageError> {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        self.spawn_read(ErrorSubject::Logs, move |store| store.entries(range)).await
    }
}

impl RaftLogStorage<TypeConfig> for RaftStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, RaftStorageError> {
        let read = |store: &Self| {
            let last_purged_log_id = store.purged()?;
            let last = store.last_entry()?.map(|entry| entry.log_id);
            Ok(LogState { last_purged_log_id, last_log_id: last.or(last_purged_log_id) })
        };
        self.spawn_read(ErrorSubject::Logs, read).await
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), RaftStorageError> {
        let vote = *vote;
        self.spawn_write(ErrorSubject::Vote, move |store| store.write_vote(&vote)).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, RaftStorageError> {
        self.spawn_read(ErrorSubject::Vote, Self::vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), RaftStorageError> {
        let write = move |store: &Self| store.write_committed(committed.as_ref());
        self.spawn_write(ErrorSubject::Logs, write).await
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, RaftStorageError> {
        self.spawn_read(ErrorSubject::Logs, Self::committed).await
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<TypeConfig>,
    ) -> Result<(), RaftStorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let done =
            self.spawn_write(ErrorSubject::Logs, move |store| store.write_entries(&entries)).await;
        let io_result = done.clone().map_err(|error| std::io::Error::other(error.to_string()));
        callback.log_io_completed(io_result);
        done
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), RaftStorageError> {
        self.spawn_write(ErrorSubject::Log(log_id), move |store| store.delete_from(log_id.index))
            .await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), RaftStorageError> {
        self.spawn_write(ErrorSubject::Log(log_id), move |store| store.delete_up_to(&log_id)).await
    }
}
