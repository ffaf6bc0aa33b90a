//! The writes that sets and sorted sets share: inserting and removing elements.

use protocol::limits::EDITS_MAX;
use session::Edit;

use crate::Keyspace;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::Attempt;
use crate::layout::elements::parts;
use crate::layout::record::{self, MEMBERS, Record, Role};
use crate::limits::{PART_BYTES, SET_BYTES_MAX};
use crate::meaning::entry::Entry;
use crate::records::writing::NewRecord;
use crate::types::{Key, Kind};

impl<H: Host> Keyspace<H> {
    /// Fails if a key has no room for these elements.
    pub(crate) fn check_room(&self, entry: &Entry, elements: &[&[u8]]) -> Result<()> {
        elements.iter().try_for_each(|element| self.check_bytes(element.len()))?;
        let added: usize = elements.iter().map(|element| element.len()).sum();
        if elements.is_empty() || entry.bytes() + added <= SET_BYTES_MAX {
            return Ok(());
        }
        Err(KeyspaceError::TooLarge(format!(
            "the set is too large: the limit is {SET_BYTES_MAX} bytes; remove members, or name the \
             set in resp.discard if it only tracks expiry"
        )))
    }

    /// Inserts elements where there is room.
    pub(crate) async fn insert_elements(
        &self,
        (key, kind): (Key<'_>, Kind),
        entry: &Entry,
        elements: &[&[u8]],
    ) -> Result<Attempt> {
        let mut parts = parts(elements.iter().copied()).into_iter().peekable();
        // A large element gets a record of its own. In a shared record, the large elements of
        // several nodes could together exceed a frame.
        let is_small =
            |part: &Vec<Edit>| part.iter().map(Edit::size_bytes).sum::<usize>() <= PART_BYTES;
        let has_room = |it: &&Record| it.is_fresh(entry.now) && it.data.size_bytes() < PART_BYTES;
        if let Some(first) = parts.next_if(is_small)
            && self.add((key, kind), entry, entry.live.iter().find(has_room), first).await?
                == Attempt::Conflict
        {
            return Ok(Attempt::Conflict);
        }
        for content in parts {
            let expiry = entry.expiry();
            let new = NewRecord { key, role: Role::Data(kind), expiry, content };
            Box::pin(self.create(new)).await?;
        }
        Ok(Attempt::Written)
    }

    /// Removes the elements for which `is_removed` is true. A record stays even if it becomes
    /// empty, because ending it would also remove a concurrent addition.
    pub(crate) async fn remove_elements(
        &self,
        key: Key<'_>,
        entry: &Entry,
        is_removed: impl Fn(&[u8]) -> bool,
    ) -> Result<()> {
        for record in &entry.live {
            let removed = record::elements(&record.data).filter(|it| is_removed(it));
            let edits: Vec<Edit> =
                removed.map(|it| Edit::RemoveElement(MEMBERS, it.into())).collect();
            for part in edits.chunks(EDITS_MAX) {
                self.edit(record, part.to_vec()).await?;
            }
        }
        if entry.exists() && entry.unread_bytes == 0 && entry.elements().all(is_removed) {
            self.announce("del", key);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use session::RECORD_BYTES_MAX;

    use super::*;
    use crate::test_host::TestHost;

    #[tokio::test]
    async fn large_members_that_are_added_at_once_all_fit() {
        let keys = TestHost::new().keyspace();
        let key = Key { database: 0, name: b"set" };
        keys.add_members(key, &[b"small"]).await.unwrap();
        let seen_by_all = keys.entry(key).await.unwrap();
        for byte in 0..4 {
            let member = vec![byte; RECORD_BYTES_MAX / 2];
            let added = keys.insert_elements((key, Kind::Set), &seen_by_all, &[&member]).await;
            assert_eq!(added, Ok(Attempt::Written));
        }
        assert_eq!(keys.members(key).await.unwrap().len(), 5);
    }
}
