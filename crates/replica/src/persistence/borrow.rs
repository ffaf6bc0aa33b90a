//! Copies the logs that a restore needs from the free folders on the volume, because their nodes may
//! not start again. It locks none of these folders, and changes none of their logs.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::time::SystemTime;

use protocol::persistence::{FoundLog, LogRecord, LogSummary, OwnLog};
use protocol::{Digest, MemoryUse, Options};
use session::{Time, TokenKeys};

use super::content::Content;
use super::file::{Reader, Unreadable};
use super::folder::Folder;
use super::set_aside::write_sessions;
use super::{Loading, all_slots};

/// Borrows logs before the process starts, one at a time, so that it never has two in memory.
pub(super) struct Borrower<'a> {
    stores: &'a Loading,
    keys: &'a TokenKeys,
    options: &'a Options,
    /// For each slot, the digest of the first copy that is not empty. An equal copy is left out.
    digests: Vec<Option<Digest>>,
    /// The memory that the node's own log took.
    own_bytes: usize,
}

impl<'a> Borrower<'a> {
    /// `stores` still have the sessions of the node's own log.
    pub(super) fn new(stores: &'a Loading, keys: &'a TokenKeys, options: &'a Options) -> Self {
        let digest = |slot| {
            stores.with_slot(slot, |store| (store.count(slot) > 0).then(|| store.digest(slot)))
        };
        let digests = all_slots().map(digest).collect();
        Self { stores, keys, options, digests, own_bytes: stores.bytes() }
    }

    /// True if `own` and the stores have changed. A node that has kept its sessions needs no log for
    /// them, and has no memory for another. A node with a fixed name borrows nothing: the lender could
    /// later start without it, and miss its logouts.
    // Rule free-logs-are-borrowed (J12).
    pub(super) fn borrow_free_logs(mut self, own: &mut OwnLog, folder: &Folder) -> bool {
        own.note_memory(self.memory_at_stop(own, folder));
        if self.stores.sessions() > 0 || !folder.is_latest_free {
            return false;
        }
        let mut has_borrowed = false;
        let mut tried = BTreeSet::from([self.options.name.clone()]);
        // Each log may name further nodes.
        while let Some(name) = own.needed_logs().difference(&tried).next().cloned() {
            tried.insert(name.clone());
            let Some(free) = folder.neighbour(&name.0).filter(Folder::free_if_abandoned) else {
                continue;
            };
            let path = free.log_path();
            match self.copy(&free, own, folder) {
                Ok(Some(found)) => {
                    tracing::info!("read {path:?} too, because no node uses that folder");
                    own.borrow_log(found, &name, self.stores.now);
                    has_borrowed = true;
                }
                Ok(None) => {}
                // Its node may have started, and replaced the file.
                Err(_) if !free.is_free() => {}
                Err(why) => tracing::warn!("a restore may need {path:?}, which {why}"),
            }
        }
        has_borrowed
    }

    /// Copies the ends and the sessions. `None` if the log is too old, or its node has started.
    fn copy(
        &mut self,
        free: &Folder,
        own: &OwnLog,
        folder: &Folder,
    ) -> Result<Option<FoundLog>, Unreadable> {
        let before = version_of(free)?;
        let (summary, served, stores) = self.load(File::open(free.log_path())?)?;
        let mut found = FoundLog { summary, served, sessions: 0 };
        // If both hold, all writers of the log have ended, and it was read to its end.
        let is_final = free.is_free() && version_of(free)? == before;
        let Some(view) = &found.summary.history.view else { return Ok(None) };
        if !is_final || !own.may_borrow(&found, self.stores.now) {
            return Ok(None);
        }

        let mut digests = self.digests.clone();
        discard_known_slots(&stores, &mut digests);
        found.sessions = stores.sessions() as u64;
        if found.sessions > 0 && !own.has_stop(view.writer) {
            write_sessions(view.writer, folder, self.keys, &stores)?;
        }
        stores.discard_sessions();
        for id in found.summary.set_aside().filter(|id| !own.has_stop(*id)) {
            let (_, _, set_aside) = self.load(free.open_set_aside(id)?)?;
            write_sessions(id, folder, self.keys, &set_aside)?;
        }

        self.copy_ends(&stores);
        self.digests = digests;
        Ok(Some(found))
    }

    fn load(&self, file: File) -> Result<(LogSummary, Time, Loading), Unreadable> {
        let now = self.stores.now;
        let content = Content::read(&mut Reader::open(file, self.keys)?, self.options, now)?;
        Ok((content.summary, content.served, Loading { shards: content.shards.into(), now }))
    }

    /// `from` has only ends.
    fn copy_ends(&self, from: &Loading) {
        for slot in all_slots() {
            for record in from.with_slot(slot, |store| store.records_of(slot)) {
                if let LogRecord::Stored(end) = record {
                    self.stores.with_slot(slot, |store| store.apply(end, self.stores.now));
                }
            }
        }
    }

    /// An earlier process may have set the sessions aside, and ended during its wait for room.
    fn memory_at_stop(&self, own: &OwnLog, folder: &Folder) -> MemoryUse {
        let mut bytes = self.own_bytes;
        // The restore reports a file that cannot be read.
        if let Some(id) = own.stop_beside_borrowed()
            && let Ok(file) = folder.open_set_aside(id)
            && let Ok((_, _, set_aside)) = self.load(file)
        {
            bytes = bytes.max(set_aside.bytes());
        }
        let bytes_max = self.options.bytes_max.saturating_mul(self.options.shards.into());
        MemoryUse { bytes: bytes as u64, bytes_max: bytes_max as u64 }
    }
}

/// Discards the sessions of each slot that has the digest in `known`, and adds the digests of the
/// slots that have none there.
fn discard_known_slots(stores: &Loading, known: &mut [Option<Digest>]) {
    for (slot, known) in all_slots().zip(known) {
        stores.with_slot(slot, |store| {
            if *known == Some(store.digest(slot)) {
                store.discard_sessions(slot, stores.now);
            } else if known.is_none() && store.count(slot) > 0 {
                *known = Some(store.digest(slot));
            }
        });
    }
}

/// Changes with each write to the log.
fn version_of(folder: &Folder) -> std::io::Result<(u64, SystemTime)> {
    let metadata = fs::metadata(folder.log_path())?;
    Ok((metadata.len(), metadata.modified()?))
}
