//! Single calls to the host: reading its own copies, fetching and creating records, and what the
//! outcome of a commit means for a command.

use std::ops::RangeInclusive;
use std::time::Duration;

use protocol::{
    CommitOutcome, CopyUse, KeyRange, OpenOutcome, OwnCopies, RangePage, ReasonToAsk, StateRef,
};
use session::{Edit, RECORD_LIFE_MS_MAX, Time, UserName, VersionVector};
use tokio::time::Instant;

use crate::Keyspace;
use crate::count;
use crate::error::{KeyspaceError, Result};
use crate::host::outcomes::{Attempt, Creation, adds, refusal};
use crate::host::sessions::{DELETED, KeyHash, RecordData, RecordId, record_ids_of_slot};
use crate::host::{Host, NewSession};
use crate::layout::record::{self, FoundRecords, Record};
use crate::types::Key;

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
        // An owner forwards its writes while its clock is wrong, or until it has caught up.
        if self.forwarded(hash).is_some() {
            return None;
        }
        let ids = hash.record_ids();
        let first = *ids.start();
        let read = |copies: OwnCopies<'_>| read(&LocalRecords { copies, ids, user: Some(&hash.0) });
        self.host().read_own_copies(first, CopyUse::Answer, now, read).ok()?
    }

    /// Calls `read` for the shard of one record, where old copies do no harm. `None` unless this node has its slot.
    pub(crate) fn peek_shard<R>(
        &self,
        id: RecordId,
        read: impl FnOnce(OwnCopies<'_>) -> R,
    ) -> Option<R> {
        self.host().read_own_copies(id, CopyUse::Hint, self.now(), read).ok()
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
            FoundRecords { records: Vec::new(), may_lack: false, is_fetched: true, asked };
        loop {
            let page = self.host().read_range(&range).await?;
            let RangePage { mut sessions, unconfirmed, next, may_lack } = page;
            for id in unconfirmed {
                match self.host().read_session(id).await {
                    OpenOutcome::Session { session, .. } => sessions.push((id, *session)),
                    OpenOutcome::Ended(_) | OpenOutcome::NotFound => {}
                    OpenOutcome::Unavailable(_) => return Err(KeyspaceError::NotReady),
                }
            }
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
        let user = KeyHash::of(key).0;
        let session = NewSession { key: id, user, life_ms: RECORD_LIFE_MS_MAX, edits };
        let outcome = Box::pin(self.host().create_session(session, timeout)).await;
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
