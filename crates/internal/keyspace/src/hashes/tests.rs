//! Fields and counts in a hash that two nodes have created at once.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use futures_util::FutureExt as _;

use super::*;
use crate::counters;
use crate::test_host::{Keyspace, TestHost};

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
async fn a_replaced_field_does_not_return_when_the_newer_record_expires() {
    let keys = two_records().await;
    let mut one_side = keys.entry(KEY).await.unwrap();
    one_side.live.truncate(1);
    keys.write_expiry_time(&one_side, one_side.now.plus(1_000)).await.unwrap();
    keys.hash_set(KEY, &[(b"a", b"100")]).await.unwrap();
    keys.host().advance_clock(Duration::from_secs(1));
    assert_eq!(value_of_a(&keys).await, "100");
}

#[tokio::test]
async fn a_write_takes_one_commit_if_the_records_expire_together() {
    let keys = two_records().await;
    keys.host().commits.lock().clear();
    keys.hash_set(KEY, &[(b"a", b"100")]).await.unwrap();
    assert_eq!(*keys.host().commits.lock(), [1]);
}
