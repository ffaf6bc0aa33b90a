//! Creating, editing and ending records. Each write waits for all owners.

use std::time::Duration;

use futures_util::FutureExt as _;
use protocol::limits::EDITS_MAX;
use protocol::{Ack, Commit, CommitOutcome, Lifecycle};
use session::reserved::SOLE;
use session::{AttributeName, Edit, EndReason, SKEW_MS_MAX, Time, VersionVector};
use tokio::time::Instant;

use crate::Keyspace;
use crate::count;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::{Attempt, Creation, adds};
use crate::host::sessions::{DISCARDED, EXPIRED, KeyHash, RENAMED, RecordId};
use crate::layout::record::{LEASE_PREFIX, NEVER, Record, Role, UNLESS_INTENT};
use crate::limits::{
    COMMIT_TIMEOUT, DATABASES, EDIT_BYTES_MAX, FIRST_ATTEMPT, LOOKUP_RETRY_INTERVAL,
    MARKER_SPREADS_MS, NAME_BYTES_MAX,
};
use crate::meaning::entry::Entry;
use crate::records::reading::Needs;
use crate::types::{Key, Kind};

/// A record that is about to begin.
pub(crate) struct NewRecord<'a> {
    pub(crate) key: Key<'a>,
    pub(crate) role: Role,
    pub(crate) expiry: Time,
    pub(crate) content: Vec<Edit>,
}

impl NewRecord<'_> {
    fn random_id(&self) -> RecordId {
        KeyHash::of(self.key).random_record_id()
    }
}

impl<H: Host> Keyspace<H> {
    /// The state of a key for a write that creates it if necessary. If the key exists outside of
    /// this cluster, the records merge later.
    pub(crate) async fn entry_to_write(&self, key: Key<'_>) -> Result<Entry> {
        let entry = self.look_up(key, Needs::AnyRecord).await?.entry;
        self.prepare_write(key, entry).await
    }

    /// What [`entry_to_write`](Self::entry_to_write) does after its read.
    pub(crate) async fn prepare_write(&self, key: Key<'_>, entry: Entry) -> Result<Entry> {
        if entry.is_write_blocked {
            count(&self.inner.writes_dropped_as_final);
            if let Some(listener) = self.inner.on_dropped_write.get() {
                listener(key.name);
            }
            // Under a turn, the round trip would hold up all commands that wait for the key.
            if self.is_single_without_turn() {
                Box::pin(self.confirm_markers(&entry)).await;
            }
        }
        self.purge(key, entry).await
    }

    /// Waits until all owners have the recent deletion markers of a key. Otherwise an owner could
    /// still serve the old value after the reply to a dropped write.
    async fn confirm_markers(&self, entry: &Entry) {
        for marker in &entry.markers {
            if entry.now.since(marker.created()) < MARKER_SPREADS_MS {
                let same_expiry = Vec::from_iter(marker.write_expiry(marker.expiry(), entry.now));
                // The write is dropped in any case, so its client has nothing to repeat.
                let _ = self.commit_edits(editing(marker, same_expiry)).await;
            }
        }
    }

    /// Ends the dead records of an entry, and announces its expiry.
    pub(crate) async fn purge(&self, key: Key<'_>, mut entry: Entry) -> Result<Entry> {
        self.end_all(&std::mem::take(&mut entry.dead), EXPIRED).await?;
        if std::mem::take(&mut entry.has_expired) {
            if key.database == DATABASES && key.name.starts_with(LEASE_PREFIX.as_bytes()) {
                tracing::debug!("ended a lease that has expired");
            }
            count(&self.inner.expired);
            self.announce("expired", key);
        }
        Ok(entry)
    }

    /// Creates a record. It tries again after an unconfirmed attempt, which may leave two records.
    /// Content with an addition gets only one attempt, because it would count twice.
    pub(crate) async fn create(&self, new: NewRecord<'_>) -> Result<()> {
        if adds(&new.content) {
            return self.create_within(&new, COMMIT_TIMEOUT).await.map(drop);
        }
        match self.create_within(&new, FIRST_ATTEMPT).await {
            Err(KeyspaceError::Unavailable) => self.create_within(&new, COMMIT_TIMEOUT).await,
            created => created,
        }?;
        Ok(())
    }

    /// Creates a record unless the name has one.
    // Rule sole-session (D14).
    pub(crate) async fn create_sole(
        &self,
        mut new: NewRecord<'_>,
        entry: &Entry,
    ) -> Result<Creation> {
        self.end_all(&entry.empty, EXPIRED).await?;
        new.content.insert(0, sole_mark());
        let first = new.random_id();
        let created = self.create_as(first, &new, FIRST_ATTEMPT).await;
        if created != Err(KeyspaceError::Unavailable) {
            return created;
        }
        // The creation may have been forwarded to an owner that has crashed. No intent may stop the
        // search for its record.
        new.content.retain(|edit| *edit != UNLESS_INTENT);
        let created = Box::pin(self.create_sole_again(&new, first)).await;
        if new.key.database == DATABASES
            && !matches!(created, Ok(Creation::Done(id, _)) if id == first)
        {
            // An owner that was only slow may yet create the first lease, which nobody would end.
            let keys = self.plain();
            tokio::spawn(async move {
                tokio::time::sleep(FIRST_ATTEMPT).await;
                keys.start_ending_id(first, VersionVector::new());
            });
        }
        created
    }

    /// The second attempt of [`create_sole`](Self::create_sole). An owner also refuses it if the
    /// first attempt has taken effect, so it then looks for the record `first`.
    async fn create_sole_again(&self, new: &NewRecord<'_>, first: RecordId) -> Result<Creation> {
        let until = Instant::now() + COMMIT_TIMEOUT;
        while Instant::now() < until {
            let creation = self.create_within(new, COMMIT_TIMEOUT).await?;
            if creation != Creation::AlreadyExists {
                return Ok(creation);
            }
            let entry = self.entry_to_write(new.key).await?;
            if entry.exists() {
                let own = entry.live.iter().find(|record| record.id == first);
                let Some(own) = own else { return Ok(Creation::AlreadyExists) };
                if !self.scope.may_proceed || self.inner.settings.ack_required {
                    self.confirm_sole(new.key, own).await?;
                }
                return Ok(Creation::Done(first, own.data.version.clone()));
            }
            // A record is in the way, but this node cannot see it: the crashed owner may have sent
            // it to only some owners. They compare their copies once they suspect that owner.
            tokio::time::sleep(LOOKUP_RETRY_INTERVAL).await;
        }
        Err(KeyspaceError::Unavailable)
    }

    /// Brings `own` to all owners, because its creation may have reached only some. Fails if an
    /// owner that lacked `own` has let a rival win. Both records then stay: each may have additions.
    // Rules sole-session (D14), required-acks (C2).
    async fn confirm_sole(&self, key: Key<'_>, own: &Record) -> Result<()> {
        self.commit_edits(editing(own, vec![sole_mark()])).await?;
        for rival in self.entry_to_write(key).await?.live {
            if rival.id != own.id && rival.data.attributes.register(SOLE).is_some() {
                return Err(KeyspaceError::Unavailable);
            }
        }
        Ok(())
    }

    /// One attempt to create a record. `timeout` limits the search for an owner.
    pub(crate) async fn create_within(
        &self,
        new: &NewRecord<'_>,
        timeout: Duration,
    ) -> Result<Creation> {
        self.create_as(new.random_id(), new, timeout).await
    }

    /// Like [`create_within`](Self::create_within), with a given id for the record.
    async fn create_as(
        &self,
        id: RecordId,
        new: &NewRecord<'_>,
        timeout: Duration,
    ) -> Result<Creation> {
        if new.key.name.len() > NAME_BYTES_MAX {
            return Err(KeyspaceError::TooLarge(format!("a name may have {NAME_BYTES_MAX} bytes")));
        }
        let mut edits = new.key.first_edits(new.role, new.expiry);
        edits.extend_from_slice(&new.content);
        self.mark_provisional(new.key, &mut edits);
        check_size(&edits)?;
        self.commit_creation(new.key, id, &edits, timeout).await
    }

    /// Edits a record. Unless they include an addition, the edits may be applied twice.
    pub(crate) async fn edit(&self, record: &Record, mut edits: Vec<Edit>) -> Result<Attempt> {
        if self.scope.provisional.is_some()
            && let Some(key) = Key::of(&record.data)
        {
            self.mark_provisional(key, &mut edits);
        }
        check_size(&edits)?;
        if let Some(snapshot) = &record.snapshot {
            return Box::pin(self.edit_snapshot(snapshot, record, edits)).await;
        }
        if self.may_defer(record, &edits) && self.executes(record) {
            return Box::pin(self.defer(record, editing(record, edits))).await;
        }
        self.commit_to(record, editing(record, edits)).await
    }

    /// Starts a commit, and leaves the wait for the other owners to the reply. It makes only one
    /// attempt, because a second one could overtake the next command.
    async fn defer(&self, record: &Record, commit: Commit) -> Result<Attempt> {
        let keys = self.plain();
        let mut edit = async move { keys.commit_once(commit).await }.boxed();
        if let Some(attempt) = (&mut edit).now_or_never() {
            return attempt;
        }
        match &self.scope.command {
            Some(command) if self.executes(record) => command.deferred().push(edit.shared()),
            Some(_) | None => return edit.await,
        }
        Ok(Attempt::Written)
    }

    /// Like [`commit_edits`](Self::commit_edits), and the next reads of a batch find the edits.
    pub(crate) async fn commit_to(&self, record: &Record, commit: Commit) -> Result<Attempt> {
        let adds = adds(&commit.edits);
        let outcome = self.commit_with_retry(commit).await;
        if self.scope.provisional.is_some()
            && let Some(key) = Key::of(&record.data)
        {
            self.note_write(key.database, record.id, &outcome);
        }
        self.finish_write(record.id, adds, &outcome)
    }

    /// Sends a commit from [`editing`], whose size the caller has checked.
    pub(crate) async fn commit_edits(&self, commit: Commit) -> Result<Attempt> {
        let (id, adds) = (commit.key, adds(&commit.edits));
        let outcome = self.commit_with_retry(commit).await;
        self.finish_write(id, adds, &outcome)
    }

    /// Sends a commit, and repeats it once if an owner has failed. A commit with an addition is
    /// never repeated.
    pub(crate) async fn commit_with_retry(&self, commit: Commit) -> CommitOutcome {
        if !adds(&commit.edits) {
            let outcome = self.host().commit(commit.clone(), FIRST_ATTEMPT).await;
            if !matches!(outcome, CommitOutcome::Unavailable(_) | CommitOutcome::Unknown) {
                return outcome;
            }
        }
        Box::pin(self.host().commit(commit, COMMIT_TIMEOUT)).await
    }

    /// Sends a commit, and never repeats it.
    pub(crate) async fn commit_once(&self, commit: Commit) -> Result<Attempt> {
        let (id, adds) = (commit.key, adds(&commit.edits));
        let outcome = self.host().commit(commit, COMMIT_TIMEOUT).await;
        self.finish_write(id, adds, &outcome)
    }

    fn finish_write(&self, id: RecordId, adds: bool, outcome: &CommitOutcome) -> Result<Attempt> {
        self.outdate_snapshot(id, adds);
        if adds && *outcome == CommitOutcome::Unknown {
            return Err(KeyspaceError::Uncertain);
        }
        self.attempt_of(outcome)
    }

    /// Adds fields or members to `record`. Without `record`, it reuses an empty record or creates
    /// one. The record gets the expiry of the key.
    pub(crate) async fn add(
        &self,
        (key, kind): (Key<'_>, Kind),
        entry: &Entry,
        record: Option<&Record>,
        mut content: Vec<Edit>,
    ) -> Result<Attempt> {
        self.share_expiry(key, entry).await?;
        let new_expiry = self.scope.expiry.map(|it| it.resolve(NEVER, entry.now, self.host()));
        let expiry = new_expiry.unwrap_or_else(|| self.expiry_to_keep(key, entry));
        if new_expiry.is_some() && entry.live.len() > 1 {
            Box::pin(self.write_expiry_time(entry, expiry)).await?;
        }
        let stores_no_expiry = record.is_some() && self.expires_with_other_script(key, entry);
        let Some(record) = record.or_else(|| entry.reusable(kind)) else {
            let content = entry.guard(content)?;
            self.create(NewRecord { key, role: Role::Data(kind), expiry, content }).await?;
            return Ok(Attempt::Written);
        };
        if new_expiry.is_some() || (record.expiry() != expiry && !stores_no_expiry) {
            content.extend(record.write_expiry(expiry, entry.now));
        }
        // Removed fields must not use up the attribute names. Rule overflow-registers (A6).
        let limits = self.inner.settings.session_limits.for_records();
        if let Some(edit) = record.data.begin_overflow(&limits) {
            content.insert(0, edit);
        }
        self.edit(record, entry.guard(content)?).await
    }

    /// Before a write to a hash, gives all its records the expiry that the key reports. Otherwise
    /// the write could expire early, and uncover the value that it has replaced.
    pub(crate) async fn share_expiry(&self, key: Key<'_>, entry: &Entry) -> Result<()> {
        let expiry = entry.expiry();
        if entry.kind() != Some(Kind::Hash) || self.expires_with_other_script(key, entry) {
            return Ok(());
        }
        for record in &entry.live {
            if record.expiry() != expiry
                && let Some(edit) = record.write_expiry(expiry, entry.now)
            {
                Box::pin(self.edit(record, vec![edit])).await?;
            }
        }
        Ok(())
    }

    /// Stores this expiry in all records of a key.
    pub(crate) async fn write_expiry_time(&self, entry: &Entry, expiry: Time) -> Result<Attempt> {
        for record in &entry.live {
            if let Some(edit) = record.write_expiry(expiry, entry.now)
                && self.edit(record, entry.guard(vec![edit])?).await? == Attempt::Conflict
            {
                return Ok(Attempt::Conflict);
            }
        }
        Ok(Attempt::Written)
    }

    /// Ends a record. Only a renaming conflicts with an earlier end.
    pub(crate) async fn end(
        &self,
        id: RecordId,
        context: VersionVector,
        reason: EndReason,
    ) -> Result<Attempt> {
        // The record may be a lock that guards the deferred edits of this command, so they finish
        // first. If they fail, the reply reports that.
        let _ = self.confirm_edits().await;
        self.forget_write(id);
        let commit = ending(id, context, reason);
        match self.commit_once(commit.clone()).await {
            // The commit may have been forwarded to an owner that has crashed. A renaming is not
            // repeated: it would mistake its own first attempt for the end by another command.
            Err(KeyspaceError::Unavailable) if reason != RENAMED => self.commit_once(commit).await,
            attempt => attempt,
        }
    }

    /// Ends a record that no longer counts, without waiting. If that fails, the next write ends it.
    pub(crate) fn start_ending(&self, record: &Record) {
        self.start_ending_id(record.id, record.data.version.clone());
    }

    pub(crate) fn start_ending_id(&self, id: RecordId, context: VersionVector) {
        self.forget_write(id);
        self.host().commit_detached(ending(id, context, DISCARDED));
        self.outdate_snapshot(id, false);
    }

    /// Ends the records of a key that a session log may yet restore. It ends only records that are
    /// older than a restart, so a record that another node creates at this moment stays. So does the
    /// marker of an earlier deletion.
    // Rule unrestored-is-not-absent (J7).
    pub(crate) async fn end_unrestored(&self, key: Key<'_>, entry: &Entry) -> Result<()> {
        if !self.host().may_restore_sessions() {
            return Ok(());
        }
        let markers = entry.markers.iter().map(Record::created);
        let before = markers.fold(entry.now.minus(2 * SKEW_MS_MAX), Time::min);
        Box::pin(self.commit_once(KeyHash::of(key).ending_all(before))).await.map(drop)
    }

    /// Ends records, in this order.
    pub(crate) async fn end_all(&self, records: &[Record], reason: EndReason) -> Result<()> {
        for record in records {
            Box::pin(self.end(record.id, record.data.version.clone(), reason)).await?;
        }
        Ok(())
    }

    /// Fails if a string, a hash or a member may not have this size.
    pub(crate) fn check_bytes(&self, bytes: usize) -> Result<()> {
        let configured = self.inner.settings.key_bytes_max;
        // Concurrent writes can make a hash larger than its limit, and it must still fit.
        let by_frame = self.inner.settings.frame_bytes_max / 2;
        let (max, remedy) = match configured <= by_frame {
            true => (configured, "resp.key_bytes_max"),
            false => (by_frame, "limits.frame_bytes_max"),
        };
        if bytes > max {
            return Err(KeyspaceError::TooLarge(format!(
                "the value is too large: the key would take {bytes} bytes, and the limit is {max}; \
                 store less, or raise {remedy}"
            )));
        }
        Ok(())
    }
}

fn sole_mark() -> Edit {
    Edit::SetRegister(AttributeName::from_static(SOLE), "".into())
}

pub(crate) fn editing(record: &Record, edits: Vec<Edit>) -> Commit {
    let context = record.data.version.clone();
    Commit { key: record.id, lifecycle: Lifecycle::Keep, context, edits, level: Ack::All }
}

pub(crate) const fn ending(id: RecordId, context: VersionVector, reason: EndReason) -> Commit {
    Commit {
        key: id,
        lifecycle: Lifecycle::End(reason),
        context,
        edits: Vec::new(),
        level: Ack::All,
    }
}

/// Fails for edits that are too large to send. An owner would take them for a violation of the
/// protocol.
fn check_size(edits: &[Edit]) -> Result<()> {
    if edits.len() <= EDITS_MAX
        && edits.iter().map(Edit::size_bytes).sum::<usize>() <= EDIT_BYTES_MAX
    {
        return Ok(());
    }
    Err(KeyspaceError::TooLarge(format!(
        "the value is too large: one write has at most {EDIT_BYTES_MAX} bytes"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_host::TestHost;

    #[tokio::test]
    async fn a_second_attempt_tells_its_own_first_one_from_a_rival() {
        let keys = TestHost::new().keyspace();
        let new = NewRecord {
            key: Key { database: 0, name: b"lock" },
            role: Role::Data(Kind::String),
            expiry: Time(u64::MAX),
            content: vec![sole_mark()],
        };
        let lost = new.random_id();
        let winner = keys.create_sole_again(&new, lost).await.unwrap();
        let Creation::Done(winner_id, _) = winner else { panic!("the lock is free") };
        assert_ne!(winner_id, lost);
        assert_eq!(keys.create_sole_again(&new, lost).await, Ok(Creation::AlreadyExists));
        assert_eq!(keys.create_sole_again(&new, winner_id).await, Ok(winner));

        // A plain write beside the first attempt is no rival, but a second sole record is.
        let plain = NewRecord { content: Vec::new(), ..new };
        keys.create_as(lost, &plain, COMMIT_TIMEOUT).await.unwrap();
        let again = keys.create_sole_again(&new, winner_id).await;
        assert!(matches!(again, Ok(Creation::Done(id, _)) if id == winner_id));
        assert_eq!(keys.create_sole_again(&new, lost).await, Err(KeyspaceError::Unavailable));
    }
}
