//! Commands for hashes. Each field is a register, so concurrent writes of different fields all stay.

use std::collections::{BTreeMap, BTreeSet};

use session::{AttributeKind, AttributeName, Edit};

use super::limits::EDIT_BYTES_MAX;
use super::record::{field_register, read_field, write_field};
use super::writing::Restarts;
use super::{Key, Keyspace, KeyspaceError, Kind, Result};

impl Keyspace {
    /// All fields with their values.
    pub async fn hash(&self, key: Key<'_>) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let registers = self.entry(key).await?.registers()?;
        let fields = registers.iter().filter_map(|(name, content)| read_field(name, content));
        Ok(fields.map(|(field, value)| (field.to_vec(), value.to_vec())).collect())
    }

    /// The values of these fields.
    pub async fn hash_values(
        &self,
        key: Key<'_>,
        fields: &[&[u8]],
    ) -> Result<Vec<Option<Vec<u8>>>> {
        let registers = self.entry(key).await?.registers()?;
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
        let mut restarts = Restarts::new();
        loop {
            let entry = self.entry_to_write(key).await?;
            let registers = entry.registers()?;
            let new = edits.iter().filter(|edit| !registers.contains_key(edit.name())).count();
            if entry.is_sealed
                || edits.is_empty()
                || self.add((key, Kind::Hash), &entry, entry.live.first(), edits.clone()).await?
            {
                return Ok(new);
            }
            restarts.pause().await?;
        }
    }

    /// Removes fields, and returns how many existed.
    pub async fn hash_remove(&self, key: Key<'_>, fields: &[&[u8]]) -> Result<usize> {
        let entry = self.entry_to_change(key).await?;
        let mut left = entry.registers()?;
        let names = fields.iter().map(|field| field_register(field));
        let removed: BTreeSet<AttributeName> =
            names.filter(|it| left.remove(it).is_some()).collect();
        for record in &entry.live {
            let has = |name: &&AttributeName| {
                record.session.content(name).kind() != AttributeKind::Absent
            };
            let edits: Vec<Edit> = removed.iter().filter(has).cloned().map(Edit::Remove).collect();
            if !edits.is_empty() {
                self.edit(record, edits).await?;
            }
        }
        if entry.exists() && !left.iter().any(|(name, content)| read_field(name, content).is_some())
        {
            self.announce("del", key);
        }
        Ok(removed.len())
    }
}
