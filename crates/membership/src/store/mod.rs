//! The Raft directory of a voter: its identity, vote, log and snapshot, in one redb file.
//!
//! Every write is on the disk when the call returns. Opening the file checks it (`check.rs`): a
//! voter that lost a vote or an entry can split the cluster, so a damaged directory is refused. The
//! remedy is to move it away and to rejoin as a new voter. After a failed write the store is closed
//! until [`RaftStore::reopen`], which reads the disk again as after a restart.

mod check;
#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod damage_tests;
mod disk;
mod error;
#[cfg(test)]
pub(crate) mod memory_disk;
mod recover;
pub(crate) mod seal;
mod write_timer;

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::{EntryPayload, Membership};
use parking_lot::Mutex;
use protocol::{MemberName, MembershipState, Rules};
use redb::{Database, ReadableDatabase, ReadableTable, Table, TableDefinition};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use crate::bootstrap::BootstrapState;
use crate::raft_types::{Entry, LogId, RaftId, RaftNode, SnapshotMeta, Vote};
#[cfg(test)]
pub(crate) use check::WITNESS;
use disk::{Directory, Disk};
pub use error::{Corruption, OpenStoreError, StoreError};
pub use recover::RecoverError;
use write_timer::WriteTimer;

/// Format version of the file. A release does not touch a file of another version.
pub(crate) const FORMAT: u16 = 2;

const RECORDS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("records");
const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");

pub(crate) const FORMAT_RECORD: &str = "format";
pub(crate) const IDENTITY: &str = "identity";
/// Number of the latest commit; see `check.rs`.
pub(crate) const COUNT: &str = "count";
pub(crate) const VOTE: &str = "vote";
pub(crate) const COMMITTED: &str = "committed";
pub(crate) const PURGED: &str = "purged";
pub(crate) const SNAPSHOT: &str = "snapshot";

/// Identity of a Raft directory, created when it is first opened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftIdentity {
    /// Name of its cluster.
    pub cluster: SmolStr,
    /// Name of its node. Two nodes with copies of one directory would be one voter.
    pub node: MemberName,
    /// Its id as a voter.
    pub raft_id: RaftId,
    /// Whether it belongs to a Raft group yet.
    pub bootstrap_state: BootstrapState,
}

/// A stored snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) meta: SnapshotMeta,
    pub(crate) membership_state: MembershipState,
}

/// The Raft directory of this node. Clones share it.
#[derive(Clone)]
pub struct RaftStore {
    shared: Arc<Shared>,
    /// For a handle of one run of Raft: the opening it belongs to. An earlier run must not
    /// overwrite what a later one has read.
    opening: Option<u64>,
}

struct Shared {
    disk: Box<dyn Disk>,
    open: Mutex<Option<OpenDatabase>>,
    /// Cached, because it is read often. Only `write_bootstrap_state` and `reassign` change it.
    identity: Mutex<RaftIdentity>,
    /// Number of times the file was reopened.
    openings: AtomicU64,
    write_timer: WriteTimer,
}

struct OpenDatabase {
    /// Number of this opening within the process.
    opening: u64,
    database: Database,
    witness: Box<dyn redb::StorageBackend>,
    count: u64,
}

impl RaftStore {
    /// Opens the Raft directory of this node in `data_dir`, or creates it.
    ///
    /// # Errors
    /// [`OpenStoreError`] names the file, the problem and the remedy.
    pub fn open(data_dir: &Path, cluster: &str, node: &str) -> Result<Self, OpenStoreError> {
        Self::open_on(Box::new(Directory::new(data_dir)), cluster, node)
    }

    pub(crate) fn open_on(
        disk: Box<dyn Disk>,
        cluster: &str,
        node: &str,
    ) -> Result<Self, OpenStoreError> {
        let (cluster, node) = (SmolStr::from(cluster), MemberName::from(node));
        let (open, identity) = check::open(&*disk, &cluster, &node)?;
        let (open, identity) = (Mutex::new(Some(open)), Mutex::new(identity));
        let (openings, write_timer) = (0.into(), WriteTimer::default());
        let shared = Arc::new(Shared { disk, open, identity, openings, write_timer });
        Ok(Self { shared, opening: None })
    }

    /// Returns a handle that works until the file is closed or reopened.
    pub(crate) fn for_one_run(&self) -> Self {
        let opening = Some(self.shared.openings.load(Ordering::SeqCst));
        Self { shared: Arc::clone(&self.shared), opening }
    }

    /// Invalidates the handles of earlier runs.
    fn invalidate_run_handles(&self) {
        if let Some(open) = &mut *self.shared.open.lock() {
            open.opening = self.shared.openings.fetch_add(1, Ordering::SeqCst) + 1;
        }
    }

    /// Reopens the file after a failed write.
    ///
    /// # Errors
    /// Same as [`Self::open`].
    pub fn reopen(&self) -> Result<(), OpenStoreError> {
        let mut open = self.shared.open.lock();
        *open = None;
        let RaftIdentity { cluster, node, .. } = self.identity();
        let (mut opened, identity) = check::open(&*self.shared.disk, &cluster, &node)?;
        opened.opening = self.shared.openings.fetch_add(1, Ordering::SeqCst) + 1;
        *open = Some(opened);
        *self.shared.identity.lock() = identity;
        Ok(())
    }

    /// Closes the files and releases the lock, even if other handles exist.
    pub fn close(&self) {
        *self.shared.open.lock() = None;
        self.shared.disk.unlock();
    }

    /// Duration of the last write, or of the current one if that is longer.
    pub(crate) fn write_duration(&self, max_age: Duration) -> Duration {
        self.shared.write_timer.latest(max_age)
    }

    /// Identity of this directory.
    #[must_use]
    pub fn identity(&self) -> RaftIdentity {
        self.shared.identity.lock().clone()
    }

    /// Persists the bootstrap state, before any other node hears of it.
    ///
    /// # Errors
    /// The disk failed. Do not announce the state.
    pub fn write_bootstrap_state(&self, bootstrap_state: BootstrapState) -> Result<(), StoreError> {
        let identity = RaftIdentity { bootstrap_state, ..self.identity() };
        self.write(|tables| tables.put(IDENTITY, &identity))?;
        *self.shared.identity.lock() = identity;
        Ok(())
    }

    /// Writes the first log entry of a first voter, which lists all of them and is the same on
    /// each. Returns false if the log already exists. A voter with only this entry has agreed to
    /// nothing yet.
    pub(crate) fn write_first_entry(
        &self,
        voters: BTreeMap<RaftId, RaftNode>,
    ) -> Result<bool, StoreError> {
        if self.vote()?.is_some() || self.purged()?.is_some() || self.last_entry()?.is_some() {
            return Ok(false);
        }
        let ids = voters.keys().copied().collect();
        let payload = EntryPayload::Membership(Membership::new(vec![ids], voters));
        self.write_entries(&[Entry { log_id: LogId::default(), payload }])?;
        Ok(true)
    }

    pub(crate) fn write_vote(&self, vote: &Vote) -> Result<(), StoreError> {
        self.write(|tables| tables.put(VOTE, vote))
    }

    pub(crate) fn vote(&self) -> Result<Option<Vote>, StoreError> {
        self.record(VOTE)
    }

    pub(crate) fn write_committed(&self, committed: Option<&LogId>) -> Result<(), StoreError> {
        self.write(|tables| tables.put(COMMITTED, &committed))
    }

    pub(crate) fn committed(&self) -> Result<Option<LogId>, StoreError> {
        Ok(self.record::<Option<LogId>>(COMMITTED)?.flatten())
    }

    pub(crate) fn purged(&self) -> Result<Option<LogId>, StoreError> {
        self.record(PURGED)
    }

    /// Stores the snapshot unless a later one is stored: a leader may have sent one while this one
    /// was built.
    pub(crate) fn write_snapshot(&self, snapshot: &Snapshot) -> Result<(), StoreError> {
        self.write(|tables| {
            let stored: Option<Snapshot> = record_in(&tables.records, SNAPSHOT)?;
            let is_stale =
                stored.is_some_and(|stored| stored.meta.last_log_id > snapshot.meta.last_log_id);
            if is_stale { Ok(()) } else { tables.put(SNAPSHOT, snapshot) }
        })
    }

    pub(crate) fn snapshot(&self) -> Result<Option<Snapshot>, StoreError> {
        self.record(SNAPSHOT)
    }

    /// The stored snapshot, or the state before the first log entry.
    pub(crate) fn snapshot_or_initial(&self, slots: u16) -> Result<Snapshot, StoreError> {
        Ok(self.snapshot()?.unwrap_or_else(|| Snapshot {
            meta: SnapshotMeta::default(),
            membership_state: MembershipState::new(slots, Rules::default()),
        }))
    }

    /// Appends entries to the end of the log. Skips entries that the snapshot already covers.
    pub(crate) fn write_entries(&self, entries: &[Entry]) -> Result<(), StoreError> {
        self.write(|tables| {
            let purged = record_in::<LogId>(&tables.records, PURGED)?.map(|purged| purged.index);
            let mut last = tables.entries.last()?.map(|(index, _)| index.value()).max(purged);
            for entry in entries {
                let index = entry.log_id.index;
                if Some(index) <= purged {
                    continue;
                }
                if last.is_some_and(|last| last.checked_add(1) != Some(index)) {
                    return Err(StoreError::Gap { found: index, last });
                }
                let sealed = seal::seal(&seal::entry_tag(index), entry);
                tables.entries.insert(index, &*sealed)?;
                last = Some(index);
            }
            Ok(())
        })
    }

    /// Deletes the entries from `first` on.
    pub(crate) fn delete_from(&self, first: u64) -> Result<(), StoreError> {
        self.write(|tables| Ok(tables.entries.retain_in(first.., |_, _| false)?))
    }

    /// Deletes the entries up to `last`, which the snapshot covers.
    pub(crate) fn delete_up_to(&self, last: &LogId) -> Result<(), StoreError> {
        self.write(|tables| {
            tables.put(PURGED, last)?;
            Ok(tables.entries.retain_in(..=last.index, |_, _| false)?)
        })
    }

    pub(crate) fn entries(&self, range: impl RangeBounds<u64>) -> Result<Vec<Entry>, StoreError> {
        self.access(|open| {
            let table = open.database.begin_read()?.open_table(ENTRIES)?;
            let mut entries = Vec::new();
            for item in table.range(range)? {
                let (index, bytes) = item?;
                entries.push(seal::unseal(&seal::entry_tag(index.value()), bytes.value())?);
            }
            Ok(entries)
        })
    }

    pub(crate) fn last_entry(&self) -> Result<Option<Entry>, StoreError> {
        self.access(|open| {
            let table = open.database.begin_read()?.open_table(ENTRIES)?;
            let Some((index, bytes)) = table.last()? else { return Ok(None) };
            Ok(Some(seal::unseal(&seal::entry_tag(index.value()), bytes.value())?))
        })
    }

    fn record<T: DeserializeOwned>(&self, name: &'static str) -> Result<Option<T>, StoreError> {
        self.access(|open| load(&open.database, name))
    }

    /// Works on the open database, and closes it after an error.
    fn access<T>(
        &self,
        work: impl FnOnce(&mut OpenDatabase) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut open = self.shared.open.lock();
        let found = open.as_mut().filter(|open| self.opening.is_none_or(|own| own == open.opening));
        let result = work(found.ok_or(StoreError::Closed)?);
        if result.is_err() {
            *open = None;
        }
        result
    }

    /// All writes go through here: `change` is committed as a whole, or not at all.
    fn write(
        &self,
        change: impl FnOnce(&mut Tables<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.access(|open| self.shared.write_timer.timed(|| open.write(change)))
    }
}

impl OpenDatabase {
    fn write(
        &mut self,
        change: impl FnOnce(&mut Tables<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let count = self.count + 1;
        let mut transaction = self.database.begin_write()?;
        // Two-phase commit: a damaged last commit is reported as damage, and redb does not silently
        // roll back to the one before.
        transaction.set_two_phase_commit(true);
        {
            let records = transaction.open_table(RECORDS)?;
            let entries = transaction.open_table(ENTRIES)?;
            let mut tables = Tables { records, entries };
            change(&mut tables)?;
            tables.put(COUNT, &count)?;
        }
        transaction.commit()?;
        self.count = count;
        check::write_witness(&*self.witness, count);
        Ok(())
    }
}

fn load<T: DeserializeOwned>(database: &Database, name: &str) -> Result<Option<T>, StoreError> {
    record_in(&database.begin_read()?.open_table(RECORDS)?, name)
}

fn record_in<T: DeserializeOwned>(
    records: &impl ReadableTable<&'static str, &'static [u8]>,
    name: &str,
) -> Result<Option<T>, StoreError> {
    let Some(bytes) = records.get(name)? else { return Ok(None) };
    Ok(Some(seal::unseal(name, bytes.value())?))
}

fn random_raft_id() -> Result<RaftId, StoreError> {
    getrandom::u64().map(RaftId).map_err(|error| StoreError::Disk(error.to_string().into()))
}

struct Tables<'a> {
    records: Table<'a, &'static str, &'static [u8]>,
    entries: Table<'a, u64, &'static [u8]>,
}

impl Tables<'_> {
    /// Deletes everything that Raft wrote.
    fn clear(&mut self) -> Result<(), StoreError> {
        for name in [VOTE, COMMITTED, PURGED, SNAPSHOT] {
            self.records.remove(name)?;
        }
        Ok(self.entries.retain(|_, _| false)?)
    }

    fn put(&mut self, name: &'static str, value: &impl Serialize) -> Result<(), StoreError> {
        self.records.insert(name, &*seal::seal(name, value))?;
        Ok(())
    }
}
