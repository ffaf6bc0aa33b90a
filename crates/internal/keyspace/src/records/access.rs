//! Maps keys onto the users and sessions that a [`Host`] replicates. The other modules speak of keys
//! and records.
//!
//! | here | in the host |
//! |---|---|
//! | a key | a user, whose name is the [`KeyHash`] |
//! | a record of the key | a session of that user |
//! | [`RecordId`], [`RecordData`] | the key and the content of that session |
//! | `SET NX` has lost | the session was to be the only one of its user, who has too many |
//! | [`DELETED`], [`RENAMED`], [`DISCARDED`], [`EXPIRED`] | the reasons for which a session ends |
//!
//! The sessions of a user share a slot and have random ids. So one owner has all records of a key,
//! and a deleted name can be used again at once.

use std::ops::RangeInclusive;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::{
    Ack, ClockState, Commit, CommitOutcome, KeyRange, Lifecycle, Node, OpenOutcome, RangePage,
    StateRef, is_past_provisional_expiry,
};
use session::{
    Edit, EditError, EndReason, RECORD_LIFE_MS_MAX, RECORD_USER_PREFIX, Session, SessionId,
    SessionKey, Slot, Time, UserName, VersionVector,
};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use crate::layout::record::{self, Record};
use crate::records::reading::FoundRecords;
use crate::records::writing::{Attempt, Creation, adds};
use crate::{Host, Key, Keyspace, KeyspaceError, NewSession, Result, count};

/// Tells a record from all others, also from a later one under the same name.
pub type RecordId = SessionKey;

/// The content of a record, with its version.
pub(crate) type RecordData = Session;

/// A client has deleted the key. Records that continue this record no longer count either.
pub(crate) const DELETED: EndReason = EndReason::Logout;
/// The value has moved to another name. Only one of two such ends succeeds.
pub(crate) const RENAMED: EndReason = EndReason::Rotated;
/// The record is no longer needed, though its key may live on.
pub(crate) const DISCARDED: EndReason = EndReason::Forced;
/// The record has expired, or is empty.
pub(crate) const EXPIRED: EndReason = EndReason::Expired;

const USER_PREFIX: &[u8] = RECORD_USER_PREFIX.as_bytes();

/// Bytes of the hash in a user. Its 23 characters need no allocation.
const USER_HASH_BYTES: usize = 15;

/// The hash of a database and a name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyHash(pub(crate) UserName);

impl KeyHash {
    pub(crate) fn of(key: Key<'_>) -> Self {
        let hash = Sha256::new().chain_update([key.database]).chain_update(key.name).finalize();
        let mut user = [0; USER_PREFIX.len() + USER_HASH_BYTES / 3 * 4];
        let (prefix, text) = user.split_at_mut(USER_PREFIX.len());
        prefix.copy_from_slice(USER_PREFIX);
        URL_SAFE_NO_PAD.encode_slice(&hash[..USER_HASH_BYTES], text).expect("the text fits");
        Self(UserName::new(str::from_utf8(&user).expect("it is ASCII")).expect("it is short"))
    }

    pub(crate) fn as_str(&self) -> &str {
        self.0.as_str()
    }

    pub(crate) fn slot(&self) -> Slot {
        self.0.key().slot()
    }

    /// The ids that the records of the key can have. Other keys may share them.
    pub(crate) fn record_ids(&self) -> RangeInclusive<RecordId> {
        self.0.key().prefix_range()
    }

    pub(crate) fn random_record_id(&self) -> RecordId {
        let mut random = [0; _];
        getrandom::fill(&mut random).expect("the system provides random bytes");
        SessionId::from_random(random).with_prefix(self.0.key().prefix()).key()
    }

    /// The commit that ends all records of the key which were created up to this time.
    pub(crate) fn ending_all(&self, created_until: Time) -> Commit {
        Commit {
            key: self.0.key(),
            lifecycle: Lifecycle::EndAll(created_until),
            context: VersionVector::new(),
            edits: Vec::new(),
            level: Ack::All,
        }
    }
}

/// This node's copies of the records of one key or one slot.
pub(crate) struct LocalRecords<'a, H> {
    host: &'a H,
    node: &'a Node,
    ids: RangeInclusive<RecordId>,
    /// `None` for a whole slot.
    user: Option<&'a UserName>,
}

impl<H: Host> LocalRecords<'_, H> {
    /// In the order of their ids. A slot may also have sessions that are no records.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (RecordId, &RecordData)> {
        let sessions = self.node.store().sessions_in(self.ids.clone());
        sessions.filter(|(_, it)| self.user.is_none() || it.header.user.as_ref() == self.user)
    }

    pub(crate) fn get(&self, id: RecordId) -> Option<&RecordData> {
        self.node.store().session(id)
    }

    /// False if this node may have missed writes at this cluster time.
    // Rule catch-up-after-pause (N7).
    pub(crate) fn are_current(&self, now: Time) -> bool {
        !self.node.may_have_missed_writes(self.node.clock().from_cluster(now))
    }

    /// True if a process outside of the cluster may hold further records.
    pub(crate) fn may_lack(&self) -> bool {
        self.node.expects_sessions(*self.ids.start(), self.host.local_time())
    }

    /// True if other owners may have records from a time in which this node heard from no peer,
    /// and a command of this age should ask for them. A minority may miss records at any time.
    pub(crate) fn may_have_missed(&self, age: Duration) -> bool {
        let now = self.host.local_time();
        let began = now.minus(age.as_millis() as u64);
        self.node.is_minority() || self.node.may_have_missed_sessions(*self.ids.start(), began, now)
    }

    /// True if a record continues a key that was deleted. It does not count, and the sweep ends it.
    pub(crate) fn continues_deleted(&self, data: &RecordData) -> bool {
        let Some(predecessor) = record::predecessor(data) else { return false };
        let state = self.node.store().get(predecessor);
        matches!(state, Some(StateRef::Ended(end)) if end.reason == DELETED)
    }

    pub(crate) fn is_first_owner(&self) -> bool {
        self.node.owners(*self.ids.start()).first() == Some(&self.node.incarnation())
    }

    pub(crate) fn is_clock_right(&self) -> bool {
        self.node.clock() == ClockState::Right
    }
}

impl<H: Host> Keyspace<H> {
    /// Calls `read` under the lock of a shard. `None` if this node may not serve the key alone, or
    /// if `read` has no answer.
    pub(crate) fn read_local_key<R>(
        &self,
        hash: &KeyHash,
        read: impl FnOnce(&LocalRecords<'_, H>) -> Option<R>,
    ) -> Option<R> {
        // A node that has just become an owner may still lack the edits of its snapshot.
        if self.snapshot(hash).is_some() {
            return None;
        }
        let host = self.host();
        let ids = hash.record_ids();
        let user = Some(&hash.0);
        host.read_own_copies(*ids.start(), |node| read(&LocalRecords { host, node, ids, user }))?
    }

    /// The same for the answer to a command that reads at `now`. Also `None` if the own copies may be
    /// old.
    pub(crate) fn read_current_key<R>(
        &self,
        hash: &KeyHash,
        now: Time,
        read: impl FnOnce(&LocalRecords<'_, H>) -> Option<R>,
    ) -> Option<R> {
        // The clock of a script stands still, also during a pause.
        let now = if self.scope.now.is_some() { self.host().cluster_time() } else { now };
        self.read_local_key(hash, |local| if local.are_current(now) { read(local) } else { None })
    }

    /// Calls `read` under the lock of a shard. `None` if this node may not serve the slot alone.
    pub(crate) fn read_local_slot<R>(
        &self,
        slot: u16,
        read: impl FnOnce(&LocalRecords<'_, H>) -> R,
    ) -> Option<R> {
        let host = self.host();
        let ids = record_ids_of_slot(slot);
        let user = None;
        host.read_own_copies(*ids.start(), |node| read(&LocalRecords { host, node, ids, user }))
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
        let mut found = FoundRecords { records: Vec::new(), may_lack: false, asked };
        loop {
            let page = self.host().read_range(&range).await?;
            let RangePage { mut sessions, unconfirmed, next, may_lack } = page;
            for id in unconfirmed {
                match self.host().read_session(id).await {
                    // One owner has sent it, so no write may end it. Rule confirm-provisional (Q7).
                    OpenOutcome::Session { session, .. }
                        if is_past_provisional_expiry(&session, asked) => {}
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
        let hash = KeyHash::of(key);
        // Rule sole-session (D14).
        let skips_backups = self.scope.skips_backups
            && !self.inner.settings.ack_required
            && self.read_local_key(&hash, |local| Some(local.is_first_owner())) != Some(true);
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

pub(crate) const fn record_ids_of_slot(slot: u16) -> RangeInclusive<RecordId> {
    const SLOT_BITS: u32 = Slot::COUNT.ilog2();
    let first = (slot as u128) << (u128::BITS - SLOT_BITS);
    let last = first | u128::MAX >> SLOT_BITS;
    SessionKey(first.to_be_bytes())..=SessionKey(last.to_be_bytes())
}

pub(crate) fn refusal(error: &EditError) -> KeyspaceError {
    match error {
        EditError::TooLarge { bytes, max } => KeyspaceError::TooLarge(format!(
            "the value is too large for a session: the key would take {bytes} bytes, and the limit is {max}"
        )),
        EditError::TooManyAttributes { max } => KeyspaceError::TooLarge(format!(
            "the hash has too many fields for a session: the limit is about {max}"
        )),
        EditError::Overflow(_) => KeyspaceError::Overflow,
        EditError::Kind { .. } | EditError::Changed(_) => KeyspaceError::WrongType,
    }
}
