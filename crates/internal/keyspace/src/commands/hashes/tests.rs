//! Fields and counts in a hash that two nodes have created at once.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use futures_util::FutureExt as _;

use super::*;
use crate::layout::counters;
use crate::test_host::{Keyspace, TestHost};
use crate::{ExpireIf, Expiry, Ttl};

const KEY: Key<'_> = Key { database: 0, name: b"hash" };

/// The older record has the field `a`, and the newer one has `b`. Both fields are 10.
async fn two_records() -> Keyspace {
    let keys = TestHost::new().keyspace();
    for field in [b"a", b"b"] {
        keys.write_fields(KEY, Entry::default(), &[write_field(field, b"10")]).await.unwrap();
    }
    assert_eq!(keys.entry(KEY).await.unwrap().live.len(), 2);
    keys
}

/// The same, with an expiry that has reached only the newer record, and one for the older record.
async fn two_records_expiring(expiries_ms: [Option<u64>; 2]) -> Keyspace {
    let keys = two_records().await;
    for (index, expiry_ms) in expiries_ms.into_iter().enumerate() {
        let Some(expiry_ms) = expiry_ms else { continue };
        let mut one_side = keys.entry(KEY).await.unwrap();
        one_side.live = vec![one_side.live.remove(index)];
        keys.write_expiry_time(&one_side, one_side.now.plus(expiry_ms)).await.unwrap();
    }
    keys
}

async fn value_of_a(keys: &Keyspace) -> String {
    String::from_utf8(keys.hash_values(KEY, &[b"a"]).await.unwrap().remove(0).unwrap()).unwrap()
}

#[tokio::test]
async fn a_deleted_count_does_not_return() {
    let keys = two_records().await;
    keys.add_integer(KEY, Some(b"a"), 5).await.unwrap();
    keys.hash_remove(KEY, &[b"a"]).await.unwrap();
    keys.add_integer(KEY, Some(b"a"), 1).await.unwrap();
    assert_eq!(value_of_a(&keys).await, "1");
}

#[tokio::test]
async fn a_count_outlasts_the_removal_of_another_field() {
    let keys = two_records().await;
    keys.add_integer(KEY, Some(b"a"), 5).await.unwrap();
    keys.hash_remove(KEY, &[b"b"]).await.unwrap();
    assert_eq!(value_of_a(&keys).await, "15");
}

#[tokio::test]
async fn a_new_field_ignores_the_counters_that_a_removal_has_missed() {
    for removed in [&[&b"a"[..]][..], &[b"a", b"b"]] {
        let keys = two_records().await;
        let newest = keys.entry(KEY).await.unwrap().live.remove(0);
        keys.hash_remove(KEY, removed).await.unwrap();
        let late = counters::add(None, &field_register(b"a"), 5.into()).unwrap();
        keys.edit(&newest, late).await.unwrap();
        keys.add_integer(KEY, Some(b"a"), 1).await.unwrap();
        assert_eq!(value_of_a(&keys).await, "1");
    }
}

#[tokio::test]
async fn half_a_write_adds_no_count_to_the_new_value() {
    let keys = two_records().await;
    keys.add_integer(KEY, Some(b"a"), 5).await.unwrap();
    let _held_back = keys.host().acknowledgements.lock().await;
    assert_eq!(keys.hash_set(KEY, &[(b"a", b"100")]).now_or_never(), None);
    assert_eq!(value_of_a(&keys).await, "100");
}

#[tokio::test]
async fn half_a_removal_shows_no_replaced_value() {
    let keys = two_records().await;
    keys.hash_set(KEY, &[(b"a", b"100")]).await.unwrap();
    let _held_back = keys.host().acknowledgements.lock().await;
    assert_eq!(keys.hash_remove(KEY, &[b"a"]).now_or_never(), None);
    assert_eq!(value_of_a(&keys).await, "100");
}

#[tokio::test]
async fn the_whole_hash_lasts_as_long_as_ttl_says_after_any_write() {
    let cases = [
        ([Some(1_000), None], 1_000),
        ([None, Some(1_000)], 1_000),
        ([Some(1_000), Some(5_000)], 5_000),
        ([Some(5_000), Some(1_000)], 5_000),
    ];
    for (expiries_ms, ttl_ms) in cases {
        for command in ["", "HSET a", "HSET b", "HINCRBY a", "HINCRBY b", "HDEL a", "HDEL b"] {
            let case = format!("{command} with {expiries_ms:?}");
            let keys = two_records_expiring(expiries_ms).await;
            match command.split_once(' ').map(|(name, field)| (name, field.as_bytes())) {
                Some(("HSET", field)) => keys.hash_set(KEY, &[(field, b"1")]).await.map(drop),
                Some(("HINCRBY", field)) => keys.add_integer(KEY, Some(field), 1).await.map(drop),
                Some((_, field)) => keys.hash_remove(KEY, &[field]).await.map(drop),
                None => Ok(()),
            }
            .unwrap();
            let ttl = keys.ttl(KEY).await.unwrap();
            assert!(
                matches!(ttl, Ttl::Expires { in_ms, .. } if in_ms == ttl_ms),
                "{case}: {ttl:?}"
            );
            let fields = keys.hash(KEY).await.unwrap();
            keys.host().advance_clock(Duration::from_millis(ttl_ms - 1));
            keys.entry_to_write(KEY).await.unwrap();
            let left = keys.hash(KEY).await.unwrap();
            // Until the first write, a record with an earlier expiry keeps that expiry.
            let may_shrink = command.is_empty() && !expiries_ms.contains(&None);
            assert!(left == fields || (may_shrink && !left.is_empty()), "{case}");
            keys.host().advance_clock(Duration::from_millis(1));
            assert_eq!(keys.ttl(KEY).await, Ok(Ttl::Absent), "{case}");
        }
    }
}

#[tokio::test]
async fn a_later_expire_or_persist_holds_for_all_records() {
    for (expiry, later_ms, fields) in [(Expiry::InMs(10), 10, 0), (Expiry::Never, 5_000, 2)] {
        let keys = two_records_expiring([Some(5_000), Some(1_000)]).await;
        assert_eq!(keys.expire(KEY, expiry, ExpireIf::default()).await, Ok(true));
        keys.host().advance_clock(Duration::from_millis(later_ms));
        assert_eq!(keys.hash(KEY).await.unwrap().len(), fields);
    }
}

/// Tests rule catch-up-after-silence (N7): the end of an expired record would reach all nodes.
#[tokio::test]
async fn just_after_a_refusal_a_write_keeps_a_hash_that_the_majority_has_prolonged() {
    let [host, majority] = TestHost::pair();
    let [keys, majority] = [&host, &majority].map(TestHost::keyspace);
    keys.hash_set(KEY, &[(b"user", b"ada")]).await.unwrap();
    keys.expire(KEY, Expiry::InMs(1_000), ExpireIf::default()).await.unwrap();
    *host.is_replication_late.lock() = true;
    majority.expire(KEY, Expiry::InMs(60_000), ExpireIf::default()).await.unwrap();
    host.run_for(Duration::from_secs(1));
    host.regain_majority();
    keys.hash_set(KEY, &[(b"cart", b"1")]).await.unwrap();
    *host.is_replication_late.lock() = false;
    host.run_for(Duration::from_secs(10));
    assert_eq!(majority.hash(KEY).await.unwrap().len(), 2);
}

#[tokio::test]
async fn only_the_first_write_shares_the_expiry() {
    for expiries_ms in [[None, None], [Some(1_000), None], [None, Some(1_000)]] {
        let keys = two_records_expiring(expiries_ms).await;
        keys.hash_set(KEY, &[(b"a", b"99")]).await.unwrap();
        // Each record has the expiry.
        let entry = keys.entry(KEY).await.unwrap();
        assert!(entry.live.iter().all(|it| it.expiry() == entry.expiry()), "{expiries_ms:?}");
        keys.host().commits.lock().clear();
        keys.hash_set(KEY, &[(b"a", b"100")]).await.unwrap();
        keys.add_integer(KEY, Some(b"a"), 1).await.unwrap();
        assert_eq!(*keys.host().commits.lock(), [1, 1], "{expiries_ms:?}");
    }
}

#[tokio::test]
async fn a_replaced_value_does_not_count_towards_the_limit() {
    let keys = TestHost::new().keyspace();
    let large = vec![0; keys.inner.settings.key_bytes_max / 5 * 3];
    for _ in 0..2 {
        keys.write_fields(KEY, Entry::default(), &[write_field(b"a", &large)]).await.unwrap();
    }
    assert_eq!(keys.hash_set(KEY, &[(b"small", b"1")]).await, Ok(1));
    let refusal = keys.hash_set(KEY, &[(b"b", &large)]).await;
    assert!(matches!(refusal, Err(KeyspaceError::TooLarge(_))), "{refusal:?}");
}
