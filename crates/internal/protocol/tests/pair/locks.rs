//! The locks of the Redis port: one holder at a time, also while nodes fail.

use protocol::limits::{LOCK_ENTRIES_MAX, LOCK_LINGER_MS, LOCK_PROBE_MS, LOCK_REPEAT_MS, TICK_MS};
use protocol::wire::WIRE_VERSION_MIN;
use protocol::{Ack, Commit, CommitOutcome, LockRequest, LockState, Message, Ticket, TrustChange};
use session::reserved::UNLESS_LOCKED;
use session::{Edit, SessionKey, UserName};

use crate::support::membership::SLOTS;
use crate::support::{Net, is_deltas, key_of, name, set, user};

/// A name in the shard that the tests run.
fn cart() -> UserName {
    let mut names = (0..10_000).map(|number| user(&format!("cart{number}")));
    names.find(|name| name.key().slot().number() < SLOTS).expect("a name in the shard")
}

/// Nodes that all own the key, in the order in which they decide.
fn owners(count: usize) -> (Net, Vec<usize>) {
    let mut net = Net::synced(count);
    net.create_everywhere(0, record());
    let owners = net.owners(0, cart().key());
    (net, owners)
}

fn record() -> SessionKey {
    key_of(&cart(), 1)
}

/// A host and its ticket.
type Request = (usize, Ticket);

fn ask(net: &mut Net, host: usize, number: u64, stops_writes: bool) -> Request {
    let (ticket, now) = (Ticket(1 << 40 | number), net.now);
    net.drive(host, |node| node.lock(ticket, cart().key(), stops_writes, now));
    (host, ticket)
}

fn has(net: &Net, (host, ticket): Request) -> bool {
    net.hosts[host].locked.get(&ticket) == Some(&true)
        && state(net, (host, ticket)) != LockState::Lost
}

fn state(net: &Net, (host, ticket): Request) -> LockState {
    net.node(host).lock_state(ticket, net.now)
}

fn take(net: &mut Net, host: usize, number: u64, stops_writes: bool) -> Request {
    let request = ask(net, host, number, stops_writes);
    net.run_until("the lock", |net| has(net, request));
    request
}

fn unlock(net: &mut Net, (host, ticket): Request) {
    let now = net.now;
    net.drive(host, |node| node.unlock(ticket, now));
}

fn plain_write(net: &Net, host: usize) -> Commit {
    let edits = vec![set("v", "plain"), Edit::Remove(name(UNLESS_LOCKED))];
    Commit { level: Ack::All, ..net.edits(host, record(), edits) }
}

/// Tests rules one-holder (Q1), lock-passes-on (Q2).
#[test]
fn the_askers_get_the_lock_in_the_order_of_their_requests() {
    let (mut net, owners) = owners(3);
    let first = take(&mut net, owners[1], 1, true);
    assert_eq!(state(&net, first), LockState::Unwanted);
    let mut queue = vec![first];
    for (host, number) in [(owners[2], 2), (owners[0], 3), (owners[1], 4)] {
        queue.push(ask(&mut net, host, number, true));
        net.run_ms(10);
    }
    assert_eq!(state(&net, first), LockState::Wanted);
    while !queue.is_empty() {
        net.run_ms(5_000);
        assert_eq!(Vec::from_iter(queue.iter().filter(|it| has(&net, **it))), [&queue[0]]);
        unlock(&mut net, queue.remove(0));
    }
    net.run_until("idle nodes", |net| (0..3).all(|host| net.node(host).may_idle(net.now)));
}

/// Tests rule one-holder (Q1): the waiting request has reached the next decider before that of the
/// holder.
#[test]
fn the_crash_of_the_decider_gives_the_lock_to_no_second_holder() {
    let (mut net, owners) = owners(4);
    net.lose(|it| matches!(it.message, Message::Lock(lock) if lock.decider == it.to));
    let waiting = ask(&mut net, owners[2], 1, true);
    net.lose_nothing();
    let holder = take(&mut net, owners[3], 2, true);
    net.crash(owners[0]);
    net.run_ms(5_000);
    assert!(has(&net, holder) && !has(&net, waiting));
    unlock(&mut net, holder);
    net.run_until("the next holder", |net| has(net, waiting));
}

/// Tests rule silent-holder-loses-lock (Q3).
#[test]
fn a_holder_that_pauses_loses_its_lock_and_knows_it() {
    let (mut net, owners) = owners(3);
    let holder = take(&mut net, owners[1], 1, true);
    net.hosts[owners[1]].is_paused = true;
    let began = net.now;
    let next = take(&mut net, owners[2], 2, true);
    let waited_ms = net.now.since(began);
    assert!((1_000..1_000 + LOCK_PROBE_MS + 4 * TICK_MS).contains(&waited_ms), "{waited_ms} ms");
    assert_eq!(state(&net, holder), LockState::Lost);
    net.hosts[owners[1]].is_paused = false;
    net.run_ms(5_000);
    assert_eq!(state(&net, holder), LockState::Lost);
    unlock(&mut net, next);
}

/// Tests rule silent-holder-loses-lock (Q3): its answer may have waited in the socket.
#[test]
fn a_request_from_before_a_pause_is_not_granted() {
    let (mut net, owners) = owners(3);
    let (host, ticket) = ask(&mut net, owners[1], 1, true);
    let now = net.now;
    net.drive(host, |node| node.handle_trust(&TrustChange::Resumed(2_000), now));
    net.run_ms(100);
    assert!(!net.hosts[host].locked[&ticket]);
    take(&mut net, owners[2], 2, true);
}

/// Tests rule lock-stops-writes (Q4).
#[test]
fn each_owner_refuses_plain_writes_if_the_lock_asks_for_that() {
    for stops_writes in [true, false] {
        let (mut net, owners) = owners(3);
        let holder = take(&mut net, owners[1], 1, stops_writes);
        for &host in &owners {
            let outcome = net.try_commit(host, plain_write(&net, host));
            assert_eq!(matches!(outcome, CommitOutcome::Refused(_)), stops_writes);
        }
        unlock(&mut net, holder);
        net.run_ms(10);
        net.commit(owners[2], plain_write(&net, owners[2]));
    }
}

/// Tests rule lock-stops-writes (Q4): a whole script runs between the read of a node without a copy and
/// its write.
#[test]
fn bound_lock_linger_ms() {
    let mut net = Net::agreed(3, 2, 0);
    let owners = net.owners(0, cart().key());
    let stranger = (0..3).find(|host| !owners.contains(host)).unwrap();
    net.create(owners[0], record());
    net.settle();
    let stale = plain_write(&net, owners[0]);
    let holder = take(&mut net, owners[0], 1, true);
    net.save(owners[0], record(), Ack::All, vec![set("v", "script")]);
    unlock(&mut net, holder);
    net.run_ms(10);
    assert!(matches!(net.try_commit(stranger, stale.clone()), CommitOutcome::Refused(_)));
    net.commit(stranger, plain_write(&net, owners[0]));
    net.run_ms(LOCK_LINGER_MS + TICK_MS);
    net.commit(stranger, stale);
}

/// Tests rule lock-stops-writes (Q4).
#[test]
fn a_lock_waits_for_the_plain_write_that_an_owner_has_yet_to_replicate() {
    let (mut net, owners) = owners(3);
    net.lose(is_deltas);
    let commit = plain_write(&net, owners[2]);
    net.ask(owners[2], commit);
    let request = ask(&mut net, owners[1], 1, true);
    net.run_ms(100);
    assert!(!has(&net, request));
}

#[test]
fn bound_lock_repeat_ms() {
    let kinds: [fn(&Message) -> bool; 3] = [
        |it| matches!(it, Message::Lock(_)),
        |it| matches!(it, Message::Locked(_)),
        |it| matches!(it, Message::Unlock(_)),
    ];
    for is_dropped in kinds {
        let (mut net, owners) = owners(3);
        let earlier = take(&mut net, owners[2], 1, true);
        let began = net.now;
        net.lose(move |envelope| is_dropped(&envelope.message));
        unlock(&mut net, earlier);
        let request = ask(&mut net, owners[1], 2, true);
        net.run_ms(100);
        net.lose_nothing();
        assert!(!has(&net, request));
        net.run_until("the lock", |net| has(net, request));
        assert!(net.now.since(began) < LOCK_REPEAT_MS + 2 * TICK_MS);
    }
}

#[test]
fn bound_lock_entries_max() {
    let (mut net, owners) = owners(2);
    let decider = net.node(owners[0]).incarnation();
    let request = |number: u64| {
        let mut key = cart().key();
        key.0[8..].copy_from_slice(&number.to_be_bytes());
        LockRequest { key, number, decider, stops_writes: false }
    };
    net.log.clear();
    for number in 0..=LOCK_ENTRIES_MAX as u64 {
        net.inject(owners[1], owners[0], Message::Lock(request(number)));
    }
    assert_eq!(net.count(|it| matches!(it.message, Message::Locked(_))), LOCK_ENTRIES_MAX);
}

/// Tests rule version-overlap (W2).
#[test]
fn a_member_of_the_previous_release_is_not_asked() {
    let (mut net, owners) = owners(3);
    let older =
        net.node(0).view().name_of(net.node(owners[0]).incarnation()).cloned().expect("a name");
    for &host in &owners[1..] {
        net.drive(host, |node| node.handle_wire_version(&older, WIRE_VERSION_MIN));
    }
    let holder = take(&mut net, owners[2], 1, true);
    let waiting = ask(&mut net, owners[1], 2, true);
    net.run_ms(2_000);
    assert!(has(&net, holder) && !has(&net, waiting));
    let older = net.node(owners[0]).incarnation();
    assert_eq!(net.count(|it| it.to == older && matches!(it.message, Message::Lock(_))), 0);
}

/// Tests rule one-holder (Q1).
#[test]
fn no_two_nodes_hold_the_lock_while_messages_are_lost_and_one_node_crashes_or_pauses() {
    for seed in 0..20 {
        println!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut net, _) = owners(random.usize(3..=5));
        let mut losses = random.fork();
        net.lose(move |it| {
            matches!(it.message, Message::Lock(_) | Message::Locked(_) | Message::Unlock(_))
                && losses.u8(..20) == 0
        });
        let (victim, fails_at, pauses) = (random.usize(..3), random.u64(..200), random.bool());
        let resumes_at = fails_at + random.u64(..300);
        let mut requests: Vec<Option<Request>> = vec![None; net.hosts.len()];
        let mut grants = 0;
        for round in 0..600 {
            if round == fails_at && !pauses {
                net.crash(victim);
                requests[victim] = None;
            }
            let is_away = round >= fails_at && (!pauses || round < resumes_at);
            net.hosts[victim].is_paused = is_away && pauses;
            let host = random.usize(..requests.len());
            match requests[host] {
                _ if host == victim && is_away => {}
                None => requests[host] = Some(ask(&mut net, host, round, true)),
                Some(request) if net.hosts[host].locked.contains_key(&request.1) => {
                    grants += usize::from(has(&net, request));
                    unlock(&mut net, request);
                    requests[host] = None;
                }
                Some(_) => {}
            }
            net.run_ms(10);
            assert!(requests.iter().flatten().filter(|it| has(&net, **it)).count() <= 1);
        }
        assert!(grants >= 5, "only {grants} grants");
    }
}
