use std::time::Duration;

use futures_util::FutureExt as _;
use protocol::{Store, codec};
use session::Delta;

use super::*;
use crate::layout::elements;
use crate::records::writing::NewRecord;
use crate::test_host::{Keyspace, TestHost};
use crate::{ExpireIf, Expiry, KeyspaceError, ScoreIf, Ttl};

const SET: Key<'static> = Key { database: 0, name: b"index" };
const SORTED: Key<'static> = Key { database: 0, name: b"expirations" };

/// As long as a session id that Java has serialised.
fn id(number: u32) -> Vec<u8> {
    format!("{number:043}").into_bytes()
}

/// Gives both keys these many members. The score of each is its number.
async fn fill(keys: &Keyspace, members: u32) {
    let ids = Vec::from_iter((0..members).map(id));
    let ids = Vec::from_iter(ids.iter().map(Vec::as_slice));
    keys.add_members(SET, &ids).await.unwrap();
    let scores = Vec::from_iter(ids.into_iter().zip((0..members).map(f64::from)));
    keys.set_scores(SORTED, &scores, ScoreIf::ALWAYS).await.unwrap();
}

/// A node whose two keys are just large enough for summaries, and have them.
async fn with_large_sets() -> (TestHost, Keyspace) {
    let host = TestHost::new();
    let keys = host.keyspace();
    fill(&keys, 3_000).await;
    for key in [SET, SORTED] {
        assert!(keys.part_with_members(key, &BTreeSet::new()).unwrap().unread_bytes > 0);
    }
    (host, keys)
}

/// Creates a record, as a node does that has not seen the other records of the key.
async fn create_unaware(keys: &Keyspace, key: Key<'_>, kind: Kind, element: &[u8]) {
    let content = elements::parts([element]).remove(0);
    let new = NewRecord { key, role: Role::Data(kind), expiry: record::NEVER, content };
    keys.create(new).await.unwrap();
}

/// Runs a command for the member with this number, and checks its reply.
async fn run(keys: &Keyspace, command: &str, number: u32) {
    let member = id(number);
    let new_member = id(number + 1_000_000);
    let score = f64::from(number);
    match command {
        "SADD" => assert_eq!(keys.add_members(SET, &[&new_member]).await, Ok(1)),
        "SADD again" => assert_eq!(keys.add_members(SET, &[&member]).await, Ok(0)),
        "SISMEMBER" => assert_eq!(keys.is_member(SET, &member).await, Ok(true)),
        "SREM" => assert_eq!(keys.remove_members(SET, &[&member]).await, Ok(1)),
        "ZADD" => {
            let counts = keys.set_scores(SORTED, &[(&new_member, 1e9)], ScoreIf::ALWAYS).await;
            assert_eq!(counts.unwrap().added, 1);
        }
        "ZADD again" => {
            let counts = keys.set_scores(SORTED, &[(&member, score + 0.5)], ScoreIf::ALWAYS).await;
            assert_eq!(counts.unwrap().changed, 1);
        }
        "ZSCORE" => assert_eq!(keys.score(SORTED, &member).await, Ok(Some(score))),
        "ZRANGEBYSCORE" => {
            assert_eq!(keys.scores_within(SORTED, score..score + 100.0).await.unwrap().len(), 100);
        }
        "ZREM" => assert_eq!(keys.remove_scores(SORTED, &[&member]).await, Ok(1)),
        "ZREMRANGEBYSCORE" => {
            assert_eq!(keys.remove_scores_within(SORTED, score + 1.0..score + 2.0).await, Ok(1));
        }
        _ => unreachable!(),
    }
}

/// Sends a peer what it lacks, and returns the bytes that it allocates to decode and merge that.
fn replicate(own: &Store, peer: &mut Store, key: Key<'_>, now: Time) -> u64 {
    let mut allocated = 0;
    for (record, session) in own.sessions_in(KeyHash::of(key).record_ids()) {
        let base = peer.version(record);
        if base != session.version {
            let mut sent = Vec::new();
            codec::encode(&session.extract(record, &base), &mut sent);
            let merge = || _ = peer.apply(codec::decode::<Delta>(&sent).unwrap(), now);
            allocated += allocation_counter::measure(merge).bytes_total;
        }
    }
    assert_eq!(peer.root(), own.root());
    allocated
}

/// For each command, the bytes that it allocates on its node and on a peer, on average.
async fn costs(members: u32) -> Vec<(&'static str, u64, u64)> {
    let host = TestHost::new();
    let keys = host.keyspace();
    fill(&keys, members).await;
    for command in ["SISMEMBER", "ZSCORE"] {
        run(&keys, command, 0).await;
    }
    let mut peer = host.with_node(|node, _| node.store().clone());
    let mut costs = Vec::new();
    for command in [
        "SADD again",
        "SISMEMBER",
        "ZSCORE",
        "ZRANGEBYSCORE",
        "SADD",
        "SREM",
        "ZADD",
        "ZADD again",
        "ZREM",
        "ZREMRANGEBYSCORE",
    ] {
        let mut here = 0;
        let mut there = 0;
        let key = if command.starts_with('S') { SET } else { SORTED };
        // The cost of a new member depends on how full its record is, so these fill a whole one.
        let runs = if command.ends_with("ADD") { 250 } else { 8 };
        for number in (0..runs).map(|step| step * (members / runs)) {
            let once = || run(&keys, command, number).now_or_never().unwrap();
            here += allocation_counter::measure(once).bytes_total;
            there += host.with_node(|node, now| replicate(node.store(), &mut peer, key, now));
        }
        costs.push((command, here / u64::from(runs), there / u64::from(runs)));
    }
    costs
}

#[tokio::test]
#[ignore = "long; `cargo x ci test` runs it"]
async fn a_command_for_100_000_members_allocates_at_most_twice_as_much_as_for_1_000() {
    let small = costs(1_000).await;
    let large = costs(100_000).await;
    println!("bytes on the node and on a peer\n1,000: {small:?}\n100,000: {large:?}");
    for (small, large) in small.into_iter().zip(large) {
        assert!(large.1 <= 2 * small.1 && large.2 <= 2 * small.2, "{large:?} and {small:?}");
    }
}

/// Two keyspaces on one host share their records and not their summaries, as two nodes do.
#[tokio::test]
async fn a_node_notices_what_another_one_has_changed() {
    let (host, keys) = with_large_sets().await;
    let other = host.keyspace();
    for number in [0, 1_500, 2_999] {
        run(&other, "SREM", number).await;
        run(&other, "SADD", number).await;
        other.set_scores(SORTED, &[(&id(number), -1.0)], ScoreIf::ALWAYS).await.unwrap();
        assert_eq!(keys.add_members(SET, &[&id(number + 1_000_000)]).await, Ok(0));
        assert_eq!(keys.is_member(SET, &id(number)).await, Ok(false));
        assert_eq!(keys.scores_within(SORTED, ..0.0).await, Ok(vec![(id(number), -1.0)]));
        assert_eq!(keys.remove_scores_within(SORTED, ..=-1.0).await, Ok(1));
    }
    other.delete(SET).await.unwrap();
    let ids = Vec::from_iter((5_000..8_000).map(id));
    other.add_members(SET, &Vec::from_iter(ids.iter().map(Vec::as_slice))).await.unwrap();
    assert_eq!(keys.is_member(SET, &id(7)).await, Ok(false));
    for member in ids.iter().step_by(7) {
        assert_eq!(keys.is_member(SET, member).await, Ok(true));
    }
}

#[tokio::test]
async fn a_member_in_two_records_has_its_higher_score_and_leaves_both() {
    let (_, keys) = with_large_sets().await;
    for (number, score) in [(1_000, 1e6_f64), (2_000, -1.0), (5_000, 5_000.0)] {
        let element = [&id(number)[..], &score.to_be_bytes()].concat();
        create_unaware(&keys, SORTED, Kind::SortedSet, &element).await;
    }
    assert_eq!(keys.scores_within(SORTED, 1_000.0..=1_000.0).await, Ok(Vec::new()));
    assert_eq!(keys.remove_scores_within(SORTED, ..0.0).await, Ok(0));
    assert_eq!(keys.score(SORTED, &id(2_000)).await, Ok(Some(2_000.0)));
    assert_eq!(keys.remove_scores_within(SORTED, 1e6..).await, Ok(1));
    assert_eq!(keys.remove_scores(SORTED, &[&id(2_000)]).await, Ok(1));
    assert_eq!(keys.scores(SORTED).await.unwrap().len(), 2_999);
}

#[tokio::test]
async fn a_large_set_keeps_its_expiry_and_ends_as_a_whole() {
    let (host, keys) = with_large_sets().await;
    keys.expire(SET, Expiry::InMs(1_000), ExpireIf::default()).await.unwrap();
    keys.add_members(SET, &[&[0; PART_BYTES]]).await.unwrap();
    assert!(matches!(keys.ttl(SET).await, Ok(Ttl::Expires { in_ms: 1_000, .. })));
    host.advance_clock(Duration::from_secs(1));
    assert_eq!(keys.add_members(SET, &[&id(7)]).await, Ok(1));
    assert_eq!(keys.members(SET).await, Ok(vec![id(7)]));

    assert_eq!(keys.is_member(SORTED, &id(7)).await, Err(KeyspaceError::WrongType));
    create_unaware(&keys, SORTED, Kind::Set, b"newer").await;
    assert_eq!(keys.add_members(SORTED, &[&id(7)]).await, Ok(1));
    assert_eq!(host.with_node(|node, _| node.store().sessions()), 2);
}

#[tokio::test]
async fn the_records_that_a_command_does_not_read_count_towards_the_limit() {
    let (_, keys) = with_large_sets().await;
    let part = keys.part_with_members(SET, &BTreeSet::new()).unwrap();
    assert_eq!(part.bytes(), keys.entry(SET).await.unwrap().bytes());
}

#[tokio::test]
async fn only_the_summaries_of_sets_in_use_stay() {
    let (_, keys) = with_large_sets().await;
    let sets = &keys.inner.large_sets;
    sets.forget_unused();
    run(&keys, "SISMEMBER", 0).await;
    sets.forget_unused();
    assert!(sets.0.lock().keys().eq([&KeyHash::of(SET)]));
}

#[tokio::test]
async fn bound_searched_members_max() {
    let (_, keys) = with_large_sets().await;
    for (count, is_searched) in [(SEARCHED_MEMBERS_MAX, true), (SEARCHED_MEMBERS_MAX + 1, false)] {
        let end = f64::from(u32::try_from(count).unwrap());
        let part = keys.part_with_scores(SORTED, (Bound::Unbounded, Bound::Excluded(end)));
        assert_eq!(part.is_some(), is_searched);
        assert_eq!(keys.scores_within(SORTED, ..end).await.unwrap().len(), count);
    }
}
