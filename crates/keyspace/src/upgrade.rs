//! What waits for wire version 6: additions, sorted sets, large keys, and records that live as long
//! as their key. Older nodes would misread or refuse them.

use std::sync::atomic::Ordering;

use session::{SESSION_BYTES_MAX, Session, Time};

use crate::limits::{LASTING_KEYS_VERSION, LIFE_MS};
use crate::record::{self, NEVER};
use crate::{Expiry, Host, Keyspace, KeyspaceError, Result};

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
}

#[cfg(test)]
mod tests;
