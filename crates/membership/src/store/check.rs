//! Opens and checks the Raft file: creates a new one, refuses a damaged one.
//!
//! redb checks its pages, `seal.rs` checks each record, and this file checks the whole: nothing
//! missing, no gap, no rollback. A file cannot know that it is older than it should be, because a
//! changed bit revived the previous commit or because a backup was restored. So a second file,
//! the witness, holds the number of the latest commit. It is written after each commit: a witness
//! that is behind only means a crash in between; a witness that is ahead means a lost commit.

use protocol::MemberName;
use redb::{Builder, DatabaseError, ReadableDatabase, StorageBackend, TableError};
use smol_str::SmolStr;

use super::disk::Disk;
use super::{
    COMMITTED, COUNT, Corruption, ENTRIES, FORMAT, FORMAT_RECORD, IDENTITY, OpenDatabase,
    OpenStoreError, PURGED, RECORDS, RaftIdentity, SNAPSHOT, Snapshot, StoreError, VOTE, load,
    random_raft_id, seal,
};
use crate::bootstrap::BootstrapState;
use crate::raft_types::{Entry, LogId, Vote};

/// Page cache in bytes; the file is rarely larger.
const CACHE_BYTES: usize = 4 * 1024 * 1024;

/// Record name of the witness, part of its checksum.
pub(crate) const WITNESS: &str = "witness";

/// Size of the witness: checksum and number.
const WITNESS_BYTES: usize = 16;

pub(super) fn open(
    disk: &dyn Disk,
    cluster: &SmolStr,
    node: &MemberName,
) -> Result<(OpenDatabase, RaftIdentity), OpenStoreError> {
    disk.lock()?;
    let witness = disk.witness()?;
    let written = read_witness(&*witness);
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
    let database = disk.database(&builder).map_err(|error| open_error(disk, error))?;
    let mut open = OpenDatabase { opening: 0, database, witness, count: 0 };
    let file = || disk.file();
    let damaged = |error: StoreError| match error {
        StoreError::Damaged(damage) => OpenStoreError::Damaged { file: file(), damage },
        StoreError::Disk(_) | StoreError::Closed | StoreError::Gap { .. } => {
            OpenStoreError::Io { file: file(), source: std::io::Error::other(error) }
        }
    };
    if !is_initialized(&open).map_err(damaged)? {
        check_rollback(0, written).map_err(StoreError::from).map_err(damaged)?;
        let identity = initialize(&mut open, cluster, node).map_err(damaged)?;
        return Ok((open, identity));
    }
    match load::<u16>(&open.database, FORMAT_RECORD).map_err(damaged)? {
        Some(FORMAT) => {}
        Some(found) => return Err(OpenStoreError::UnknownFormat { file: file(), found }),
        None => return Err(damaged(Corruption::MissingRecord(FORMAT_RECORD).into())),
    }
    let (identity, count) = check(&open).map_err(damaged)?;
    check_rollback(count, written).map_err(StoreError::from).map_err(damaged)?;
    open.count = count;
    if identity.cluster != *cluster {
        let (found, expected) = (identity.cluster, cluster.clone());
        return Err(OpenStoreError::OtherCluster { file: file(), found, expected });
    }
    if identity.node != *node {
        let (directory, found, expected) = (disk.directory(), identity.node, node.clone());
        return Err(OpenStoreError::OtherNode { directory, found, expected });
    }
    Ok((open, identity))
}

/// Writes the number of the latest commit. A failure only weakens a check, so it is logged and
/// ignored.
pub(super) fn write_witness(file: &dyn StorageBackend, count: u64) {
    let bytes = seal::seal(WITNESS, &count.to_le_bytes());
    let grown = match file.len() {
        Ok(length) if length < bytes.len() as u64 => file.set_len(bytes.len() as u64),
        Ok(_) => Ok(()),
        Err(error) => Err(error),
    };
    if let Err(error) = grown.and_then(|()| file.write(0, &bytes)).and_then(|()| file.sync_data()) {
        tracing::warn!(
            %error,
            "cannot write raft.witness; a rollback of the Raft file may go unnoticed"
        );
    }
}

fn read_witness(file: &dyn StorageBackend) -> u64 {
    let mut bytes = [0; WITNESS_BYTES];
    let Ok(()) = file.read(0, &mut bytes) else { return 0 };
    seal::unseal(WITNESS, &bytes).map_or(0, u64::from_le_bytes)
}

const fn check_rollback(found: u64, written: u64) -> Result<(), Corruption> {
    if found < written { Err(Corruption::RolledBack { found, written }) } else { Ok(()) }
}

fn open_error(disk: &dyn Disk, error: DatabaseError) -> OpenStoreError {
    let file = disk.file();
    if let DatabaseError::DatabaseAlreadyOpen = error {
        return OpenStoreError::InUse { directory: disk.directory() };
    }
    if let DatabaseError::Storage(redb::StorageError::Io(source)) = error {
        // redb reports a foreign file like this.
        if source.kind() == std::io::ErrorKind::InvalidData {
            let damage = Corruption::Database(source.to_string().into());
            return OpenStoreError::Damaged { file, damage };
        }
        return OpenStoreError::Io { file, source };
    }
    // Treat all other errors, including future ones, as damage.
    OpenStoreError::Damaged { file, damage: Corruption::Database(error.to_string().into()) }
}

/// Returns false if the file is new: the first write creates both tables.
fn is_initialized(open: &OpenDatabase) -> Result<bool, StoreError> {
    match open.database.begin_read()?.open_table(RECORDS) {
        Ok(_) => Ok(true),
        Err(TableError::TableDoesNotExist(_)) => Ok(false),
        Err(TableError::Storage(error)) => Err(error.into()),
        // The table exists with other types.
        Err(other) => Err(Corruption::Database(other.to_string().into()).into()),
    }
}

fn initialize(
    open: &mut OpenDatabase,
    cluster: &SmolStr,
    node: &MemberName,
) -> Result<RaftIdentity, StoreError> {
    let identity = RaftIdentity {
        cluster: cluster.clone(),
        node: node.clone(),
        raft_id: random_raft_id()?,
        bootstrap_state: BootstrapState::NotJoined { supports: None },
    };
    open.write(|tables| {
        tables.put(FORMAT_RECORD, &FORMAT)?;
        tables.put(IDENTITY, &identity)
    })?;
    Ok(identity)
}

/// Checks everything that must hold after a crash at any moment.
fn check(open: &OpenDatabase) -> Result<(RaftIdentity, u64), StoreError> {
    let identity = load(&open.database, IDENTITY)?.ok_or(Corruption::MissingRecord(IDENTITY))?;
    let count = load(&open.database, COUNT)?.ok_or(Corruption::MissingRecord(COUNT))?;
    let vote: Option<Vote> = load(&open.database, VOTE)?;
    let committed: Option<LogId> = load::<Option<LogId>>(&open.database, COMMITTED)?.flatten();
    let purged: Option<LogId> = load(&open.database, PURGED)?;
    let snapshot: Option<Snapshot> = load(&open.database, SNAPSHOT)?;
    let covered = snapshot.and_then(|snapshot| snapshot.meta.last_log_id);
    // Purged entries must be covered by the snapshot.
    if let Some(purged) = purged.filter(|purged| Some(*purged) > covered) {
        return Err(Corruption::LogTooShort(purged.index).into());
    }
    let last = check_entries(open, purged)?;
    if let Some(committed) = committed.filter(|committed| Some(*committed) > last.max(covered)) {
        return Err(Corruption::LogTooShort(committed.index).into());
    }
    let voted = vote.map(|vote| vote.leader_id.term);
    if last.is_some_and(|last| last.index > 0 && voted < Some(last.leader_id.term)) {
        return Err(Corruption::OldVote.into());
    }
    Ok((identity, count))
}

/// Checks the whole log, which is short, and returns its last id.
fn check_entries(open: &OpenDatabase, purged: Option<LogId>) -> Result<Option<LogId>, StoreError> {
    let table = open.database.begin_read()?.open_table(ENTRIES)?;
    let mut last = purged;
    for item in table.range::<u64>(..)? {
        let (index, bytes) = item?;
        let index = index.value();
        let entry: Entry = seal::unseal(&seal::entry_tag(index), bytes.value())?;
        let next = last.map_or(0, |last| last.index.saturating_add(1));
        if index != next || entry.log_id.index != index {
            return Err(Corruption::LogGap(index).into());
        }
        if last.is_some_and(|last| entry.log_id.leader_id < last.leader_id) {
            return Err(Corruption::LogOrder(index).into());
        }
        last = Some(entry.log_id);
    }
    Ok(last)
}
