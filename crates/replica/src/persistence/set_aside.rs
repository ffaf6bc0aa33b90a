//! Sessions that wait outside of the stores until they may be restored: one file for each stop, in
//! the format of a log, with each session once.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use protocol::persistence::LogRecord;
use session::{Delta, DeltaBody, Slot, TokenKeys};

use super::file::{LogFile, Loss, Reader, Unreadable};
use super::folder::Folder;
use super::{Stores, content};
use crate::limits::SHARDS;

/// A record ends with the slot that brings it to this many sessions. A shard restores one record
/// under its lock, in about a millisecond.
const RECORD_SESSIONS: usize = 256;

/// The files of this node.
#[derive(Default)]
pub(super) struct SetAside {
    /// The records of a file that the disk did not take.
    in_memory: BTreeMap<u64, Vec<Vec<u8>>>,
    /// The file that is being restored.
    reading: Option<(u64, Reader)>,
    /// The files that the log lists; `None` until others were deleted.
    listed: Option<BTreeSet<u64>>,
}

impl SetAside {
    /// Copies the sessions of the stores.
    // Rule set-aside-at-start (J4).
    pub(super) fn write(&mut self, id: u64, folder: &Folder, keys: &TokenKeys, from: &impl Stores) {
        if write_sessions(id, folder, keys, from).is_err() {
            self.in_memory.insert(id, records(from).collect());
        }
    }

    /// Offers the disk again what it did not take: a log without sessions leaves room for them.
    /// False if some are still only in memory.
    pub(super) fn write_again(&mut self, folder: &Folder, keys: &TokenKeys) -> bool {
        self.in_memory.retain(|id, records| {
            let written = write_file(*id, folder, keys, records.iter().cloned());
            if let Err(error) = &written {
                tracing::error!(
                    "cannot save the sessions that wait to be restored ({error}), so they stay in \
                     memory and do not survive another stop; give persistence.dir a writable disk \
                     with free space"
                );
            }
            written.is_err()
        });
        self.in_memory.is_empty()
    }

    /// The next sessions with this id, and their shard; `None` after the last.
    pub(super) fn next(
        &mut self,
        id: u64,
        folder: &Folder,
        keys: &TokenKeys,
    ) -> Result<Option<(usize, Vec<Delta>)>, Unreadable> {
        let record = match self.in_memory.get(&id) {
            Some(records) => records.last().cloned(),
            None => {
                let reader = match self.reading.take() {
                    Some((open, reader)) if open == id => reader,
                    Some(_) | None => Reader::open(folder.open_set_aside(id)?, keys)?,
                };
                self.reading.insert((id, reader)).1.next_record()?
            }
        };
        let Some(record) = record else { return Ok(None) };
        content::read_sessions(&record).map(Some).ok_or(Unreadable::Damaged(0))
    }

    /// The shard has taken the sessions that [`next`](Self::next) returned.
    pub(super) fn advance(&mut self, id: u64) {
        self.in_memory.get_mut(&id).and_then(Vec::pop);
    }

    /// The next read of a file begins at its start.
    pub(super) fn close(&mut self) {
        self.reading = None;
    }

    /// Deletes all other files, once the log on the disk lists only these.
    pub(super) fn keep_only(&mut self, listed: BTreeSet<u64>, folder: &Folder) {
        if self.listed.as_ref() != Some(&listed) {
            self.in_memory.retain(|id, _| listed.contains(id));
            self.reading.take_if(|(id, _)| !listed.contains(id));
            folder.delete_set_aside_except(&listed);
            self.listed = Some(listed);
        }
    }
}

/// Copies the sessions of the stores to the file with this id.
pub(super) fn write_sessions(
    id: u64,
    folder: &Folder,
    keys: &TokenKeys,
    from: &impl Stores,
) -> io::Result<()> {
    write_file(id, folder, keys, records(from))
}

fn write_file(
    id: u64,
    folder: &Folder,
    keys: &TokenKeys,
    mut records: impl Iterator<Item = Vec<u8>>,
) -> io::Result<()> {
    let mut file = LogFile::create(folder.create_set_aside(id)?, keys)?;
    let written = records.try_for_each(|record| file.append(&record));
    let synced = written.and_then(|()| file.sync(Loss::Harmful)).and_then(|()| folder.sync());
    // A part of the file would take the room that the log needs for its ends.
    synced.inspect_err(|_| folder.delete_set_aside(id))
}

fn records(stores: &impl Stores) -> impl Iterator<Item = Vec<u8>> {
    const SLOTS_PER_SHARD: u16 = Slot::COUNT / SHARDS;
    let is_session = |record: &LogRecord| {
        matches!(record, LogRecord::Stored(Delta { body: DeltaBody::Fragment(_), .. }))
    };
    (0..SHARDS).flat_map(move |number| {
        let shard = usize::from(number);
        let first = number * SLOTS_PER_SHARD;
        let mut slots = (first..first + SLOTS_PER_SHARD).filter_map(Slot::new);
        std::iter::from_fn(move || {
            let mut sessions = Vec::new();
            while sessions.len() < RECORD_SESSIONS
                && let Some(slot) = slots.next()
            {
                let records = stores.with_store(shard, |store| store.records_of(slot));
                sessions.extend(records.into_iter().filter(is_session));
            }
            (!sessions.is_empty()).then(|| content::of_states(shard, &sessions))
        })
    })
}
