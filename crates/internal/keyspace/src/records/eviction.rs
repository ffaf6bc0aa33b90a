//! Tells the node which keys are read, for `resp.maxmemory_policy`. The node notices writes by
//! itself.

use protocol::Commit;
use session::VersionVector;

use crate::Keyspace;
use crate::host::Host;
use crate::host::sessions::RecordData;
use crate::meaning::entry::Entry;
use crate::records::writing::editing;

impl<H: Host> Keyspace<H> {
    /// True if a read of this record must be noted. That happens at most once a minute.
    pub(crate) fn must_note_read(&self, record: &RecordData) -> bool {
        self.inner.settings.evicts_keys && record.needs_touch(self.now())
    }

    /// Updates the last access of a key with an empty commit. One record counts for its whole key.
    pub(crate) fn note_read(&self, entry: &Entry) {
        if let Some(record) = entry.live.first()
            && self.must_note_read(&record.data)
        {
            // No owner has the version of a record in a draft.
            let context = VersionVector::new();
            self.host().commit_detached(Commit { context, ..editing(record, Vec::new()) });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use protocol::Node;

    use crate::test_host::{Keyspace, TestHost};
    use crate::{Condition, ExpireIf, Expiry, Key};

    const BYTES_MAX: usize = 100_000;
    const MONTH: Expiry = Expiry::InMs(31 * 24 * 3_600_000);

    fn key(name: &str) -> Key<'_> {
        Key { database: 0, name: name.as_bytes() }
    }

    /// A visitor who never returns. The node ticks once, a second later.
    async fn crawl(host: &TestHost, keys: &Keyspace, number: usize) {
        let name = format!("crawler:{number}");
        // As Spring Session does it: the expiry follows the hash.
        keys.hash_set(key(&name), &[(b"data", &[0; 300])]).await.unwrap();
        keys.expire(key(&name), MONTH, ExpireIf::default()).await.unwrap();
        host.advance_clock(Duration::from_secs(1));
        host.with_node(Node::handle_tick);
    }

    /// Tests rule memory-pressure (M1).
    #[tokio::test]
    async fn only_unused_keys_with_an_expiry_are_evicted() {
        let host = TestHost::evicting(BYTES_MAX);
        let keys = Keyspace::start(&host, |name| name == b"logged-out").unwrap();
        for name in ["idle", "reader", "persisted", "logged-out"] {
            keys.set(key(name), b"ada", MONTH, Condition::Always).await.unwrap();
        }
        keys.set(key("lasting"), b"ada", Expiry::Never, Condition::Always).await.unwrap();
        keys.expire(key("persisted"), Expiry::Never, ExpireIf::default()).await.unwrap();
        keys.delete(key("logged-out")).await.unwrap();
        for number in 0..400 {
            crawl(&host, &keys, number).await;
            if keys.get_local(key("reader"), |_| ()).is_none() {
                keys.get(key("reader")).await.unwrap();
            }
        }
        keys.set(key("logged-out"), b"slow request", MONTH, Condition::Always).await.unwrap();
        for (name, exists) in [
            ("idle", false),
            ("crawler:0", false),
            ("logged-out", false),
            ("reader", true),
            ("persisted", true),
            ("lasting", true),
            ("crawler:399", true),
        ] {
            assert_eq!(keys.kind(key(name)).await.unwrap().is_some(), exists, "{name}");
        }
        host.with_node(|node, _| {
            assert_eq!(node.counters().evicted_signed_in, node.counters().evicted);
        });
    }

    /// Tests rule keep-tombstones (T3): a node that was cut off must not bring an evicted key back,
    /// because the logout of its user has found nothing to delete.
    #[tokio::test]
    async fn evictions_are_remembered_and_stop_before_tombstones_crowd_out_all_keys() {
        let host = TestHost::evicting(BYTES_MAX / 4);
        let keys = host.keyspace();
        for number in 0..1_000 {
            let name = format!("crawler:{number}");
            let _ = keys.set(key(&name), &[0; 300], MONTH, Condition::Always).await;
            host.advance_clock(Duration::from_secs(1));
            host.with_node(Node::handle_tick);
        }
        host.with_node(|node, _| {
            assert_eq!(node.store().tombstones() as u64, node.counters().evicted);
            assert!(node.counters().evicted > 400 && node.store().sessions() > 10);
        });
    }
}
