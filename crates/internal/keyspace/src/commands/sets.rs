//! Commands for sets. A removal takes only the additions that it has seen (rule A3).

use std::collections::BTreeSet;

use crate::Keyspace;
use crate::atomicity::claims::Purpose;
use crate::error::Result;
use crate::host::Host;
use crate::layout::record;
use crate::meaning::entry::Entry;
use crate::records::reading::Needs;
use crate::types::{Key, Kind};

impl<H: Host> Keyspace<H> {
    /// All members. Session stores use them to end all sessions of a user, so this fails if a
    /// member might be missing.
    pub async fn members(&self, key: Key<'_>) -> Result<Vec<Vec<u8>>> {
        let entry = self.read(key, Needs::AllRecords).await?;
        Ok(entry.members()?.into_iter().map(<[u8]>::to_vec).collect())
    }

    /// True if the set has this member.
    pub async fn is_member(&self, key: Key<'_>, member: &[u8]) -> Result<bool> {
        let named = BTreeSet::from([member]);
        let mut claim = self.claim(key);
        let part = || self.part_with_members(key, &named);
        let entry = claim.part_or_entry(Purpose::Read(Needs::AllRecords), part).await?;
        Ok(count_held(&entry, &named)? > 0)
    }

    /// Adds members, and returns how many are new.
    pub async fn add_members(&self, key: Key<'_>, members: &[&[u8]]) -> Result<usize> {
        let added: BTreeSet<&[u8]> = members.iter().copied().collect();
        let mut claim = self.claim(key);
        let part = || self.part_with_members(key, &added);
        loop {
            let entry = claim.part_or_entry(Purpose::Write, part).await?;
            let new = added.len() - count_held(&entry, &added)?;
            if claim.waits_if(new > 0).await? {
                continue;
            }
            // A member that only an old record has is added again, so that it outlives that record.
            let mut missing = added.clone();
            for fresh in entry.live.iter().filter(|it| it.is_fresh(entry.now)) {
                for held in record::elements(&fresh.data) {
                    missing.remove(held);
                }
            }
            let missing = Vec::from_iter(missing);
            self.check_room(&entry, &missing)?;
            if entry.is_write_blocked
                || claim
                    .is_written(self.insert_elements((key, Kind::Set), &entry, &missing).await)
                    .await?
            {
                return Ok(new);
            }
        }
    }

    /// Removes members, and returns how many existed.
    pub async fn remove_members(&self, key: Key<'_>, members: &[&[u8]]) -> Result<usize> {
        let removed: BTreeSet<&[u8]> = members.iter().copied().collect();
        let mut claim = self.claim(key).deleting();
        let part = || self.part_with_members(key, &removed);
        loop {
            let entry = claim.part_or_entry(Purpose::Change, part).await?;
            let count = count_held(&entry, &removed)?;
            if claim.waits_if(count > 0).await? {
                continue;
            }
            self.remove_elements(key, &entry, |member| removed.contains(member)).await?;
            return claim.reply(count);
        }
    }
}

/// How many of these members a set has.
fn count_held(entry: &Entry, members: &BTreeSet<&[u8]>) -> Result<usize> {
    entry.expect(Kind::Set)?;
    Ok(entry.elements().filter(|it| members.contains(it)).collect::<BTreeSet<_>>().len())
}
