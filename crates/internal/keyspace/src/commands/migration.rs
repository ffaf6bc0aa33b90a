//! What the port needs while its keys move from or to a Redis.

use std::collections::BTreeSet;

use protocol::CopyUse;
use session::Slot;
use tokio::task::coop::consume_budget;

use crate::Keyspace;
use crate::error::Result;
use crate::host::Host;
use crate::host::sessions::DISCARDED;
use crate::layout::record::{Role, identity};
use crate::limits::{DATABASES, FIELDS_MAX, NAME_BYTES_MAX, SET_BYTES_MAX};
use crate::records::reading::Needs;
use crate::types::{Key, Kind};

impl<H: Host> Keyspace<H> {
    /// The string of a key in this cluster. Unlike [`get`](Self::get), it does not wait for
    /// processes outside of it.
    pub async fn peek(&self, key: Key<'_>) -> Result<Option<Vec<u8>>> {
        let entry = self.look_up(key, Needs::AnyRecord).await?.entry;
        Ok(entry.string()?.map(<[u8]>::to_vec))
    }

    /// The databases that may have keys. One pass over this node's copies saves a scan of each
    /// empty database. If other nodes may have further keys, it returns all databases.
    pub async fn used_databases(&self) -> BTreeSet<u8> {
        let mut used = BTreeSet::new();
        for slot in 0..Slot::COUNT {
            let is_complete = self.read_local_slot(slot, CopyUse::Answer, |local| {
                let records = local.iter().filter_map(|(_, it)| Key::of(it));
                used.extend(records.map(|key| key.database).filter(|it| *it < DATABASES));
                !local.may_lack()
            });
            if is_complete != Some(true) {
                return (0..DATABASES).collect();
            }
            consume_budget().await;
        }
        used
    }

    /// True if this node has data of a client's key. It asks no other node.
    pub async fn holds_keys(&self) -> bool {
        for slot in 0..Slot::COUNT {
            let is_held = self.read_local_slot(slot, CopyUse::Hint, |local| {
                local.iter().any(|(_, data)| {
                    matches!(identity(data), Some((Role::Data(_), _)))
                        && Key::of(data).is_some_and(|key| key.database < DATABASES)
                })
            });
            if is_held == Some(true) {
                return true;
            }
            consume_budget().await;
        }
        false
    }

    /// False if a key with so many fields or members, and bytes in them, exceeds a limit. Close to a
    /// limit, only a write can tell.
    #[must_use]
    pub fn may_hold(&self, key: Key<'_>, kind: Kind, elements: usize, bytes: usize) -> bool {
        let fits = match kind {
            Kind::String | Kind::Hash => elements <= FIELDS_MAX && self.check_bytes(bytes).is_ok(),
            Kind::Set | Kind::SortedSet => bytes <= SET_BYTES_MAX,
        };
        fits && key.name.len() <= NAME_BYTES_MAX
    }

    /// Removes the cluster's earlier or partial copy of a key during a move. That is no logout: there
    /// is no event, and a final name can still be written.
    pub async fn discard(&self, key: Key<'_>) -> Result<()> {
        let entry = self.entry_with(key, Needs::AllRecords).await?;
        self.end_all(&entry.live, DISCARDED).await
    }

    /// Notes that a final name was deleted in the other store, so that writes to it are dropped
    /// here.
    pub async fn block_writes_if_final(&self, key: Key<'_>) -> Result<()> {
        if !(self.inner.is_final)(key.name) {
            return Ok(());
        }
        let entry = self.look_up(key, Needs::AnyRecord).await?.entry;
        self.remove(key, &entry).await
    }

    /// True if the name is final and was deleted.
    pub async fn is_write_blocked(&self, key: Key<'_>) -> Result<bool> {
        Ok((self.inner.is_final)(key.name)
            && self.look_up(key, Needs::AnyRecord).await?.entry.is_write_blocked)
    }
}
