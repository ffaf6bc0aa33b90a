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

/// The log of one voter.
#[derive(Clone)]
pub(crate) struct Log {
    store: RaftStore,
}

impl Log {
    pub(crate) const fn new(store: RaftStore) -> Self {
        Self { store }
    }

    async fn write<T: Send + 'static>(
        &self,
        subject: ErrorSubject<RaftId>,
        write: impl FnOnce(&RaftStore) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, RaftStorageError> {
        run_blocking(&self.store, subject, ErrorVerb::Write, write).await
    }

    /// Reads also block: they wait for a write in progress.
    async fn read<T: Send + 'static>(
        &self,
        subject: ErrorSubject<RaftId>,
        read: impl FnOnce(&RaftStore) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, RaftStorageError> {
        run_blocking(&self.store, subject, ErrorVerb::Read, read).await
    }
}

/// Runs disk access on a blocking thread.
pub(crate) async fn run_blocking<T: Send + 'static>(
    store: &RaftStore,
    subject: ErrorSubject<RaftId>,
    verb: ErrorVerb,
    work: impl FnOnce(&RaftStore) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, RaftStorageError> {
    let store = store.clone();
    let done = tokio::task::spawn_blocking(move || work(&store)).await;
    // The task fails only if the runtime shuts down or the task panics.
    let result = done.unwrap_or(Err(StoreError::Closed));
    result.map_err(|error| StorageIOError::new(subject, verb, AnyError::new(&error)).into())
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, RaftStorageError> {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        self.read(ErrorSubject::Logs, move |store| store.entries(range)).await
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, RaftStorageError> {
        let read = |store: &RaftStore| {
            let last_purged_log_id = store.purged()?;
            let last = store.last_entry()?.map(|entry| entry.log_id);
            Ok(LogState { last_purged_log_id, last_log_id: last.or(last_purged_log_id) })
        };
        self.read(ErrorSubject::Logs, read).await
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), RaftStorageError> {
        let vote = *vote;
        self.write(ErrorSubject::Vote, move |store| store.write_vote(&vote)).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, RaftStorageError> {
        self.read(ErrorSubject::Vote, RaftStore::vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), RaftStorageError> {
        let write = move |store: &RaftStore| store.write_committed(committed.as_ref());
        self.write(ErrorSubject::Logs, write).await
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, RaftStorageError> {
        self.read(ErrorSubject::Logs, RaftStore::committed).await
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
        let done = self.write(ErrorSubject::Logs, move |store| store.append(&entries)).await;
        let io_result = done.clone().map_err(|error| std::io::Error::other(error.to_string()));
        callback.log_io_completed(io_result);
        done
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), RaftStorageError> {
        self.write(ErrorSubject::Log(log_id), move |store| store.truncate(log_id.index)).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), RaftStorageError> {
        self.write(ErrorSubject::Log(log_id), move |store| store.purge(&log_id)).await
    }
}
