//! Single calls to the host: reading its own copies, fetching and creating records, and what the
//! outcome of a commit means for a command.

use std::ops::RangeInclusive;
use std::time::Duration;

use protocol::{
    Ack, CommitOutcome, CopyUse, KeyRange, OpenOutcome, OwnCopies, RangePage, ReasonToAsk,
    StateRef, is_past_provisional_expiry,
};
use session::{Edit, Incarnation, RECORD_LIFE_MS_MAX, Time, UserName, VersionVector};
use tokio::time::Instant;

use crate::Keyspace;
use crate::count;
use crate::error::{KeyspaceError, Result};
use crate::host::outcomes::{Attempt, Creation, adds, refusal};
use crate::host::sessions::{DELETED, KeyHash, RecordData, RecordId, record_ids_of_slot};
use crate::host::{Host, NewSession};
use crate::layout::record::{self, IntentKind, Record};
use crate::types::Key;

/// The records that a read has found. `may_lack` is true if a process outside of the cluster may
/// hold more.
pub(crate) struct FoundRecords {
    pub(crate) records: Vec<Record>,
    pub(crate) may_lack: bool,
    /// The [intents](crate::records::intents) beside the records.
    pub(crate) intents: Vec<(IntentKind, Incarnation)>,
    /// When this node has read its own records, or has asked others for them.
    pub(crate) asked: Time,
}

/// This node's copies of the records of one key or one slot.
pub(crate) struct LocalRecords<'a> {
    copies: OwnCopies<'a>,
    ids: RangeInclusive<RecordId>,
    /// `None` for a whole slot.
    user: Option<&'a UserName>,
}

impl LocalRecords<'_> {
    /// In the order of their ids. A slot may also have sessions that are no records.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (RecordId, &RecordData)> {
        let sessions = self.copies.store().sessions_in(self.ids.clone());
        sessions.filter(|(_, it)| self.user.is_none() || it.header.user.as_ref() == self.user)
    }

    /// The [intents](crate::records::intents) beside the records.
    pub(crate) fn intents(&self) -> impl Iterator<Item = (IntentKind, Incarnation)> {
        let sessions = self.copies.store().sessions_in(self.ids.clone());
        sessions.filter_map(|(_, data)| record::intent(data))
    }

    pub(crate) fn get(&self, id: RecordId) -> Option<&RecordData> {
        self.copies.store().session(id)
    }

    /// True if a process outside of the cluster may hold further records.
    pub(crate) fn may_lack(&self) -> bool {
        self.copies.may_lack()
    }

    /// True if the predecessor of a record was deleted. Such a record does not count, and the sweep
    /// ends it.
    pub(crate) fn continues_deleted(&self, data: &RecordData) -> bool {
        let Some(predecessor) = record::predecessor(data) else { return false };
        let state = self.copies.store().get(predecessor);
        matches!(state, Some(StateRef::Ended(end)) if end.reason == DELETED)
    }

    pub(crate) fn is_first_owner(&self) -> bool {
        self.copies.is_first_owner()
    }

    pub(crate) fn is_clock_right(&self) -> bool {
        self.copies.is_clock_right()
    }
}

impl<H: Host> Keyspace<H> {
    /// Calls `read` under the lock of a shard, for a command that answers from what it reads at
    /// `now`. `None` if this node must ask others, or if `read` has no answer.
    pub(crate) fn read_current_key<R>(
        &self,
        hash: &KeyHash,
        now: Time,
        read: impl FnOnce(&LocalRecords<'_>) -> Option<R>,
    ) -> Option<R> {
        // The stopped clock of a script would hide a pause of the node.
        let now = if self.scope.now.is_some() { self.host().cluster_time() } else { now };
        self.read_local_key(hash, CopyUse::Answer, now, read)
    }

    /// Like [`read_current_key`](Self::read_current_key), where old copies do no harm.
    pub(crate) fn peek_key<R>(
        &self,
        hash: &KeyHash,
        read: impl FnOnce(&LocalRecords<'_>) -> Option<R>,
    ) -> Option<R> {
        self.read_local_key(hash, CopyUse::Hint, self.now(), read)
    }

    /// The same for the shard of one record. `None` unless this node has its slot.
    pub(crate) fn peek_shard<R>(
        &self,
        id: RecordId,
        read: impl FnOnce(OwnCopies<'_>) -> R,
    ) -> Option<R> {
        self.host().read_own_copies(id, CopyUse::Hint, self.now(), read).ok()
    }

    fn read_local_key<R>(
        &self,
        hash: &KeyHash,
        copy_use: CopyUse,
        now: Time,
        read: impl FnOnce(&LocalRecords<'_>) -> Option<R>,
    ) -> Option<R> {
        // A node that has just become an owner may still lack the edits of its snapshot.
        if self.snapshot(hash).is_some() {
            return None;
        }
        let ids = hash.record_ids();
        let first = *ids.start();
        let read = |copies: OwnCopies<'_>| read(&LocalRecords { copies, ids, user: Some(&hash.0) });
        self.host().read_own_copies(first, copy_use, now, read).ok()?
    }

    /// Calls `read` under the lock of a shard. `None` if this node must ask others for the slot.
    pub(crate) fn read_local_slot<R>(
        &self,
        slot: u16,
        copy_use: CopyUse,
        read: impl FnOnce(&LocalRecords<'_>) -> R,
    ) -> Option<R> {
        let ids = record_ids_of_slot(slot);
        let first = *ids.start();
        let read = |copies: OwnCopies<'_>| read(&LocalRecords { copies, ids, user: None });
        self.host().read_own_copies(first, copy_use, self.host().cluster_time(), read).ok()
    }

    /// Fails while this node has withdrawn. That may last for hours, so no command waits for it to
    /// end.
    // Rule serve-with-quorum (G14).
    pub(crate) fn refuse_if_withdrawn(&self, id: RecordId) -> Result<()> {
        let host = self.host();
        let doubt = host.read_own_copies(id, CopyUse::Answer, host.cluster_time(), |_| ());
        if doubt == Err(ReasonToAsk::Withdrawn) { Err(KeyspaceError::NotReady) } else { Ok(()) }
    }

    /// The records of a database with these ids, from the nodes that may have some.
    // Rule range-reads (N5).
    pub(crate) async fn fetch_once(
        &self,
        database: u8,
        ids: RangeInclusive<RecordId>,
    ) -> Result<FoundRecords> {
        let (first, last) = ids.into_inner();
        let mut range = KeyRange { first, last, namespace: record::namespace(database) };
        let asked = self.now();
        let mut found =
            FoundRecords { records: Vec::new(), may_lack: false, intents: Vec::new(), asked };
        loop {
            let page = self.host().read_range(&range).await?;
            let RangePage { mut sessions, unconfirmed, next, may_lack } = page;
            for id in unconfirmed {
                match self.host().read_session(id).await {
                    // Only one owner has sent this record, and its copy may lack the real expiry.
                    // Leave it out, so that no write ends it. Rule confirm-provisional (Q7).
                    OpenOutcome::Session { session, .. }
                        if is_past_provisional_expiry(&session, asked) => {}
                    OpenOutcome::Session { session, .. } => sessions.push((id, *session)),
                    OpenOutcome::Ended(_) | OpenOutcome::NotFound => {}
                    OpenOutcome::Unavailable(_) => return Err(KeyspaceError::NotReady),
                }
            }
            found.intents.extend(sessions.iter().filter_map(|(_, it)| record::intent(it)));
            found.records.extend(sessions.into_iter().filter_map(|(id, it)| Record::new(id, it)));
            found.may_lack |= may_lack;
            let Some(next) = next else { return Ok(found) };
            range.first = next;
        }
    }

    /// One attempt to store a new record. `timeout` limits the search for an owner.
    pub(crate) async fn commit_creation(
        &self,
        key: Key<'_>,
        id: RecordId,
        edits: &[Edit],
        timeout: Duration,
    ) -> Result<Creation> {
        let hash = KeyHash::of(key);
        // Rule sole-session (D14).
        let skips_backups = self.scope.may_proceed
            && !self.inner.settings.ack_required
            && self.peek_key(&hash, |local| Some(local.is_first_owner())) != Some(true);
        let level = if skips_backups { Ack::Local } else { Ack::All };
        let session =
            NewSession { key: id, user: hash.0, life_ms: RECORD_LIFE_MS_MAX, edits, level };
        let outcome = Box::pin(self.host().create_session(session, timeout)).await;
        self.outdate_snapshot(id, adds(edits));
        self.note_write(key.database, id, &outcome);
        if outcome == CommitOutcome::TooManySessions {
            return Ok(Creation::AlreadyExists);
        }
        if outcome == CommitOutcome::Unknown && adds(edits) {
            return Err(KeyspaceError::Uncertain);
        }
        self.attempt_of(&outcome)?;
        if let CommitOutcome::Done(receipt) = outcome {
            return Ok(Creation::Done(id, receipt.version));
        }
        // Another command has seen and ended the record already.
        Ok(Creation::Done(id, VersionVector::new()))
    }

    /// What the outcome of a commit means for a command.
    pub(crate) fn attempt_of(&self, outcome: &CommitOutcome) -> Result<Attempt> {
        match outcome {
            CommitOutcome::Done(receipt) => {
                if !receipt.report.is_reached() {
                    count(&self.inner.writes_missing_an_owner);
                }
                Ok(Attempt::Written)
            }
            CommitOutcome::Gone => Ok(Attempt::Conflict),
            CommitOutcome::Full => {
                *self.inner.last_full.lock() = Some(Instant::now());
                Err(KeyspaceError::Full)
            }
            CommitOutcome::Refused(error) => Err(refusal(error)),
            CommitOutcome::Unavailable(_)
            | CommitOutcome::Unknown
            | CommitOutcome::TooManySessions
            | CommitOutcome::Sessions(_)
            | CommitOutcome::Count(_) => Err(KeyspaceError::Unavailable),
        }
    }
}
