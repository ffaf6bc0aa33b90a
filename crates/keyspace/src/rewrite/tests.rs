//! Records that concurrent writes have made larger than a frame.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use protocol::{Node, StateRef, codec};
use session::{Delta, HybridTime, Incarnation, SessionLimits, Timestamp};

use super::*;
use crate::record::{MEMBERS, write_field};
use crate::test_host::{Keyspace, TestHost};
use crate::{ExpireIf, Expiry, ScoreIf};

const KEY: Key<'_> = Key { database: 0, name: b"session:1" };

/// Lets each edit arrive from another node, which has seen none of the others.
async fn write_concurrently(keys: &Keyspace, edits: impl IntoIterator<Item = Edit>) {
    let Record { key, session, .. } = keys.entry(KEY).await.unwrap().live.remove(0);
    let limits = SessionLimits::default().for_records();
    for (edit, writer) in edits.into_iter().zip(1..) {
        let hlc = HybridTime::at(keys.now().plus(1));
        let stamp = Timestamp { hlc, incarnation: Incarnation(writer) };
        let delta = session.make_delta(key, &[edit], &session.version, stamp, &limits);
        keys.host().with_node(|node, now| node.store_mut().apply(delta.unwrap().unwrap(), now));
    }
}

/// True if another node or a log could read each session.
fn is_readable(node: &Node) -> bool {
    node.store().iter().all(|(key, state)| {
        let StateRef::Alive(session) = state else { return true };
        let mut bytes = Vec::new();
        codec::encode(&session.extract(key, &Default::default()), &mut bytes);
        codec::decode::<Delta>(&bytes).is_ok()
    })
}

/// A hash with a counter and five fields of 1 MiB.
async fn oversized_hash() -> Keyspace {
    let keys = TestHost::new().keyspace();
    keys.add_integer(KEY, Some(b"visits"), 7).await.unwrap();
    keys.expire(KEY, Expiry::InMs(60_000), ExpireIf::default()).await.unwrap();
    write_concurrently(&keys, (0..5).map(|it| write_field(&[it], &vec![it; 1 << 20]))).await;
    assert!(!keys.host().with_node(|node, _| is_readable(node)));
    keys
}

#[tokio::test]
async fn the_sweep_splits_an_oversized_hash_and_keeps_its_content() {
    let keys = oversized_hash().await;
    let before = (keys.hash(KEY).await.unwrap(), keys.ttl(KEY).await);
    assert_eq!(before.0.len(), 6);
    keys.host().until_swept(is_readable).await;
    assert!((keys.hash(KEY).await.unwrap(), keys.ttl(KEY).await) == before);
    assert_eq!(keys.add_integer(KEY, Some(b"visits"), 1).await, Ok(8));
    assert_eq!(keys.delete(KEY).await, Ok(true));
    assert_eq!(keys.host().with_node(|node, _| node.store().sessions()), 0);
}

#[tokio::test]
async fn a_deletion_wins_over_a_split() {
    let keys = oversized_hash().await;
    let other_side = keys.entry(KEY).await.unwrap();
    assert_eq!(keys.delete(KEY).await, Ok(true));
    keys.rewrite(KEY, &other_side).await.unwrap();
    assert_eq!(keys.kind(KEY).await, Ok(None));
}

/// Each new score of a member is an element that contains the member.
#[tokio::test]
async fn concurrent_scores_of_a_large_member_are_split() {
    let keys = TestHost::new().keyspace();
    let member = vec![7; 1 << 20];
    keys.set_scores(KEY, &[(&member, 0.0)], ScoreIf::ALWAYS).await.unwrap();
    let element = |score: f64| [&member[..], &score.to_be_bytes()].concat().into();
    write_concurrently(&keys, [1.0, 2.0, 3.0, 4.0].map(|it| Edit::Insert(MEMBERS, element(it))))
        .await;
    assert!(!keys.host().with_node(|node, _| is_readable(node)));
    keys.rewrite(KEY, &keys.entry(KEY).await.unwrap()).await.unwrap();
    assert!(keys.host().with_node(|node, _| is_readable(node)));
    assert_eq!(keys.score(KEY, &member).await, Ok(Some(4.0)));
}
