//! Keeps a key from staying without the expiry that a script or a transaction is about to give it.
//!
//! The commands of such a *batch* take effect one by one, and the node may crash between `INCR` and
//! `EXPIRE`. So a write that would leave a key without an expiry stores a *provisional* one, which
//! the later commands of the batch do not see. A key that already exists without an expiry gets no
//! provisional one.
//!
//! A transaction knows its expiries beforehand, and uses those. A script does not, so its new keys
//! expire with its turns. After a crash, the next script then finds none of them. At its end, a
//! script removes the provisional expiries that are left. It fails unless the owners learn of that
//! in time, because another node may otherwise have ended a key with the script's writes in it.
//!
//! The provisional expiry of a script's new key has a mark in the record. No other client copies a
//! marked expiry, because the script would miss the copy. A node asks the other owners before it
//! lets such a key expire, because its own copy may lack the removal of the expiry.
//!
//! A batch may also lose a key whose expiry it knows: `SET EX` is refused for lack of memory, or a
//! key that the batch has read is purged or evicted. The next `INCR` then creates the key with that
//! *expected* expiry.

use std::collections::BTreeMap;

use parking_lot::MutexGuard;
use session::{Edit, SKEW_MS_MAX, Time, VersionVector};

use crate::Keyspace;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::sessions::RecordId;
use crate::layout::record::{self, NEVER, Record};
use crate::limits::{LEASE_MS, LEASE_RENEWED_AFTER};
use crate::meaning::entry::Entry;
use crate::types::Key;

/// A database and a name.
pub(crate) type Name = (u8, Vec<u8>);

/// The database of each record that a batch has written, and its version after that write.
pub(crate) type OwnWrites = BTreeMap<RecordId, (u8, VersionVector)>;

/// The provisional expiries of one script or transaction.
#[derive(Default)]
pub(crate) struct Provisional {
    /// The provisional expiry of any new key. Only a script has one.
    of_new_keys: Option<Time>,
    /// The expiries that the remaining commands of a transaction will set.
    planned: BTreeMap<Name, Time>,
    /// The provisional expiries that the batch has stored. One counts only while its key has
    /// exactly that expiry. So it does no harm if its write has failed, or another command has set
    /// an expiry since.
    pub(crate) given: BTreeMap<Name, GivenExpiry>,
    /// For each key, the expiry that the batch has last read or tried to write. Removing a key
    /// drops it.
    expected: BTreeMap<Name, Time>,
    pub(crate) own_writes: OwnWrites,
}

#[derive(Clone, Copy)]
pub(crate) struct GivenExpiry {
    pub(crate) time: Time,
    /// True if the batch has created the key.
    pub(crate) is_new_key: bool,
}

impl Provisional {
    pub(crate) fn for_script(of_new_keys: Time) -> Self {
        Self { of_new_keys: Some(of_new_keys), ..Self::default() }
    }

    pub(crate) fn plan(&mut self, key: Key<'_>, time: Time) {
        self.planned.insert(name_of(key), time);
    }
}

impl<H: Host> Keyspace<H> {
    /// Call it before the last command of a transaction that sets the expiry of this key.
    pub fn end_planned_expiry(&self, key: Key<'_>) {
        if let Some(mut provisional) = self.provisional() {
            provisional.planned.remove(&name_of(key));
        }
    }

    /// Call it when a script or `FLUSHDB` within a transaction may remove any key.
    pub fn forget_expected_expiries(&self) {
        if let Some(mut provisional) = self.provisional() {
            provisional.expected.clear();
        }
    }

    /// Notes the expected expiry of a key. If a later command of the batch has to create the key,
    /// the key gets this expiry.
    pub(crate) fn expect_expiry(&self, key: Key<'_>, time: Time) {
        let Some(mut provisional) = self.provisional() else { return };
        if time == NEVER {
            provisional.expected.remove(&name_of(key));
        } else {
            provisional.expected.insert(name_of(key), time);
        }
    }

    /// Expects the expiry that a command has just read.
    pub(crate) fn expect_expiry_of(&self, key: Key<'_>, entry: &Entry) {
        if self.scope.provisional.is_some() && entry.exists() {
            self.expect_expiry(key, self.expiry_of(key, entry));
        }
    }

    /// The expiry of a key as the commands of this handle see it: their own provisional expiry
    /// counts as none. An absent key has the expected expiry.
    pub(crate) fn expiry_of(&self, key: Key<'_>, entry: &Entry) -> Time {
        let Some(provisional) = self.provisional() else { return entry.expiry() };
        if !entry.exists() {
            return provisional.expected.get(&name_of(key)).copied().unwrap_or(NEVER);
        }
        match provisional.given.get(&name_of(key)) {
            Some(given) if given.time == entry.expiry() => NEVER,
            Some(_) | None => entry.expiry(),
        }
    }

    /// The expiry that a write must store if its command asks for `wanted`. In a batch, a
    /// provisional expiry may stand in for [`NEVER`].
    pub(crate) fn expiry_to_store(&self, key: Key<'_>, entry: &Entry, wanted: Time) -> Time {
        self.expect_expiry(key, wanted);
        let Some(mut provisional) = self.provisional() else { return wanted };
        let name = name_of(key);
        let given = provisional.given.get(&name).map(|given| given.time);
        if wanted != NEVER {
            if given == Some(wanted) {
                provisional.given.remove(&name);
            }
            return wanted;
        }
        let before = entry.expiry();
        if entry.exists() && (before == NEVER || given == Some(before)) {
            return before;
        }
        let Some(mut time) = provisional.planned.get(&name).copied().or(provisional.of_new_keys)
        else {
            return NEVER;
        };
        if entry.exists() {
            // A crash must not shorten the life of the key, and the time must differ from a real one.
            time = time.max(before.plus(1));
        }
        provisional.given.insert(name, GivenExpiry { time, is_new_key: !entry.exists() });
        time
    }

    /// The expiry that a write of fields or members must store, so that the key keeps its expiry.
    pub(crate) fn expiry_to_keep(&self, key: Key<'_>, entry: &Entry) -> Time {
        if self.expires_with_other_script(key, entry) {
            return NEVER;
        }
        if entry.exists() {
            return entry.expiry();
        }
        self.expiry_to_store(key, entry, self.expiry_of(key, entry))
    }

    /// True if the key has the provisional expiry of another client's script. A write that keeps the
    /// expiry of such a key stores none.
    // Rule silent-holder-loses-lease (Q3).
    pub(crate) fn expires_with_other_script(&self, key: Key<'_>, entry: &Entry) -> bool {
        entry.leading().is_some_and(Record::has_provisional_expiry)
            && self.expiry_of(key, entry) != NEVER
    }

    /// Marks the provisional expiry in these edits, if a script has created the key.
    pub(crate) fn mark_provisional(&self, key: Key<'_>, edits: &mut [Edit]) {
        if let Some(provisional) = self.provisional()
            && let Some(time) = provisional.of_new_keys
            && provisional.given.get(&name_of(key)).is_some_and(|given| given.is_new_key)
        {
            for edit in edits {
                record::mark_provisional(edit, time);
            }
        }
    }

    /// True if a script has given this record its expiry, and has yet to replace that expiry.
    pub(crate) fn expires_with_script(&self, record: &Record) -> bool {
        let Some(provisional) = self.provisional() else { return false };
        provisional.of_new_keys.is_some()
            && provisional.given.values().any(|given| given.time == record.expiry())
    }

    /// Call it when a key has got a real expiry. That saves the read at the end of a script. Fails
    /// if the provisional expiry may have passed first.
    pub(crate) fn forget_provisional(&self, key: Key<'_>) -> Result<()> {
        let Some(mut provisional) = self.provisional() else { return Ok(()) };
        match provisional.given.remove(&name_of(key)) {
            Some(given) if provisional.of_new_keys.is_some() => self.check_replaced_in_time(given),
            Some(_) | None => Ok(()),
        }
    }

    /// True if the provisional expiries of a script are due for renewal: they have no more time
    /// left than a lease that is due. If so, new keys expire at `until`.
    pub(crate) fn advance_provisional(&self, until: Time) -> bool {
        let due =
            self.host().cluster_time().plus(LEASE_MS - LEASE_RENEWED_AFTER.as_millis() as u64);
        let Some(mut provisional) = self.provisional() else { return false };
        let is_due = provisional.of_new_keys.is_some_and(|time| time <= due && time < until);
        if is_due {
            provisional.of_new_keys = Some(until);
        }
        is_due
    }

    /// Call it when the owners have the expiry that replaces `given`. Fails if the clock of any node
    /// may have reached `given`: that node may have ended the key, and an end wins over each edit.
    pub(crate) fn check_replaced_in_time(&self, given: GivenExpiry) -> Result<()> {
        if given.time <= self.host().cluster_time().plus(SKEW_MS_MAX) {
            return Err(KeyspaceError::Unavailable);
        }
        Ok(())
    }

    pub(crate) fn given_expiries(&self) -> BTreeMap<Name, GivenExpiry> {
        self.provisional().map(|provisional| provisional.given.clone()).unwrap_or_default()
    }

    /// `None` outside of a script or a transaction.
    pub(crate) fn provisional(&self) -> Option<MutexGuard<'_, Provisional>> {
        Some(self.scope.provisional.as_ref()?.lock())
    }
}

pub(crate) fn name_of(key: Key<'_>) -> Name {
    (key.database, key.name.to_vec())
}

pub(crate) fn key_of((database, name): &Name) -> Key<'_> {
    Key { database: *database, name }
}

#[cfg(test)]
mod tests;
