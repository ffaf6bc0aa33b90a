//! Replaces records that cannot stay as they are by new ones with the same content.
//!
//! - A record from before wire version 6 lives for 29 or 30 days, and its key may live longer.
//! - Limits apply to each write, so concurrent writes can make a record larger than a frame. No
//!   node could catch up with it, and no log could restore it.
//!
//! A deletion wins over the new records. A write that this node has not seen when it reads the old
//! ones is lost.

use std::slice;

use session::{Edit, EndReason, Session, Time};

use crate::entry::Entry;
use crate::limits::{MOVED_BEFORE_MS, OVERSIZED_BYTES};
use crate::record::{self, PREDECESSOR, Record, Role};
use crate::writing::NewRecord;
use crate::{Host, Key, Keyspace, Kind, Result, elements};

impl<H: Host> Keyspace<H> {
    /// Rewrites those records of a key that [need it](needs_rewrite).
    pub(crate) async fn rewrite(&self, key: Key<'_>, entry: &Entry) -> Result<()> {
        let Some(kind) = entry.kind().filter(|_| self.is_upgraded()) else { return Ok(()) };
        for record in entry.live.iter().filter(|it| needs_rewrite(&it.session, it.role, entry.now))
        {
            if is_oversized(&record.session) {
                tracing::warn!(
                    "concurrent writes have grown a key of the Redis port to {} bytes, which nodes \
                     cannot exchange, so this node splits it; writes to it that have not reached \
                     this node yet are lost; store less, or lower resp.key_bytes_max",
                    record.session.size_bytes()
                );
            }
            match kind {
                // Which value counts depends on all records.
                Kind::String | Kind::Hash => {
                    return self
                        .replace_records(key, entry, &entry.live, self.copy(entry, kind)?)
                        .await;
                }
                Kind::Set | Kind::SortedSet => {
                    let parts = elements::parts(record::elements(&record.session));
                    self.replace_records(key, entry, slice::from_ref(record), parts).await?;
                }
            }
        }
        Ok(())
    }

    async fn replace_records(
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

/// True if a record would end before its key, or is close to the size of a frame.
pub(crate) fn needs_rewrite(session: &Session, role: Role, now: Time) -> bool {
    let life_end = record::life_end(session, role);
    let ends_early = life_end.since(now) < MOVED_BEFORE_MS && life_end < record::expiry(session);
    ends_early || is_oversized(session)
}

fn is_oversized(session: &Session) -> bool {
    session.size_bytes() > OVERSIZED_BYTES
}

#[cfg(test)]
mod tests;
