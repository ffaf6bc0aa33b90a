//! Locks. A lock is a string with the token of its holder, so it is as exclusive as `SET NX`.

use crate::Keyspace;
use crate::atomicity::claims::Purpose;
use crate::error::Result;
use crate::host::Host;
use crate::host::sessions::RecordId;
use crate::records::reading::Needs;
use crate::types::{Expiry, Key};

impl<H: Host> Keyspace<H> {
    /// The string of a key, and the id of the record that holds it.
    pub async fn get_with_record_id(&self, key: Key<'_>) -> Result<Option<(Vec<u8>, RecordId)>> {
        let entry = self.read(key, Needs::AnyRecord).await?;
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
        let mut claim = self.claim(key);
        loop {
            let entry = claim.entry(Purpose::Change).await?;
            if !entry.live.iter().any(|record| record.id == id) {
                return Ok(false);
            }
            if claim.is_written(self.write_expiry(key, &entry, expiry).await).await? {
                return Ok(true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_host::{TestHost, command};
    use crate::types::{Condition, Kind};

    #[tokio::test]
    async fn a_script_that_has_read_a_lock_leaves_that_of_the_next_holder_alone() {
        let host = TestHost::new();
        let keys = host.keyspace();
        let key = Key { database: 0, name: b"lock" };
        keys.set(key, b"ada", Expiry::InMs(10), Condition::IfAbsent).await.unwrap();
        let batch = command(&keys).begin_batch(&[key]).await.unwrap();
        let script = batch.keys();
        let (_, id) = script.get_with_record_id(key).await.unwrap().unwrap();
        host.advance_clock(std::time::Duration::from_millis(10));
        assert_eq!(script.kind(key).await, Ok(Some(Kind::String)));
        assert_eq!(keys.set(key, b"bob", Expiry::InMs(10), Condition::IfAbsent).await, Ok(true));
        assert_eq!(keys.expire_if_same_record(key, id, Expiry::InMs(0)).await, Ok(false));
        assert_eq!(script.delete(key).await, Ok(true));
        batch.finish(true).await;
        script.confirm(None).await.unwrap();
        assert_eq!(keys.get(key).await, Ok(Some(b"bob".to_vec())));
    }
}
