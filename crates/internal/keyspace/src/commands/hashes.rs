//! Commands for hashes. Each field is a register, so concurrent writes of different fields all stay.

use std::collections::BTreeMap;

use session::{AttributeName, Edit};

use crate::Keyspace;
use crate::atomicity::claims::Purpose;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::Attempt;
use crate::layout::counters::Counters;
use crate::layout::record::{Record, field_register, read_field, write_field};
use crate::limits::{EDIT_BYTES_MAX, FIELDS_AT_ONCE, FIELDS_MAX};
use crate::meaning::entry::{Entry, Registers};
use crate::records::reading::Needs;
use crate::types::{Key, Kind};

/// What a register takes in a record, besides its name and its content.
const REGISTER_BYTES: usize = 24;

impl<H: Host> Keyspace<H> {
    /// All fields with their values.
    pub async fn hash(&self, key: Key<'_>) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut pairs = Vec::new();
        self.visit_hash(key, |field, value| pairs.push((field.to_vec(), value.to_vec()))).await?;
        Ok(pairs)
    }

    /// Calls `visit` with each field and its value, so that the caller copies only what it needs.
    pub async fn visit_hash(
        &self,
        key: Key<'_>,
        mut visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<()> {
        let entry = self.read(key, Needs::AnyRecord).await?;
        for (name, content) in &entry.registers()? {
            if let Some((field, value)) = read_field(name, content) {
                visit(field, value);
            }
        }
        Ok(())
    }

    /// The values of these fields.
    pub async fn hash_values(
        &self,
        key: Key<'_>,
        fields: &[&[u8]],
    ) -> Result<Vec<Option<Vec<u8>>>> {
        let entry = self.read(key, Needs::AnyRecord).await?;
        let registers = entry.registers()?;
        let value_of = |field: &&[u8]| {
            let (name, content) = registers.get_key_value(&field_register(field))?;
            Some(read_field(name, content)?.1)
        };
        let values: Vec<Option<&[u8]>> = fields.iter().map(value_of).collect();
        // A command that repeats a field must not multiply a large value.
        if values.iter().flatten().map(|it| it.len()).sum::<usize>() > EDIT_BYTES_MAX {
            let why = "the reply would be too large; name each field once";
            return Err(KeyspaceError::TooLarge(why.to_owned()));
        }
        Ok(values.into_iter().map(|value| value.map(<[u8]>::to_vec)).collect())
    }

    /// Writes fields, and returns how many are new.
    pub async fn hash_set(&self, key: Key<'_>, pairs: &[(&[u8], &[u8])]) -> Result<usize> {
        let last: BTreeMap<&[u8], &[u8]> = pairs.iter().copied().collect();
        let edits: Vec<Edit> =
            last.iter().map(|(field, value)| write_field(field, value)).collect();
        let mut claim = self.claim(key);
        loop {
            let entry = claim.entry(Purpose::Write).await?;
            let registers = entry.registers()?;
            let new = edits.iter().filter(|edit| !registers.contains_key(edit.name())).count();
            self.check_growth(&entry, &registers, &edits)?;
            // A deletion that is under way may end only one of two records. So the reply must not
            // rely on one record while the write goes to the other.
            let has = |record: &Record, edit: &Edit| record.stamp_of(edit.name()).is_some();
            let relies_on_older = entry.live.split_first().is_some_and(|(newest, older)| {
                edits.iter().any(|edit| older.iter().any(|it| has(it, edit)) && !has(newest, edit))
            });
            if claim.waits_if(relies_on_older).await? {
                continue;
            }
            if entry.is_write_blocked
                || claim.is_written(self.write_fields(key, entry, &edits).await).await?
            {
                return Ok(new);
            }
        }
    }

    /// Fails if these writes of fields would make a hash grow beyond a limit.
    pub(crate) fn check_growth(
        &self,
        entry: &Entry,
        registers: &Registers<'_>,
        writes: &[Edit],
    ) -> Result<()> {
        let mut new_fields = 0;
        let mut added_bytes = 0;
        let mut freed_bytes = 0;
        for write in writes {
            let Edit::SetRegister(name, content) = write else { continue };
            added_bytes += content.bytes().len();
            if let Some(held) = registers.get(name) {
                freed_bytes += held.len();
            } else {
                new_fields += 1;
                added_bytes += REGISTER_BYTES + name.as_str().len();
            }
        }
        let fields = registers.iter().filter(|(name, it)| read_field(name, it).is_some());
        if new_fields > 0 && fields.count() + new_fields > FIELDS_MAX {
            return Err(KeyspaceError::TooLarge(format!(
                "the hash has too many fields: the limit is {FIELDS_MAX}; use fewer names"
            )));
        }
        if added_bytes <= freed_bytes {
            return Ok(());
        }
        let held = entry.bytes().saturating_sub(replaced_bytes(entry, registers));
        self.check_bytes(held + added_bytes - freed_bytes)
    }

    /// Writes fields to the newest record, and removes their counters.
    async fn write_fields(
        &self,
        key: Key<'_>,
        mut entry: Entry,
        writes: &[Edit],
    ) -> Result<Attempt> {
        for (index, writes) in writes.chunks(FIELDS_AT_ONCE).enumerate() {
            if index > 0 {
                entry = Box::pin(self.entry_to_write(key)).await?;
                entry.expect(Kind::Hash)?;
            }
            for older in entry.live.iter().skip(1) {
                Box::pin(self.replace_counts(older, writes)).await?;
            }
            let record = entry.live.first();
            let counters = Counters::of(record.or_else(|| entry.reusable(Kind::Hash)));
            let mut edits = Vec::from_iter(writes.iter().flat_map(|it| counters.clear(it.name())));
            edits.extend_from_slice(writes);
            if self.add((key, Kind::Hash), &entry, record, edits).await? == Attempt::Conflict {
                return Ok(Attempt::Conflict);
            }
        }
        Ok(Attempt::Written)
    }

    /// Writes the fields that have counters in an older record to that record too. The same commit
    /// clears these counters, so no read adds them to the new value.
    async fn replace_counts(&self, older: &Record, writes: &[Edit]) -> Result<()> {
        let counters = Counters::of([older]);
        let mut edits = Vec::new();
        for write in writes {
            let clearing = counters.clear(write.name());
            if !clearing.is_empty() {
                edits.extend(clearing);
                edits.push(write.clone());
            }
        }
        if edits.is_empty() {
            return Ok(());
        }
        self.edit(older, edits).await.map(drop)
    }

    /// Removes fields, and returns how many existed.
    pub async fn hash_remove(&self, key: Key<'_>, fields: &[&[u8]]) -> Result<usize> {
        let mut claim = self.claim(key).stopping_writes().deleting();
        loop {
            let entry = claim.entry(Purpose::Change).await?;
            let mut left = entry.registers()?;
            let names = fields.iter().map(|field| field_register(field));
            let removed: Vec<AttributeName> =
                names.filter(|it| left.remove(it).is_some()).collect();
            if claim.waits_if(!removed.is_empty()).await? {
                continue;
            }
            let has_field = left.iter().any(|(name, content)| read_field(name, content).is_some());
            if has_field && !removed.is_empty() {
                self.share_expiry(&entry).await?;
            }
            self.remove_fields(&entry, &removed).await?;
            if entry.exists() && !has_field {
                self.announce("del", key);
            }
            return claim.reply(removed.len());
        }
    }

    /// Removes these registers and their counters from every record. The oldest record comes first,
    /// so that no read finds a value that a newer record has replaced.
    pub(crate) async fn remove_fields(&self, entry: &Entry, names: &[AttributeName]) -> Result<()> {
        for record in entry.live.iter().rev().chain(&entry.empty) {
            let counters = Counters::of([record]);
            for names in names.chunks(FIELDS_AT_ONCE) {
                let mut edits = Vec::new();
                for name in names {
                    edits.extend(counters.clear(name));
                    if record.holds(name) {
                        edits.push(Edit::Remove(name.clone()));
                    }
                }
                if !edits.is_empty() {
                    self.edit(record, edits).await?;
                }
            }
        }
        Ok(())
    }
}

/// The size of the values that are hidden by later writes to other records. No client can see them.
fn replaced_bytes(entry: &Entry, registers: &Registers<'_>) -> usize {
    if entry.live.len() < 2 {
        return 0;
    }
    let stored = entry.live.iter().flat_map(|record| record.data.registers());
    let stored_bytes: usize = stored.map(|(_, content)| content.len()).sum();
    stored_bytes.saturating_sub(registers.values().map(|content| content.len()).sum())
}

#[cfg(test)]
mod tests;
