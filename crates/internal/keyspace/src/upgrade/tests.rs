//! Keys before and after the cluster begins to use wire version 6.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use protocol::StateRef;

use super::*;
use crate::test_host::{Keyspace, TestHost};
use crate::{Condition, ExpireIf, ScoreIf, Ttl};

const DAY: Duration = Duration::from_secs(86_400);
const YEAR: Expiry = Expiry::InMs(365 * 86_400_000);

fn key(name: &str) -> Key<'_> {
    Key { database: 0, name: name.as_bytes() }
}

fn before_upgrade() -> (TestHost, Keyspace) {
    let node = TestHost::new();
    let keys = node.keyspace();
    keys.host().set_wire_version(LASTING_KEYS_VERSION - 1);
    (node, keys)
}

async fn days_left(keys: &Keyspace, name: &str) -> u64 {
    let Ok(Ttl::Expires { in_ms, .. }) = keys.ttl(key(name)).await else { panic!("no expiry") };
    in_ms.div_ceil(86_400_000)
}

#[tokio::test]
async fn nothing_that_an_older_node_would_misread_is_written_before_the_upgrade() {
    let (_node, keys) = before_upgrade();
    let large = vec![0; SESSION_BYTES_MAX + 1];
    let outcomes = async || {
        [
            keys.add_integer(key("a"), None, 1).await.err(),
            keys.add_decimal(key("b"), Some(b"field"), b"0.5").await.err(),
            keys.set_scores(key("c"), &[(b"member", 1.0)], ScoreIf::ALWAYS).await.err(),
            keys.set(key("d"), &large, YEAR, Condition::Always).await.err(),
            keys.hash_set(key("e"), &[(b"field", &large)]).await.err(),
        ]
    };
    for outcome in outcomes().await {
        assert!(outcome.unwrap().to_string().contains("replica-node upgrade"));
    }
    keys.set(key("f"), b"", YEAR, Condition::Always).await.unwrap();
    assert!(keys.0.short_life_warning.is_completed());
    assert_eq!(days_left(&keys, "f").await, 29);
    assert!(!record::is_lasting(&keys.entry(key("f")).await.unwrap().live[0].session));

    keys.host().set_wire_version(LASTING_KEYS_VERSION);
    assert_eq!(outcomes().await, [const { None }; 5]);
    // As after the restart of a fixed member while another one is down.
    keys.host().set_wire_version(LASTING_KEYS_VERSION - 1);
    assert_eq!(keys.add_integer(key("a"), None, 1).await, Ok(2));
}

#[tokio::test]
async fn bound_moved_before_ms() {
    let (node, keys) = before_upgrade();
    keys.set(key("string"), b"7", YEAR, Condition::Always).await.unwrap();
    keys.hash_set(key("hash"), &[(b"user", b"ada"), (b"visits", b"1")]).await.unwrap();
    keys.expire(key("hash"), YEAR, ExpireIf::default()).await.unwrap();
    keys.add_members(key("set"), &[b"a", b"b"]).await.unwrap();
    keys.host().set_wire_version(LASTING_KEYS_VERSION);
    assert_eq!(days_left(&keys, "string").await, 365);
    keys.add_integer(key("string"), None, 1).await.unwrap();
    keys.add_integer(key("hash"), Some(b"visits"), 1).await.unwrap();

    let string = keys.entry(key("string")).await.unwrap().live.remove(0);
    let due = string.created().plus(LIFE_MS - MOVED_BEFORE_MS);
    assert!(!ends_early(&string.session, string.role, due));
    assert!(ends_early(&string.session, string.role, due.plus(1)));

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
    keys.host().set_wire_version(LASTING_KEYS_VERSION);
    keys.prolong(key("hash"), &other_side).await.unwrap();
    assert_eq!(keys.kind(key("hash")).await, Ok(None));
}
