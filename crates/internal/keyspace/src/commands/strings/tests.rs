//! Which record a string is written to, also from an entry that is out of date.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::Instant;

use super::*;
use crate::ExpireIf;
use crate::limits::{FRESH_MS, WRITE_SPREADS_MS};
use crate::test_host::{Keyspace, TestHost};

const KEY: Key<'_> = Key { database: 0, name: b"session:1" };

/// A string whose next write begins a new record.
async fn old_string() -> Keyspace {
    let node = TestHost::new();
    let keys = node.keyspace();
    keys.host().write_short_records();
    set(&keys).await;
    node.advance_clock(Duration::from_millis(FRESH_MS));
    keys
}

async fn set(keys: &Keyspace) {
    assert_eq!(keys.set(KEY, b"ada", Expiry::Never, Condition::Always).await, Ok(true));
}

#[tokio::test]
async fn a_deletion_wins_over_a_new_record_of_the_same_string() {
    let check = async |is_renewed_on_both_sides| {
        let keys = old_string().await;
        let other_side = keys.entry(KEY).await.unwrap();
        if is_renewed_on_both_sides {
            set(&keys).await;
        }
        assert_eq!(keys.delete(KEY).await, Ok(true));
        keys.replace(KEY, &other_side, b"ada", Expiry::Never, Condition::Always).await.unwrap();
        assert_eq!(keys.get(KEY).await, Ok(None));
        assert_eq!(keys.get_local(KEY, |value| value.is_none()), Some(true));
        set(&keys).await;
        keys.host().until_swept(|node| node.store().sessions() <= 1).await;
        assert_eq!(keys.get(KEY).await, Ok(Some(b"ada".to_vec())), "a later write stays");
    };
    tokio::join!(check(false), check(true));
}

#[tokio::test]
async fn a_string_that_is_set_after_its_deletion_has_no_predecessor() {
    let keys = old_string().await;
    let predecessors = async || {
        let live = keys.entry(KEY).await.unwrap().live;
        live.iter().map(|it| record::predecessor(&it.data).is_some()).collect::<Vec<_>>()
    };
    set(&keys).await;
    assert_eq!(predecessors().await, [true]);
    assert_eq!(keys.delete(KEY).await, Ok(true));
    set(&keys).await;
    assert_eq!(predecessors().await, [false]);
}

/// Everything else needs the whole entry.
#[tokio::test]
async fn only_a_fresh_string_that_lives_on_is_overwritten_directly() {
    let node = TestHost::new();
    let keys = node.keyspace();
    keys.host().write_short_records();
    let is_direct = |expiry| keys.overwriting(KEY, b"bob", expiry).is_some();
    assert!(!is_direct(Expiry::Never), "it does not exist");
    keys.hash_set(KEY, &[(b"user", b"ada")]).await.unwrap();
    assert!(!is_direct(Expiry::Never), "it is a hash");
    set(&keys).await;
    assert!(is_direct(Expiry::Never) && is_direct(Expiry::Keep));
    assert!(!is_direct(Expiry::InMs(0)), "this deletes it");
    keys.set(KEY, b"ada", Expiry::InMs(60_000), Condition::Always).await.unwrap();
    node.advance_clock(Duration::from_secs(60));
    assert!(!is_direct(Expiry::Never), "it has expired");
    set(&keys).await;
    node.advance_clock(Duration::from_millis(FRESH_MS));
    assert!(!is_direct(Expiry::Never), "it needs a new record");
}

#[tokio::test]
async fn a_final_name_is_not_overwritten_directly_after_its_deletion() {
    let node = TestHost::new();
    let keys = Keyspace::start(&node, |_| true).unwrap();
    // The marker of the deletion comes before or after the string, at random.
    for number in 0..20_u8 {
        let key = Key { database: 0, name: &[number] };
        keys.set(key, b"ada", Expiry::Never, Condition::Always).await.unwrap();
        assert_eq!(keys.delete(key).await, Ok(true));
        // As from a node that has not heard of the deletion.
        let content = vec![Edit::SetRegister(VALUE, b"ada"[..].into())];
        let expiry = keys.now().plus(60_000);
        keys.create(NewRecord { key, role: STRING, expiry, content }).await.unwrap();
        assert!(keys.overwriting(key, b"bob", Expiry::Never).is_none());
    }
}

/// Tests rule catch-up-after-silence (N7). A write or the sweep would end an expired key on all nodes.
#[tokio::test]
async fn after_a_silence_a_key_is_neither_missing_nor_expired_nor_old() {
    let [host, peer] = TestHost::pair();
    let [keys, peer] = [&host, &peer].map(TestHost::keyspace);
    let [created, prolonged, changed] = [b"a", b"b", b"c"].map(|name| Key { database: 0, name });
    keys.set(prolonged, b"old", Expiry::InMs(500), Condition::Always).await.unwrap();
    keys.set(changed, b"old", Expiry::Never, Condition::Always).await.unwrap();
    *host.is_replication_late.lock() = true;
    for key in [prolonged, created, changed] {
        peer.set(key, b"new", Expiry::Never, Condition::Always).await.unwrap();
    }
    host.end_silence();
    for key in [prolonged, created, changed] {
        assert_eq!(keys.get_local(key, |_| ()), None);
        assert_eq!(keys.get(key).await, Ok(Some(b"new".to_vec())));
    }
}

/// Tests rule serve-with-quorum (G14).
#[tokio::test]
async fn a_node_that_has_withdrawn_fails_each_read_at_once() {
    let [host, _peer] = TestHost::pair();
    let keys = host.keyspace();
    set(&keys).await;
    host.with_node(|node, now| node.handle_trust(&protocol::TrustChange::Withdrawn(true), now));
    assert_eq!(keys.get_local(KEY, |_| ()), None);
    assert_eq!(keys.get(KEY).now_or_never(), Some(Err(crate::KeyspaceError::NotReady)));
}

/// A dropped write waits until the owners have the deletion, but only while that may be on its way.
#[tokio::test]
async fn bound_write_spreads_ms() {
    let host = TestHost::new();
    let keys = Keyspace::start(&host, |_| true).unwrap();
    set(&keys).await;
    assert_eq!(keys.delete(KEY).await, Ok(true));
    let _held_back = host.acknowledgements.lock().await;
    for (ms, reply) in [(WRITE_SPREADS_MS - 1, None), (1, Some(Ok(true)))] {
        host.advance_clock(Duration::from_millis(ms));
        let client = keys.for_command(Instant::now());
        assert_eq!(client.set(KEY, b"bob", Expiry::Never, Condition::Always).now_or_never(), reply);
        assert_eq!(keys.get(KEY).await, Ok(None));
    }
}

/// Tests rule catch-up-after-silence (N7): a minority meets the others again, and has yet to catch up.
#[tokio::test]
async fn a_key_that_the_majority_has_prolonged_is_neither_absent_nor_swept() {
    let [host, majority] = TestHost::pair();
    let keys = host.keyspace();
    keys.set(KEY, b"ada", Expiry::InMs(1_000), Condition::Always).await.unwrap();
    *host.is_replication_late.lock() = true;
    majority.keyspace().expire(KEY, Expiry::InMs(60_000), ExpireIf::default()).await.unwrap();
    host.run_for(Duration::from_secs(1));
    host.regain_majority();
    assert_eq!(keys.get_local(KEY, |_| ()), None);
    keys.clean(KEY).await.unwrap();
    assert_eq!(keys.get(KEY).await, Ok(Some(b"ada".to_vec())));
}

/// Tests rule catch-up-after-silence (N7).
#[tokio::test]
async fn just_after_a_refusal_commands_see_what_the_majority_has_done() {
    let [host, majority] = TestHost::pair();
    let [keys, majority] = [&host, &majority].map(TestHost::keyspace);
    let [changed, deleted, created] = [b"a", b"b", b"c"].map(|name| Key { database: 0, name });
    for key in [changed, deleted] {
        keys.set(key, b"old", Expiry::Never, Condition::Always).await.unwrap();
    }
    *host.is_replication_late.lock() = true;
    for key in [changed, created] {
        majority.set(key, b"new", Expiry::Never, Condition::Always).await.unwrap();
    }
    assert_eq!(majority.delete(deleted).await, Ok(true));
    host.regain_majority();
    assert_eq!(keys.get_local(changed, |_| ()), None);
    assert_eq!(keys.get(changed).await, Ok(Some(b"new".to_vec())));
    host.regain_majority();
    assert_eq!(keys.delete(created).await, Ok(true));
    host.regain_majority();
    assert_eq!(keys.set(deleted, b"x", Expiry::Never, Condition::IfPresent).await, Ok(false));
}

#[tokio::test]
async fn a_node_that_has_refused_nothing_lets_its_keys_expire_beside_another_cluster() {
    let host = TestHost::new();
    let keys = host.keyspace();
    keys.set(KEY, b"ada", Expiry::InMs(100), Condition::Always).await.unwrap();
    host.with_node(|node, now| node.handle_other_cluster(now.plus(30_000)));
    host.advance_clock(Duration::from_millis(100));
    assert_eq!(keys.get(KEY).await, Ok(None));
    keys.clean(KEY).await.unwrap();
    assert_eq!(host.with_node(|node, _| node.store().sessions()), 0);
}
