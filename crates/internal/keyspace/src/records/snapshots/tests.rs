//! What a snapshot may serve, and how its edits reach the owner.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};

use crate::limits::{FULL_REMEMBERED_FOR, GROUP_BYTES_MAX};
use crate::scope::command::TurnPolicy;
use crate::test_host::{Keyspace, TestHost};
use crate::{Condition, ExpireIf, Expiry, Key, KeyspaceError, Turn, Turns};

const KEY: Key<'static> = Key { database: 0, name: b"key" };
const MEMORY_BYTES: usize = GROUP_BYTES_MAX / 2;
const MOMENT: Duration = Duration::from_millis(10);

/// An owner and a node without a copy, which share one store.
struct Nodes {
    host: TestHost,
    owner: Keyspace,
    other: Keyspace,
    started: Instant,
}

impl Nodes {
    async fn new() -> Self {
        let mut host = TestHost::with_memory(MEMORY_BYTES, false);
        let owner = host.keyspace();
        host.has_copies = false;
        let other = host.keyspace().for_clients();
        let started = Instant::now() - Duration::from_secs(60);
        Self { host, owner, other, started }
    }

    /// A command that has waited at the node without a copy.
    fn queued(&self) -> Keyspace {
        self.other.for_command(self.started, true)
    }

    fn arriving(&self) -> Keyspace {
        self.other.for_command(Instant::now(), true)
    }

    async fn queued_script(&self) -> (Keyspace, Turns<TestHost>) {
        let mut script = self.queued();
        let turns = script.take_turns(&[KEY]).await.unwrap();
        script.scope.turns = TurnPolicy::Held;
        (script, turns)
    }

    /// A single command with its turn. It has no intent, so other commands read beside it.
    async fn queued_holder(&self) -> (Keyspace, Turn<TestHost>) {
        let mut holder = self.queued();
        let turn = holder.take_turn_until(KEY, Instant::now() + TestHost::WAIT_MAX).await.unwrap();
        holder.scope.turns = TurnPolicy::Held;
        (holder, turn)
    }
}

async fn set(keys: &Keyspace, value: &[u8]) -> crate::Result<bool> {
    keys.set(KEY, value, Expiry::Keep, Condition::Always).await
}

async fn get(keys: &Keyspace) -> Vec<u8> {
    keys.get(KEY).await.unwrap().unwrap()
}

#[tokio::test]
async fn edits_share_one_commit_and_replies_wait_for_it() {
    let nodes = Nodes::new().await;
    set(&nodes.owner, b"0").await.unwrap();
    let (holder, _turn) = nodes.queued_holder().await;
    for sum in 1..=10 {
        assert_eq!(holder.add_integer(KEY, None, 1).await, Ok(sum));
        assert_eq!(holder.confirm_edits().now_or_never(), None);
    }
    assert_eq!(get(&nodes.arriving()).await, b"10");
    assert_eq!(*nodes.host.commits.lock(), [10]);
}

#[tokio::test]
async fn a_snapshot_hides_no_write_that_precedes_a_command() {
    let nodes = Nodes::new().await;
    set(&nodes.owner, b"old").await.unwrap();
    let _holder = nodes.queued_holder().await;
    set(&nodes.owner, b"new").await.unwrap();
    assert_eq!(get(&nodes.queued()).await, b"old");
    assert_eq!(get(&nodes.arriving()).await, b"new");
    // Two commands of one pipeline.
    set(&nodes.queued(), b"own").await.unwrap();
    assert_eq!(get(&nodes.queued()).await, b"own");
}

#[tokio::test]
async fn a_snapshot_does_not_outlast_its_lease() {
    let nodes = Nodes::new().await;
    set(&nodes.owner, b"old").await.unwrap();
    let _reader = nodes.queued_script().await.0.entry(KEY).await.unwrap();
    let turns = nodes.owner.take_turns(&[KEY]).await.unwrap();
    set(&nodes.owner, b"new").await.unwrap();
    drop(turns);
    assert_eq!(get(&nodes.queued_script().await.0).await, b"new");
}

#[tokio::test]
async fn a_key_that_another_node_has_prolonged_does_not_expire_in_a_snapshot() {
    let nodes = Nodes::new().await;
    nodes.owner.set(KEY, b"ada", Expiry::InMs(100), Condition::Always).await.unwrap();
    let (script, _turns) = nodes.queued_script().await;
    nodes.owner.expire(KEY, Expiry::Never, ExpireIf::default()).await.unwrap();
    nodes.host.advance_clock(Duration::from_millis(100));
    assert_eq!(script.append(KEY, b"m").await, Ok(4));
}

#[tokio::test]
async fn a_script_with_two_keys_learns_of_a_refusal_at_once() {
    let nodes = Nodes::new().await;
    set(&nodes.owner, b"small").await.unwrap();
    nodes.queued_script().await;
    let mut script = nodes.queued();
    let _turns = script.take_turns(&[KEY, Key { database: 1, ..KEY }]).await.unwrap();
    script.scope.turns = TurnPolicy::Held;
    assert_eq!(set(&script, &vec![0; MEMORY_BYTES]).await, Err(KeyspaceError::Full));
}

#[tokio::test]
async fn a_later_commit_removes_the_member_of_an_earlier_one() {
    let nodes = Nodes::new().await;
    nodes.owner.add_members(KEY, &[b"ada"]).await.unwrap();
    let (script, _turns) = nodes.queued_script().await;
    let held_back = nodes.host.acknowledgements.lock().await;
    assert_eq!(script.add_members(KEY, &[b"bob"]).await, Ok(1));
    while nodes.host.commits.lock().is_empty() {
        sleep(MOMENT).await;
    }
    assert_eq!(script.remove_members(KEY, &[b"bob"]).await, Ok(1));
    sleep(MOMENT).await;
    assert_eq!(*nodes.host.commits.lock(), [1]);
    drop(held_back);
    script.confirm_edits().await.unwrap();
    assert_eq!(nodes.owner.members(KEY).await.unwrap(), [b"ada"]);
}

#[tokio::test]
async fn an_expiry_that_comes_too_late_is_not_confirmed() {
    let nodes = Nodes::new().await;
    nodes.owner.set(KEY, b"lock", Expiry::InMs(1_000), Condition::Always).await.unwrap();
    let (script, _turns) = nodes.queued_script().await;
    assert_eq!(script.expire(KEY, Expiry::InMs(9_000), ExpireIf::default()).await, Ok(true));
    nodes.host.advance_clock(Duration::from_millis(1_000));
    assert_eq!(nodes.owner.delete(KEY).await, Ok(false));
    assert_eq!(script.confirm_edits().await, Err(KeyspaceError::Unavailable));
}

#[tokio::test]
async fn a_logout_fails_no_group_that_prolongs_its_session() {
    let nodes = Nodes::new().await;
    nodes.owner.set(KEY, b"ada", Expiry::InMs(1_000), Condition::Always).await.unwrap();
    let (holder, _turn) = nodes.queued_holder().await;
    assert_eq!(holder.expire(KEY, Expiry::InMs(9_000), ExpireIf::default()).await, Ok(true));
    assert_eq!(nodes.owner.delete(KEY).await, Ok(true));
    assert_eq!(holder.confirm_edits().await, Ok(()));
    assert_eq!(nodes.queued().get(KEY).await, Ok(None));
}

#[tokio::test]
async fn bound_group_bytes_max() {
    let nodes = Nodes::new().await;
    set(&nodes.owner, b"").await.unwrap();
    let (script, _turns) = nodes.queued_script().await;
    for byte in 0..5 {
        set(&script, &vec![byte; GROUP_BYTES_MAX / 3]).await.unwrap();
    }
    assert_eq!(*nodes.host.commits.lock(), [2, 1, 1, 1]);
    assert_eq!(get(&nodes.owner).await[0], 4);
}

#[tokio::test]
async fn bound_full_remembered_for() {
    let nodes = Nodes::new().await;
    let too_large = vec![0; MEMORY_BYTES];
    set(&nodes.owner, b"small").await.unwrap();
    for _ in 0..2 {
        let (script, turns) = nodes.queued_script().await;
        assert_eq!(set(&script, &too_large).await, Ok(true));
        drop(turns);
        let reader = nodes.queued();
        assert_eq!(get(&reader).await.len(), MEMORY_BYTES);
        for command in [reader, script] {
            assert_eq!(command.confirm_edits().await, Err(KeyspaceError::Unavailable));
        }
        assert_eq!(get(&nodes.queued()).await, b"small");
        assert_eq!(set(&nodes.queued_script().await.0, &too_large).await, Err(KeyspaceError::Full));
        *nodes.other.inner.last_full.lock() = Some(Instant::now() - FULL_REMEMBERED_FOR);
    }
}
