//! Keys that an earlier release has written.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use protocol::StateRef;

use super::*;
use crate::limits::LIFE_MS;
use crate::test_host::{Keyspace, TestHost};
use crate::{Condition, ExpireIf, Expiry, Ttl};

const DAY: Duration = Duration::from_secs(86_400);
const YEAR: Expiry = Expiry::InMs(365 * 86_400_000);

fn key(name: &str) -> Key<'_> {
    Key { database: 0, name: name.as_bytes() }
}

fn before_upgrade() -> (TestHost, Keyspace) {
    let node = TestHost::new();
    let keys = node.keyspace();
    keys.host().write_short_records();
    (node, keys)
}

async fn days_left(keys: &Keyspace, name: &str) -> u64 {
    let Ok(Ttl::Expires { in_ms, .. }) = keys.ttl(key(name)).await else { panic!("no expiry") };
    in_ms.div_ceil(86_400_000)
}

#[tokio::test]
async fn bound_moved_before_ms() {
    let (node, keys) = before_upgrade();
    keys.set(key("string"), b"7", YEAR, Condition::Always).await.unwrap();
    keys.hash_set(key("hash"), &[(b"user", b"ada"), (b"visits", b"1")]).await.unwrap();
    keys.expire(key("hash"), YEAR, ExpireIf::default()).await.unwrap();
    keys.add_members(key("set"), &[b"a", b"b"]).await.unwrap();
    keys.host().write_lasting_records();
    assert_eq!(days_left(&keys, "string").await, 365);
    keys.add_integer(key("string"), None, 1).await.unwrap();
    keys.add_integer(key("hash"), Some(b"visits"), 1).await.unwrap();

    let string = keys.entry(key("string")).await.unwrap().live.remove(0);
    let due = string.created().plus(LIFE_MS - MOVED_BEFORE_MS);
    assert!(!ends_early(&string.data, string.role, due));
    assert!(ends_early(&string.data, string.role, due.plus(1)));

    node.advance_clock(25 * DAY);
    node.until_swept(|node| {
        let is_short = |state| matches!(state, StateRef::Alive(it) if !record::is_lasting(it));
        !node.store().iter().any(|(_, state)| is_short(state))
    })
    .await;
    node.advance_clock(339 * DAY);
    assert_eq!(keys.get(key("string")).await, Ok(Some(b"8".to_vec())));
    let values = keys.hash_values(key("hash"), &[b"user", b"visits"]).await.unwrap();
    assert_eq!(values, [Some(b"ada".to_vec()), Some(b"2".to_vec())]);
    node.advance_clock(DAY);
    assert_eq!(keys.kind(key("string")).await, Ok(None));
    assert_eq!(keys.kind(key("hash")).await, Ok(None));
    assert_eq!(keys.members(key("set")).await.unwrap(), [b"a", b"b"]);
}

#[tokio::test]
async fn a_deletion_wins_over_a_move() {
    let (node, keys) = before_upgrade();
    keys.hash_set(key("hash"), &[(b"user", b"ada")]).await.unwrap();
    node.advance_clock(25 * DAY);
    let other_side = keys.entry(key("hash")).await.unwrap();
    assert_eq!(keys.delete(key("hash")).await, Ok(true));
    keys.host().write_lasting_records();
    keys.prolong(key("hash"), &other_side).await.unwrap();
    assert_eq!(keys.kind(key("hash")).await, Ok(None));
}
