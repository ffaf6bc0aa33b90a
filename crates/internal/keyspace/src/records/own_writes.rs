//! Lets a script or a transaction read the records that it has created or edited on another node.
//!
//! A write does not wait for a slow owner (rule C1), and that owner may serve the next read. The
//! batch would then miss a field that it has written, or leave a provisional expiry on its key.
//! Edits to a snapshot are not tracked here; they never change a provisional expiry.

use parking_lot::{MappedMutexGuard, MutexGuard};
use protocol::{Ack, Commit, CommitOutcome, Lifecycle};

use crate::Keyspace;
use crate::error::Result;
use crate::host::Host;
use crate::host::sessions::{KeyHash, RecordId};
use crate::layout::record::Record;
use crate::scope::provisional::OwnWrites;

impl<H: Host> Keyspace<H> {
    pub(crate) fn note_write(&self, database: u8, id: RecordId, outcome: &CommitOutcome) {
        if let Some(mut writes) = self.own_writes()
            && let CommitOutcome::Done(receipt) = outcome
        {
            writes.insert(id, (database, receipt.version.clone()));
        }
    }

    pub(crate) fn forget_write(&self, id: RecordId) {
        if let Some(mut writes) = self.own_writes() {
            writes.remove(&id);
        }
    }

    /// True if `found` comes from a slow owner that lacks a write of the batch to this key.
    // Rule silent-holder-loses-lease (Q3).
    pub(crate) async fn lacks_own_write(
        &self,
        database: u8,
        hash: &KeyHash,
        found: &[Record],
    ) -> Result<bool> {
        let mut missing = Vec::new();
        if let Some(writes) = self.own_writes() {
            for (&id, (written_in, version)) in writes.range(hash.record_ids()) {
                let is_found =
                    found.iter().any(|it| it.id == id && it.data.version.covers_all(version));
                if *written_in == database && !is_found {
                    missing.push((id, version.clone()));
                }
            }
        }
        for (id, version) in missing {
            // Unlike a fetch, a commit names a version. So its outcome shows whether the write is
            // only late, or is gone: ended with its record, or lost with its node.
            let probe = Commit {
                key: id,
                lifecycle: Lifecycle::Keep,
                context: version.clone(),
                edits: Vec::new(),
                level: Ack::All,
            };
            let outcome = Box::pin(self.commit_with_retry(probe)).await;
            self.attempt_of(&outcome)?;
            if matches!(outcome, CommitOutcome::Done(held) if held.version.covers_all(&version)) {
                return Ok(true);
            }
            self.forget_write(id);
        }
        Ok(false)
    }

    /// `None` outside of a script or a transaction.
    fn own_writes(&self) -> Option<MappedMutexGuard<'_, OwnWrites>> {
        Some(MutexGuard::map(self.provisional()?, |batch| &mut batch.own_writes))
    }
}
