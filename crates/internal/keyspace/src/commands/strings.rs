//! Commands for strings.

use protocol::Commit;
use session::{Edit, Time};

use crate::Keyspace;
use crate::atomicity::claims::{Claim, Purpose};
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::{Attempt, Creation};
use crate::host::sessions::{DISCARDED, KeyHash, RecordData, RecordId};
use crate::layout::counters::{self, Counters};
use crate::layout::record::{self, NEVER, PREDECESSOR, Record, Role, UNLESS_LOCKED, VALUE};
use crate::meaning::entry::Entry;
use crate::records::access::LocalRecords;
use crate::records::reading::Needs;
use crate::records::writing::{NewRecord, editing};
use crate::scope::command::TurnPolicy;
use crate::types::{Condition, Expiry, Key, Kind, SetOutcome};

const STRING: Role = Role::Data(Kind::String);

/// What the records on this node tell about a string. Unlike an [`Entry`], this allocates nothing.
enum LocalString<'a> {
    /// The key certainly has no record.
    Absent,
    /// The only record of the key: a string without additions, which may have expired.
    OnlyRecord(RecordId, &'a RecordData),
    /// Only the whole entry can tell.
    Unknown,
}

impl<'a> LocalString<'a> {
    fn of(key: Key<'_>, local: &'a LocalRecords<'_>) -> Self {
        let mut records = local.iter().filter(|(_, data)| !local.continues_deleted(data));
        match (records.next(), records.next()) {
            (Some((id, data)), None)
                if record::identity(data) == Some((STRING, key.name))
                    && !counters::is_in_string(data) =>
            {
                Self::OnlyRecord(id, data)
            }
            (None, _) if !local.may_lack() => Self::Absent,
            (Some(_) | None, _) => Self::Unknown,
        }
    }
}

impl<H: Host> Keyspace<H> {
    /// Passes a string to `reply` if this node can answer at once. Otherwise returns `None`: call
    /// [`get`](Self::get) then. `reply` runs under the lock of a shard, and should only copy.
    pub fn get_local<R>(&self, key: Key<'_>, reply: impl FnOnce(Option<&[u8]>) -> R) -> Option<R> {
        let now = self.now();
        self.read_current_key(&KeyHash::of(key), now, |local| match LocalString::of(key, local) {
            LocalString::Absent => Some(reply(None)),
            LocalString::OnlyRecord(_, data) if record::end_of(data, STRING) <= now => {
                (!local.may_lack()).then(|| reply(None))
            }
            LocalString::OnlyRecord(_, data) if self.must_note_read(data) => None,
            LocalString::OnlyRecord(_, data) => Some(reply(Some(record::string(data)))),
            LocalString::Unknown => None,
        })
    }

    /// The string of a key.
    pub async fn get(&self, key: Key<'_>) -> Result<Option<Vec<u8>>> {
        Ok(self.read(key, Needs::AnyRecord).await?.string()?.map(<[u8]>::to_vec))
    }

    /// Replaces whatever a key holds by a string; false if the condition does not hold.
    pub async fn set(
        &self,
        key: Key<'_>,
        value: &[u8],
        expiry: Expiry,
        condition: Condition,
    ) -> Result<bool> {
        let expiry = self.scope.expiry.unwrap_or(expiry);
        if condition == Condition::Always
            && self.scope.turns != TurnPolicy::Held
            && self.check_bytes(value.len()).is_ok()
            && let Some(commit) = self.overwriting(key, value, expiry)
        {
            match self.commit_edits(commit).await {
                Ok(Attempt::Conflict) | Err(KeyspaceError::NotReady) => {}
                attempt => return attempt.map(|_| true),
            }
        }
        Box::pin(self.set_by_entry(key, value, expiry, condition)).await
    }

    /// The fast path of a plain `SET`, for a key that lives on in its only record. Returns the same commit
    /// as [`replace`](Self::replace) would make.
    fn overwriting(&self, key: Key<'_>, value: &[u8], expiry: Expiry) -> Option<Commit> {
        let now = self.now();
        let record = self.read_current_key(&KeyHash::of(key), now, |local| {
            let LocalString::OnlyRecord(id, data) = LocalString::of(key, local) else {
                return None;
            };
            Some(Record { id, data: data.clone(), role: STRING })
        })?;
        let time = expiry.resolve(record.expiry(), now, self.host());
        let lives_on = now < record.end() && now < time && record.is_fresh(now);
        let mut edits = lives_on.then(|| string_edits(&record, value, expiry, time, now))?;
        edits.extend((self.scope.turns == TurnPolicy::EachCommand).then_some(UNLESS_LOCKED));
        Some(editing(&record, edits))
    }

    async fn set_by_entry(
        &self,
        key: Key<'_>,
        value: &[u8],
        expiry: Expiry,
        condition: Condition,
    ) -> Result<bool> {
        let mut claim = self.claim_to_set(key, condition);
        loop {
            let entry = match condition {
                Condition::Always | Condition::IfAbsent => claim.entry(Purpose::Write).await?,
                Condition::IfPresent => claim.entry(Purpose::Change).await?,
            };
            if !condition.holds(&entry) {
                return Ok(false);
            }
            let attempt = self.replace(key, &entry, value, expiry, condition).await;
            if attempt == Ok(Attempt::Conflict) && condition == Condition::IfAbsent {
                return Ok(false);
            }
            if claim.is_written(attempt).await? {
                return Ok(true);
            }
        }
    }

    /// Even under a lock, the first owner decides a `SET NX`, because its rivals may take none.
    fn claim_to_set<'a>(&'a self, key: Key<'a>, condition: Condition) -> Claim<'a, H> {
        let claim = self.claim(key);
        if condition == Condition::IfAbsent { claim.writing_through() } else { claim }
    }

    /// Like [`set`](Self::set), but returns the string before, and fails for another kind.
    pub async fn get_and_set(
        &self,
        key: Key<'_>,
        value: &[u8],
        expiry: Expiry,
        condition: Condition,
    ) -> Result<SetOutcome> {
        let mut claim = self.claim_to_set(key, condition).stopping_writes();
        loop {
            let entry = claim.entry(Purpose::Change).await?;
            let previous = entry.string()?.map(<[u8]>::to_vec);
            let is_written = condition.holds(&entry);
            // The creation of a key that must be absent is exclusive by itself.
            if claim.waits_if(is_written && condition != Condition::IfAbsent).await? {
                continue;
            }
            if !is_written
                || claim
                    .is_written(self.replace(key, &entry, value, expiry, condition).await)
                    .await?
            {
                return Ok(SetOutcome { is_written, previous });
            }
        }
    }

    /// Returns a string, and changes its expiry.
    pub async fn get_and_expire(&self, key: Key<'_>, expiry: Expiry) -> Result<Option<Vec<u8>>> {
        let expiry = self.scope.expiry.unwrap_or(expiry);
        let now = self.now();
        if expiry.resolve(NEVER, now, self.host()) <= now {
            return Box::pin(self.get_and_delete(key)).await;
        }
        let mut claim = self.claim(key);
        loop {
            let entry = claim.entry(Purpose::Change).await?;
            let Some(value) = entry.string()? else { return Ok(None) };
            if expiry == Expiry::Keep
                || claim.is_written(self.write_expiry(key, &entry, expiry).await).await?
            {
                return Ok(Some(value.to_vec()));
            }
        }
    }

    /// Returns a string, and deletes it. If its turn does not come, it deletes the string and fails
    /// with `KeyspaceError::Unavailable`: a one-time code must not reach two clients.
    pub async fn get_and_delete(&self, key: Key<'_>) -> Result<Option<Vec<u8>>> {
        let mut claim = self.claim(key).stopping_writes().writing_through().deleting();
        loop {
            let entry = claim.entry(Purpose::Change).await?;
            let value = entry.string()?.map(<[u8]>::to_vec);
            if claim.waits_if(value.is_some()).await? {
                continue;
            }
            self.remove(key, &entry).await?;
            return claim.reply(value);
        }
    }

    /// Appends to a string and returns its new length.
    pub async fn append(&self, key: Key<'_>, value: &[u8]) -> Result<usize> {
        let mut claim = self.claim(key).stopping_writes();
        loop {
            let entry = claim.entry(Purpose::Write).await?;
            let whole = [entry.string()?.unwrap_or_default(), value].concat();
            // Spring Session appends nothing, to create a key.
            if claim.waits_if(!value.is_empty()).await? {
                continue;
            }
            let condition = if entry.exists() { Condition::IfPresent } else { Condition::Always };
            let attempt = if !value.is_empty() {
                self.replace(key, &entry, &whole, Expiry::Keep, condition).await
            } else if entry.exists() || entry.is_write_blocked {
                Ok(Attempt::Written)
            } else {
                // The new string gets no value, so a concurrent `SET` wins.
                self.add((key, Kind::String), &entry, None, Vec::new()).await
            };
            if claim.is_written(attempt).await? {
                return Ok(whole.len());
            }
        }
    }

    /// Writes a string in place of `entry`.
    pub(crate) async fn replace(
        &self,
        key: Key<'_>,
        entry: &Entry,
        value: &[u8],
        expiry: Expiry,
        condition: Condition,
    ) -> Result<Attempt> {
        self.check_bytes(value.len())?;
        let time = expiry.resolve(entry.expiry(), entry.now, self.host());
        if entry.is_write_blocked {
            return Ok(Attempt::Written);
        }
        if time <= entry.now {
            Box::pin(self.remove(key, entry)).await?;
            return Ok(Attempt::Written);
        }
        // All writers keep the newest record, so that two writers never end each other's record.
        // `SET XX` edits even an old record, because only an edit fails if the key was just deleted
        // (rule D4).
        let newest = entry.live.first().filter(|it| it.role == STRING);
        let kept = newest.filter(|it| it.is_fresh(entry.now) || condition == Condition::IfPresent);
        match kept {
            Some(record) => {
                let mut edits = string_edits(record, value, expiry, time, entry.now);
                edits.extend(Counters::of([record]).clear(&VALUE));
                if self.edit(record, entry.guard(edits)).await? == Attempt::Conflict {
                    return Ok(Attempt::Conflict);
                }
            }
            None => {
                let mut content = vec![Edit::SetRegister(VALUE, value.into())];
                let predecessor = newest.map(|it| it.id.0.as_slice().into());
                content.extend(predecessor.map(|key| Edit::SetRegister(PREDECESSOR, key)));
                let new =
                    NewRecord { key, role: STRING, expiry: time, content: entry.guard(content) };
                if condition == Condition::IfAbsent {
                    return match Box::pin(self.create_sole(new, entry)).await? {
                        Creation::Done(..) => Ok(Attempt::Written),
                        Creation::AlreadyExists => Ok(Attempt::Conflict),
                    };
                }
                Box::pin(self.create(new)).await?;
            }
        }
        let replaced = &entry.live[usize::from(kept.is_some())..];
        if newest.is_some()
            && !replaced.iter().any(|it| counters::is_in_string(&it.data))
            && replaced.first().is_some_and(|it| !self.drafts(&KeyHash::of_record(&it.data)))
        {
            // Do not wait for these ends. The latest string wins anyway, and an end waits long for
            // a node that has crashed.
            for record in replaced {
                self.start_ending(record);
            }
        } else {
            self.end_all(replaced, DISCARDED).await?;
        }
        Ok(Attempt::Written)
    }
}

/// The edits that give a record this string, and the `time` for which `expiry` stands.
fn string_edits(record: &Record, value: &[u8], expiry: Expiry, time: Time, now: Time) -> Vec<Edit> {
    // The value, its expiry, and the guard of a plain write.
    let mut edits = Vec::with_capacity(3);
    edits.push(Edit::SetRegister(VALUE, value.into()));
    // To write an expiry that is only kept would undo a concurrent `EXPIRE`.
    if expiry != Expiry::Keep || record.expiry() != time {
        // Even "none" is written, or the string would get the expiry of a concurrent `SET`.
        edits.push(record.write_expiry(time, now).unwrap_or_else(|| record::expiry_edit(NEVER)));
    }
    edits
}

#[cfg(test)]
mod tests;
