//! When the commands of a node share a lock, and what they find of each other's writes. Two keyspaces
//! on one host share their records and nothing else, as two nodes do.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};

use crate::host::Host as _;
use crate::host::sessions::KeyHash;
use crate::limits::{FULL_REMEMBERED_FOR, LOCK_LINGER, LOCK_SHARED_FOR};
use crate::scope::draft::Grant;
use crate::test_host::{Keyspace, TestHost, command};
use crate::{Condition, ExpireIf, Expiry, Key, KeyspaceError, ScoreIf};

const KEY: Key<'static> = Key { database: 0, name: b"attempts" };
const HOUR: Expiry = Expiry::InMs(3_600_000);

/// An owner and a node without a copy.
fn nodes() -> (TestHost, Keyspace, Keyspace) {
    let mut host = TestHost::new();
    let owner = host.keyspace();
    host.has_copies = false;
    let other = host.keyspace();
    (host, owner, other)
}

/// Tests rules one-holder (Q1), lock-outlasts-writes (Q6).
#[tokio::test]
async fn a_lock_and_the_replies_under_it_wait_for_all_earlier_writes() {
    let host = TestHost::new();
    let [here, there] = [host.keyspace(), host.keyspace()];
    let held_back = host.acknowledgements.lock().await;
    let [writer, reader] = [command(&here), command(&here)];
    assert_eq!(writer.add_integer(KEY, None, 1).await, Ok(1));
    let script = reader.begin_batch(&[KEY]).await.unwrap();
    assert_eq!(script.keys().get(KEY).await, Ok(Some(b"1".to_vec())));
    script.finish(true).await;
    drop(script);
    assert_eq!(command(&there).add_integer(KEY, None, 1).await, Err(KeyspaceError::NotReady));
    assert_eq!(reader.confirm(None).now_or_never(), None);
    drop(held_back);
    assert_eq!(reader.confirm(None).await, Ok(()));
    assert_eq!(command(&there).add_integer(KEY, None, 1).await, Ok(2));
    assert!(here.inner.queues.lock().is_empty());
}

#[tokio::test]
async fn bound_lock_linger() {
    let host = TestHost::new();
    let keys = host.keyspace();
    let began = Instant::now();
    for _ in 0..2 {
        command(&keys).add_integer(KEY, None, 1).await.unwrap();
    }
    assert_eq!(host.locks.load(Relaxed), 1);
    while !keys.inner.queues.lock().is_empty() {
        tokio::task::yield_now().await;
    }
    assert!(began.elapsed() >= LOCK_LINGER);
}

/// Tests rule lock-passes-on (Q2).
#[tokio::test]
async fn bound_lock_shared_for() {
    let host = TestHost::new();
    let keys = host.keyspace();
    let lock_key = KeyHash::of(KEY).0.key();
    let lock = host.lock(lock_key, true).await.unwrap();
    let old = Instant::now() - LOCK_SHARED_FOR;
    // In the future, so that a slow test does not age the grant.
    let fresh = Instant::now() + 1_000 * LOCK_SHARED_FOR;
    let may_share =
        |time, arrived| keys.for_command(arrived).may_share(&Grant { lock: lock.clone(), time });
    let cases = [(fresh, fresh), (fresh, fresh + LOCK_LINGER), (old, old)];
    assert_eq!(cases.map(|(time, arrived)| may_share(time, arrived)), [true; 3]);
    let mut rival = pin!(host.lock(lock_key, true));
    assert!(rival.as_mut().now_or_never().is_none());
    assert_eq!(cases.map(|(time, arrived)| may_share(time, arrived)), [true, false, false]);
}

/// Tests rule groups-in-order (Q7).
#[tokio::test]
async fn the_waiting_commands_of_a_node_without_a_copy_share_one_fetch_and_one_commit() {
    let (host, owner, other) = nodes();
    let clients = [(); 20].map(|()| command(&other));
    for (client, sum) in clients.iter().zip(1..) {
        assert_eq!(client.add_integer(KEY, None, 1).await, Ok(sum));
    }
    assert_eq!(owner.get(KEY).await, Ok(None));
    assert_eq!(clients[0].get(KEY).await, Ok(Some(b"20".to_vec())));
    assert_eq!(clients[0].confirm(None).await, Ok(()));
    assert_eq!(owner.get(KEY).await, Ok(Some(b"20".to_vec())));
    assert_eq!((*host.fetches.lock(), host.commits.lock().len()), (1, 1));
}

/// Tests rule groups-in-order (Q7).
#[tokio::test]
async fn a_later_group_removes_the_member_of_an_earlier_one() {
    let (host, owner, other) = nodes();
    owner.add_members(KEY, &[b"stays"]).await.unwrap();
    let [first, second] = [command(&other), command(&other)];
    let held_back = host.acknowledgements.lock().await;
    assert_eq!(first.add_members(KEY, &[b"goes"]).await, Ok(1));
    sleep(Duration::from_millis(1)).await;
    assert_eq!(second.remove_members(KEY, &[b"goes"]).await, Ok(1));
    assert_eq!(owner.members(KEY).await.unwrap().len(), 2);
    drop(held_back);
    assert_eq!(second.confirm(None).await, Ok(()));
    assert_eq!(owner.members(KEY).await.unwrap(), [b"stays"]);
}

/// Tests rule groups-in-order (Q7).
#[tokio::test]
async fn a_draft_hides_no_plain_write_of_the_same_connection() {
    let (host, owner, other) = nodes();
    owner.set_scores(KEY, &[(b"id", 1.0)], ScoreIf::ALWAYS).await.unwrap();
    let arrived = Instant::now();
    // This keeps the queue, and with it the draft.
    let queue = other.queue_of(KeyHash::of(KEY));
    let needs = super::TurnNeeds::default();
    let reader = other.for_command(arrived);
    let turn = reader.take_turn(KEY, needs, arrived + TestHost::WAIT_MAX).await.unwrap();
    reader.entry(KEY).await.unwrap();
    drop(turn);
    let [plain, removal] = [(); 2].map(|()| other.for_command(arrived));
    plain.set_scores(KEY, &[(b"id", 2.0)], ScoreIf::ALWAYS).await.unwrap();
    assert_eq!(removal.remove_scores(KEY, &[b"id"]).await, Ok(1));
    removal.confirm(None).await.unwrap();
    assert_eq!(owner.score(KEY, b"id").await, Ok(None));
    assert_eq!(host.locks.load(Relaxed), 1);
    drop(queue);
}

/// Tests rule groups-in-order (Q7).
#[tokio::test]
async fn an_end_fails_a_group_only_if_it_may_be_the_expiry_that_the_group_replaces() {
    for (life_ms, outcome) in [(60_000, Ok(())), (100, Err(KeyspaceError::Unavailable))] {
        let (_host, owner, other) = nodes();
        owner.set(KEY, b"ada", Expiry::InMs(life_ms), Condition::Always).await.unwrap();
        let client = command(&other);
        let later = ExpireIf { gt: true, ..ExpireIf::default() };
        assert_eq!(client.expire(KEY, HOUR, later).await, Ok(true));
        owner.delete(KEY).await.unwrap();
        assert_eq!(client.confirm(None).await, outcome);
    }
}

#[tokio::test]
async fn bound_full_remembered_for() {
    for (age, commits) in [(Duration::ZERO, 2), (FULL_REMEMBERED_FOR, 1)] {
        let (host, _owner, other) = nodes();
        *other.inner.last_full.lock() = Some(Instant::now() - age);
        let clients = [command(&other), command(&other)];
        for client in &clients {
            client.add_integer(KEY, None, 1).await.unwrap();
        }
        clients[1].confirm(None).await.unwrap();
        assert_eq!(host.commits.lock().len(), commits);
    }
}
