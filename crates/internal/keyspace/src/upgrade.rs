//! What waits for wire version 6: additions, sorted sets, large keys, and records that live as long
//! as their key. Older nodes would misread or refuse them.
//!
//! A record from before the upgrade lives for 29 or 30 days. If its key is to live longer, the
//! sweep moves the content to a lasting record.

use std::sync::atomic::Ordering;

use session::{Edit, EndReason, SESSION_BYTES_MAX, Session, Time};

use crate::entry::Entry;
use crate::keys::copy;
use crate::limits::{LASTING_KEYS_VERSION, LIFE_MS, MOVED_BEFORE_MS};
use crate::record::{self, NEVER, PREDECESSOR, Record, Role};
use crate::writing::NewRecord;
use crate::{Expiry, Host, Key, Keyspace, KeyspaceError, Kind, Result, elements};

impl<H: Host> Keyspace<H> {
    /// True if all members can read lasting records.
    #[must_use]
    pub fn is_upgraded(&self) -> bool {
        self.host().wire_version() >= LASTING_KEYS_VERSION
            || self.0.has_seen_lasting.load(Ordering::Relaxed)
    }

    /// A lasting record proves the upgrade. A fixed member that restarts while another one is down
    /// has no other proof.
    pub(crate) fn note_record(&self, session: &Session) {
        if !self.is_upgraded() && record::is_lasting(session) {
            self.0.has_seen_lasting.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn require_upgrade(&self, feature: &'static str) -> Result<()> {
        if self.is_upgraded() { Ok(()) } else { Err(KeyspaceError::NeedsUpgrade(feature)) }
    }

    /// Fails if a string, a hash or a member may not have this size.
    pub(crate) fn check_bytes(&self, bytes: usize) -> Result<()> {
        let configured = self.0.settings.key_bytes_max;
        // Concurrent writes can make a hash larger than its limit, and it must still fit.
        let by_frame = self.0.settings.frame_bytes_max / 2;
        let (max, remedy) = match configured <= by_frame {
            true => (configured, "resp.key_bytes_max"),
            false => (by_frame, "limits.frame_bytes_max"),
        };
        if bytes > max {
            return Err(KeyspaceError::TooLarge(format!(
                "the value is too large: the key would take {bytes} bytes, and the limit is {max}; \
                 store less, or raise {remedy}"
            )));
        }
        if bytes > SESSION_BYTES_MAX { self.require_upgrade("keys above 256 KiB") } else { Ok(()) }
    }

    /// The time at which a key is to expire. Warns once if the key may not live that long.
    pub(crate) fn expiry_time(&self, expiry: Expiry, before: Time, now: Time) -> Time {
        let time = expiry.resolve(before, now, self.host());
        if time != NEVER && time.since(now) > LIFE_MS && !self.is_upgraded() {
            self.0.short_life_warning.call_once(|| {
                tracing::warn!(
                    "a key of the Redis port is to live longer than 29 days, which needs wire \
                     version {LASTING_KEYS_VERSION}: upgrade all nodes and run `replica-node \
                     upgrade` within four weeks, and it keeps its whole time"
                );
            });
        }
        time
    }

    /// Moves the content of records whose life ends before their key expires. A write in the
    /// milliseconds between copy and end is lost; a deletion wins.
    pub(crate) async fn prolong(&self, key: Key<'_>, entry: &Entry) -> Result<()> {
        let Some(kind) = entry.kind().filter(|_| self.is_upgraded()) else { return Ok(()) };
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
