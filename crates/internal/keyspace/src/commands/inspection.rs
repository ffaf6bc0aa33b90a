//! What operators may learn about keys: never a name or a value.

use std::collections::BTreeMap;

use protocol::CopyUse;
use session::{Slot, Time};
use tokio::task::coop::consume_budget;

use crate::Keyspace;
use crate::error::Result;
use crate::host::Host;
use crate::host::sessions::{RecordData, RecordId};
use crate::layout::record::{self, NEVER, Record, Role};
use crate::limits::DATABASES;
use crate::types::{Key, Kind};

/// The keys of one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCount {
    /// All of them.
    pub keys: usize,
    /// Those with an expiry.
    pub expiring: usize,
}

/// A record without its name and its content.
pub struct RecordSummary {
    /// Its id.
    pub key: RecordId,
    /// The database of its key.
    pub database: u8,
    /// `None` if the record only shows that its key was deleted.
    pub kind: Option<Kind>,
    /// Its memory.
    pub bytes: usize,
    /// When it was last written.
    pub last_write: Time,
    /// When it expires, or its life is over.
    pub end: Time,
}

impl RecordSummary {
    /// `None` if the session is no record.
    #[must_use]
    pub fn of(id: RecordId, data: &RecordData) -> Option<Self> {
        let record = Record::new(id, data.clone())?;
        let kind = match record.role {
            Role::Data(kind) if !record::is_empty(data, record.role) => Some(kind),
            Role::Data(_) | Role::Marker => None,
        };
        Some(Self {
            key: id,
            database: Key::of(data)?.database,
            kind,
            bytes: data.size_bytes(),
            last_write: record.last_write(),
            end: record.end(),
        })
    }
}

impl<H: Host> Keyspace<H> {
    /// The summary of the leading record of a key, with the memory of all its records; `None` if
    /// the key does not exist.
    pub async fn summary(&self, key: Key<'_>) -> Result<Option<RecordSummary>> {
        let entry = self.entry(key).await?;
        let leading = entry.leading().and_then(|it| RecordSummary::of(it.id, &it.data));
        Ok(leading.map(|summary| RecordSummary { bytes: entry.bytes(), ..summary }))
    }

    /// Counts the keys of which this node has a copy, by database. It asks no other node, and leaves
    /// out databases without keys.
    pub async fn count_own_keys(&self) -> BTreeMap<u8, KeyCount> {
        let mut counts: BTreeMap<u8, KeyCount> = BTreeMap::new();
        let now = self.now();
        for slot in 0..Slot::COUNT {
            self.read_local_slot(slot, CopyUse::Hint, |local| {
                // A key may have several records.
                let mut expiries = BTreeMap::new();
                for (_, data) in local.iter() {
                    if let Some(key) = Key::of(data)
                        && key.database < DATABASES
                        && has_content(data, now)
                    {
                        expiries.insert((key.database, key.name), record::expiry(data));
                    }
                }
                for ((database, _), expiry) in expiries {
                    let count = counts.entry(database).or_default();
                    count.keys += 1;
                    count.expiring += usize::from(expiry != NEVER);
                }
            });
            consume_budget().await;
        }
        counts
    }
}

fn has_content(data: &RecordData, now: Time) -> bool {
    let Some((role @ Role::Data(_), _)) = record::identity(data) else { return false };
    now < record::end_of(data, role) && !record::is_empty(data, role)
}
