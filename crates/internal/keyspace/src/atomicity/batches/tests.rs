//! What scripts and transactions leave behind. A batch that is dropped stands for a crash.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use futures_util::FutureExt as _;
use protocol::RangePage;
use session::SKEW_MS_MAX;

use super::*;
use crate::host::outcomes::Attempt;
use crate::layout::record::{NEVER, write_field};
use crate::limits::PART_BYTES;
use crate::meaning::entry::Entry;
use crate::test_host::{Keyspace, TestHost};
use crate::{Condition, ExpireIf, KeyspaceError, Kind, ScoreIf, Ttl};

const KEY: Key<'static> = key("key");
const HOUR_MS: u64 = 3_600_000;
const HOUR: Expiry = Expiry::InMs(3_600_000);
const LEASE: Duration = Duration::from_millis(LEASE_MS);

const fn key(name: &str) -> Key<'_> {
    Key { database: 0, name: name.as_bytes() }
}

async fn script(keys: &Keyspace) -> Batch<TestHost> {
    // On a busy machine, even a free turn can take longer than the host waits.
    for _ in 0..20 {
        if let Ok(turns) = keys.take_turns(&[KEY]).await {
            return keys.begin_script(turns);
        }
    }
    panic!("the turn does not come");
}

/// The remaining milliseconds of a key that exists; `None` if it has no expiry.
async fn life_ms(keys: &Keyspace, key: Key<'_>) -> Option<u64> {
    match keys.ttl(key).await.unwrap() {
        Ttl::Absent => panic!("the key is absent"),
        Ttl::Never => None,
        Ttl::Expires { in_ms, .. } => Some(in_ms),
    }
}

const CREATED: [&str; 7] = ["string", "lock", "counter", "hash", "scores", "large set", "renamed"];

/// Creates the keys [`CREATED`], each by another command and without an expiry.
async fn create_keys(keys: &Keyspace) {
    keys.set(key("string"), b"v", Expiry::Never, Condition::Always).await.unwrap();
    keys.set(key("lock"), b"v", Expiry::Never, Condition::IfAbsent).await.unwrap();
    keys.add_integer(key("counter"), None, 1).await.unwrap();
    // The last write finds an empty record.
    keys.hash_set(key("hash"), &[(b"f", b"v")]).await.unwrap();
    keys.hash_remove(key("hash"), &[b"f"]).await.unwrap();
    keys.hash_set(key("hash"), &[(b"f", b"v")]).await.unwrap();
    keys.set_scores(key("scores"), &[(b"m", 1.0)], ScoreIf::ALWAYS).await.unwrap();
    for byte in 0..20 {
        keys.add_members(key("large set"), &[&[byte; 20_000]]).await.unwrap();
    }
    keys.append(key("draft"), b"v").await.unwrap();
    keys.rename(key("draft"), b"renamed", Condition::Always).await.unwrap();
}

#[tokio::test]
async fn a_transaction_stores_a_new_hash_and_its_expiry_in_one_write() {
    let host = TestHost::new();
    let keys = host.keyspace();
    let batch = keys.begin_transaction(Turns(Vec::new()), &[(KEY, HOUR)]);
    batch.keys().hash_set(KEY, &[(b"f", b"v")]).await.unwrap();
    let written = keys.entry(KEY).await.unwrap().live[0].last_write();
    host.advance_clock(LEASE);
    batch.keys().end_planned_expiry(KEY);
    assert_eq!(batch.keys().expire(KEY, HOUR, ExpireIf::default()).await, Ok(true));
    assert_eq!(keys.entry(KEY).await.unwrap().live[0].last_write(), written);
    assert_eq!(life_ms(batch.keys(), KEY).await, Some(HOUR_MS));
}

#[tokio::test]
async fn the_new_keys_of_a_crashed_script_expire_with_its_turn() {
    let host = TestHost::new();
    let keys = host.keyspace();
    keys.hash_set(key("hash"), &[(b"f", b"v")]).await.unwrap();
    keys.hash_remove(key("hash"), &[b"f"]).await.unwrap();
    let batch = script(&keys).await;
    host.advance_clock(LEASE / 4);
    Box::pin(create_keys(batch.keys())).await;
    drop(batch);
    host.advance_clock(3 * LEASE / 4);
    for name in CREATED {
        assert_eq!(keys.kind(key(name)).await, Ok(None), "{name}");
    }
}

#[tokio::test]
async fn a_script_sees_no_provisional_expiry_and_leaves_none() {
    let host = TestHost::new();
    let keys = host.keyspace();
    let batch = script(&keys).await;
    Box::pin(create_keys(batch.keys())).await;
    for name in CREATED {
        assert_eq!(life_ms(batch.keys(), key(name)).await, None, "{name}");
    }
    batch.finish().await.unwrap();
    host.advance_clock(2 * LEASE);
    for name in CREATED {
        assert_eq!(life_ms(&keys, key(name)).await, None, "{name}");
    }
    assert_eq!(keys.members(key("large set")).await.unwrap().len(), 20);
}

#[tokio::test]
async fn an_expiry_that_equals_the_provisional_one_stays() {
    let keys = TestHost::new().keyspace();
    let same = Expiry::InMs(LEASE_MS.try_into().unwrap());
    let batch = script(&keys).await;
    Box::pin(create_keys(batch.keys())).await;
    let if_none = ExpireIf { nx: true, ..ExpireIf::default() };
    assert_eq!(batch.keys().expire(key("counter"), same, if_none).await, Ok(true));
    batch.keys().set(key("string"), b"w", same, Condition::Always).await.unwrap();
    batch.finish().await.unwrap();
    for name in ["counter", "string"] {
        assert_eq!(life_ms(&keys, key(name)).await, Some(LEASE_MS));
        keys.rename(key(name), b"moved", Condition::Always).await.unwrap();
        assert_eq!(life_ms(&keys, key("moved")).await, Some(LEASE_MS), "{name}");
    }
}

/// Each write reads the key while the script runs, and reaches it after the script has ended.
#[tokio::test]
async fn no_write_of_another_client_copies_a_provisional_expiry() {
    for kind in [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::String] {
        for (has_own_record, is_prolonged) in [(false, false), (true, false), (true, true)] {
            let case = format!("{kind:?} {has_own_record} {is_prolonged}");
            let host = TestHost::new();
            let keys = host.keyspace();
            let batch = keys.begin_script(keys.take_turns(&[]).await.unwrap());
            write(batch.keys(), kind, &Entry::default(), 0).await;
            if has_own_record {
                write(&keys, kind, &Entry::default(), 1).await;
            }
            if is_prolonged {
                host.advance_clock(LEASE / 2);
                batch.keep_new_keys().await.unwrap();
            }
            let seen = keys.entry(KEY).await.unwrap();
            batch.finish().await.unwrap();
            write(&keys, kind, &seen, 2).await;
            for record in keys.entry(KEY).await.unwrap().live {
                assert_eq!(record.expiry(), NEVER, "{case}");
            }
        }
    }
}

/// Writes to [`KEY`] like a command that has read `seen`, and keeps its expiry. A member fills a record.
async fn write(keys: &Keyspace, kind: Kind, seen: &Entry, item: u8) {
    let written = match kind {
        Kind::String => keys.replace(KEY, seen, &[item], Expiry::Keep, Condition::Always).await,
        Kind::Hash => {
            keys.add((KEY, kind), seen, seen.live.first(), vec![write_field(&[item], b"v")]).await
        }
        Kind::Set | Kind::SortedSet => {
            let member = vec![item; PART_BYTES];
            keys.insert_elements((KEY, kind), seen, &[&member]).await
        }
    };
    assert_eq!(written, Ok(Attempt::Written));
}

#[tokio::test]
async fn a_key_that_is_renamed_during_its_script_leaves_the_provisional_expiry_behind() {
    let keys = TestHost::new().keyspace();
    let batch = keys.begin_script(keys.take_turns(&[]).await.unwrap());
    batch.keys().add_integer(KEY, None, 1).await.unwrap();
    keys.rename(KEY, b"moved", Condition::Always).await.unwrap();
    batch.finish().await.unwrap();
    assert_eq!(life_ms(&keys, key("moved")).await, None);
}

#[tokio::test]
async fn a_field_on_its_way_to_a_hash_that_a_script_has_emptied_stays() {
    for (sets_expiry, is_prolonged) in [(false, false), (true, false), (false, true), (true, true)]
    {
        let host = TestHost::new();
        let keys = host.keyspace();
        let batch = keys.begin_script(keys.take_turns(&[]).await.unwrap());
        write(batch.keys(), Kind::Hash, &Entry::default(), 0).await;
        let seen = keys.entry(KEY).await.unwrap();
        batch.keys().hash_remove(KEY, &[&[0]]).await.unwrap();
        write(&keys, Kind::Hash, &Entry::default(), 1).await;
        if is_prolonged {
            host.advance_clock(LEASE / 2);
            batch.keep_new_keys().await.unwrap();
        }
        if sets_expiry {
            batch.keys().expire(KEY, HOUR, ExpireIf::default()).await.unwrap();
        }
        batch.finish().await.unwrap();
        write(&keys, Kind::Hash, &seen, 2).await;
        let life_left_ms = if is_prolonged { HOUR_MS - LEASE_MS / 2 } else { HOUR_MS };
        assert_eq!(life_ms(&keys, KEY).await, sets_expiry.then_some(life_left_ms));
        host.advance_clock(2 * LEASE);
        assert_eq!(keys.hash(KEY).await.unwrap().len(), 2);
    }
}

#[tokio::test]
async fn a_failed_script_spares_the_next_hash_in_a_record_that_it_has_emptied() {
    let keys = TestHost::new().keyspace();
    let batch = script(&keys).await;
    write(batch.keys(), Kind::Hash, &Entry::default(), 0).await;
    batch.keys().hash_remove(KEY, &[&[0]]).await.unwrap();
    let seen = keys.entry(KEY).await.unwrap();
    batch.abort().await;
    write(&keys, Kind::Hash, &seen, 1).await;
    assert_eq!(life_ms(&keys, KEY).await, None);
}

#[tokio::test]
async fn what_others_write_to_the_new_key_of_a_crashed_script_expires_with_it() {
    let host = TestHost::new();
    let keys = host.keyspace();
    let batch = script(&keys).await;
    Box::pin(create_keys(batch.keys())).await;
    write(batch.keys(), Kind::Hash, &Entry::default(), 0).await;
    drop(batch);
    write(&keys, Kind::Hash, &Entry::default(), 1).await;
    keys.hash_set(KEY, &[(b"g", b"v")]).await.unwrap();
    keys.set(key("string"), b"w", Expiry::Keep, Condition::Always).await.unwrap();
    keys.add_integer(key("counter"), None, 1).await.unwrap();
    keys.set_scores(key("scores"), &[(b"n", 1.0)], ScoreIf::ALWAYS).await.unwrap();
    host.advance_clock(LEASE);
    for name in ["key", "string", "counter", "scores"] {
        assert_eq!(keys.kind(key(name)).await, Ok(None), "{name}");
    }
}

#[tokio::test]
async fn a_failed_script_shortens_the_life_of_no_earlier_key() {
    let host = TestHost::new();
    let keys = host.keyspace();
    Box::pin(create_keys(&keys)).await;
    keys.expire(key("lock"), HOUR, ExpireIf::default()).await.unwrap();
    let batch = script(&keys).await;
    for name in ["string", "lock", "new"] {
        batch.keys().set(key(name), b"w", Expiry::Never, Condition::Always).await.unwrap();
    }
    batch.keys().add_members(key("large set"), &[&[99; 20_000]]).await.unwrap();
    batch.keys().rename(key("hash"), b"moved", Condition::Always).await.unwrap();
    batch.abort().await;
    assert_eq!(keys.kind(key("new")).await, Ok(None));
    assert_eq!(life_ms(&keys, key("lock")).await, Some(HOUR_MS + 1));
    for name in ["string", "large set", "moved"] {
        assert_eq!(life_ms(&keys, key(name)).await, None, "{name}");
    }
}

#[tokio::test]
async fn a_write_that_is_refused_leaves_the_expiry_of_its_key() {
    let keys = TestHost::with_memory(10_000, false).keyspace();
    keys.set(KEY, b"v", HOUR, Condition::Always).await.unwrap();
    let batch = script(&keys).await;
    let refused = batch.keys().set(KEY, &[0; 10_000], Expiry::Never, Condition::Always).await;
    assert_eq!(refused, Err(KeyspaceError::Full));
    batch.finish().await.unwrap();
    assert_eq!(life_ms(&keys, KEY).await, Some(HOUR_MS));
}

#[tokio::test]
async fn a_long_script_keeps_its_new_keys_or_learns_that_they_are_gone() {
    let host = TestHost::new();
    let keys = host.keyspace();
    let batch = keys.begin_script(keys.take_turns(&[]).await.unwrap());
    batch.keys().add_integer(KEY, None, 1).await.unwrap();
    for _ in 0..5 {
        host.advance_clock(LEASE / 2);
        batch.keep_new_keys().await.unwrap();
        assert_eq!(life_ms(&keys, KEY).await, Some(LEASE_MS));
        assert_eq!(life_ms(batch.keys(), KEY).await, None);
    }
    host.advance_clock(LEASE);
    assert_eq!(keys.delete(KEY).await, Ok(false));
    assert_eq!(batch.finish().await, Err(KeyspaceError::Unavailable));
}

#[tokio::test]
async fn a_late_script_fails_although_another_node_has_created_its_counter_anew() {
    for sets_expiry in [false, true] {
        let host = TestHost::new();
        let keys = host.keyspace();
        let batch = script(&keys).await;
        batch.keys().add_integer(KEY, None, 1).await.unwrap();
        host.advance_clock(LEASE);
        assert_eq!(keys.add_integer(KEY, None, 1).await, Ok(1));
        let outcome = match sets_expiry {
            true => batch.keys().expire(KEY, HOUR, ExpireIf::default()).await.map(drop),
            false => batch.finish().await,
        };
        assert_eq!(outcome, Err(KeyspaceError::Unavailable));
    }
}

#[tokio::test]
async fn a_script_fails_unless_the_owners_keep_its_new_key_before_any_clock_ends_it() {
    let limit_ms = LEASE_MS - SKEW_MS_MAX;
    for (delay_ms, outcome) in [(limit_ms - 1, Ok(())), (limit_ms, Err(KeyspaceError::Unavailable))]
    {
        let host = TestHost::new();
        let batch = script(&host.keyspace().for_command(Instant::now(), true)).await;
        batch.keys().add_integer(KEY, None, 1).await.unwrap();
        let held_back = host.acknowledgements.lock().await;
        let mut finish = Box::pin(batch.finish());
        assert_eq!(finish.as_mut().now_or_never(), None);
        host.advance_clock(Duration::from_millis(delay_ms));
        drop(held_back);
        assert_eq!(finish.await, outcome);
    }
}

#[tokio::test]
async fn a_script_tells_an_owner_that_lacks_its_new_key_from_a_deletion() {
    for (is_deleted, ttl) in [(false, Ttl::Never), (true, Ttl::Absent)] {
        let mut host = TestHost::new();
        host.has_copies = false;
        let keys = host.keyspace();
        let batch = script(&keys).await;
        batch.keys().add_integer(KEY, None, 1).await.unwrap();
        if is_deleted {
            keys.delete(KEY).await.unwrap();
        }
        *host.stale_page.lock() = Some(RangePage::default());
        batch.finish().await.unwrap();
        assert_eq!(keys.ttl(KEY).await, Ok(ttl));
    }
}

/// The page of an owner that gets no further write to [`KEY`].
async fn present_page(keys: &Keyspace) -> RangePage {
    let records = keys.entry(KEY).await.unwrap().live;
    let sessions = Vec::from_iter(records.into_iter().map(|record| (record.id, record.data)));
    RangePage { sessions, ..RangePage::default() }
}

#[tokio::test]
async fn a_script_finds_its_own_edit_although_an_owner_lacks_it() {
    let mut host = TestHost::new();
    host.has_copies = false;
    let keys = host.keyspace();
    keys.hash_set(KEY, &[(b"user", b"ada")]).await.unwrap();
    let stale = present_page(&keys).await;
    let batch = keys.begin_script(keys.take_turns(&[]).await.unwrap());
    batch.keys().hash_set(KEY, &[(b"lock", b"1")]).await.unwrap();
    *host.stale_page.lock() = Some(stale);
    assert_eq!(batch.keys().hash_remove(KEY, &[b"lock"]).await, Ok(1));
    assert_eq!(keys.hash(KEY).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_long_script_leaves_no_expiry_although_an_owner_lacks_its_renewal() {
    let mut host = TestHost::new();
    host.has_copies = false;
    let keys = host.keyspace();
    let batch = keys.begin_script(keys.take_turns(&[]).await.unwrap());
    batch.keys().add_integer(KEY, None, 1).await.unwrap();
    let stale = present_page(&keys).await;
    host.advance_clock(LEASE / 2);
    batch.keep_new_keys().await.unwrap();
    *host.stale_page.lock() = Some(stale);
    batch.finish().await.unwrap();
    assert_eq!(life_ms(&keys, KEY).await, None);
}

#[tokio::test]
async fn a_script_that_reads_its_own_writes_sends_no_further_commit() {
    let mut host = TestHost::new();
    host.has_copies = false;
    let keys = host.keyspace();
    keys.set(KEY, b"old", HOUR, Condition::Always).await.unwrap();
    let batch = keys.begin_script(keys.take_turns(&[]).await.unwrap());
    batch.keys().set(KEY, b"new", HOUR, Condition::Always).await.unwrap();
    assert_eq!(batch.keys().delete(KEY).await, Ok(true));
    assert_eq!(batch.keys().get(KEY).await, Ok(None));
    assert_eq!(host.commits.lock().len(), 2);
}

#[tokio::test]
async fn a_transaction_creates_a_key_with_the_expiry_that_follows() {
    let keys = TestHost::new().keyspace();
    let planned = [(KEY, HOUR), (key("by script"), HOUR)];
    let batch = keys.begin_transaction(keys.take_turns(&[]).await.unwrap(), &planned);
    for key in [KEY, key("lasting")] {
        batch.keys().add_integer(key, None, 1).await.unwrap();
    }
    let inner = script(batch.keys()).await;
    inner.keys().add_integer(key("by script"), None, 1).await.unwrap();
    inner.finish().await.unwrap();
    assert_eq!(life_ms(batch.keys(), KEY).await, None);
    assert_eq!(life_ms(&keys, KEY).await, Some(HOUR_MS));
    assert_eq!(life_ms(&keys, key("by script")).await, Some(HOUR_MS));
    assert_eq!(life_ms(&keys, key("lasting")).await, None);

    batch.keys().end_planned_expiry(KEY);
    batch.keys().expire(KEY, HOUR, ExpireIf::default()).await.unwrap();
    batch.keys().set(KEY, b"v", Expiry::Never, Condition::Always).await.unwrap();
    assert_eq!(life_ms(&keys, KEY).await, None);
}

/// django-redis adds only to a counter that exists, and gives it no expiry.
#[tokio::test]
async fn a_counter_that_ends_during_a_script_does_not_return_without_its_expiry() {
    let host = TestHost::new();
    let keys = host.keyspace();
    keys.set(KEY, b"4", Expiry::InMs(10), Condition::Always).await.unwrap();
    let batch = script(&keys).await;
    assert!(batch.keys().kind(KEY).await.unwrap().is_some());
    host.advance_clock(Duration::from_millis(10));
    // Any write of another client purges the expired key, and so does the sweep.
    assert_eq!(keys.expire(KEY, HOUR, ExpireIf::default()).await, Ok(false));
    batch.keys().add_integer(KEY, None, 1).await.unwrap();
    batch.finish().await.unwrap();
    assert_eq!(keys.ttl(KEY).await, Ok(Ttl::Absent));
}

#[tokio::test]
async fn a_counter_gets_the_expiry_of_a_set_that_was_refused_before_it() {
    let keys = TestHost::with_memory(10_000, false).keyspace();
    let batch = keys.begin_transaction(keys.take_turns(&[]).await.unwrap(), &[]);
    let refused = batch.keys().set(KEY, &[b'0'; 10_000], HOUR, Condition::IfAbsent).await;
    assert_eq!(refused, Err(KeyspaceError::Full));
    batch.keys().add_integer(KEY, None, 1).await.unwrap();
    assert_eq!(life_ms(&keys, KEY).await, Some(HOUR_MS));
}

#[tokio::test]
async fn a_counter_that_its_own_batch_has_removed_returns_without_an_expiry() {
    let keys = TestHost::new().keyspace();
    let batch = keys.begin_transaction(keys.take_turns(&[]).await.unwrap(), &[]);
    let own = batch.keys();
    for removal in ["DEL", "RENAME", "script"] {
        own.set(KEY, b"4", HOUR, Condition::Always).await.unwrap();
        let removed = match removal {
            "DEL" => own.delete(KEY).await,
            "RENAME" => own.rename(KEY, b"other", Condition::Always).await,
            _ => script(own).await.keys().delete(KEY).await,
        };
        assert_eq!(removed, Ok(true));
        own.add_integer(KEY, None, 1).await.unwrap();
        assert_eq!(life_ms(&keys, KEY).await, None, "{removal}");
    }
    own.hash_set(key("hash"), &[(b"f", b"v")]).await.unwrap();
    own.add_members(key("set"), &[b"m"]).await.unwrap();
    for name in ["hash", "set"] {
        own.expire(key(name), HOUR, ExpireIf::default()).await.unwrap();
    }
    own.hash_remove(key("hash"), &[b"f"]).await.unwrap();
    own.remove_members(key("set"), &[b"m"]).await.unwrap();
    for name in ["hash", "set"] {
        own.add_integer(key(name), None, 1).await.unwrap();
        assert_eq!(life_ms(&keys, key(name)).await, None, "{name}");
    }
}

#[tokio::test]
async fn turns_are_taken_in_one_order_and_only_for_the_first_keys() {
    let host = TestHost::new();
    let [here, there] = [host.keyspace(), host.keyspace()];
    let last = here.take_turns(&[key("b")]).await.unwrap();
    let reversed = [key("b"), key("a"), key("b")];
    let (waited, first) = tokio::join!(there.take_turns(&reversed), async {
        here.take_turn_until(key("a"), Instant::now() + TestHost::WAIT_MAX / 10).await
    });
    assert_eq!(first.err(), Some(KeyspaceError::NotReady), "the other node holds the first key");
    assert_eq!(waited.err(), Some(KeyspaceError::NotReady));

    let names: Vec<String> = (1..=TURNS_MAX).map(|number| format!("k{number}")).collect();
    let mut many: Vec<Key<'_>> = names.iter().map(|name| key(name)).collect();
    many.push(key("b"));
    assert_eq!(there.take_turns(&many).await.unwrap().0.len(), TURNS_MAX);
    drop(last);
}
