//! Owners that take over more sessions than they have room for.

use protocol::limits::EVICTED_KEPT_MS;
use protocol::{Ack, MemoryUse, StateRef, SurplusGuard};
use session::reserved::{EXPIRES_AT, NAMESPACE, PORT_NAMESPACE, REFRESH_TOKEN, STARTED_BY};
use session::{Edit, RECORD_USER_PREFIX, SessionKey};

use crate::support::membership::{SLOTS, few_shards};
use crate::support::{LIFE_MS, Net, key_in, key_of, name, set, user};

const BYTES_MAX: usize = 100_000;

/// Creates a session of about 1 kB, later than all before it. An empty `owner` is no user.
fn create(net: &mut Net, key: SessionKey, owner: &str, mut edits: Vec<Edit>) {
    edits.push(set("note", &"x".repeat(700)));
    let creation = net.creation_with(0, key, edits, |header| {
        header.user = (!owner.is_empty()).then(|| user(owner));
    });
    net.commit(0, creation);
    net.run_ms(1);
}

/// Tests rule keep-what-fits (M2).
#[test]
fn survivors_keep_all_logouts_and_the_latest_sessions_of_users() {
    let mut net = Net::agreed_with(5, 2, 0, |options| {
        few_shards(options);
        options.bytes_max = BYTES_MAX;
    });
    let names = (0..u32::MAX).map(|number| format!("user{number}"));
    let in_shard = names.filter(|name| user(name).key().slot().number() < SLOTS);
    let names = Vec::from_iter(in_shard.take(170));
    let keys = Vec::from_iter(names.iter().zip(0..).map(|(name, at)| key_of(&user(name), at)));
    let (signed_in, anonymous) = keys.split_at(160);
    for (key, name) in signed_in.iter().zip(&names) {
        create(&mut net, *key, name, Vec::new());
    }
    anonymous.iter().for_each(|key| create(&mut net, *key, "", Vec::new()));
    let (idle, logged_out) = signed_in.split_at(155);
    for key in logged_out {
        net.log_out(0, *key, Ack::All);
    }
    net.write(0, idle[0], "back again");

    (2..5).for_each(|host| net.drain_member(host));
    let mut guards = [SurplusGuard::default(), SurplusGuard::default()];
    let end = net.now.plus(2_000);
    while net.now < end {
        for (host, guard) in guards.iter_mut().enumerate() {
            let node = net.node(host);
            let own = MemoryUse { bytes: node.store().bytes() as u64, bytes_max: BYTES_MAX as u64 };
            let now = net.now;
            if guard.handle_usage(&node.view().members[host].name, own, node.view(), |_| Some(own))
            {
                net.drive(host, |node| _ = node.evict_surplus(now));
            }
        }
        net.step();
    }
    net.settle();

    let store = net.node(0).store();
    assert!((85_000..=88_000).contains(&store.bytes()), "{} bytes", store.bytes());
    let is_kept = Vec::from_iter(idle.iter().map(|key| store.session(*key).is_some()));
    assert!(is_kept[0] && is_kept[1..].is_sorted(), "{is_kept:?}");
    assert!(anonymous.iter().chain(logged_out).all(|key| net.has_ended(0, *key)));
    let counted: u64 = net.nodes().map(|node| node.counters().evicted_signed_in).sum();
    assert!(counted >= (idle.len() - store.sessions()) as u64);
    // Its user believes to be signed out, so no copy may return.
    let Some(StateRef::Ended(end)) = store.get(idle[1]) else { panic!("it has no tombstone") };
    assert!(end.deadline > net.now.plus(EVICTED_KEPT_MS));
    create(&mut net, key_of(&user(&names[1]), 200), &names[1], Vec::new());
}

/// Tests rule keep-what-fits (M2).
#[test]
fn sessions_that_end_together_stay_while_one_of_them_is_in_use() {
    let mut net = Net::synced_with(1, |options| options.bytes_max = BYTES_MAX / 4);
    let expiry = net.now.plus(LIFE_MS).0.to_be_bytes();
    let expires = vec![Edit::SetRegister(name(EXPIRES_AT), expiry.as_slice().into())];
    let [phase, index, hash] = ["p", "i", "h"].map(|key| format!("{RECORD_USER_PREFIX}{key}"));
    let token = key_of(&user("ann"), 3);
    let sessions = [
        (&*phase, [&expires[..], &[set(NAMESPACE, PORT_NAMESPACE)]].concat()),
        (&index, Vec::new()),
        (&hash, expires.clone()),
        ("ann", vec![set(REFRESH_TOKEN, "secret")]),
        ("bob", Vec::new()),
        (&hash, expires),
        ("ann", vec![Edit::SetRegister(name(STARTED_BY), token.0.as_slice().into())]),
    ];
    let mut keys = Vec::new();
    for ((owner, edits), number) in sessions.into_iter().zip(0..) {
        let key = key_of(&user(owner), number);
        create(&mut net, key, owner, edits);
        keys.push(key);
    }
    let mut stages = Vec::new();
    // Small sessions, so that each displaces at most one group.
    for number in 0..150 {
        let creation = net.creation_with(0, key_in(number, 0), Vec::new(), |header| {
            header.user = Some(user("eve"));
        });
        net.commit(0, creation);
        let now = net.now;
        net.drive(0, |node| _ = node.evict_surplus(now));
        stages.push(Vec::from_iter((0..keys.len()).filter(|at| !net.has_ended(0, keys[*at]))));
    }
    stages.dedup();
    assert_eq!(stages[1..3], [&[0, 1, 2, 3, 5, 6][..], &[0, 1, 3, 6]]);
    assert_eq!(stages.last(), Some(&vec![0, 1]));
}
