//! What others see of a script or transaction, and what is left of one that fails.
// Tests rule one-step (Q5).

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use protocol::limits::GROUP_WRITES_MAX;

use super::Batch;
use crate::limits::{PART_BYTES, READ_DRAFTS_MAX, TURNS_MAX};
use crate::test_host::{Keyspace, TestHost, command};
use crate::{Condition, ExpireIf, Expiry, Key, KeyspaceError, Kind, Result, ScoreIf, Ttl};

const KEY: Key<'static> = key("key");
const OTHER: Key<'static> = key("other");
const HOUR: Expiry = Expiry::InMs(3_600_000);

const fn key(name: &str) -> Key<'_> {
    Key { database: 0, name: name.as_bytes() }
}

async fn script(keys: &Keyspace, declared: &[Key<'_>]) -> Batch<TestHost> {
    command(keys).begin_batch(declared).await.unwrap()
}

async fn finish(script: Batch<TestHost>) -> Result<()> {
    script.finish(true).await;
    let keys = script.keys().clone();
    drop(script);
    keys.confirm(None).await
}

const CREATED: [&str; 6] = ["string", "lock", "counter", "hash", "scores", "renamed"];

/// Creates the keys [`CREATED`], each by another command and without an expiry.
async fn create_keys(keys: &Keyspace) {
    keys.set(key("string"), b"v", Expiry::Never, Condition::Always).await.unwrap();
    keys.set(key("lock"), b"v", Expiry::Never, Condition::IfAbsent).await.unwrap();
    keys.add_integer(key("counter"), None, 1).await.unwrap();
    keys.hash_set(key("hash"), &[(b"f", b"v")]).await.unwrap();
    keys.set_scores(key("scores"), &[(b"m", 1.0)], ScoreIf::ALWAYS).await.unwrap();
    keys.add_members(key("set"), &[b"m"]).await.unwrap();
    keys.rename(key("set"), b"renamed", Condition::Always).await.unwrap();
}

#[tokio::test]
async fn nothing_of_a_script_is_stored_before_its_end_or_after_it_was_cut_short() {
    for (has_copies, is_finished) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut host = TestHost::new();
        let reader = host.keyspace();
        host.has_copies = has_copies;
        let script = script(&host.keyspace(), &[key("lock"), key("counter")]).await;
        create_keys(script.keys()).await;
        for name in CREATED {
            assert_eq!(script.keys().ttl(key(name)).await, Ok(Ttl::Never), "{name}");
        }
        assert_eq!(host.with_node(|node, _| node.store().sessions()), 0);
        match is_finished {
            true => finish(script).await.unwrap(),
            false => drop(script),
        }
        for name in CREATED {
            let expected = if is_finished { Ttl::Never } else { Ttl::Absent };
            assert_eq!(reader.ttl(key(name)).await, Ok(expected), "{name}");
        }
        assert_eq!(reader.kind(key("set")).await, Ok(None));
    }
}

#[tokio::test]
async fn a_key_is_replaced_and_gets_its_expiry_in_one_commit() {
    let host = TestHost::new();
    let keys = host.keyspace();
    keys.set(KEY, b"ada", Expiry::Never, Condition::Always).await.unwrap();
    let script = script(&keys, &[KEY]).await;
    script.keys().delete(KEY).await.unwrap();
    script.keys().hash_set(KEY, &[(b"user", b"bob")]).await.unwrap();
    script.keys().expire(KEY, HOUR, ExpireIf::default()).await.unwrap();
    assert_eq!(*host.published.lock(), [""; 0]);
    finish(script).await.unwrap();
    assert_eq!(host.commits.lock().len(), 1);
    assert_eq!(keys.kind(KEY).await, Ok(Some(Kind::Hash)));
    assert!(matches!(keys.ttl(KEY).await, Ok(Ttl::Expires { .. })));
    assert_eq!(*host.published.lock(), ["__keyevent@0__:del"]);
}

/// Tests rule silent-holder-loses-lock (Q3).
#[tokio::test]
async fn a_script_that_has_lost_its_lock_stores_and_publishes_nothing() {
    for written in [KEY, OTHER] {
        let host = TestHost::new();
        let keys = host.keyspace();
        let script = script(&keys, &[KEY]).await;
        script.keys().add_integer(written, None, 1).await.unwrap();
        script.keys().publish(b"news", b"").await.unwrap();
        host.regain_majority();
        assert_eq!(finish(script).await, Err(KeyspaceError::NotReady));
        assert_eq!(keys.get(written).await, Ok(None));
        assert_eq!(*host.published.lock(), [""; 0]);
    }
}

/// django-redis adds only to a counter that exists, and gives it no expiry.
#[tokio::test]
async fn a_counter_that_ends_during_a_script_does_not_return_without_its_expiry() {
    for is_evicted in [false, true] {
        let host = TestHost::new();
        let keys = host.keyspace();
        keys.set(KEY, b"1", Expiry::InMs(10), Condition::Always).await.unwrap();
        let script = script(&keys, &[KEY]).await;
        assert_eq!(script.keys().kind(KEY).await, Ok(Some(Kind::String)));
        if is_evicted {
            keys.delete(KEY).await.unwrap();
        }
        host.advance_clock(Duration::from_millis(10));
        assert_eq!(script.keys().add_integer(KEY, None, 1).await, Ok(2));
        finish(script).await.unwrap();
        assert_eq!(keys.get(KEY).await, Ok(None));
    }
}

async fn full_node() -> Keyspace {
    let keys = Keyspace::start(&TestHost::with_memory(100_000, false), |it| it == b"key").unwrap();
    for key in [KEY, OTHER] {
        keys.set(key, b"ada", HOUR, Condition::Always).await.unwrap();
    }
    for number in 0_u32.. {
        let filler = Key { database: 1, name: &number.to_be_bytes() };
        if keys.set(filler, b"", HOUR, Condition::Always).await == Err(KeyspaceError::Full) {
            break;
        }
    }
    keys
}

// Tests rule memory-pressure (M1).
#[tokio::test]
async fn a_full_node_keeps_the_value_whose_successor_it_refuses() {
    for target in [OTHER, key("new")] {
        let keys = full_node().await;
        let script = script(&keys, &[OTHER, target]).await;
        script.keys().delete(OTHER).await.unwrap();
        script.keys().hash_set(target, &[(b"user", &[0; 1_000])]).await.unwrap();
        assert_eq!(finish(script).await, Err(KeyspaceError::Full));
        assert_eq!(keys.get(OTHER).await, Ok(Some(b"ada".to_vec())));
    }
}

// Tests rule memory-pressure (M1).
#[tokio::test]
async fn a_script_on_a_full_node_deletes_a_final_name() {
    let keys = full_node().await;
    let script = script(&keys, &[KEY]).await;
    assert_eq!(script.keys().delete(KEY).await, Ok(true));
    assert_eq!(finish(script).await, Ok(()));
    assert_eq!(keys.get(KEY).await, Ok(None));
}

#[tokio::test]
async fn a_script_finds_its_own_writes_in_a_large_set() {
    let keys = TestHost::new().keyspace();
    let members = Vec::from_iter((0..20).map(|byte| vec![byte; PART_BYTES]));
    keys.add_members(KEY, &Vec::from_iter(members.iter().map(Vec::as_slice))).await.unwrap();
    let script = script(&keys, &[KEY]).await;
    for _ in 0..2 {
        assert_eq!(script.keys().add_members(KEY, &[b"new"]).await, Ok(1));
        assert_eq!(script.keys().remove_members(KEY, &[b"new"]).await, Ok(1));
    }
    for count in [1, 0] {
        assert_eq!(script.keys().remove_members(KEY, &[&members[7]]).await, Ok(count));
    }
    finish(script).await.unwrap();
    assert_eq!(keys.members(KEY).await.unwrap().len(), 19);
}

#[tokio::test]
async fn bound_group_writes_max_and_the_bytes_of_a_group() {
    let few = GROUP_WRITES_MAX / 2;
    for (members, rewrites, commits) in [(few, 0, 1), (0, 3, 2)] {
        let host = TestHost::new();
        let keys = host.keyspace();
        let script = script(&keys, &[KEY]).await;
        for byte in 0..members {
            script.keys().add_members(KEY, &[&vec![byte as u8; PART_BYTES]]).await.unwrap();
        }
        let value = vec![0; keys.group_bytes_max() * 2 / 5];
        for _ in 0..rewrites {
            script.keys().set(KEY, &value, HOUR, Condition::Always).await.unwrap();
        }
        finish(script).await.unwrap();
        assert_eq!(host.commits.lock().len(), commits);
    }
    let host = TestHost::new();
    let keys = host.keyspace();
    for byte in 0..=GROUP_WRITES_MAX {
        keys.add_members(KEY, &[&vec![byte as u8; PART_BYTES]]).await.unwrap();
    }
    let client = command(&keys);
    assert_eq!(
        client.expire(KEY, HOUR, ExpireIf { nx: true, ..ExpireIf::default() }).await,
        Ok(true)
    );
    assert_eq!(host.commits.lock().len(), 2);
}

#[tokio::test]
async fn bound_read_drafts_max() {
    let keys = TestHost::new().keyspace();
    let script = script(&keys, &[]).await;
    for number in 0..=READ_DRAFTS_MAX {
        let name = number.to_string();
        keys.set(key(&name), b"old", HOUR, Condition::Always).await.unwrap();
        script.keys().get(key(&name)).await.unwrap();
        keys.delete(key(&name)).await.unwrap();
        let is_kept = script.keys().get(key(&name)).await.unwrap().is_some();
        assert_eq!(is_kept, number < READ_DRAFTS_MAX);
    }
}

#[tokio::test]
async fn turns_are_taken_only_for_the_first_keys() {
    let host = TestHost::new();
    let [keys, other] = [host.keyspace(), host.keyspace()];
    let names = Vec::from_iter((0..=TURNS_MAX).rev().map(|number| number.to_string()));
    let named = Vec::from_iter(names.iter().flat_map(|name| [key(name); 2]));
    let _script = script(&keys, &named).await;
    assert!(command(&other).begin_batch(&[key(&names[TURNS_MAX])]).await.is_ok());
    assert!(command(&other).begin_batch(&[key(&names[TURNS_MAX - 1])]).await.is_err());
}
