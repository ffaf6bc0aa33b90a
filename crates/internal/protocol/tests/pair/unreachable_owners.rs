//! An owner whose answer is needed is disconnected: requests wait a moment for it, not longer.

use protocol::limits::{PENDING_READS_MAX, RECONNECT_GRACE_MS, TICK_MS};
use protocol::{Ack, Commit, CommitOutcome, Message, OpenOutcome, Ticket, UnavailableReason};
use session::{HybridTime, Incarnation, Timestamp, VersionToken, VersionVector};

use crate::support::{LIFE_MS, Net, is_forward, is_replication, key, set};

/// How long a link is down while it reconnects, in milliseconds.
const LINK_MS: u64 = 60;

/// `a` has a write that no other owner has, and the link between `a` and `b` is down. Returns the
/// version after it, which a client has seen.
fn with_unreachable_owner(hosts: usize) -> (Net, VersionVector) {
    let mut net = Net::with_session(hosts);
    net.lose_replication_from(0);
    let seen = net.write(0, key(1), "seen").version;
    net.run_ms(10);
    net.set_link(0, 1, false);
    (net, seen)
}

fn ask_edit(net: &mut Net, host: usize, seen: &VersionVector) -> Ticket {
    let edits = net.edits(host, key(1), vec![set("other", "after it")]);
    net.ask(host, Commit { context: seen.clone(), ..edits })
}

/// Returns the milliseconds until `holds` is true.
fn wait(net: &mut Net, what: &str, holds: impl FnMut(&Net) -> bool) -> u64 {
    let before = net.now;
    net.run_until(what, holds);
    net.now.since(before)
}

/// Asserts that this took the grace period, and at most one tick more.
fn assert_grace_period(took: u64) {
    assert!((RECONNECT_GRACE_MS..=RECONNECT_GRACE_MS + TICK_MS).contains(&took), "{took} ms");
}

/// Tests rule read-covers-token (K2): only the first requests wait for an owner that stays down.
#[test]
fn no_request_waits_for_an_owner_that_is_known_to_be_down() {
    let (mut net, seen) = with_unreachable_owner(2);
    net.run_ms(RECONNECT_GRACE_MS);
    let before = net.now;
    let (open, edit) = (net.ask_open(1, key(1), Some(seen.clone())), ask_edit(&mut net, 1, &seen));
    assert_eq!(net.opened(1, open), OpenOutcome::Unavailable(UnavailableReason::SilentMember));
    assert_eq!(net.outcome(1, edit), CommitOutcome::Unavailable(UnavailableReason::SilentMember));
    assert_eq!(net.now, before);
}

/// Tests rule wait-for-absent (V13): a catch-up that waits for a silent member is not the cause.
#[test]
fn a_new_owner_names_the_silent_owner_that_it_cannot_catch_up_with() {
    let mut net = Net::agreed(3, 2, 0);
    let key = net.key_owned_by(&[0, 1]);
    let seen = net.create(0, key).version;
    net.settle();
    net.cut(0, 2);
    let removed = net.incarnation(1);
    net.crash(1);
    net.remove(removed);
    net.run_ms(4 * RECONNECT_GRACE_MS);
    assert!(net.node(2).is_synced() && net.node(2).owns(key), "c is ready, and a new owner");
    for token in [Some(seen.clone()), None] {
        let opened = net.open(2, key, token);
        assert_eq!(opened, OpenOutcome::Unavailable(UnavailableReason::SilentMember));
    }
    let edits = net.edits(2, key, vec![set("register", "x")]);
    let outcome = net.try_commit(2, edits);
    assert_eq!(outcome, CommitOutcome::Unavailable(UnavailableReason::SilentMember));
    net.lose(|_| true);
    net.reconnect();
    let catching_up = UnavailableReason::CatchingUp { members: 1 };
    assert_eq!(net.open(2, key, None), OpenOutcome::Unavailable(catching_up), "a is only slow");
    net.calm();
    assert!(matches!(net.open(2, key, Some(seen)), OpenOutcome::Session { .. }));
}

/// Tests rule report-lost-writes (K3): the view with the writer may be on its way.
#[test]
fn an_owner_that_is_down_does_not_shorten_the_wait_for_a_new_writer() {
    let mut net = Net::agreed(3, 0, 0);
    let mut seen = net.create(0, key(1)).version;
    net.settle();
    net.crash(2);
    net.run_ms(4 * RECONNECT_GRACE_MS);
    let (before, newcomer) = (net.now, Incarnation(net.incarnation(0).0 + 1_000));
    seen.insert(Timestamp { hlc: HybridTime::at(before), incarnation: newcomer });
    let open = net.ask_open(0, key(1), Some(seen));
    assert_eq!(net.opened(0, open), OpenOutcome::Unavailable(UnavailableReason::SilentMember));
    assert_grace_period(net.now.since(before));
}

/// Tests rule read-covers-token (K2): a request that arrives during a reconnection does not fail.
#[test]
fn an_owner_serves_if_a_needed_link_reconnects_within_the_grace_period() {
    let (mut net, seen) = with_unreachable_owner(2);
    let (open, edit) = (net.ask_open(1, key(1), Some(seen.clone())), ask_edit(&mut net, 1, &seen));
    net.run_ms(LINK_MS);
    assert!(net.hosts[1].opened.is_empty(), "a is about to come back");
    net.lose_sessions_to(1);
    net.set_link(0, 1, true);
    let OpenOutcome::Session { session, lost } = net.opened(1, open) else { panic!("no session") };
    assert!(session.version.covers_all(&seen) && lost.is_empty());
    assert!(matches!(net.outcome(1, edit), CommitOutcome::Done(_)));
    assert_eq!(net.register(1, key(1), "register"), "seen");
}

/// Tests rules read-covers-token (K2) and report-lost-writes (K3): a request does not wait until
/// its deadline for a node that stays away.
#[test]
fn bound_reconnect_grace_ms() {
    let (mut net, seen) = with_unreachable_owner(2);
    let (open, edit) = (net.ask_open(1, key(1), Some(seen.clone())), ask_edit(&mut net, 1, &seen));
    let took = wait(&mut net, "both are answered", |net| {
        let host = &net.hosts[1];
        host.opened.contains_key(&open) && host.committed.contains_key(&edit)
    });
    assert_grace_period(took);
    assert_eq!(net.opened(1, open), OpenOutcome::Unavailable(UnavailableReason::SilentMember));
    assert_eq!(net.outcome(1, edit), CommitOutcome::Unavailable(UnavailableReason::SilentMember));
    assert_eq!(net.node(1).waiting(), (0, 0, 0));
}

/// Tests rule read-covers-token (K2): the grace period never exceeds the deadline of the request.
#[test]
fn a_deadline_within_the_grace_period_is_kept() {
    let (mut net, seen) = with_unreachable_owner(2);
    let token = VersionToken { version: seen, may_expire: net.now.plus(LIFE_MS) };
    let ticket = net.ask_open_within(1, key(1), Some(token), 200);
    let took = wait(&mut net, "b answers", |net| net.hosts[1].opened.contains_key(&ticket));
    assert!((200..=200 + TICK_MS).contains(&took), "{took} ms");
    assert_eq!(net.opened(1, ticket), OpenOutcome::Unavailable(UnavailableReason::SilentMember));
}

/// Tests rules confirm-idle (E1) and read-covers-token (K2): the same for checking whether a
/// session is idle.
#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn an_idle_copy_is_not_refused_during_a_reconnect() {
    let mut net = Net::with_session(2);
    net.lose_replication_from(0);
    net.run_ms(590_000);
    net.save(0, key(1), Ack::Local, Vec::new());
    net.run_ms(40_500);
    assert!(net.session(1, key(1)).is_some_and(|session| session.is_idle(net.now)));
    net.set_link(0, 1, false);
    let ticket = net.ask_open(1, key(1), None);
    net.run_ms(LINK_MS);
    net.lose_sessions_to(1);
    net.set_link(0, 1, true);
    assert!(matches!(net.opened(1, ticket), OpenOutcome::Session { .. }));
}

/// Tests rules report-lost-writes (K3) and confirm-absence (N1): the same for a writer that alone
/// has the session, and is an owner only in a later view.
#[test]
fn a_writer_that_is_not_yet_an_owner_gets_the_grace_period_too() {
    let (mut net, key) = Net::owned_later();
    let a = net.incarnation(0);
    net.lose(move |e| e.to == a && is_replication(e));
    let seen = net.create(2, key).version;
    assert_eq!(net.owners(1, key), [0], "b asks a, which has nothing");
    net.set_link(1, 2, false);
    let ticket = net.ask_open(1, key, Some(seen.clone()));
    net.run_ms(LINK_MS);
    assert!(!net.hosts[1].opened.contains_key(&ticket), "c is about to come back");
    net.set_link(1, 2, true);
    assert!(matches!(net.opened(1, ticket), OpenOutcome::Session { .. }));
    net.set_link(1, 2, false);
    let ticket = net.ask_open(1, key, Some(seen.clone()));
    let took = wait(&mut net, "b answers", |net| net.hosts[1].opened.contains_key(&ticket));
    assert_grace_period(took);
    assert_eq!(net.opened(1, ticket), OpenOutcome::Unavailable(UnavailableReason::SilentMember));
}

/// Tests rules owners-write (N2) and execute-once (F1): forwarded edits are refused without a grace
/// period, because another owner may have what this one lacks. The forwarding node waits instead.
#[test]
fn forwarded_edits_are_refused_without_a_grace_period() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    let (a, b) = (net.incarnation(0), net.incarnation(1));
    assert_eq!(net.owners(2, key)[0], 0, "a is asked first");
    net.lose(move |e| (e.from == b || e.to == b) && is_replication(e));
    let seen = net.write(1, key, "seen").version;
    net.set_link(0, 1, false);
    net.log.clear();
    let edits = net.edits(1, key, vec![set("other", "after it")]);
    let ticket = net.ask(2, Commit { context: seen, ..edits });
    let took = wait(&mut net, "c answers", |net| net.hosts[2].committed.contains_key(&ticket));
    assert!(took < RECONNECT_GRACE_MS / 2, "{took} ms");
    assert!(matches!(net.outcome(2, ticket), CommitOutcome::Done(_)));
    let refused = |e: &protocol::Envelope| {
        e.from == a && matches!(e.message, Message::Forwarded { outcome: None, .. })
    };
    assert_eq!(net.count(refused), 1);
}

/// Tests rule read-covers-token (K2): requests beyond the limit are answered at once, and the
/// others in time.
#[test]
fn requests_that_wait_for_an_owner_that_stays_away_are_bounded() {
    let (mut net, seen) = with_unreachable_owner(2);
    let tickets: Vec<Ticket> =
        (0..PENDING_READS_MAX + 10).map(|_| net.ask_open(1, key(1), Some(seen.clone()))).collect();
    assert_eq!((net.node(1).waiting().0, net.hosts[1].opened.len()), (PENDING_READS_MAX, 10));
    let took = wait(&mut net, "all are answered", |net| net.hosts[1].opened.len() == tickets.len());
    assert_grace_period(took);
    let count = |reason| {
        net.hosts[1].opened.values().filter(|it| **it == OpenOutcome::Unavailable(reason)).count()
    };
    assert_eq!(
        (count(UnavailableReason::SilentMember), count(UnavailableReason::Overloaded)),
        (PENDING_READS_MAX, 10)
    );
    assert_eq!(net.node(1).waiting().0, 0);
}

/// Tests rule ended-executor (F4).
#[test]
fn a_write_stops_waiting_for_an_owner_whose_process_has_ended() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    net.create(0, key);
    net.lose(is_forward);
    let commit = net.edits(0, key, vec![set("a", "b")]);
    let ticket = net.ask(2, commit);
    net.run_until("it is forwarded", |net| net.count(is_forward) > 0);
    let owner = net.incarnation(0);
    let backup = net.incarnation(1);
    net.crash(0);
    let silent =
        |net: &Net| Vec::from_iter(net.node(2).overdue_peers(net.time(2)).map(|it| it.process));
    assert_eq!(silent(&net), []);
    net.run_until("its silence is noticed", |net| silent(net) == [owner]);
    let now = net.time(2);
    net.drive(2, |node| node.handle_ended(backup, now));
    assert_eq!(silent(&net), [owner]);
    net.drive(2, |node| node.handle_ended(owner, now));
    assert_eq!(silent(&net), []);
    assert_eq!(net.outcome(2, ticket), CommitOutcome::Unknown);
}
