//! What the records of one key mean together.
//!
//! A key is stored in *records*, each of them a replicated session with a random id. A node that finds
//! no record creates one without asking the others. So concurrent first writes leave several records,
//! and nothing merges those. An [`Entry`] makes one value of them at each read.
//!
//! A record holds data of one [`Kind`], or is a *marker*: the deletion of a name in `resp.final` leaves
//! one, which blocks writes until it expires. The *newest* record was created last. The *latest* string
//! or field was written last, in whichever record. [`Entry::new`] gives each record with data the first
//! of these states that fits:
//!
//! 1. `dead`, if it was created before the expiry of a marker, even of a marker that has expired.
//! 2. `dead`, if it has expired. Each record has an expiry of its own, but the latest string takes all
//!    strings with it that were created before its expiry, and all older records of other kinds.
//!    A hash without an expiry takes the expiry of a hash that was created together with it.
//! 3. `empty`, if it is a hash without fields, or a set or sorted set without members.
//! 4. `live`, if it has the kind of the newest record that is left; otherwise `dead`.
//!
//! Only `live` records make up the value. A set has the members of all of them. A string or a field is
//! its latest write plus its *counters* in all of them, which hold what `INCR` or `HINCRBY` has added.
//! The key reports the expiry of its [`leading`](Entry::leading) record.
//!
//! Invariant: the value follows from the records and the time alone, so nodes with the same records
//! agree. In return, a write must not uncover what an entry hides. It first ends the `dead` records,
//! and it removes a field, a member or a count from every record.
//!
//! Example: `HSET h a 1` creates the record R1, while `HSET h a 2 b 7` on another node creates R2 a
//! moment later. Both are `live`, and `a` is 2. `HINCRBY h a 5` adds to a counter in R2, the newest record
//! with that field, so `a` is 7. `HDEL h a` removes `a` from both records, and the counter from R2. R1 is
//! now `empty`, and the hash has only `b`.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use session::{AttributeName, Edit, Time};

use crate::error::{KeyspaceError, Result};
use crate::layout::counters::{self, Counters};
use crate::layout::record::{self, NEVER, Record, Role, UNLESS_LOCKED, VALUE};
use crate::limits::{CREATED_TOGETHER_MS, EMPTY_REUSED_MS};
use crate::types::Kind;

/// The contents of the registers of a hash. They are borrowed, so that a command for one field does
/// not pay for the size of the other fields.
pub(crate) type Registers<'a> = BTreeMap<AttributeName, Cow<'a, [u8]>>;

/// The state of a name at one time. Each list has the newest record first.
#[derive(Debug, Default)]
pub(crate) struct Entry {
    /// The records that make up the value, all of one kind. None if the key does not exist.
    pub(crate) live: Vec<Record>,
    /// Hashes without fields and sets without members. An addition may be on its way to them.
    pub(crate) empty: Vec<Record>,
    /// Records that do not count, and that the next write ends in this order. The hash that expires
    /// last, the latest string and the expired markers come last, because they must outlast the
    /// records that they hide. Until that write, a record that only a newer hash or set hides
    /// counts again if the newer records expire.
    pub(crate) dead: Vec<Record>,
    /// The markers that have not expired.
    pub(crate) markers: Vec<Record>,
    /// True if the name is final and was deleted.
    pub(crate) is_write_blocked: bool,
    /// True if the key has expired, and its records have yet to be ended.
    pub(crate) has_expired: bool,
    /// True if other nodes have sent the records.
    pub(crate) is_fetched: bool,
    /// True if the command has not waited for its turn, so that any write is a plain write.
    pub(crate) lacks_turn: bool,
    /// The cluster time of this state.
    pub(crate) now: Time,
    /// The size of the live records that are missing here, because the command reads only a part of a
    /// large set.
    pub(crate) unread_bytes: usize,
    /// The string, if something was added to it since it was written.
    sum: Option<Vec<u8>>,
}

impl Entry {
    pub(crate) fn new(mut records: Vec<Record>, now: Time) -> Self {
        records
            .sort_unstable_by_key(|it| (it.role == Role::Marker, Reverse(it.data.header.created)));
        let markers = records.iter().filter(|it| it.role == Role::Marker);
        let blocked_until = markers.map(Record::end).max().unwrap_or_default();
        let (string_created, string_end) = match latest_string(&records) {
            Some(string) => (Some(string.data.header.created), string.end()),
            None => (None, NEVER),
        };
        let last_hash = hash_expiring_last(&records).map(|it| (it.id, it.created(), it.end()));
        let mut entry = Self { is_write_blocked: now < blocked_until, now, ..Self::default() };
        for record in records {
            // An earlier value must not appear again when the string that replaced it expires. A
            // record that was created after `string_end` has begun the key anew.
            let shares_string_end = match record.role {
                Role::Data(Kind::String) => record.created() < string_end,
                Role::Data(_) => Some(record.data.header.created) < string_created,
                Role::Marker => false,
            };
            let mut end = record.end();
            // No record may last beyond its own expiry: its tombstone may be gone by then (rule T6).
            if let Some((_, created, last_end)) = last_hash
                && record.created() < last_end
                && takes_expiry(&record, created)
            {
                end = end.min(last_end);
            }
            let is_expired = end <= now || (shares_string_end && string_end <= now);
            let is_empty = record::is_empty(&record.data, record.role);
            match record.role {
                Role::Marker if !is_expired => entry.markers.push(record),
                Role::Marker => entry.dead.push(record),
                Role::Data(_) if record.created() < blocked_until => entry.dead.push(record),
                Role::Data(_) if is_expired => {
                    entry.has_expired |= !is_empty;
                    entry.dead.push(record);
                }
                Role::Data(_) if is_empty => entry.empty.push(record),
                Role::Data(kind) if entry.kind().is_none_or(|it| it == kind) => {
                    entry.live.push(record);
                }
                Role::Data(_) => entry.dead.push(record),
            }
        }
        entry.dead.sort_by_key(|it| {
            let is_last_hash = last_hash.is_some_and(|(id, ..)| id == it.id);
            (it.role == Role::Marker, Some(it.data.header.created) == string_created, is_last_hash)
        });
        entry.has_expired &= entry.live.is_empty();
        if let Some(latest) = latest_string(&entry.live)
            && entry.live.iter().any(|it| counters::is_in_string(&it.data))
        {
            let written = latest.data.attributes.register(VALUE.as_str());
            entry.sum = Counters::of_key(&entry.live).sum(&VALUE, written);
        }
        entry
    }

    /// What the key holds; `None` if it does not exist.
    pub(crate) fn kind(&self) -> Option<Kind> {
        match self.live.first()?.role {
            Role::Data(kind) => Some(kind),
            Role::Marker => None,
        }
    }

    pub(crate) const fn exists(&self) -> bool {
        !self.live.is_empty()
    }

    /// The edits of a write that relies on this state. A plain write fails with
    /// [`KeyspaceError::NotReady`] if the key is locked on the owner that executes it.
    // Rule lock-stops-writes (Q4).
    pub(crate) fn guard(&self, mut edits: Vec<Edit>) -> Vec<Edit> {
        edits.extend(self.lacks_turn.then_some(UNLESS_LOCKED));
        edits
    }

    /// The size of all live records, read or not.
    pub(crate) fn bytes(&self) -> usize {
        self.unread_bytes + self.live.iter().map(|it| it.data.size_bytes()).sum::<usize>()
    }

    /// Fails if the key holds another kind of value.
    pub(crate) fn expect(&self, kind: Kind) -> Result<()> {
        if self.kind().is_none_or(|it| it == kind) { Ok(()) } else { Err(KeyspaceError::WrongType) }
    }

    /// The `live` record whose expiry the key reports: the latest string, the hash that expires
    /// last, or else the newest record.
    pub(crate) fn leading(&self) -> Option<&Record> {
        let Some(last) = hash_expiring_last(&self.live) else {
            return latest_string(&self.live).or_else(|| self.live.first());
        };
        let mut lasting = self.live.iter().filter(|it| it.expiry() == NEVER);
        lasting.find(|it| !takes_expiry(it, last.created())).or(Some(last))
    }

    /// The record whose counters take an addition to this register. For a field, that record must
    /// hold the field: any other record can become `empty`, and its counters then no longer count.
    pub(crate) fn record_to_add_to(&self, register: &AttributeName) -> Option<&Record> {
        if self.kind() == Some(Kind::Hash)
            && let Some(holder) = self.live.iter().find(|it| it.holds(register))
        {
            return Some(holder);
        }
        latest_string(&self.live).or_else(|| self.live.first())
    }

    /// The expiry that the key was given.
    pub(crate) fn expiry(&self) -> Time {
        self.leading().map_or(NEVER, Record::expiry)
    }

    pub(crate) fn string(&self) -> Result<Option<&[u8]>> {
        self.expect(Kind::String)?;
        Ok(self.sum.as_deref().or_else(|| self.leading().map(|it| record::string(&it.data))))
    }

    /// The latest content of each register of a hash, also of registers that hold no field. The
    /// value of a field includes its counters.
    pub(crate) fn registers(&self) -> Result<Registers<'_>> {
        self.expect(Kind::Hash)?;
        let mut latest: BTreeMap<AttributeName, (&Record, Cow<'_, [u8]>)> = BTreeMap::new();
        for record in &self.live {
            for (name, content) in record.data.registers() {
                let held = latest.get(&name);
                if held.is_none_or(|(other, _)| other.stamp_of(&name) < record.stamp_of(&name)) {
                    latest.insert(name, (record, content));
                }
            }
        }
        let counters = Counters::of_key(&self.live);
        let mut registers = Registers::new();
        for (name, (_, mut content)) in latest {
            if !counters.is_empty()
                && let Some((field, value)) = record::read_field(&name, &content)
                && let Some(sum) = counters.sum(&name, Some(value))
                && let Edit::SetRegister(_, summed) = record::write_field(field, &sum)
            {
                content = Cow::Owned(summed.bytes().to_vec());
            }
            registers.insert(name, content);
        }
        Ok(registers)
    }

    pub(crate) fn members(&self) -> Result<BTreeSet<&[u8]>> {
        self.expect(Kind::Set)?;
        Ok(self.elements().collect())
    }

    /// The elements of a set or sorted set. Several records may have the same one.
    pub(crate) fn elements(&self) -> impl Iterator<Item = &[u8]> {
        self.live.iter().flat_map(|it| record::elements(&it.data))
    }

    /// An empty record that can take fields or members.
    pub(crate) fn reusable(&self, kind: Kind) -> Option<&Record> {
        let is_recent = |it: &Record| self.now.since(it.last_write()) < EMPTY_REUSED_MS;
        self.empty
            .iter()
            .find(|it| it.role == Role::Data(kind) && it.is_fresh(self.now) && is_recent(it))
    }
}

/// The string record that was written last. A record that `INCR` has created counts as never
/// written. If there are only such records, it returns the last one in `records`.
fn latest_string(records: &[Record]) -> Option<&Record> {
    let strings = records.iter().filter(|it| it.role == Role::Data(Kind::String));
    strings.max_by_key(|it| it.string_rank())
}

/// The hash record that expires last, among those with fields and an expiry.
fn hash_expiring_last(records: &[Record]) -> Option<&Record> {
    let hashes = records.iter().filter(|it| it.role == Role::Data(Kind::Hash));
    let expiring = hashes.filter(|it| it.expiry() != NEVER && !record::is_empty(&it.data, it.role));
    expiring.max_by_key(|it| it.expiry())
}

/// True if `record` takes the expiry of another hash record, which was created at `created`. That
/// holds for a concurrent hash record without an expiry: its creator has only written fields, and
/// such a write keeps the expiry of a key.
fn takes_expiry(record: &Record, created: Time) -> bool {
    record.role == Role::Data(Kind::Hash)
        && record.expiry() == NEVER
        && record.created().0.abs_diff(created.0) < CREATED_TOGETHER_MS
}

#[cfg(test)]
mod tests;
