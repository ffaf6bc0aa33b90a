//! Owners with different memory limits.

use protocol::limits::{EVICTED_KEPT_MS, MEMORY_PRESSURE_VALID_MS, RECORD_KEPT_MS, TICK_MS};
use protocol::{Ack, AckReport, Commit, CommitOutcome, Options, StateRef};
use session::reserved::EXPIRES_AT;
use session::{Edit, RECORD_LIFE_MS_MAX, RECORD_USER_PREFIX};

use crate::support::{IDLE_MS, Net, key, key_in, name, set, user};

/// The second of two nodes has this memory limit, the first has plenty.
fn small(options: &mut Options, bytes_max: usize) {
    if options.jitter_seed == 1 {
        options.bytes_max = bytes_max;
    }
}

fn creation(net: &mut Net, host: usize, number: u16, is_signed_in: bool) -> Commit {
    net.creation_with(host, key(number), vec![set("register", &"x".repeat(500))], |header| {
        header.user = is_signed_in.then(|| user("ann"));
    })
}

/// Creates sessions of signed-in users, which are never evicted, until creation fails. Returns
/// their number.
fn fill(net: &mut Net, host: usize) -> u16 {
    for number in 0..100 {
        let creation = creation(net, host, number, true);
        match net.try_commit(host, creation) {
            CommitOutcome::Done(_) => net.run_until_converged(),
            full => {
                assert_eq!(full, CommitOutcome::Full);
                return number;
            }
        }
    }
    panic!("100 sessions did not fill the node");
}

/// Tests rule memory-pressure (M1): no node creates a session that would exceed the memory limit of
/// an owner. Creation works again when that owner has room.
#[test]
fn no_session_begins_that_exceeds_an_owners_limit() {
    let mut net = Net::synced_with(2, |options| small(options, 4_000));
    let created = fill(&mut net, 0);
    assert!((4..=6).contains(&created), "{created}");
    assert!(net.node(1).store().bytes() < 4_000 + 1_000);
    let more = creation(&mut net, 1, created, true);
    assert_eq!(net.try_commit(1, more), CommitOutcome::Full);
    net.write(0, key(0), "still here");
    for number in 0..2 {
        assert_eq!(net.log_out(0, key(number), Ack::All).report, AckReport { asked: 1, got: 1 });
    }
    // The next message from the other node reports free memory.
    net.write(0, key(2), "still here");
    net.run_until_converged();
    net.create(0, key(created + 1));
}

/// Tests rule memory-pressure (M1): a full node takes the longest expiry that the Redis port writes,
/// which has two times and a mark of release 0.3.9. It takes no other data under that name.
#[test]
fn a_full_node_takes_an_expiry_and_nothing_longer() {
    let mut net = Net::synced_with(2, |options| small(options, 4_000));
    fill(&mut net, 0);
    let [too_long, longest] = [18, 17].map(|length| {
        let expiry = Edit::SetRegister(name(EXPIRES_AT), vec![u8::MAX; length].into());
        net.try_commit(1, net.edits(1, key(0), vec![expiry]))
    });
    assert_eq!(too_long, CommitOutcome::Full);
    assert!(matches!(longest, CommitOutcome::Done(_)), "{longest:?}");
}

/// Tests rule memory-pressure (M1): the reported memory pressure of a silent node expires.
#[test]
fn bound_memory_pressure_valid_ms() {
    let mut net = Net::synced_with(2, |options| small(options, 5_000));
    let created = fill(&mut net, 0);
    net.crash(1);
    net.run_ms(MEMORY_PRESSURE_VALID_MS / 2);
    let more = creation(&mut net, 0, created, true);
    assert_eq!(net.try_commit(0, more), CommitOutcome::Full, "the last report is still valid");
    net.run_ms(MEMORY_PRESSURE_VALID_MS / 2);
    net.create(0, key(created));
}

/// Creates anonymous carts of 24 KB until the first one is evicted, then lets the eviction finish.
/// Returns the number of carts created and the number evicted.
fn carts_until_eviction(net: &mut Net) -> (u16, u64) {
    let evicted = |net: &Net| net.nodes().map(|node| node.counters().evicted).sum::<u64>();
    for number in 0..60 {
        net.create_with(0, key(number), vec![set("cart", &"x".repeat(24_000))]);
        net.run_ms(1_000);
        if evicted(net) > 0 {
            net.run_ms(5_000);
            return (number + 1, evicted(net));
        }
    }
    panic!("60 carts of 24 KB fit into 1 MB");
}

/// Tests rule memory-pressure (M1): a node that is short of memory evicts only as many sessions as
/// necessary.
#[test]
fn a_node_evicts_only_what_it_needs_to() {
    let mut net = Net::synced_with(1, |options| options.bytes_max = 1_000_000);
    let (carts, evicted) = carts_until_eviction(&mut net);
    assert!(carts > 32, "{carts}");
    assert_eq!(evicted, 1);
}

/// Tests rule memory-pressure (M1): the same for another owner, which this node knows only from its
/// messages. Both nodes decide, so they may evict one each.
#[test]
fn a_node_evicts_for_a_peer_only_what_the_peer_needs() {
    let mut net = Net::synced_with(2, |options| small(options, 1_000_000));
    let (carts, evicted) = carts_until_eviction(&mut net);
    assert!(carts > 32, "{carts}");
    assert!(evicted <= 2, "{evicted}");
}

/// Tests rule memory-pressure (M1): evictions for a peer keep up with a flood of 120 new sessions
/// per second.
#[test]
fn evictions_for_a_peer_keep_up_with_a_flood() {
    let mut net = Net::synced_with(2, |options| small(options, 1_000_000));
    for burst in 0..200_u16 {
        let ask = |number| {
            let value = "x".repeat(2_000);
            let creation = net.creation(0, key(burst * 6 + number), vec![set("cart", &value)]);
            net.ask(0, creation)
        };
        let tickets: Vec<_> = (0..6).map(ask).collect();
        net.run_ms(50);
        for ticket in tickets {
            assert_ne!(net.outcome(0, ticket), CommitOutcome::Full, "burst {burst}");
        }
    }
}

/// The first visitors of a shop. They keep writing; the others never return.
const SHOPPERS: u16 = 30;

/// Ten visitors come in each tick, until three times as many have come as fit into 1 MB. Returns
/// the number of shoppers that were evicted.
fn shoppers_evicted_by_a_flood(mut net: Net) -> usize {
    let key_of = |visitor: u16| key_in(visitor % 32, visitor / 32);
    for visitor in 0..3_000 {
        net.create_with(0, key_of(visitor), vec![set("cart", &"x".repeat(600))]);
        if visitor % 10 == 0 {
            let shopper = key_of(visitor / 10 % SHOPPERS);
            net.ask_save(0, shopper, Ack::Local, vec![set("page", &visitor.to_string())]);
            net.run_ms(TICK_MS);
        }
    }
    net.run_until_converged();
    assert!((800..1_200).contains(&net.node(0).store().sessions()));
    (0..SHOPPERS).filter(|shopper| net.session(0, key_of(*shopper)).is_none()).count()
}

/// Tests rule memory-pressure (M1): the shoppers have the oldest sessions, and the flood is over
/// before their last access is due for an update.
#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn idle_sessions_are_evicted_before_those_in_use() {
    for nodes in [1, 3] {
        let net = Net::synced_with(nodes, |options| options.bytes_max = 1_000_000);
        assert_eq!(shoppers_evicted_by_a_flood(net), 0, "{nodes} nodes");
    }
}

/// Tests rule memory-pressure (M1): one owner always notices the shortage first. If it chose only
/// among some slots, it would empty them, while idle sessions stay in the others.
#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn idle_sessions_are_evicted_first_whichever_owner_is_short_of_memory() {
    let net = Net::synced_with(3, |options| small(options, 1_000_000));
    assert_eq!(shoppers_evicted_by_a_flood(net), 0);
}

/// Tests rule keep-tombstones (T3): visitors who never return leave room for others. Their
/// tombstones would fill this node ten times if they were kept as long as those of users.
#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn evictions_do_not_fill_a_node() {
    let mut net = Net::synced_with(1, |options| options.bytes_max = 40_000);
    for number in 0..2_500 {
        let creation = creation(&mut net, 0, number % 4_096, false);
        net.commit(0, Commit { key: key_in(number % 4_096, number), ..creation });
        net.run_ms(50);
    }
    assert!(net.node(0).counters().evicted > 2_400);
    net.run_ms(EVICTED_KEPT_MS + 3_000);
    assert_eq!(net.node(0).store().tombstones(), 0);
}

/// Fills a quarter of the second node's memory with tombstones.
fn fill_with_tombstones(net: &mut Net) {
    for number in 1..420 {
        net.create(1, key(number));
        net.log_out(1, key(number), Ack::All);
    }
    net.run_until_converged();
}

/// Tests rule keep-tombstones (T3): a session that ended while memory was short does not come back,
/// neither after a partition shorter than its idle timeout nor after a longer one.
#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn a_short_lived_tombstone_outlasts_idle_copies() {
    for cut_ms in [IDLE_MS / 2, IDLE_MS + 40_000] {
        let mut net = Net::synced_with(2, |options| options.bytes_max = 40_000);
        net.create_everywhere(0, key(0));
        fill_with_tombstones(&mut net);
        net.cut(0, 1);
        net.log_out(1, key(0), Ack::Local);
        net.run_ms(cut_ms);
        net.reconnect();
        net.run_until_converged();
        assert_eq!((net.session(0, key(0)), net.session(1, key(0))), (None, None), "{cut_ms}");
        assert_eq!(net.has_ended(0, key(0)), cut_ms < IDLE_MS, "{cut_ms}");
    }
}

/// Tests rule keep-tombstones (T3): locks without an expiry do not fill the memory.
#[test]
fn bound_record_kept_ms() {
    let mut net = Net::synced_with(2, |options| options.bytes_max = 40_000);
    fill_with_tombstones(&mut net);
    // `PERSIST` writes this time.
    let never = Edit::SetRegister(name(EXPIRES_AT), u64::MAX.to_be_bytes().to_vec().into());
    for (key, edits) in [(key(0), Vec::new()), (key(1_000), vec![never])] {
        let creation = net.creation_with(1, key, edits, |header| {
            header.user = Some(user(RECORD_USER_PREFIX));
            header.hard_deadline = header.created.hlc.time().plus(RECORD_LIFE_MS_MAX);
            header.idle_ms = RECORD_LIFE_MS_MAX;
        });
        net.commit(1, creation);
        let ended = net.now;
        net.log_out(1, key, Ack::Local);
        let Some(StateRef::Ended(tombstone)) = net.node(1).store().get(key) else {
            panic!("it has ended");
        };
        assert_eq!(tombstone.deadline, ended.plus(RECORD_KEPT_MS));
    }
}

/// Tests rules keep-tombstones (T3) and writer-edition (E4): an evicted session that returns after
/// a long partition is alive on all nodes again, with all its new writes.
#[test]
fn an_evicted_session_may_return() {
    let mut net = Net::synced_with(2, |options| {
        options.bytes_max = if options.jitter_seed == 1 { 40_000 } else { 1_000_000 };
    });
    net.create_everywhere(0, key(0));
    net.cut(0, 1);
    net.run_ms(5_000);
    net.write(1, key(0), "lost with the eviction");
    for number in 1..80 {
        let creation = creation(&mut net, 1, number, false);
        net.commit(1, creation);
        net.run_ms(100);
    }
    assert!(net.has_ended(1, key(0)));
    net.run_ms(EVICTED_KEPT_MS + 2_000);
    assert!(!net.has_ended(1, key(0)));
    net.reconnect();
    net.run_until("the session is back", |net| net.session(1, key(0)).is_some());
    net.write(1, key(0), "new");
    net.run_until_converged();
    assert_eq!(net.register(0, key(0), "register"), "new");
}

/// Tests rule memory-pressure (M1): at the memory limit, edits that do not enlarge a session
/// succeed, and refused edits change nothing. Users can sign in and out, and data that another
/// owner has accepted is merged.
#[test]
fn sessions_do_not_grow_beyond_the_limit() {
    let mut net = Net::synced_with(2, |options| small(options, 20_000));
    for number in 0..20 {
        net.create_everywhere(1, key(number));
    }
    let grown = |net: &mut Net, host: usize, number: u16| {
        let edits = vec![set("theme", "dark"), set("cart", &"x".repeat(1_000))];
        let ticket = net.ask_save(host, key(number), Ack::Local, edits);
        net.outcome(host, ticket)
    };
    let refused = (0..20).find(|number| grown(&mut net, 1, *number) == CommitOutcome::Full);
    let refused = refused.expect("20 sessions of 1 KB do not fit into 20 KB");
    assert!((5..15).contains(&refused), "{refused}");
    assert!(net.node(1).store().bytes() <= 20_000);
    // The other owner has room. This one merges what the other accepts, until it reports that its
    // memory is reserved.
    let mut grows_elsewhere = |number: &u16| {
        net.run_until_converged();
        grown(&mut net, 0, *number) != CommitOutcome::Full
    };
    let accepted = (refused..20).take_while(|number| grows_elsewhere(number)).count();
    assert!(accepted <= 2, "{accepted}");
    let refused = refused + accepted as u16;
    assert_eq!(net.register(1, key(refused), "theme"), "", "all edits or none");
    for number in 0..4 {
        net.save(1, key(number), Ack::Local, vec![set("cart", "")]);
    }
    let sign_in = creation(&mut net, 1, 100, true);
    net.commit(1, Commit { edits: Vec::new(), ..sign_in });
    net.log_out(1, key(refused), Ack::All);
    net.cut(0, 1);
    net.run_ms(MEMORY_PRESSURE_VALID_MS);
    assert!(matches!(grown(&mut net, 0, 19), CommitOutcome::Done(_)), "b's report expired");
    net.reconnect();
    net.run_until_converged();
    assert_eq!(net.register(1, key(19), "theme"), "dark");
}
