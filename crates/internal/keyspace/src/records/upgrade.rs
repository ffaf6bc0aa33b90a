//! Prolongs keys whose records are not lasting.
//!
//! Such a record lives for 29 or 30 days. Session logs of releases before 0.3.1 may hold it. If the
//! key is to live longer, the sweep moves the content to a lasting record.

use session::{Edit, Time};

use crate::Keyspace;
use crate::error::Result;
use crate::host::Host;
use crate::host::sessions::{DISCARDED, RecordData};
use crate::layout::elements;
use crate::layout::record::{self, PREDECESSOR, Record, Role};
use crate::limits::MOVED_BEFORE_MS;
use crate::meaning::copy::copy;
use crate::meaning::entry::Entry;
use crate::records::writing::NewRecord;
use crate::types::{Key, Kind};

impl<H: Host> Keyspace<H> {
    /// Moves the content of records whose life ends before their key expires. A write in the
    /// milliseconds between the copy and the end of the old record is lost. A deletion in that time
    /// also deletes the copy.
    pub(crate) async fn prolong(&self, key: Key<'_>, entry: &Entry) -> Result<()> {
        let Some(kind) = entry.kind() else { return Ok(()) };
        let is_due = |it: &&Record| ends_early(&it.data, it.role, entry.now);
        for record in entry.live.iter().filter(is_due) {
            if kind != Kind::Set {
                // Which value counts depends on all records.
                return self.continue_records(key, entry, &entry.live, copy(entry, kind)?).await;
            }
            let parts = elements::parts(record::elements(&record.data));
            self.continue_records(key, entry, std::slice::from_ref(record), parts).await?;
        }
        Ok(())
    }

    async fn continue_records(
        &self,
        key: Key<'_>,
        entry: &Entry,
        old: &[Record],
        parts: Vec<Vec<Edit>>,
    ) -> Result<()> {
        for mut content in parts {
            content.push(Edit::SetRegister(PREDECESSOR, old[0].id.0.as_slice().into()));
            self.create(NewRecord { key, role: old[0].role, expiry: entry.expiry(), content })
                .await?;
        }
        self.end_all(old, DISCARDED).await
    }
}

/// True if the life of a record is nearly over, and its key is to live longer.
pub(crate) fn ends_early(data: &RecordData, role: Role, now: Time) -> bool {
    let life_end = record::life_end(data, role);
    life_end.since(now) < MOVED_BEFORE_MS && life_end < record::expiry(data)
}

#[cfg(test)]
mod tests;
