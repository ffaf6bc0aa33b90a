//! An owner has the new key of a script, but not yet the write that replaces its provisional expiry.
// Tests rule confirm-provisional (Q7).

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use protocol::RangePage;

use crate::limits::LEASE_MS;
use crate::test_host::{Keyspace, TestHost};
use crate::{Condition, ExpireIf, Expiry, Key, Ttl};

const KEY: Key<'static> = Key { database: 0, name: b"key" };
const LEASE: Duration = Duration::from_millis(LEASE_MS);

/// Two owners, after the provisional expiry of a script that has run on the first.
struct Owners {
    host: TestHost,
    writer: Keyspace,
    lagging: Keyspace,
}

#[derive(Clone, Copy)]
enum ScriptEnd {
    Succeeds,
    SetsExpiry,
    IsLost,
}

impl Owners {
    async fn after(end: ScriptEnd, create: impl AsyncFnOnce(&Keyspace)) -> Self {
        let [host, other] = TestHost::pair();
        let (writer, lagging) = (host.keyspace(), other.keyspace());
        let script = writer.begin_script(writer.take_turns(&[]).await.unwrap());
        create(script.keys()).await;
        *host.is_replication_late.lock() = true;
        match end {
            ScriptEnd::Succeeds => script.finish().await.unwrap(),
            ScriptEnd::SetsExpiry => {
                let hour = Expiry::InMs(3_600_000);
                assert_eq!(script.keys().expire(KEY, hour, ExpireIf::default()).await, Ok(true));
                script.finish().await.unwrap();
            }
            ScriptEnd::IsLost => drop(script),
        }
        host.run_for(LEASE);
        Self { host, writer, lagging }
    }

    /// Both owners, once they have all writes.
    fn caught_up(&self) -> [&Keyspace; 2] {
        *self.host.is_replication_late.lock() = false;
        self.host.run_for(5 * LEASE);
        [&self.writer, &self.lagging]
    }
}

async fn add_member(script: &Keyspace) {
    script.add_members(KEY, &[b"a"]).await.unwrap();
}

async fn count(script: &Keyspace) {
    script.add_integer(KEY, None, 1).await.unwrap();
}

async fn set(script: &Keyspace) {
    script.set(KEY, b"first", Expiry::Never, Condition::Always).await.unwrap();
}

#[tokio::test]
async fn an_addition_on_the_lagging_owner_keeps_the_member_of_the_script() {
    let owners = Owners::after(ScriptEnd::Succeeds, add_member).await;
    assert_eq!(owners.lagging.add_members(KEY, &[b"b"]).await, Ok(1));
    for keys in owners.caught_up() {
        assert_eq!(keys.members(KEY).await.unwrap(), [b"a", b"b"]);
        assert_eq!(keys.ttl(KEY).await, Ok(Ttl::Never));
    }
}

#[tokio::test]
async fn a_limiter_on_the_lagging_owner_keeps_its_count_and_its_window() {
    let owners = Owners::after(ScriptEnd::SetsExpiry, count).await;
    assert_eq!(owners.lagging.add_integer(KEY, None, 1).await, Ok(2));
    for keys in owners.caught_up() {
        assert_eq!(keys.get(KEY).await.unwrap().unwrap(), b"2");
        assert!(matches!(keys.ttl(KEY).await, Ok(Ttl::Expires { in_ms: 3_500_000.., .. })));
    }
}

#[tokio::test]
async fn the_lagging_owner_does_not_call_the_key_absent() {
    let owners = Owners::after(ScriptEnd::Succeeds, set).await;
    assert_eq!(owners.lagging.get_local(KEY, |value| value.is_some()), None);
    assert_eq!(owners.lagging.get(KEY).await.unwrap().unwrap(), b"first");
    let second = owners.lagging.set(KEY, b"second", Expiry::Never, Condition::IfAbsent);
    assert_eq!(second.await, Ok(false));
}

#[tokio::test]
async fn a_logout_on_the_lagging_owner_finds_the_key_and_holds() {
    let owners = Owners::after(ScriptEnd::SetsExpiry, set).await;
    assert_eq!(owners.lagging.delete(KEY).await, Ok(true));
    for keys in owners.caught_up() {
        assert_eq!(keys.get(KEY).await, Ok(None));
    }
}

#[tokio::test]
async fn the_sweep_of_the_lagging_owner_keeps_the_key() {
    let owners = Owners::after(ScriptEnd::Succeeds, add_member).await;
    owners.lagging.clean(KEY).await.unwrap();
    for keys in owners.caught_up() {
        assert_eq!(keys.members(KEY).await.unwrap(), [b"a"]);
    }
}

#[tokio::test]
async fn the_key_of_a_script_that_never_ends_still_expires() {
    let owners = Owners::after(ScriptEnd::IsLost, count).await;
    assert_eq!(owners.lagging.get(KEY).await, Ok(None));
    assert_eq!(owners.lagging.add_integer(KEY, None, 1).await, Ok(1));
    for keys in owners.caught_up() {
        assert_eq!(keys.get(KEY).await.unwrap().unwrap(), b"1");
    }
}

/// One of the two owners forwards the creation to the other.
#[tokio::test]
async fn a_script_on_the_lagging_owner_finds_the_key_that_it_has_created() {
    for writer in 0..2 {
        let hosts = TestHost::pair();
        let keys = hosts[writer].keyspace();
        *hosts[writer].is_replication_late.lock() = true;
        let script = keys.begin_script(keys.take_turns(&[]).await.unwrap());
        let set = script.keys().set(KEY, b"lock", Expiry::Never, Condition::IfAbsent);
        assert_eq!(set.await, Ok(true));
        script.finish().await.unwrap();
        *hosts[writer].is_replication_late.lock() = false;
        hosts[writer].run_for(5 * LEASE);
        assert_eq!(keys.ttl(KEY).await, Ok(Ttl::Never), "owner {writer}");
    }
}

#[tokio::test]
async fn no_write_ends_a_record_that_only_one_of_the_asked_owners_has() {
    let mut host = TestHost::new();
    host.has_copies = false;
    let keys = host.keyspace();
    let script = keys.begin_script(keys.take_turns(&[]).await.unwrap());
    add_member(script.keys()).await;
    let id = keys.entry(KEY).await.unwrap().live[0].id;
    host.advance_clock(LEASE);
    *host.stale_page.lock() = Some(RangePage { unconfirmed: vec![id], ..RangePage::default() });
    keys.add_members(KEY, &[b"b"]).await.unwrap();
    assert!(host.with_node(|node, _| node.store().session(id).is_some()));
}
