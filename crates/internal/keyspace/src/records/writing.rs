//! Creating, editing and ending records. Each write waits for all owners.

use std::time::Duration;

use protocol::limits::EDITS_MAX;
use protocol::{Ack, Commit, CommitOutcome, Lifecycle};
use session::reserved::SOLE;
use session::{
    AttributeName, Edit, EndReason, RECORD_LIFE_MS_MAX, SKEW_MS_MAX, SessionHeader, Time,
    VersionVector,
};
use tokio::time::Instant;

use crate::Keyspace;
use crate::count;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::{Attempt, Creation, adds, commit_adds};
use crate::host::sessions::{DISCARDED, EXPIRED, KeyHash, RENAMED, RecordData, RecordId};
use crate::layout::record::{self, NEVER, Record, Role, UNLESS_LOCKED};
use crate::limits::{
    COMMIT_TIMEOUT, EDIT_BYTES_MAX, FIRST_ATTEMPT, LOOKUP_RETRY_INTERVAL, NAME_BYTES_MAX,
    WRITE_SPREADS_MS,
};
use crate::meaning::entry::Entry;
use crate::records::reading::Needs;
use crate::records::storing::start;
use crate::scope::command::TurnPolicy;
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
            if entry.lacks_turn {
                Box::pin(self.confirm_markers(&entry)).await;
            }
        }
        self.purge(key, entry).await
    }

    /// Waits until all owners have the recent deletion markers of a key. Otherwise an owner could
    /// still serve the old value after the reply to a dropped write.
    async fn confirm_markers(&self, entry: &Entry) {
        for marker in &entry.markers {
            if entry.now.since(marker.created()) < WRITE_SPREADS_MS {
                let same_expiry = Vec::from_iter(marker.write_expiry(marker.expiry(), entry.now));
                // The write is dropped in any case, so its client has nothing to repeat.
                let _ = self.commit_edits(editing(marker, same_expiry)).await;
            }
        }
    }

    /// Ends the dead records of an entry, and announces its expiry.
    pub(crate) async fn purge(&self, key: Key<'_>, mut entry: Entry) -> Result<Entry> {
        for record in std::mem::take(&mut entry.dead) {
            if entry.lacks_turn {
                let end = ending(record.id, record.data.version, EXPIRED);
                Box::pin(self.commit_end(Commit { edits: entry.guard(Vec::new()), ..end })).await?;
            } else {
                Box::pin(self.end_record(&record, EXPIRED)).await?;
            }
        }
        if std::mem::take(&mut entry.has_expired) {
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
        let hash = KeyHash::of(new.key);
        // Its lock keeps rivals away, and a key that the batch has written is not for them to take.
        if self.with_draft(&hash, |draft| draft.grant.is_some() || draft.is_changed()) == Some(true)
        {
            self.end_all(&entry.empty, EXPIRED).await?;
            return self.create_within(&new, COMMIT_TIMEOUT).await;
        }
        if let Some(mut command) = self.command() {
            command.has_stored = true;
            command.drafts.remove(&hash);
        }
        let keys = self.plain();
        keys.end_all(&entry.empty, EXPIRED).await?;
        new.content.insert(0, sole_mark());
        let first = new.random_id();
        let created = keys.create_as(first, &new, FIRST_ATTEMPT).await;
        if created != Err(KeyspaceError::Unavailable) {
            return created;
        }
        // The creation may have been forwarded to an owner that has crashed. No lock may stop the
        // search for its record.
        new.content.retain(|edit| *edit != UNLESS_LOCKED);
        Box::pin(keys.create_sole_again(&new, first)).await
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
                self.confirm_sole(new.key, own).await?;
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
        check_size(&edits)?;
        let hash = KeyHash::of(new.key);
        if !self.drafts(&hash) {
            return self.commit_creation(new.key, id, &edits, timeout).await;
        }
        self.make_room(&hash, id, &edits).await?;
        let created = self.host().next_timestamp(id);
        let header = SessionHeader {
            created,
            hard_deadline: created.hlc.time().plus(RECORD_LIFE_MS_MAX),
            idle_ms: RECORD_LIFE_MS_MAX,
            user: Some(hash.0.clone()),
        };
        let empty = Record { id, data: RecordData::new(header), role: new.role };
        let limits = self.inner.settings.session_limits.for_records();
        self.change_draft(&hash, |draft| draft.create(&empty, edits, &limits))?;
        Ok(Creation::Done(id, VersionVector::new()))
    }

    /// Edits a record. Unless they include an addition, the edits may be applied twice.
    pub(crate) async fn edit(&self, record: &Record, edits: Vec<Edit>) -> Result<Attempt> {
        check_size(&edits)?;
        let hash = KeyHash::of_record(&record.data);
        if self.drafts(&hash) {
            self.make_room(&hash, record.id, &edits).await?;
            let limits = self.inner.settings.session_limits.for_records();
            self.change_draft(&hash, |draft| draft.edit(record, edits, &limits))?;
            return Ok(Attempt::Written);
        }
        let commit = editing(record, edits);
        if !self.may_defer(record) {
            return self.commit_edits(commit).await;
        }
        // A second attempt could overtake the next command.
        let keys = self.plain();
        let write = start(async move { keys.commit_once(commit).await.map(drop) });
        if let Some(Err(refusal)) = write.peek() {
            return Err(refusal.clone());
        }
        self.command()
            .into_iter()
            .for_each(|mut it| it.deferred.push((hash.clone(), write.clone())));
        Ok(Attempt::Written)
    }

    /// True if a plain write may leave the wait for the other owners to its reply. Stores write to one
    /// sorted set in each request, often on one connection. Such a write cannot start again if its
    /// record ends, so no session is written in this way, and no record that is about to expire.
    fn may_defer(&self, record: &Record) -> bool {
        self.scope.turns == TurnPolicy::EachCommand
            && matches!(record.role, Role::Data(Kind::Set | Kind::SortedSet))
            && record.end() > self.host().cluster_time().plus(SKEW_MS_MAX)
            && record::is_lasting(&record.data)
            && self.executes(record.id, &record.data.version)
    }

    /// Sends a commit whose size the caller has checked.
    pub(crate) async fn commit_edits(&self, commit: Commit) -> Result<Attempt> {
        let (outcome, adds) = self.commit_with_retry(commit, COMMIT_TIMEOUT).await;
        self.finish_write(adds, &outcome)
    }

    /// Sends a commit, and repeats it once if an owner has failed. A commit with an addition is
    /// never repeated; the flag tells of one.
    pub(crate) async fn commit_with_retry(
        &self,
        commit: Commit,
        timeout: Duration,
    ) -> (CommitOutcome, bool) {
        let adds = commit_adds(&commit);
        if !adds {
            let outcome = self.host().commit(commit.clone(), FIRST_ATTEMPT).await;
            if !matches!(outcome, CommitOutcome::Unavailable(_) | CommitOutcome::Unknown) {
                return (outcome, adds);
            }
        }
        (Box::pin(self.host().commit(commit, timeout)).await, adds)
    }

    /// Sends a commit, and never repeats it.
    pub(crate) async fn commit_once(&self, commit: Commit) -> Result<Attempt> {
        let adds = commit_adds(&commit);
        let outcome = self.host().commit(commit, COMMIT_TIMEOUT).await;
        self.finish_write(adds, &outcome)
    }

    pub(crate) fn finish_write(&self, adds: bool, outcome: &CommitOutcome) -> Result<Attempt> {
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
        self.share_expiry(entry).await?;
        let new_expiry = self.scope.expiry.map(|it| it.resolve(NEVER, entry.now, self.host()));
        let expiry = new_expiry.unwrap_or_else(|| entry.expiry());
        if new_expiry.is_some() && entry.live.len() > 1 {
            Box::pin(self.write_expiry_time(entry, expiry)).await?;
        }
        let Some(record) = record.or_else(|| entry.reusable(kind)) else {
            let content = entry.guard(content);
            self.create(NewRecord { key, role: Role::Data(kind), expiry, content }).await?;
            return Ok(Attempt::Written);
        };
        if new_expiry.is_some() || record.expiry() != expiry {
            content.extend(record.write_expiry(expiry, entry.now));
        }
        // Removed fields must not use up the attribute names. Rule overflow-registers (A6).
        let limits = self.inner.settings.session_limits.for_records();
        if let Some(edit) = record.data.begin_overflow(&limits) {
            content.insert(0, edit);
        }
        self.edit(record, entry.guard(content)).await
    }

    /// Before a write to a hash, gives all its records the expiry that the key reports. Otherwise
    /// the write could expire early, and uncover the value that it has replaced.
    pub(crate) async fn share_expiry(&self, entry: &Entry) -> Result<()> {
        let expiry = entry.expiry();
        if entry.kind() != Some(Kind::Hash) {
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
                && self.edit(record, entry.guard(vec![edit])).await? == Attempt::Conflict
            {
                return Ok(Attempt::Conflict);
            }
        }
        Ok(Attempt::Written)
    }

    /// Ends a record. Only a renaming conflicts with an earlier end.
    pub(crate) async fn end(
        &self,
        hash: &KeyHash,
        id: RecordId,
        context: &VersionVector,
        reason: EndReason,
    ) -> Result<Attempt> {
        // An end answers the unconfirmed writes to its record at once, although no other owner may
        // have either of them. If such a write fails, the reply reports that.
        let _ = self.await_writes(None).await;
        if !self.drafts(hash) {
            return self.commit_end(ending(id, context.clone(), reason)).await;
        }
        self.make_room(hash, id, &[]).await?;
        self.change_draft(hash, |draft| draft.end(id, context, reason));
        Ok(Attempt::Written)
    }

    pub(crate) async fn end_record(&self, record: &Record, reason: EndReason) -> Result<Attempt> {
        self.end(&KeyHash::of_record(&record.data), record.id, &record.data.version, reason).await
    }

    async fn commit_end(&self, commit: Commit) -> Result<Attempt> {
        match self.commit_once(commit.clone()).await {
            // The commit may have been forwarded to an owner that has crashed. A renaming is not
            // repeated: it would mistake its own first attempt for the end by another command.
            Err(KeyspaceError::Unavailable) if commit.lifecycle != Lifecycle::End(RENAMED) => {
                self.commit_once(commit).await
            }
            attempt => attempt,
        }
    }

    /// Ends a record that no longer counts, without waiting. If that fails, the next write ends it.
    pub(crate) fn start_ending(&self, record: &Record) {
        self.host().commit_detached(ending(record.id, record.data.version.clone(), DISCARDED));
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
        let hash = KeyHash::of(key);
        if !self.drafts(&hash) {
            return Box::pin(self.commit_once(hash.ending_all(before))).await.map(drop);
        }
        // That end follows the draft, and must not take a record that a later write has used again.
        self.end_all(&entry.empty, EXPIRED).await?;
        self.command().into_iter().for_each(|mut it| it.last_ends.push(hash.ending_all(before)));
        Ok(())
    }

    /// Ends records, in this order.
    pub(crate) async fn end_all(&self, records: &[Record], reason: EndReason) -> Result<()> {
        for record in records {
            Box::pin(self.end_record(record, reason)).await?;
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

const fn ending(id: RecordId, context: VersionVector, reason: EndReason) -> Commit {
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
