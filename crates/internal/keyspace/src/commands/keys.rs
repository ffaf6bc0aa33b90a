//! Commands for keys of any kind: scanning, expiry, deletion and renaming.

use futures_util::future::{join, try_join_all};
use session::{Slot, VersionVector};

use crate::Keyspace;
use crate::atomicity::claims::Purpose;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::{Attempt, Creation};
use crate::host::sessions::{DELETED, DISCARDED, KeyHash, RENAMED, RecordId};
use crate::layout::record::{self, NEVER, Role};
use crate::limits::{COMMIT_TIMEOUT, ENDS_AT_ONCE, FINAL_MS, SCAN_SLOTS_MAX};
use crate::meaning::copy::copy;
use crate::meaning::entry::Entry;
use crate::records::reading::Needs;
use crate::records::writing::NewRecord;
use crate::types::{Condition, ExpireIf, Expiry, Key, Kind, ScanPage, Ttl};

/// Whether a deleted key has the marker that blocks writes to it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Marker {
    Stored,
    /// The name is not final.
    NotNeeded,
    NoRoom,
}

impl<H: Host> Keyspace<H> {
    /// What a key holds; `None` if it does not exist.
    pub async fn kind(&self, key: Key<'_>) -> Result<Option<Kind>> {
        Ok(self.read(key, Needs::AnyRecord).await?.kind())
    }

    /// When a key expires.
    pub async fn ttl(&self, key: Key<'_>) -> Result<Ttl> {
        let entry = self.read(key, Needs::AnyRecord).await?;
        Ok(match entry.leading() {
            None => Ttl::Absent,
            Some(_) if entry.expiry() == NEVER => Ttl::Never,
            Some(record) => {
                // The sweep prolongs a record that would end earlier.
                let end = record.expiry();
                let at_ms = end.0.saturating_add_signed(self.host().wall_jump_ms());
                Ttl::Expires { in_ms: end.since(entry.now), at_ms }
            }
        })
    }

    /// The keys of whole slots from the slot `cursor` on, until there are at least `count`.
    pub async fn scan(&self, database: u8, cursor: u64, count: usize) -> Result<ScanPage> {
        let mut next = u16::try_from(cursor).unwrap_or(u16::MAX).min(Slot::COUNT);
        let mut keys = Vec::new();
        let mut width = 1;
        while next < Slot::COUNT && keys.len() < count.max(1) {
            let slots = next..Slot::COUNT.min(next + width);
            next = slots.end;
            width = SCAN_SLOTS_MAX.min(2 * width);
            let found =
                try_join_all(slots.map(|slot| self.in_time(self.keys_in(database, slot)))).await?;
            keys.extend(found.into_iter().flatten());
            // On an owner, nothing else in this loop waits.
            tokio::task::yield_now().await;
        }
        Ok(ScanPage { cursor: u64::from(next % Slot::COUNT), keys })
    }

    /// Deletes a key; false if it does not exist.
    pub async fn delete(&self, key: Key<'_>) -> Result<bool> {
        let mut claim = self.claim(key).writing_through().deleting();
        loop {
            let entry = claim.entry(Purpose::Change).await?;
            if claim.waits_if(entry.exists()).await? {
                continue;
            }
            self.remove(key, &entry).await?;
            return claim.reply(entry.exists());
        }
    }

    /// Changes the expiry of a key. False if the key does not exist, if a condition does not hold,
    /// or if there is no expiry to remove.
    pub async fn expire(&self, key: Key<'_>, expiry: Expiry, only: ExpireIf) -> Result<bool> {
        let mut claim = self.claim(key);
        let now = self.now();
        if expiry.resolve(NEVER, now, self.host()) <= now {
            claim = claim.writing_through().deleting();
        }
        let has_condition = only != ExpireIf::default();
        if has_condition {
            claim = claim.stopping_writes();
        }
        loop {
            let entry = claim.entry(Purpose::Change).await?;
            let before = entry.expiry();
            let after = expiry.resolve(before, entry.now, self.host());
            let is_refused = (only.nx && before != NEVER)
                || ((only.xx || after == NEVER) && before == NEVER)
                || (only.gt && after <= before)
                || (only.lt && after >= before);
            if !entry.exists() || is_refused {
                return claim.reply(false);
            }
            let excludes_rivals = has_condition || after == NEVER || after <= entry.now;
            if claim.waits_if(excludes_rivals).await? {
                continue;
            }
            if claim.is_written(self.write_expiry(key, &entry, expiry).await).await? {
                return claim.reply(true);
            }
        }
    }

    /// Moves a value and its expiry to another name; false if the condition for that name does not
    /// hold.
    // Rule login-rotates-id (D2).
    pub async fn rename(&self, key: Key<'_>, target: &[u8], condition: Condition) -> Result<bool> {
        let target = Key { name: target, ..key };
        let mut claim = self.claim(key).writing_through();
        loop {
            let source = claim.entry(Purpose::Change).await?;
            let Some(kind) = source.kind() else { return Err(KeyspaceError::NoSuchKey) };
            if target.name == key.name {
                return Ok(condition != Condition::IfAbsent);
            }
            if claim.waits_if(true).await? {
                continue;
            }
            let replaced = self.entry_to_write(target).await?;
            if !condition.holds(&replaced) {
                return Ok(false);
            }
            let role = Role::Data(kind);
            let expiry = source.expiry();
            let parts = copy(&source, kind)?.into_iter();
            let mut parts = parts.map(|content| NewRecord { key: target, role, expiry, content });
            let Some(new) = parts.next() else { return Err(KeyspaceError::NoSuchKey) };
            let created = match condition {
                Condition::IfAbsent if !replaced.is_write_blocked => {
                    self.create_sole(new, &replaced).await?
                }
                Condition::Always | Condition::IfAbsent | Condition::IfPresent => {
                    self.create_within(&new, COMMIT_TIMEOUT).await?
                }
            };
            let Creation::Done(first, version) = created else { return Ok(false) };
            let mut created = vec![(first, version)];
            for part in parts {
                match Box::pin(self.create_within(&part, COMMIT_TIMEOUT)).await {
                    Ok(Creation::Done(further, version)) => created.push((further, version)),
                    Ok(Creation::AlreadyExists) => {}
                    Err(error) => {
                        return Box::pin(self.end_copy(target, created)).await.and(Err(error));
                    }
                }
            }
            let newest = &source.live[0];
            // The marker shares the round trip of the end, and leaves behind it. If a rival has
            // renamed or deleted the key, the name needs a marker too.
            let ending = self.end_record(newest, RENAMED);
            let (ended, marker) = join(ending, self.block_writes(key, &source)).await;
            if ended? == Attempt::Written {
                marker?;
                self.end_all(&source.live[1..], DISCARDED).await?;
                self.end_all(&replaced.live, DISCARDED).await?;
                self.end_unrestored(key, &source).await?;
                return Ok(true);
            }
            // The copy must not outlive a logout.
            self.end_copy(target, created).await?;
            claim.is_written(Ok(Attempt::Conflict)).await?;
        }
    }

    async fn end_copy(&self, key: Key<'_>, records: Vec<(RecordId, VersionVector)>) -> Result<()> {
        for (id, version) in records {
            self.end(&KeyHash::of(key), id, &version, DISCARDED).await?;
        }
        Ok(())
    }

    /// Gives all records of a key an expiry, or deletes the key if that has passed.
    pub(crate) async fn write_expiry(
        &self,
        key: Key<'_>,
        entry: &Entry,
        expiry: Expiry,
    ) -> Result<Attempt> {
        let expiry = expiry.resolve(entry.expiry(), entry.now, self.host());
        if expiry <= entry.now {
            self.remove(key, entry).await?;
            return Ok(Attempt::Written);
        }
        self.write_expiry_time(entry, expiry).await
    }

    /// Ends the records of a key, and announces its deletion.
    pub(crate) async fn remove(&self, key: Key<'_>, entry: &Entry) -> Result<()> {
        // The marker leaves first, and shares the round trip of the ends. It also hides the record
        // of a write that slips in between.
        let (newest, older) = entry.live.split_at(entry.live.len().min(ENDS_AT_ONCE));
        let ends = self.end_together(newest, DELETED);
        let (marker, ended) = join(self.block_writes(key, entry), ends).await;
        ended?;
        self.end_all(older, DELETED).await?;
        if marker? == Marker::NoRoom {
            self.block_writes(key, entry).await?;
        }
        self.end_unrestored(key, entry).await?;
        if entry.exists() {
            self.announce("del", key);
        }
        // Beyond a partition, a predecessor may have another successor. The sweep ends that
        // successor once it sees that the predecessor was deleted.
        for record in &entry.live {
            if let Some(predecessor) = record::predecessor(&record.data) {
                self.end(&KeyHash::of(key), predecessor, &record.data.version, DELETED).await?;
            }
        }
        Ok(())
    }

    /// Creates the marker of a final name.
    async fn block_writes(&self, key: Key<'_>, entry: &Entry) -> Result<Marker> {
        if entry.is_write_blocked {
            return Ok(Marker::Stored);
        }
        if !(self.inner.is_final)(key.name) {
            return Ok(Marker::NotNeeded);
        }
        let expiry = entry.now.plus(FINAL_MS);
        match self.create(NewRecord { key, role: Role::Marker, expiry, content: Vec::new() }).await
        {
            // A logout must work even if memory is full. A name that is too long needs no marker,
            // because no key can have it.
            Err(KeyspaceError::Full | KeyspaceError::TooLarge(_)) => Ok(Marker::NoRoom),
            Err(error) => Err(error),
            Ok(()) => Ok(Marker::Stored),
        }
    }
}

impl Condition {
    pub(crate) const fn holds(self, entry: &Entry) -> bool {
        match self {
            Self::Always => true,
            Self::IfAbsent => !entry.exists(),
            Self::IfPresent => entry.exists(),
        }
    }
}
