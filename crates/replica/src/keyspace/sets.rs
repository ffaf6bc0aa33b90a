//! Commands for sets. A removal takes only the additions that it has seen (rule A3).

use std::collections::BTreeSet;

use session::{Edit, EncodedValue};

use super::reading::Needs;
use super::record::{self, MEMBERS};
use super::writing::Restarts;
use super::{Key, Keyspace, Kind, Result};

impl Keyspace {
    /// All members. Stores end the sessions of a user by them, so this fails rather than miss one.
    pub async fn members(&self, key: Key<'_>) -> Result<Vec<Vec<u8>>> {
        let members = self.entry_with(key, Needs::AllRecords).await?.members()?;
        Ok(members.iter().map(|member| member.bytes().to_vec()).collect())
    }

    /// Adds members, and returns how many are new.
    pub async fn add_members(&self, key: Key<'_>, members: &[&[u8]]) -> Result<usize> {
        let added: BTreeSet<EncodedValue> = members.iter().map(|it| (*it).into()).collect();
        let mut restarts = Restarts::new();
        loop {
            let entry = self.entry_to_write(key).await?;
            let new = added.difference(&entry.members()?).count();
            // A member that only an old record has is added again, so that it stays.
            let fresh = entry.live.first().filter(|it| it.is_fresh(entry.now));
            let held = fresh.map(|it| record::members(&it.session)).unwrap_or_default();
            let missing = added.iter().filter(|member| !held.contains(member));
            let edits: Vec<Edit> = missing.map(|it| Edit::Insert(MEMBERS, it.clone())).collect();
            if entry.is_sealed
                || edits.is_empty()
                || self.add((key, Kind::Set), &entry, fresh, edits).await?
            {
                return Ok(new);
            }
            restarts.pause().await?;
        }
    }

    /// Removes members, and returns how many existed. The last one leaves an empty record, because
    /// an end would also take a concurrent addition.
    pub async fn remove_members(&self, key: Key<'_>, members: &[&[u8]]) -> Result<usize> {
        let entry = self.entry_to_change(key).await?;
        let mut left = entry.members()?;
        let named = members.iter().map(|member| EncodedValue::from(*member));
        let removed: Vec<EncodedValue> = named.filter(|member| left.remove(member)).collect();
        for record in &entry.live {
            let held = record::members(&record.session);
            let present = removed.iter().filter(|member| held.contains(member));
            let edits: Vec<Edit> =
                present.map(|it| Edit::RemoveElement(MEMBERS, it.clone())).collect();
            for part in edits.chunks(protocol::limits::EDITS_MAX) {
                self.edit(record, part.to_vec()).await?;
            }
        }
        if entry.exists() && left.is_empty() {
            self.announce("del", key);
        }
        Ok(removed.len())
    }
}
