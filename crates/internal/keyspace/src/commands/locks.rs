//! Locks. A lock is a string with the token of its holder, so it is as exclusive as `SET NX`.
//!
//! The readers of a shared lock are the fields of a hash beside that string, each with the cluster
//! time at which it expires. A writer and a reader each announce themselves first, and then look
//! for the other. A write waits for all owners, so at least one of them sees the other and yields.

use std::collections::BTreeMap;

use session::Time;

use crate::Keyspace;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::Attempt;
use crate::host::sessions::RecordId;
use crate::meaning::entry::Entry;
use crate::records::writing::Restarts;
use crate::types::{Condition, ExpireIf, Expiry, Key, Kind};

/// What follows the name of a shared lock in the name of its readers.
const READERS_SUFFIX: &[u8] = b":__readers__";

/// The hash of the readers outlives the last reader by this many milliseconds. So readers that set
/// its expiry at the same time seldom need to correct each other.
const READERS_LINGER_MS: u64 = 60_000;

/// A lock for one writer or many readers, as one of its users sees it.
pub struct SharedLock<'a, H: Host> {
    keys: &'a Keyspace<H>,
    writer: Key<'a>,
    readers_name: Vec<u8>,
    token: &'a [u8],
}

/// Who holds a [`SharedLock`] for writing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writer {
    Nobody,
    Own,
    Other,
}

impl<H: Host> Keyspace<H> {
    /// The string of a key, and the id of the record that holds it.
    pub async fn get_with_record_id(&self, key: Key<'_>) -> Result<Option<(Vec<u8>, RecordId)>> {
        let entry = self.entry(key).await?;
        let id = entry.live.first().map(|record| record.id);
        Ok(entry.string()?.map(<[u8]>::to_vec).zip(id))
    }

    /// Changes the expiry of a key; false if the key no longer has this record. So a script that has
    /// checked the token of a lock never changes the lock of the next holder.
    pub async fn expire_if_same_record(
        &self,
        key: Key<'_>,
        id: RecordId,
        expiry: Expiry,
    ) -> Result<bool> {
        let has_record = |entry: &Entry| Ok(entry.live.iter().any(|record| record.id == id));
        self.expire_own(key, expiry, has_record).await
    }

    /// Changes the expiry of a key for which `is_own` is true. It never changes a key that was
    /// created after the check.
    async fn expire_own(
        &self,
        key: Key<'_>,
        expiry: Expiry,
        is_own: impl Fn(&Entry) -> Result<bool>,
    ) -> Result<bool> {
        let mut restarts = Restarts::new();
        loop {
            let entry = self.entry_to_change(key).await?;
            if !is_own(&entry)? {
                return Ok(false);
            }
            if self.write_expiry(key, &entry, expiry).await? == Attempt::Written {
                return Ok(true);
            }
            restarts.pause().await?;
        }
    }

    /// The shared lock with this name, for the holder of `token`.
    #[must_use]
    pub fn shared_lock<'a>(&'a self, key: Key<'a>, token: &'a [u8]) -> SharedLock<'a, H> {
        let readers_name = [key.name, READERS_SUFFIX].concat();
        SharedLock { keys: self, writer: key, readers_name, token }
    }
}

impl<H: Host> SharedLock<'_, H> {
    /// True if a writer has the lock in this form, or readers have had it lately.
    pub async fn is_in_use(&self) -> Result<bool> {
        Ok(self.keys.kind(self.writer).await? == Some(Kind::String)
            || self.keys.kind(self.readers_key()).await?.is_some())
    }

    /// Takes the lock as its only holder; false if anybody else holds it. A reader may do so if it
    /// is the only one.
    pub async fn write(&self, time_ms: u64) -> Result<bool> {
        let is_renewed = match self.writer().await? {
            Writer::Other => return Ok(false),
            Writer::Own => self.renew_writer(time_ms).await?,
            Writer::Nobody => false,
        };
        if !is_renewed && !self.add_writer(time_ms).await? {
            return Ok(false);
        }
        // Look for readers also after a renewal: an earlier attempt may have failed before it
        // looked.
        let has_other_readers = self.has_other_readers().await;
        if has_other_readers != Ok(false) {
            // A writer that has renewed keeps its string. It may really hold the lock, and the
            // reader is then about to yield.
            if !is_renewed {
                self.remove_writer().await?;
            }
            return has_other_readers.map(|_| false);
        }
        self.remove_reader().await?;
        Ok(true)
    }

    /// Takes the lock beside other readers; false if another writer holds it. A writer becomes a
    /// reader.
    pub async fn read(&self, time_ms: u64) -> Result<bool> {
        let held_until = self.reader_end().await?;
        if held_until <= self.keys.now() && self.writer().await? == Writer::Other {
            return Ok(false);
        }
        if !self.write_reader(time_ms).await? {
            return Ok(false);
        }
        match self.writer().await? {
            Writer::Nobody => Ok(true),
            Writer::Own => self.remove_writer().await.map(|_| true),
            // This token was a reader all the time, so that writer will see it and yield.
            Writer::Other if self.keys.now() < held_until => Ok(true),
            Writer::Other => self.remove_reader().await.map(|_| false),
        }
    }

    /// Keeps the lock for this long from now; false if the token does not hold it.
    pub async fn renew(&self, time_ms: u64) -> Result<bool> {
        if self.writer().await? == Writer::Own {
            return self.renew_writer(time_ms).await;
        }
        Ok(self.is_reader().await? && self.read(time_ms).await?)
    }

    /// Gives the lock up; false if the token does not hold it.
    pub async fn release(&self) -> Result<bool> {
        let was_writer = self.writer().await? == Writer::Own && self.remove_writer().await?;
        let was_reader = self.is_reader().await? && self.remove_reader().await?;
        Ok(was_writer || was_reader)
    }

    /// True if the token holds the lock.
    pub async fn is_held(&self) -> Result<bool> {
        Ok(self.writer().await? == Writer::Own || self.is_reader().await?)
    }

    async fn writer(&self) -> Result<Writer> {
        match self.keys.get(self.writer).await {
            Ok(None) => Ok(Writer::Nobody),
            Ok(Some(token)) if token == self.token => Ok(Writer::Own),
            // A lock that was copied from Redis is a sorted set. It counts until it expires.
            Ok(Some(_)) | Err(KeyspaceError::WrongType) => Ok(Writer::Other),
            Err(error) => Err(error),
        }
    }

    async fn add_writer(&self, time_ms: u64) -> Result<bool> {
        if self.has_other_readers().await? {
            return Ok(false);
        }
        self.keys.set(self.writer, self.token, after(time_ms), Condition::IfAbsent).await
    }

    async fn renew_writer(&self, time_ms: u64) -> Result<bool> {
        let has_token = |entry: &Entry| Ok(entry.string()? == Some(self.token));
        self.keys.expire_own(self.writer, after(time_ms), has_token).await
    }

    async fn remove_writer(&self) -> Result<bool> {
        self.keys.delete_if_equal(self.writer, self.token).await
    }

    fn readers_key(&self) -> Key<'_> {
        Key { name: &self.readers_name, ..self.writer }
    }

    /// When each reader expires. It includes the readers that have expired.
    async fn readers(&self) -> Result<BTreeMap<Vec<u8>, Time>> {
        let fields = self.keys.hash(self.readers_key()).await?.into_iter();
        let time = |text: &[u8]| str::from_utf8(text).ok()?.parse().ok().map(Time);
        Ok(fields.map(|(token, text)| (token, time(&text).unwrap_or_default())).collect())
    }

    /// When this token stops being a reader; time 0 if it is not a reader.
    async fn reader_end(&self) -> Result<Time> {
        Ok(self.readers().await?.remove(self.token).unwrap_or_default())
    }

    async fn is_reader(&self) -> Result<bool> {
        Ok(self.reader_end().await? > self.keys.now())
    }

    async fn has_other_readers(&self) -> Result<bool> {
        let readers = self.readers().await?;
        Ok(readers.iter().any(|(token, end)| token != self.token && self.keys.now() < *end))
    }

    /// Adds or renews this reader, and makes the hash outlive all readers. False if the hash has
    /// expired meanwhile.
    async fn write_reader(&self, time_ms: u64) -> Result<bool> {
        let key = self.readers_key();
        let end = self.keys.now().0.saturating_add(time_ms).to_string();
        self.keys.hash_set(key, &[(self.token, end.as_bytes())]).await?;
        let mut kept_until = Time::default();
        loop {
            let readers = self.readers().await?;
            let latest = readers.values().copied().max().unwrap_or_default();
            let now = self.keys.now();
            if latest <= kept_until {
                // Readers that have crashed must not fill the hash.
                let gone = readers.iter().filter(|(_, end)| now.since(**end) > READERS_LINGER_MS);
                let gone: Vec<&[u8]> = gone.map(|(token, _)| &token[..]).collect();
                self.keys.hash_remove(key, &gone).await?;
                return Ok(readers.contains_key(self.token));
            }
            kept_until = Time(latest.0.saturating_add(READERS_LINGER_MS));
            self.keys.expire(key, after(kept_until.since(now)), ExpireIf::default()).await?;
        }
    }

    async fn remove_reader(&self) -> Result<bool> {
        Ok(self.keys.hash_remove(self.readers_key(), &[self.token]).await? > 0)
    }
}

fn after(time_ms: u64) -> Expiry {
    Expiry::InMs(time_ms.try_into().unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_host::TestHost;

    #[tokio::test]
    async fn a_writer_that_tries_again_after_an_error_still_yields_to_a_reader() {
        const HOUR_MS: u64 = 3_600_000;
        let keys = TestHost::new().keyspace();
        let key = Key { database: 0, name: b"lock" };
        let reader = keys.shared_lock(key, b"reader");
        assert_eq!(reader.read(HOUR_MS).await, Ok(true));
        // What the failed attempt has left.
        keys.set(key, b"writer", after(HOUR_MS), Condition::IfAbsent).await.unwrap();
        let writer = keys.shared_lock(key, b"writer");
        assert_eq!(writer.write(HOUR_MS).await, Ok(false));
        assert_eq!(reader.release().await, Ok(true));
        assert_eq!(writer.write(HOUR_MS).await, Ok(true));
    }

    #[tokio::test]
    async fn a_script_that_has_read_a_lock_leaves_that_of_the_next_holder_alone() {
        let host = TestHost::new();
        let keys = host.keyspace();
        let key = Key { database: 0, name: b"lock" };
        keys.set(key, b"ada", after(10), Condition::IfAbsent).await.unwrap();
        let batch = keys.begin_script(keys.take_turns(&[key]).await.unwrap());
        let script = batch.keys();
        let (_, id) = script.get_with_record_id(key).await.unwrap().unwrap();
        host.advance_clock(std::time::Duration::from_millis(10));
        assert_eq!(script.kind(key).await, Ok(Some(Kind::String)));
        assert_eq!(keys.set(key, b"bob", after(10), Condition::IfAbsent).await, Ok(true));
        assert_eq!(script.expire_if_same_record(key, id, Expiry::InMs(0)).await, Ok(false));
        assert_eq!(keys.get(key).await, Ok(Some(b"bob".to_vec())));
    }
}
