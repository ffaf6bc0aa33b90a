//! Which commands wait for the turn of their key, and what they do if it does not come. Two
//! keyspaces on one host share their records and nothing else, as two nodes do.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::pin::pin;

use futures_util::FutureExt as _;
use tokio::time::Instant;

use super::IfSilent;
use crate::host::sessions::KeyHash;
use crate::limits::{INTENT_MS, MEMBERS_QUEUED_MAX};
use crate::test_host::{Keyspace, TestHost};
use crate::{Condition, ExpireIf, Expiry, Key, KeyspaceError, ScoreIf};

const KEY: Key<'static> = Key { database: 0, name: b"key" };
const HOUR: Expiry = Expiry::InMs(3_600_000);

/// The keys of a client, and those of another node.
fn two_nodes() -> (Keyspace, Keyspace) {
    let host = TestHost::new();
    (host.keyspace().for_clients(), host.keyspace())
}

/// A command that took a turn would not be ready at its first poll.
#[tokio::test]
async fn plain_writes_and_commands_that_have_lost_need_no_turn() {
    let (client, other) = two_nodes();
    let _turns = other.take_turns(&[KEY]).await.unwrap();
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
async fn a_command_that_loses_while_it_waits_answers_without_the_turn() {
    let (client, other) = two_nodes();
    other.set(KEY, b"code", HOUR, Condition::Always).await.unwrap();
    let _turns = other.take_turns(&[KEY]).await.unwrap();
    let client = client.for_command(Instant::now(), true);
    let mut late = pin!(client.get_and_delete(KEY));
    assert_eq!(late.as_mut().now_or_never(), None);
    assert_eq!(other.get_and_delete(KEY).await, Ok(Some(b"code".to_vec())));
    assert_eq!(late.await, Ok(None));
    assert!(!client.has_missed_turn());
}

#[tokio::test]
async fn a_command_does_not_fetch_its_key_while_it_waits() {
    let mut host = TestHost::new();
    host.has_copies = false;
    let client = host.keyspace().for_clients();
    let _turns = client.take_turns(&[KEY]).await.unwrap();
    *host.fetches.lock() = 0;
    assert_eq!(client.add_members(KEY, &[b"id"]).await, Err(KeyspaceError::NotReady));
    assert_eq!(*host.fetches.lock(), 1);
}

#[tokio::test]
async fn without_its_turn_a_deletion_still_deletes_but_gives_no_value_away() {
    let (client, other) = two_nodes();
    let _turns = other.take_turns(&[KEY]).await.unwrap();
    other.set(KEY, b"ada", HOUR, Condition::Always).await.unwrap();
    let mut logout = pin!(client.delete(KEY));
    assert_eq!(logout.as_mut().now_or_never(), None);
    assert_eq!(logout.await, Err(KeyspaceError::Unavailable));
    assert_eq!(other.get(KEY).await, Ok(None));

    other.set(KEY, b"code", HOUR, Condition::Always).await.unwrap();
    assert_eq!(client.get_and_delete(KEY).await, Err(KeyspaceError::Unavailable));
    assert_eq!(other.get(KEY).await, Ok(None));
}

// Tests rule intent-hides-steps (Q8).
#[tokio::test]
async fn reads_and_plain_writes_wait_for_a_script_unless_a_member_is_silent() {
    for (has_copies, is_silent) in [(true, false), (false, false), (true, true), (false, true)] {
        let mut host = TestHost::new();
        let other = host.keyspace().for_command(Instant::now(), true);
        host.has_copies = has_copies;
        host.has_silent_member = is_silent;
        let client = host.keyspace().for_clients();
        other.set(KEY, b"ada", HOUR, Condition::Always).await.unwrap();
        let script = other.begin_script(other.take_turns(&[KEY]).await.unwrap());
        assert_eq!(client.get_local(KEY, |_| ()), None);
        let refusal = (!is_silent).then_some(KeyspaceError::NotReady);
        assert_eq!(client.get(KEY).await.err(), refusal);
        assert_eq!(client.set(KEY, b"bob", HOUR, Condition::Always).await.err(), refusal);
        script.finish().await.unwrap();
        host.until_swept(|node| node.store().sessions() == 1).await;
        assert!(client.get(KEY).now_or_never().is_some_and(|value| value.is_ok()));
        assert!(other.inner.intents.lock().is_empty());
    }
}

// Tests rule intent-stops-writes (Q9).
#[tokio::test]
async fn a_plain_write_waits_for_an_intent_that_follows_its_read() {
    for exists in [false, true] {
        let mut host = TestHost::new();
        let other = host.keyspace().for_clients().for_command(Instant::now(), true);
        host.has_copies = false;
        let client = host.keyspace().for_clients();
        if exists {
            other.set(KEY, b"ada", HOUR, Condition::Always).await.unwrap();
        }
        let held_back = host.fetched_pages.lock().await;
        let mut late = pin!(client.set(KEY, b"bob", HOUR, Condition::Always));
        assert_eq!(late.as_mut().now_or_never(), None);
        let mut exchange = other.claim(KEY, IfSilent::Wait).with_intent();
        while exchange.waits_if(true).await.unwrap() {}
        drop(held_back);
        assert_eq!(late.await, Err(KeyspaceError::NotReady));
        // A read does not wait for a single command.
        assert_eq!(client.get(KEY).await, Ok(exists.then(|| b"ada".to_vec())));
    }
}

#[tokio::test]
async fn a_write_that_loses_its_record_answers_only_after_the_deletion() {
    let mut host = TestHost::new();
    let other = host.keyspace();
    host.has_copies = false;
    let client = host.keyspace().for_clients();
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
            let _turns = other.take_turns(&[KEY]).await.unwrap();
            assert_eq!(late.await, Err(KeyspaceError::NotReady));
        }
    }
}

#[tokio::test]
async fn bound_intent_ms() {
    let host = TestHost::new();
    let script = host.keyspace().for_command(Instant::now(), true);
    let _turns = script.take_turns(&[KEY]).await.unwrap();
    assert!(script.entry(KEY).await.unwrap().intent.is_some());
    assert_eq!(script.scan(0, 0, 1).await.unwrap().keys, []);
    host.advance_clock(std::time::Duration::from_millis(INTENT_MS));
    let is_gone = || {
        host.with_node(|node, now| {
            node.handle_tick(now);
            node.store().sessions_in(KeyHash::of(KEY).record_ids()).next().is_none()
        })
    };
    assert!((0..1_000).any(|_| {
        host.advance_clock(std::time::Duration::from_secs(1));
        is_gone()
    }));
}

#[tokio::test]
async fn bound_members_queued_max() {
    let queued = Instant::now() - MEMBERS_QUEUED_MAX;
    // In the future, so that a slow test does not age the command.
    let fresh = Instant::now() + 1_000 * MEMBERS_QUEUED_MAX;
    for (has_copies, may_defer, arrived, takes_turn) in [
        (true, false, queued, true),
        (false, true, queued, true),
        (false, false, fresh, true),
        (false, false, queued, false),
    ] {
        let mut host = TestHost::new();
        host.has_copies = has_copies;
        let command = host.keyspace().for_clients().for_command(arrived, may_defer);
        assert_eq!(command.claim_members(KEY).is_pending(), takes_turn);
    }
}

#[tokio::test]
async fn without_its_turn_an_exchange_does_not_run() {
    let (client, other) = two_nodes();
    let turns = other.take_turns(&[KEY]).await.unwrap();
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
    let _turns = here.take_turns(&[KEY]).await.unwrap();
    assert_eq!(there.take_turns(&[KEY]).await.err(), Some(KeyspaceError::NotReady));
}

// Tests rule memory-pressure (M1).
#[tokio::test]
async fn leases_exceed_the_memory_limit_only_by_their_reserve() {
    const BYTES_MAX: usize = 100_000;
    let host = TestHost::with_memory(BYTES_MAX, false);
    let keys = host.keyspace();
    let mut held = Vec::new();
    for number in 0..1_000_u32 {
        held.push(keys.take_turns(&[Key { database: 0, name: &number.to_be_bytes() }]).await);
    }
    let percent = host.with_node(|node, _| node.store().bytes()) * 100 / BYTES_MAX;
    assert!((101..=protocol::limits::LEASES_UP_TO_PERCENT).contains(&percent), "{percent} %");
}
