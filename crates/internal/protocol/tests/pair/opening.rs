//! Opening sessions: which copy a request gets, and when a session is reported as missing.

use protocol::limits::{FETCH_RETRY_MS, HEDGE_AFTER_MS_MIN, TICK_MS};
use protocol::{Ack, Message, Node, OpenOutcome, UnavailableReason};
use session::{VersionToken, VersionVector};

use crate::support::{Net, REQUEST_MS, is_deltas, is_repair, key, set};

fn is_fetch(envelope: &protocol::Envelope) -> bool {
    matches!(envelope.message, Message::Fetch { .. })
}

/// `a` has a write that `b` and `c` lack. Returns the version after it, which a client has seen.
fn written_at_a_alone(hosts: usize) -> (Net, VersionVector) {
    let mut net = Net::with_session(hosts);
    let a = net.incarnation(0);
    net.lose(move |e| e.from == a && is_deltas(e));
    let seen = net.write(0, key(1), "seen").version;
    net.run_ms(10);
    net.log.clear();
    (net, seen)
}

/// Tests rules token-is-version (K1) and read-covers-token (K2): the writer of the missing change
/// is asked at once. A newer write by another node does not replace it.
#[test]
fn a_copy_older_than_what_the_client_has_seen_is_not_served() {
    let (mut net, seen) = written_at_a_alone(3);
    net.run_ms(100);
    let newer = net.save(1, key(1), Ack::Local, vec![set("other", "newer")]).version;
    assert!(newer.newest() > seen.newest() && !newer.covers_all(&seen));
    let OpenOutcome::Session { session, lost } = net.open(1, key(1), Some(seen.clone())) else {
        panic!("no session");
    };
    assert!(session.version.covers_all(&seen) && lost.is_empty());
    assert_eq!(net.register(1, key(1), "register"), "seen", "the fetched write is stored");
    assert!(net.count(is_fetch) >= 1);
}

/// Tests rule read-covers-token (K2): a copy that covers the token is served without asking other
/// nodes.
#[test]
fn a_copy_that_covers_the_token_is_served_at_once() {
    let (mut net, _) = written_at_a_alone(3);
    let seen = net.version(1, key(1));
    let before = net.now;
    for seen in [None, Some(seen)] {
        let opened = net.open(1, key(1), seen);
        assert!(matches!(opened, OpenOutcome::Session { .. }));
    }
    assert_eq!((net.count(is_fetch), net.now), (0, before));
}

/// Tests rule read-covers-token (K2): if the writer does not answer, every other owner is asked.
#[test]
fn a_session_on_any_owner_is_found() {
    let mut net = Net::with_session(4);
    let (a, d) = (net.incarnation(0), net.incarnation(3));
    net.lose(move |e| e.from == a && e.to != d && is_deltas(e));
    let seen = net.write(0, key(1), "seen").version;
    net.run_until("d has it", |net| net.version(3, key(1)) == seen);
    net.crash(0);
    for host in [1, 2] {
        let before = net.now;
        let opened = net.open(host, key(1), Some(seen.clone()));
        assert!(matches!(opened, OpenOutcome::Session { .. }), "d has it: {opened:?}");
        assert!(net.now.since(before) < HEDGE_AFTER_MS_MIN + 200);
    }
}

/// Tests rule report-lost-writes (K3): while the writer may return, no older copy is served.
#[test]
fn a_write_whose_writer_is_silent_is_not_given_up() {
    let (mut net, seen) = written_at_a_alone(3);
    net.isolate(0);
    let opened = net.open(1, key(1), Some(seen));
    assert_eq!(opened, OpenOutcome::Unavailable(UnavailableReason::SilentMember));
    assert_eq!(net.node(1).counters().writes_lost, 0);
}

/// Tests rule report-lost-writes (K3): once all owners have answered and the writer is gone for
/// good, the loss is reported.
#[test]
fn a_write_that_died_with_its_writer_is_reported_as_lost() {
    let (mut net, seen) = written_at_a_alone(3);
    let writer = net.incarnation(0);
    net.crash(0);
    net.run_ms(100);
    net.start(0);
    net.lose_nothing();
    net.run_until("a is back", |net| net.nodes().all(Node::is_synced));
    let OpenOutcome::Session { session, lost } = net.open(1, key(1), Some(seen.clone())) else {
        panic!("expected the session without the lost write");
    };
    assert_eq!(lost.iter().map(|(incarnation, _)| incarnation).collect::<Vec<_>>(), [writer]);
    assert!(!session.version.covers_all(&seen));
    assert_eq!(net.node(1).counters().writes_lost, 1);
}

/// Tests rule confirm-absence (N1): a node that has not caught up does not know whether a session
/// exists. It asks a synced owner.
#[test]
fn an_unsynced_node_asks_others_before_it_denies_a_session() {
    let mut net = Net::with_session(2);
    net.restart(1);
    let b = net.incarnation(1);
    net.lose(move |e| e.to == b);
    for number in [1, 2] {
        assert_eq!(
            net.open(1, key(number), None),
            OpenOutcome::Unavailable(UnavailableReason::CatchingUp { members: 1 })
        );
    }
    net.lose(is_repair);
    assert!(matches!(net.open(1, key(1), None), OpenOutcome::Session { .. }));
    assert_eq!(net.open(1, key(2), None), OpenOutcome::NotFound);
    assert!(!net.node(1).is_synced());
}

/// Tests rule confirm-absence (N1): a client with a token has seen the session, so all owners are
/// asked.
#[test]
fn with_a_token_every_owner_must_deny_a_session() {
    let mut net = Net::synced(3);
    net.lose_replication_from(0);
    let seen = net.create(0, key(1)).version;
    assert_eq!(net.open(1, key(1), None), OpenOutcome::NotFound, "no token, so no fetch");
    assert!(matches!(net.open(1, key(1), Some(seen.clone())), OpenOutcome::Session { .. }));
    net.crash(0);
    net.run_ms(10);
    assert_eq!(
        net.open(2, key(2), Some(seen.clone())),
        OpenOutcome::Unavailable(UnavailableReason::SilentMember),
        "a might know"
    );
    net.start(0);
    net.lose_nothing();
    net.run_until("a is back", |net| net.nodes().all(Node::is_synced));
    assert_eq!(net.open(2, key(2), Some(seen)), OpenOutcome::NotFound);
}

/// Tests rule report-lost-writes (K3): no other node is asked for a session that may have expired.
#[test]
fn an_expired_token_causes_no_search() {
    let mut net = Net::synced(3);
    net.log.clear();
    net.crash(2);
    let may_expire = net.now.minus(1);
    let token = VersionToken { version: VersionVector::new(), may_expire };
    let ticket = net.ask_open_within(1, key(1), Some(token), REQUEST_MS);
    assert_eq!(net.opened(1, ticket), OpenOutcome::NotFound);
    assert_eq!(net.count(is_fetch), 0);
}

/// A session that expires everywhere 15 s after its last use. All further messages from `a` are
/// lost.
fn with_idle_session() -> Net {
    let mut net = Net::synced(2);
    let creation = net.creation_with(0, key(1), Vec::new(), |header| header.idle_ms = 10_000);
    net.commit(0, creation);
    net.run_until_converged();
    net.lose_replication_from(0);
    net.log.clear();
    net
}

/// Tests rule confirm-idle (E1): a copy that looks idle may only have missed the last access.
#[test]
fn an_idle_timeout_is_confirmed_with_the_other_owners() {
    let mut net = with_idle_session();
    net.run_ms(9_000);
    net.save(0, key(1), Ack::Local, Vec::new());
    net.run_ms(6_500);
    let idle = |net: &Net, host| net.session(host, key(1)).is_some_and(|s| s.is_idle(net.now));
    assert!(idle(&net, 1) && !idle(&net, 0));
    assert!(matches!(net.open(1, key(1), None), OpenOutcome::Session { .. }));
    assert!(!idle(&net, 1), "b has fetched the last access");
}

/// Tests rule confirm-idle (E1): if no owner knows of a later access, the session is gone. It gets
/// no tombstone, which would also end it on unreachable nodes where it is in use.
#[test]
fn a_session_that_is_idle_on_all_owners_is_not_found() {
    let mut net = with_idle_session();
    net.lose_nothing();
    net.run_ms(15_100);
    assert_eq!(net.open(1, key(1), None), OpenOutcome::NotFound);
    net.run_until_converged();
    assert!((0..2).all(|host| !net.has_ended(host, key(1))));
}

/// Tests rule confirm-idle (E1): a session in use is touched once per interval, not by each
/// request.
#[test]
fn requests_that_change_nothing_cost_a_touch_now_and_then() {
    let mut net = with_idle_session();
    net.lose_nothing();
    for _ in 0..240 {
        net.save(0, key(1), Ack::Local, Vec::new());
        net.run_ms(50);
    }
    assert!((1..=3).contains(&net.count(is_deltas)), "{} touches in 12 s", net.count(is_deltas));
}

/// Tests rule forget-idle (E2): once a copy is idle by every possible clock, it is forgotten
/// without a message.
#[test]
fn a_copy_idle_long_enough_is_forgotten_silently() {
    let mut net = with_idle_session();
    net.run_ms(15_900);
    assert!(net.nodes().all(|node| node.store().sessions() == 1));
    net.run_ms(200);
    assert!(net.nodes().all(|node| node.store().sessions() == 0));
    assert!(net.nodes().all(|node| node.store().tombstones() == 0));
    assert!(net.nodes().all(|node| node.counters().expired == 1));
    assert_eq!(net.count(is_deltas), 0);
}

/// Tests rule last-access-in-digest (E3): repair also compares the last access; otherwise a copy
/// would expire too early.
#[test]
fn a_use_that_one_owner_missed_is_repaired() {
    let mut net = Net::with_session(3);
    let (a, b) = (net.incarnation(0), net.incarnation(1));
    net.lose(move |e| e.from == a && (e.to == b || is_repair(e)));
    net.run_ms(40_000);
    net.save(0, key(1), Ack::Local, Vec::new());
    let used = |net: &Net, host| net.session(host, key(1)).map(|session| session.last_access);
    net.run_until("c knows", |net| used(net, 2) == used(net, 0));
    net.crash(0);
    assert_ne!(used(&net, 1), used(&net, 2));
    net.run_until("b and c are equal", |net| used(net, 1) == used(net, 2));
}

/// Tests rule dead-on-arrival (T2): a session past its hard deadline is not served.
#[test]
fn a_session_past_its_deadline_is_not_served() {
    let mut net = Net::synced(2);
    let deadline = net.now.plus(REQUEST_MS);
    let creation = net.creation_with(0, key(1), vec![set("register", "x")], |header| {
        header.hard_deadline = deadline;
    });
    net.commit(0, creation);
    net.run_until_converged();
    let deadline = net.session(0, key(1)).expect("the session is alive").header.hard_deadline;
    net.run_until("the deadline", |net| net.now > deadline);
    assert_eq!(net.open(0, key(1), None), OpenOutcome::NotFound);
    assert_eq!(net.open(1, key(1), None), OpenOutcome::NotFound);
}

/// Tests rule read-covers-token (K2): at first only the likely nodes are asked, and a moment later
/// all owners.
#[test]
fn bound_hedge_after_ms_min() {
    let (mut net, seen) = written_at_a_alone(4);
    let b = net.incarnation(1);
    net.lose(move |e| e.to == b);
    net.ask_open(1, key(1), Some(seen));
    let asked = |net: &Net| net.count(|e| is_fetch(e) && e.from == b);
    let likely = asked(&net);
    assert!((1..=2).contains(&likely), "the primary and the writer");
    net.run_ms(HEDGE_AFTER_MS_MIN + TICK_MS);
    assert_eq!(asked(&net), 3, "each node is asked once");
    net.run_ms(FETCH_RETRY_MS);
    assert!((4..=6).contains(&asked(&net)), "unanswered fetches are repeated");
    let repeated = net.node(1).counters().fetches_repeated;
    assert_eq!(repeated, asked(&net) as u64 - 3, "each repetition is counted");
}

/// Tests rule ack-level (C1): a request is answered by its deadline, even if no other node answers.
#[test]
fn an_open_is_answered_by_its_deadline() {
    let (mut net, seen) = written_at_a_alone(3);
    let b = net.incarnation(1);
    net.lose(move |e| e.to == b);
    let before = net.now;
    assert_eq!(
        net.open(1, key(1), Some(seen)),
        OpenOutcome::Unavailable(UnavailableReason::NoAnswer)
    );
    assert!(net.now.since(before) <= REQUEST_MS + TICK_MS);
}
