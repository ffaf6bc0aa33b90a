//! Prolongs keys whose records are not lasting.
//!
//! Such a record lives for 29 or 30 days. Releases before 0.2.0 wrote no others, and a fixed member
//! of release 0.3.0 may write them until it has met all members. If the key is to live longer, the
//! sweep moves the content to a lasting record.

use session::{Edit, EndReason, Session, Time};

use crate::entry::Entry;
use crate::keys::copy;
use crate::limits::MOVED_BEFORE_MS;
use crate::record::{self, PREDECESSOR, Record, Role};
use crate::writing::NewRecord;
use crate::{Host, Key, Keyspace, Kind, Result, elements};

impl<H: Host> Keyspace<H> {
    /// Moves the content of records whose life ends before their key expires. A write in the
    /// milliseconds between copy and end is lost; a deletion wins.
    pub(crate) async fn prolong(&self, key: Key<'_>, entry: &Entry) -> Result<()> {
        let Some(kind) = entry.kind() else { return Ok(()) };
        let is_due = |it: &&Record| ends_early(&it.session, it.role, entry.now);
        for record in entry.live.iter().filter(is_due) {
            if kind != Kind::Set {
                // Which value counts depends on all records.
                return self.continue_records(key, entry, &entry.live, copy(entry, kind)?).await;
            }
            let parts = elements::parts(record::elements(&record.session));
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
            content.push(Edit::SetRegister(PREDECESSOR, old[0].key.0.as_slice().into()));
            self.create(NewRecord { key, role: old[0].role, expiry: entry.expiry(), content })
                .await?;
        }
        self.end_all(old, EndReason::Forced).await
    }
}

/// True if the life of a record is nearly over, and its key is to live longer.
pub(crate) fn ends_early(session: &Session, role: Role, now: Time) -> bool {
    let life_end = record::life_end(session, role);
    life_end.since(now) < MOVED_BEFORE_MS && life_end < record::expiry(session)
}

#[cfg(test)]
mod tests;
