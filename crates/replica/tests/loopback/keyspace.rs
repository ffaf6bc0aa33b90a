//! The keys of the Redis port: through changes of members, at their limits, and beside sessions.

use std::collections::BTreeSet;
use std::time::Duration;

use replica::keyspace::{Condition, Expiry, Key, Keyspace, KeyspaceError, Kind, ScoreIf, Ttl};
use replica::{Replica, SessionEventKind};

use crate::cluster::{Cluster, Members};
use crate::support::{in_time, signed_in, until};

const BACKUPS: &str = "replication = { mode = 'primary-backup', backups = 1 }\n";

fn key(name: &str) -> Key<'_> {
    Key { database: 0, name: name.as_bytes() }
}

fn keyspace(node: &Replica) -> Keyspace {
    Keyspace::start(node, |name| name.starts_with(b"final:")).unwrap()
}

async fn set(keys: &Keyspace, name: &str, value: &[u8]) -> Result<bool, KeyspaceError> {
    keys.set(key(name), value, Expiry::Never, Condition::Always).await
}

async fn scan(keys: &Keyspace) -> BTreeSet<String> {
    let (mut cursor, mut names) = (0, BTreeSet::new());
    loop {
        let page = keys.scan(0, cursor, 10).await.unwrap();
        for (name, _) in page.keys {
            assert!(names.insert(String::from_utf8(name).unwrap()), "each name comes once");
        }
        cursor = page.cursor;
        if cursor == 0 {
            return names;
        }
    }
}

/// Each name holds itself.
async fn find_all(keys: &Keyspace, names: &BTreeSet<String>) {
    for name in names {
        assert_eq!(keys.get(key(name)).await, Ok(Some(name.clone().into_bytes())));
        let local = keys.get_local(key(name), |value| value == Some(name.as_bytes()));
        assert_ne!(local, Some(false));
    }
}

/// While a log is absent, a deletion also ends the earlier records of its key.
/// Tests rule unrestored-is-not-absent (J7).
#[tokio::test(flavor = "multi_thread")]
async fn a_second_deletion_leaves_a_logout_final_while_a_log_is_absent() {
    let mut cluster = Cluster::in_step(Members::Agreed, 3, "persistence.dir = 'logs'").await;
    let keys = keyspace(cluster.node(1));
    set(&keys, "final:1", b"").await.unwrap();
    cluster.crash(3);
    cluster.ready().await;
    assert_eq!(keys.delete(key("final:1")).await, Ok(true));
    cluster.nodes().for_each(|node| node.advance_clock(Duration::from_secs(2)));
    assert_eq!(keys.delete(key("final:1")).await, Ok(false));
    set(&keys, "final:1", b"").await.unwrap();
    assert_eq!(keys.kind(key("final:1")).await, Ok(None));
}

/// Nodes that serve no keys themselves hold them all the same.
#[tokio::test(flavor = "multi_thread")]
async fn keys_stay_while_nodes_leave_join_and_crash() {
    let mut cluster = Cluster::agreed(4, BACKUPS).await;
    let keys = keyspace(cluster.node(1));
    let names: BTreeSet<String> = (0..40).map(|number| format!("k{number}")).collect();
    for name in &names {
        set(&keys, name, name.as_bytes()).await.unwrap();
    }
    let read_all_the_time = async {
        loop {
            find_all(&keys, &names).await;
            tokio::task::yield_now().await;
        }
    };
    let change_members = async {
        cluster.stop(2).await;
        cluster.start_node(2).await;
        find_all(&keyspace(cluster.node(2)), &names).await;
        cluster.ready().await;
    };
    tokio::select! { () = read_all_the_time => {}, () = change_members => {} }
    cluster.crash(3);
    for name in &names {
        assert_eq!(set(&keys, name, name.as_bytes()).await, Ok(true));
    }
    find_all(&keys, &names).await;
    assert_eq!(scan(&keys).await, names);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_whose_owners_are_gone_is_not_absent() {
    let mut cluster = Cluster::agreed(3, BACKUPS).await;
    let keys = keyspace(cluster.node(1));
    let mut names = (0..1_000).map(|number| format!("k{number}"));
    // n1 has no copy of these.
    let mut elsewhere = || names.find(|name| keys.get_local(key(name), |_| ()).is_none()).unwrap();
    let (name, index) = (elsewhere(), elsewhere());
    set(&keys, &name, b"value").await.unwrap();
    keys.add_members(key(&index), &[b"old"]).await.unwrap();
    cluster.crash_together(&[2, 3]);
    in_time("n1 is the only member", async {
        while cluster.node(1).status().members.len() > 1 {
            assert_eq!(keys.get(key(&name)).await, Err(KeyspaceError::NotReady));
        }
    })
    .await;
    let add_and_list = async {
        // It waits until the loss of the slot is accepted.
        let add = async {
            while keys.add_members(key(&index), &[b"new"]).await.is_err() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(test_support::wait::TIMEOUT, add).await.unwrap();
        keys.members(key(&index)).await
    };
    let (read, scanned, members) =
        tokio::join!(keys.get(key(&name)), keys.scan(0, 0, usize::MAX), add_and_list);
    assert_eq!(members, Err(KeyspaceError::NotReady), "a part of a set is not the set");
    assert_eq!(read, Err(KeyspaceError::NotReady));
    assert_eq!(scanned.err(), Some(KeyspaceError::NotReady));
    assert_eq!(set(&keys, &name, b"new").await, Ok(true));
    assert_eq!(keys.get(key(&name)).await, Ok(Some(b"new".to_vec())));
}

/// Both nodes found a cluster, and take the same names.
#[tokio::test(flavor = "multi_thread")]
async fn the_keys_of_two_clusters_merge() {
    let mut cluster = Cluster::new(Members::Agreed, 3, "");
    let addresses = cluster.addresses.clone();
    let mut sides = Vec::new();
    for number in 1..=2 {
        cluster.addresses = vec![addresses[number - 1]];
        let config =
            cluster.config(number, &addresses[number - 1].to_string(), &format!("d{number}"));
        cluster.insert(number, Replica::start(config).await.unwrap());
        let (keys, own) = (keyspace(cluster.node(number)), format!("n{number}"));
        set(&keys, &own, own.as_bytes()).await.unwrap();
        set(&keys, "both", own.as_bytes()).await.unwrap();
        keys.add_members(key("set"), &[own.as_bytes()]).await.unwrap();
        for _ in 0..number {
            keys.add_integer(key("count"), None, 1).await.unwrap();
            keys.add_decimal(key("counts"), Some(b"field"), b"0.1").await.unwrap();
        }
        sides.push(keys);
    }
    cluster.addresses = addresses;
    cluster.start_node(3).await;
    cluster.ready().await;
    for keys in &sides {
        find_all(keys, &["n1".to_owned(), "n2".to_owned()].into()).await;
        assert_eq!(keys.get(key("both")).await, Ok(Some(b"n2".to_vec())));
        assert_eq!(keys.members(key("set")).await.unwrap(), [b"n1", b"n2"]);
        assert_eq!(keys.get(key("count")).await, Ok(Some(b"3".to_vec())));
        assert_eq!(keys.hash(key("counts")).await.unwrap(), [(b"field".into(), b"0.3".into())]);
    }
    assert_eq!(sides[0].remove_members(key("set"), &[b"n2"]).await, Ok(1));
    assert_eq!(sides[1].members(key("set")).await.unwrap(), [b"n1"]);
    assert_eq!(sides[0].delete(key("both")).await, Ok(true));
    assert_eq!(sides[1].kind(key("both")).await, Ok(None));
}

/// Tests rule publish-at-most-once (W3).
#[tokio::test(flavor = "multi_thread")]
async fn expired_keys_are_removed_and_announced_on_every_node() {
    let cluster = Cluster::start().await;
    let all: Vec<Keyspace> = cluster.nodes().map(keyspace).collect();
    let mut subscribers: Vec<_> = all.iter().map(Keyspace::messages).collect();
    all[0].set(key("a"), b"", Expiry::InMs(50), Condition::Always).await.unwrap();
    set(&all[0], "b", b"").await.unwrap();
    all[0].rename(key("b"), b"c", Condition::Always).await.unwrap();
    all[0].delete(key("c")).await.unwrap();
    all[0].publish(b"news", b"d").await.unwrap();
    until("all records are gone", || cluster.nodes().all(|it| it.status().sessions == 0)).await;
    for subscriber in &mut subscribers {
        let mut heard = BTreeSet::new();
        while heard.len() < 3 {
            let message = subscriber.recv().await.unwrap();
            heard.insert([message.channel, message.payload].join(&b' ').escape_ascii().to_string());
        }
        assert_eq!(
            Vec::from_iter(heard),
            ["__keyevent@0__:del c", "__keyevent@0__:expired a", "news d"]
        );
    }
}

#[tokio::test]
#[ignore = "long; `cargo x ci test` runs it"]
async fn values_beyond_the_limits_are_refused_and_change_nothing() {
    let node = Replica::local_with("limits.memory = '16MiB'").await.unwrap();
    let keys = keyspace(&node);
    let is_too_large = |error| matches!(error, Some(KeyspaceError::TooLarge(_)));
    set(&keys, "a", &[1; 250_000]).await.unwrap();
    for size in [(1_280 << 10) + 1, 8 << 20] {
        assert!(is_too_large(set(&keys, "a", &vec![2; size]).await.err()));
    }
    assert_eq!(keys.get(key("a")).await, Ok(Some(vec![1; 250_000])));
    assert!(is_too_large(set(&keys, &"n".repeat(1_025), b"").await.err()));
    let largest = vec![0; (1_280 + 64) << 10];
    assert_eq!(keys.publish(b"", &largest).await, Ok(()));
    assert!(is_too_large(keys.publish(b"c", &largest).await.err()));
    let texts: Vec<String> = (0..8_001).map(|number| number.to_string()).collect();
    let many: Vec<&[u8]> = texts.iter().map(String::as_bytes).collect();
    let pairs: Vec<(&[u8], &[u8])> = many.iter().map(|field| (*field, *field)).collect();
    assert!(is_too_large(keys.hash_set(key("hash"), &pairs).await.err()));
    assert_eq!(keys.hash_set(key("hash"), &pairs[..1]).await, Ok(1));
    // Removed fields do not count.
    for round in 0..18 {
        let names: Vec<String> = (0..500).map(|number| format!("{round}.{number}")).collect();
        let names: Vec<&[u8]> = names.iter().map(String::as_bytes).collect();
        let pairs: Vec<_> = names.iter().map(|name| (*name, *name)).collect();
        assert_eq!(keys.hash_set(key("hash"), &pairs).await, Ok(500));
        assert_eq!(keys.hash_remove(key("hash"), &names).await, Ok(500));
    }
    assert_eq!(keys.hash(key("hash")).await.unwrap(), [(b"0".to_vec(), b"0".to_vec())]);

    set(&keys, "final:1", b"").await.unwrap();
    let mut refused = 0;
    for text in &texts[..400] {
        let outcome = set(&keys, text, &[0; 100_000]).await;
        refused += usize::from(outcome == Err(KeyspaceError::Full));
    }
    assert!(refused > 200, "{refused}");
    assert_eq!(keys.kind(key("a")).await, Ok(Some(Kind::String)), "nothing is evicted");
    assert_eq!(keys.delete(key("final:1")).await, Ok(true));
    assert_eq!(set(&keys, "final:1", b"").await, Ok(true));
    assert_eq!(keys.kind(key("final:1")).await, Ok(None));
}

#[tokio::test]
async fn a_lowered_limit_of_sessions_or_frames_applies_to_keys() {
    for (setting, bytes) in [
        ("session.session_bytes_max = '64KiB'", 64 << 10),
        ("limits.frame_bytes_max = '1MiB'", 513 << 10),
    ] {
        let keys = keyspace(&Replica::local_with(setting).await.unwrap());
        assert_eq!(set(&keys, "a", &vec![0; bytes - 2_000]).await, Ok(true));
        let refused = set(&keys, "a", &vec![0; bytes]).await;
        assert!(matches!(refused, Err(KeyspaceError::TooLarge(_))), "{setting}");
    }
}

#[tokio::test]
async fn large_hashes_and_sets_are_changed_and_renamed_whole() {
    let node = Replica::local().await.unwrap();
    let keys = keyspace(&node);
    let texts: Vec<String> = (0..8_000).map(|number| format!("{number:04}")).collect();
    let many: Vec<&[u8]> = texts.iter().map(String::as_bytes).collect();
    let pairs: Vec<_> = many.iter().map(|it| (*it, *it)).collect();
    let scores =
        |shift: f64| many.iter().zip(0..).map(move |(it, at)| (*it, f64::from(at) + shift));
    assert_eq!(keys.hash_set(key("hash"), &pairs).await, Ok(8_000));
    assert_eq!(keys.add_members(key("set"), &many).await, Ok(8_000));
    for (shift, expected) in [(0.0, (8_000, 0)), (-0.5, (0, 8_000))] {
        let scores = Vec::from_iter(scores(shift));
        let counts = keys.set_scores(key("sorted"), &scores, ScoreIf::ALWAYS).await.unwrap();
        assert_eq!((counts.added, counts.changed), expected);
    }
    for name in ["hash", "set", "sorted"] {
        let target = name.to_uppercase();
        keys.rename(key(name), target.as_bytes(), Condition::Always).await.unwrap();
        assert_eq!(keys.kind(key(name)).await, Ok(None));
    }
    assert!(
        keys.hash(key("HASH")).await.unwrap().iter().map(|it| (&it.0[..], &it.1[..])).eq(pairs)
    );
    assert!(keys.members(key("SET")).await.unwrap() == many);
    let sorted = keys.scores(key("SORTED")).await.unwrap();
    assert!(sorted.iter().map(|it| (&it.0[..], it.1)).eq(scores(-0.5)));
    assert_eq!(keys.hash_remove(key("HASH"), &many).await, Ok(8_000));
    assert_eq!(keys.remove_members(key("SET"), &many).await, Ok(8_000));
    assert_eq!(keys.remove_scores_within(key("SORTED"), ..).await, Ok(8_000));
    assert_eq!(scan(&keys).await, BTreeSet::new());

    let mut added = 0;
    while keys.add_members(key("full"), &[&vec![added; 1 << 20]]).await.is_ok() {
        added += 1;
    }
    assert_eq!(added, 15, "a set holds 16 MiB");
}

/// The clocks jump, so nothing can be renewed on the way.
#[tokio::test]
async fn a_key_lives_as_long_as_was_asked() {
    const DAY_MS: u64 = 86_400_000;
    for days in [30, 31, 400, 3_650] {
        let node = Replica::local().await.unwrap();
        let keys = keyspace(&node);
        let expiry = Expiry::InMs((days * DAY_MS).cast_signed());
        keys.set(key("string"), b"ada", expiry, Condition::Always).await.unwrap();
        keys.hash_set(key("hash"), &[(b"user", b"ada")]).await.unwrap();
        keys.expire(key("hash"), expiry, Default::default()).await.unwrap();
        keys.add_members(key("index"), &[b"ada"]).await.unwrap();
        let Ok(Ttl::Expires { in_ms, .. }) = keys.ttl(key("hash")).await else { panic!("none") };
        assert_eq!(in_ms.div_ceil(DAY_MS), days);
        node.advance_clock(Duration::from_millis(days * DAY_MS - DAY_MS / 24));
        assert_eq!(scan(&keys).await, ["hash", "index", "string"].map(String::from).into());
        node.advance_clock(Duration::from_millis(DAY_MS / 24));
        assert_eq!(scan(&keys).await, ["index".to_owned()].into());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_and_lasting_key_reaches_a_new_node_and_is_deleted_everywhere() {
    let mut cluster = Cluster::start_with("resp.key_bytes_max = '2MiB'").await;
    let keys = keyspace(cluster.node(1));
    let value = vec![7; 2 << 20];
    assert_eq!(set(&keys, "large", &value).await, Ok(true));
    cluster.restart(2).await;
    cluster.settled().await;
    until("all have it", || cluster.nodes().all(|it| it.status().sessions == 1)).await;
    assert!(keyspace(cluster.node(2)).get(key("large")).await == Ok(Some(value)));
    assert_eq!(keys.delete(key("large")).await, Ok(true));
    until("all accept its end", || cluster.nodes().all(|it| it.status().sessions == 0)).await;
}

#[tokio::test]
async fn applications_do_not_see_keys() {
    let node = Replica::local().await.unwrap();
    let (keys, mut events) = (keyspace(&node), node.events());
    set(&keys, "ada", b"secret").await.unwrap();
    assert_eq!(node.sessions_of("ada").await.unwrap(), []);
    let session = signed_in(&node, "bob").await;
    let first = events.next().await.unwrap();
    assert_eq!((first.kind, Some(first.session)), (SessionEventKind::SignedIn, session.handle()));
    assert_eq!(node.end_all("ada").await.unwrap().ended, 0);
    assert_eq!(scan(&keys).await, ["ada".to_owned()].into());

    let limited = Replica::local_with("session.max_per_user = 3").await.unwrap();
    let refused = Keyspace::start(&limited, |_| false).unwrap_err();
    assert!(refused.to_string().contains("session.max_per_user"));
}

/// Tests rule required-acks (C2): a second attempt must not take the failed one for a success.
#[tokio::test(flavor = "multi_thread")]
async fn commands_fail_without_required_acks() {
    let mut cluster =
        Cluster::start_with("replication = { ack_required = true, ack_timeout = '10ms' }").await;
    let keys = keyspace(cluster.node(1));
    cluster.crash(2);
    cluster.crash(3);
    until("both are down", || cluster.node(1).status().peers.iter().all(|it| !it.reachable)).await;
    for (name, condition) in [("plain", Condition::Always), ("lock", Condition::IfAbsent)] {
        let written = keys.set(key(name), b"value", Expiry::Never, condition).await;
        assert_eq!(written, Err(KeyspaceError::Unavailable), "{name}");
        assert_eq!(keys.get(key(name)).await, Ok(Some(b"value".to_vec())), "it is not undone");
    }
    // The first one creates its key, and the second one edits it.
    for sum in ["1", "2"] {
        assert_eq!(keys.add_integer(key("count"), None, 1).await, Err(KeyspaceError::Uncertain));
        assert_eq!(keys.get(key("count")).await, Ok(Some(sum.into())), "it is not repeated");
    }
}
