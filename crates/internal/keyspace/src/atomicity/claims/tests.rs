//! Which commands wait for the turn of their key, and what they do if it does not come. Two
//! keyspaces on one host share their records and nothing else, as two nodes do.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::Instant;

use crate::atomicity::turns::{Turn, TurnNeeds};
use crate::test_host::{Keyspace, TestHost, command};
use crate::{Condition, ExpireIf, Expiry, Key, KeyspaceError, ScoreIf};

const KEY: Key<'static> = Key { database: 0, name: b"key" };
const HOUR: Expiry = Expiry::InMs(3_600_000);

/// The keys of a client, and those of another node.
fn two_nodes() -> (Keyspace, Keyspace) {
    let host = TestHost::new();
    (command(&host.keyspace()), host.keyspace())
}

/// The turn of a command that does not stop plain writes.
async fn hold(keys: &Keyspace) -> Turn<TestHost> {
    let until = Instant::now() + TestHost::WAIT_MAX;
    command(keys).take_turn(KEY, TurnNeeds::default(), until).await.unwrap()
}

/// A command that took a turn would not be ready at its first poll.
#[tokio::test]
async fn plain_writes_and_commands_that_have_lost_need_no_turn() {
    let (client, other) = two_nodes();
    let _turns = hold(&other).await;
    let commands = async {
        assert_eq!(client.delete(KEY).await, Ok(false));
        assert_eq!(client.get_and_delete(KEY).await, Ok(None));
        assert_eq!(client.set(KEY, b"ada", HOUR, Condition::IfAbsent).await, Ok(true));
        assert_eq!(client.set(KEY, b"bob", HOUR, Condition::Always).await, Ok(true));
        assert_eq!(client.append(KEY, b"").await, Ok(3));
        assert_eq!(client.get_and_expire(KEY, HOUR).await, Ok(Some(b"bob".to_vec())));
        other.delete(KEY).await.unwrap();
        assert_eq!(client.hash_set(KEY, &[(b"user", b"ada")]).await, Ok(1));
        assert_eq!(client.expire(KEY, HOUR, ExpireIf::default()).await, Ok(true));
        assert_eq!(client.hash_remove(KEY, &[b"absent"]).await, Ok(0));
        other.delete(KEY).await.unwrap();
        other.set_scores(KEY, &[(b"id", 1.0)], ScoreIf::ALWAYS).await.unwrap();
        let counts = client.set_scores(KEY, &[(b"id", 2.0)], ScoreIf::ALWAYS).await;
        assert_eq!(counts.unwrap().changed, 1);
        other.delete(KEY).await.unwrap();
        other.add_members(KEY, &[b"id"]).await.unwrap();
        assert_eq!(client.add_members(KEY, &[b"id"]).await, Ok(0));
    };
    assert_eq!(commands.now_or_never(), Some(()));
}

#[tokio::test]
async fn a_command_that_loses_while_it_waits_finds_nothing() {
    let (client, other) = two_nodes();
    other.set(KEY, b"code", HOUR, Condition::Always).await.unwrap();
    let turn = hold(&other).await;
    let mut late = pin!(client.get_and_delete(KEY));
    assert_eq!(late.as_mut().now_or_never(), None);
    assert_eq!(other.get_and_delete(KEY).await, Ok(Some(b"code".to_vec())));
    drop(turn);
    assert_eq!(late.await, Ok(None));
}

#[tokio::test]
async fn without_its_turn_a_deletion_still_deletes_but_gives_no_value_away() {
    let (client, other) = two_nodes();
    let _turns = hold(&other).await;
    other.set(KEY, b"ada", HOUR, Condition::Always).await.unwrap();
    let mut logout = pin!(client.delete(KEY));
    assert_eq!(logout.as_mut().now_or_never(), None);
    assert_eq!(logout.await, Err(KeyspaceError::Unavailable));
    assert_eq!(other.get(KEY).await, Ok(None));

    other.set(KEY, b"code", HOUR, Condition::Always).await.unwrap();
    assert_eq!(client.get_and_delete(KEY).await, Err(KeyspaceError::Unavailable));
    assert_eq!(other.get(KEY).await, Ok(None));
}

// Tests rule lock-stops-writes (Q4).
#[tokio::test]
async fn plain_writes_wait_for_a_script_and_reads_do_not() {
    for has_copies in [true, false] {
        let mut host = TestHost::new();
        let other = host.keyspace();
        host.has_copies = has_copies;
        let client = command(&host.keyspace());
        other.set(KEY, b"ada", HOUR, Condition::Always).await.unwrap();
        let script = command(&other).begin_batch(&[KEY]).await.unwrap();
        script.keys().delete(KEY).await.unwrap();
        assert_eq!(client.get(KEY).now_or_never(), Some(Ok(Some(b"ada".to_vec()))));
        let lock = client.set(KEY, b"bob", HOUR, Condition::IfAbsent);
        assert_eq!(lock.now_or_never(), Some(Ok(false)));
        let refused = client.set(KEY, b"bob", HOUR, Condition::Always).await;
        assert_eq!(refused, Err(KeyspaceError::NotReady));
        assert!(client.has_missed_turn());
    }
}

// Tests rule lock-stops-writes (Q4).
#[tokio::test]
async fn a_plain_write_waits_for_a_lock_that_follows_its_read() {
    for exists in [false, true] {
        let mut host = TestHost::new();
        let other = host.keyspace();
        host.has_copies = false;
        let client = command(&host.keyspace());
        if exists {
            other.set(KEY, b"ada", HOUR, Condition::Always).await.unwrap();
        }
        let held_back = host.fetched_pages.lock().await;
        let mut late = pin!(client.set(KEY, b"bob", HOUR, Condition::Always));
        assert_eq!(late.as_mut().now_or_never(), None);
        let _script = command(&other).begin_batch(&[KEY]).await.unwrap();
        drop(held_back);
        assert_eq!(late.await, Err(KeyspaceError::NotReady));
    }
}

// Tests rule lock-stops-writes (Q4).
#[tokio::test]
async fn neither_a_write_nor_the_sweep_ends_a_key_that_a_script_prolongs() {
    let host = TestHost::new();
    let [keys, other] = [host.keyspace(), host.keyspace()];
    keys.set(KEY, b"ada", Expiry::InMs(10), Condition::Always).await.unwrap();
    let script = command(&keys).begin_batch(&[KEY]).await.unwrap();
    host.advance_clock(Duration::from_secs(1));
    let rival = command(&other).set(KEY, b"bob", HOUR, Condition::IfAbsent).await;
    assert_eq!(rival, Err(KeyspaceError::NotReady));
    assert_eq!(other.clean(KEY).await, Err(KeyspaceError::NotReady));
    assert_eq!(script.keys().expire(KEY, HOUR, ExpireIf::default()).await, Ok(true));
    script.finish(true).await;
    assert_eq!(other.get(KEY).await, Ok(Some(b"ada".to_vec())));
}

#[tokio::test]
async fn a_counter_that_expires_while_an_addition_waits_does_not_return_without_its_expiry() {
    let host = TestHost::new();
    let [keys, other] = [host.keyspace(), host.keyspace()];
    keys.set(KEY, b"5", Expiry::InMs(10), Condition::Always).await.unwrap();
    let turn = hold(&other).await;
    let client = command(&keys);
    let mut late = pin!(client.add_integer(KEY, None, 1));
    assert_eq!(late.as_mut().now_or_never(), None);
    host.advance_clock(Duration::from_millis(20));
    drop(turn);
    assert_eq!(late.await, Ok(6));
    assert_eq!(keys.get(KEY).await, Ok(None));
}

#[tokio::test]
async fn an_addition_whose_turn_comes_after_wait_max_is_not_made() {
    let (client, other) = two_nodes();
    let turn = hold(&other).await;
    let mut late = pin!(client.add_integer(KEY, None, 1));
    assert_eq!(late.as_mut().now_or_never(), None);
    drop(turn);
    tokio::time::sleep(2 * TestHost::WAIT_MAX).await;
    assert_eq!(late.await, Err(KeyspaceError::NotReady));
    assert!(client.has_missed_turn());
    assert_eq!(other.get(KEY).await, Ok(None));
}

#[tokio::test]
async fn a_write_that_loses_its_record_answers_only_after_the_deletion() {
    let mut host = TestHost::new();
    let other = host.keyspace();
    host.has_copies = false;
    let client = command(&host.keyspace());
    for is_deletion_over in [true, false] {
        other.set(KEY, b"ada", HOUR, Condition::Always).await.unwrap();
        let held_back = host.fetched_pages.lock().await;
        let mut late = pin!(client.set(KEY, b"bob", HOUR, Condition::IfPresent));
        assert_eq!(late.as_mut().now_or_never(), None);
        other.delete(KEY).await.unwrap();
        drop(held_back);
        if is_deletion_over {
            assert_eq!(late.await, Ok(false));
        } else {
            let _turns = hold(&other).await;
            assert_eq!(late.await, Err(KeyspaceError::NotReady));
        }
    }
}

#[tokio::test]
async fn without_its_turn_an_exchange_does_not_run() {
    let (client, other) = two_nodes();
    let turns = hold(&other).await;
    let refused = client.get_and_set(KEY, b"bob", HOUR, Condition::Always).await;
    assert_eq!(refused.err(), Some(KeyspaceError::NotReady));
    drop(turns);
    let exchanged = client.get_and_set(KEY, b"ada", HOUR, Condition::Always).await;
    assert_eq!(exchanged.unwrap().previous, None);
}

// Tests rule memory-pressure (M1).
#[tokio::test]
async fn a_full_node_grants_turns_and_sets_expiries() {
    let host = TestHost::with_memory(100_000, false);
    let [here, there] = [host.keyspace(), host.keyspace()];
    here.add_integer(KEY, None, 1).await.unwrap();
    for number in 0_u32.. {
        let filler = Key { database: 1, name: &number.to_be_bytes() };
        if here.set(filler, b"", HOUR, Condition::Always).await == Err(KeyspaceError::Full) {
            break;
        }
    }
    // The first adds a register, and the second makes it longer.
    for expiry in [HOUR, Expiry::InMs(60_000)] {
        assert_eq!(here.expire(KEY, expiry, ExpireIf::default()).await, Ok(true));
    }
    let _turn = hold(&here).await;
    assert_eq!(command(&there).begin_batch(&[KEY]).await.err(), Some(KeyspaceError::NotReady));
}
