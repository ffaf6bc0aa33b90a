//! What a node without a copy makes of records that expire on their way to it.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use futures_util::FutureExt as _;

use crate::host::sessions::KeyHash;
use crate::test_host::{Keyspace, TestHost};
use crate::{Condition, ExpireIf, Expiry, Key, Ttl};

const KEY: Key<'static> = Key { database: 0, name: b"key" };
const SOON: Expiry = Expiry::InMs(1_000);
const HOUR: Expiry = Expiry::InMs(3_600_000);

/// An owner and a node without a copy, which share one store.
fn nodes() -> (TestHost, Keyspace, Keyspace) {
    let mut host = TestHost::new();
    let owner = host.keyspace();
    host.has_copies = false;
    let other = host.keyspace();
    (host, owner, other)
}

/// The owner answers the first fetch of `command` before `meanwhile`. The answer takes longer than
/// [`SOON`].
async fn with_slow_fetch<T>(
    host: &TestHost,
    command: impl Future<Output = T>,
    meanwhile: impl Future<Output = ()>,
) -> T {
    let held_back = host.fetched_pages.lock().await;
    let mut command = Box::pin(command);
    assert!(command.as_mut().now_or_never().is_none());
    meanwhile.await;
    host.advance_clock(Duration::from_secs(3));
    drop(held_back);
    command.await
}

#[tokio::test]
async fn a_write_with_an_old_copy_keeps_a_session_that_was_prolonged() {
    let (host, owner, other) = nodes();
    owner.hash_set(KEY, &[(b"user", b"ada")]).await.unwrap();
    owner.expire(KEY, SOON, ExpireIf::default()).await.unwrap();
    let prolong = async { assert!(owner.expire(KEY, HOUR, ExpireIf::default()).await.unwrap()) };
    with_slow_fetch(&host, other.hash_set(KEY, &[(b"cart", b"1")]), prolong).await.unwrap();
    assert_eq!(owner.hash(KEY).await.unwrap().len(), 2);
    assert!(matches!(owner.ttl(KEY).await, Ok(Ttl::Expires { .. })));
}

#[tokio::test]
async fn a_scan_with_an_old_copy_finds_a_key_that_was_prolonged() {
    let (host, owner, other) = nodes();
    owner.set(KEY, b"v", SOON, Condition::Always).await.unwrap();
    let slot = KeyHash::of(KEY).0.key().slot().number();
    let prolong = async { assert!(owner.expire(KEY, HOUR, ExpireIf::default()).await.unwrap()) };
    let page = with_slow_fetch(&host, other.scan(0, slot.into(), 1), prolong).await.unwrap();
    assert_eq!(page.keys.len(), 1);
}

#[tokio::test]
async fn a_key_that_expires_during_a_fetch_is_gone_for_the_next_command() {
    let (host, owner, other) = nodes();
    owner.set(KEY, b"1", SOON, Condition::Always).await.unwrap();
    assert_eq!(with_slow_fetch(&host, other.add_integer(KEY, None, 1), async {}).await, Ok(2));
    assert_eq!(other.get(KEY).await, Ok(None));
}

#[tokio::test]
async fn a_slow_fetch_does_not_shorten_the_life_of_a_key() {
    let (host, owner, other) = nodes();
    owner.set(KEY, b"old", HOUR, Condition::Always).await.unwrap();
    let set = other.set(KEY, b"new", SOON, Condition::Always);
    with_slow_fetch(&host, set, async {}).await.unwrap();
    assert!(matches!(owner.ttl(KEY).await, Ok(Ttl::Expires { in_ms: 1_000, .. })));
}
