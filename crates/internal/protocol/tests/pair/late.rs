//! Messages that arrive after several view changes: they may refer to an ownership that is over.

use protocol::limits::NEWCOMER_MS;
use protocol::{
    Ack, AckReport, Commit, CommitOutcome, Envelope, Message, OpenOutcome, Ticket,
    UnavailableReason,
};
use session::{HybridTime, Incarnation, SessionKey, Time, Timestamp, VersionVector};

use crate::support::membership::few_shards;
use crate::support::{Net, is_deltas, is_repair, is_replication, key, key_in, set};

fn is_fetched(envelope: &Envelope) -> bool {
    matches!(envelope.message, Message::Fetched { .. })
}

/// The next layout becomes the only one. No node knows that yet.
fn finish(net: &mut Net) {
    net.report_first(net.hosts.len());
    assert_eq!(net.view().layouts.len(), 1);
}

/// Opens a session at `b`, which must not answer yet.
fn open_pending(net: &mut Net, key: SessionKey, seen: Option<&VersionVector>, why: &str) -> Ticket {
    let ticket = net.ask_open(1, key, seen.cloned());
    net.run_ms(200);
    assert!(!net.hosts[1].opened.contains_key(&ticket), "{why}");
    ticket
}

fn sent(net: &Net, from: Incarnation, is_match: impl Fn(&Message) -> bool) -> Option<Envelope> {
    net.log.iter().find(|e| e.from == from && is_match(&e.message)).cloned()
}

/// Tests rules catch-up-before-switch (V7) and drop-after-handoff (V9): the answer "same" refers to
/// what the asking node held at that time. It may have dropped the slot since.
#[test]
fn a_comparison_from_before_a_slot_was_dropped_and_regained_does_not_count() {
    let (mut net, key) = owned_by_two();
    let (a, b, c) = (net.incarnation(0), net.incarnation(1), net.incarnation(2));
    net.log.clear();
    net.lose(move |e| e.from == c && is_repair(e));
    let is_root = |message: &Message| matches!(message, Message::Root { .. });
    let begun = |net: &Net, to: Incarnation| {
        net.log.iter().rfind(|e| e.from == c && e.to == to && is_root(&e.message)).cloned()
    };
    net.run_until("c starts comparisons with a and b", |net| {
        begun(net, a).is_some() && begun(net, b).is_some()
    });
    let roots = [(0, begun(&net, a)), (1, begun(&net, b))];
    net.deliver_view(&[0, 1, 2]);
    net.run_ms(100);
    assert!(!net.holds(2, key) && net.holds(0, key), "c does not own it any more");
    net.resize(3);
    net.deliver_view(&[0, 1, 2]);
    for (host, root) in roots {
        net.handle(host, c, root.expect("a root message"));
    }
    net.run_ms(20);
    let same = |e: &Envelope| e.to == c && matches!(e.message, Message::Same { .. });
    assert_eq!(net.count(same), 2);
    assert!(!net.node(2).is_authoritative_for(key), "c has no copy");
    assert!(net.hosts[2].synced.is_empty());
    net.calm();
    assert!(net.holds(2, key), "c has caught up");
}

/// Tests rules acks-from-owners (V3) and drop-after-handoff (V9): an owner that acknowledged,
/// dropped the slot and became an owner again has nothing, even for a node that skipped the view in
/// between.
#[test]
fn an_ack_stops_counting_when_its_sender_drops_the_slot() {
    let (mut net, key) = Net::owned_by(3, 3, &[0, 1, 2]);
    net.hold_views();
    let (a, b, c) = (net.incarnation(0), net.incarnation(1), net.incarnation(2));
    net.lose(move |e| e.from == a && e.to == c && is_deltas(e));
    let ticket = net.ask_save(0, key, Ack::All, vec![set("register", "x")]);
    net.run_ms(50);
    net.resize(1);
    net.deliver_view(&[0, 1, 2]);
    finish(&mut net);
    net.deliver_view(&[1, 2]);
    net.run_ms(100);
    assert!(!net.holds(1, key), "b dropped the slot after its ack");
    assert!(!net.hosts[0].committed.contains_key(&ticket));
    net.resize(2);
    net.lose(move |e| e.to == b && is_replication(e));
    net.deliver_view(&[0, 1, 2]);
    net.run_ms(100);
    assert!(!net.holds(1, key) && net.node(1).owns(key));
    assert!(!net.hosts[0].committed.contains_key(&ticket), "only a has the write");
    net.lose_nothing();
    net.run_while_heard(1, 0, 1_200);
    assert_eq!(net.done(0, ticket).report, AckReport { asked: 1, got: 1 });
    assert_eq!(net.register(1, key, "register"), "x");
    net.calm();
}

/// Tests rules acks-from-owners (V3) and drop-after-handoff (V9): the same for an acknowledgement
/// that was in flight all the time.
#[test]
fn a_late_ack_from_an_earlier_ownership_does_not_count() {
    let (mut net, key) = Net::owned_by(3, 3, &[0, 1, 2]);
    net.hold_views();
    net.log.clear();
    let (a, c) = (net.incarnation(0), net.incarnation(2));
    net.lose(move |e| {
        (e.from == a && is_deltas(e) && e.to != c)
            || (e.from == c && matches!(e.message, Message::Ack { .. }))
    });
    let ticket = net.ask_save(0, key, Ack::All, vec![set("register", "x")]);
    net.run_ms(50);
    let late = sent(&net, c, |message| matches!(message, Message::Ack { .. })).expect("c has it");
    net.resize(2);
    net.deliver_view(&[0, 1, 2]);
    finish(&mut net);
    net.deliver_view(&[0, 1, 2]);
    net.run_ms(100);
    assert!(!net.holds(2, key), "c dropped the slot");
    net.resize(3);
    net.lose(move |e| e.to == c && is_replication(e));
    net.deliver_view(&[0, 1, 2]);
    net.handle(0, c, late);
    net.run_until("b has it", |net| {
        net.count(|e| e.from != c && matches!(e.message, Message::Ack { .. })) > 0
    });
    net.run_ms(100);
    assert!(!net.holds(2, key) && net.node(2).owns(key));
    if let Some(CommitOutcome::Done(acked)) = net.hosts[0].committed.get(&ticket) {
        assert!(acked.report.got < 2, "c has no copy: {:?}", acked.report);
    }
    net.lose_nothing();
    net.outcome(0, ticket);
    net.run_until("c has it", |net| net.register(2, key, "register") == "x");
    net.calm();
}

/// Tests rules confirm-absence (N1) and ack-after-adopting (V2): a node that still uses an old
/// layout may be an owner again, and lacks what was written in between.
#[test]
fn an_old_denial_of_a_new_owner_does_not_count() {
    let mut net = Net::agreed(3, 2, 0);
    let key = net.key_owned_by(&[0, 2]);
    net.hold_views();
    net.resize(1);
    net.deliver_view(&[0, 1, 2]);
    finish(&mut net);
    net.resize(2);
    net.deliver_view(&[0, 1]);
    let (a, c) = (net.incarnation(0), net.incarnation(2));
    net.lose(move |e| e.to == c && is_replication(e) || e.from == a && is_fetched(e));
    net.create(0, key);
    assert!(net.node(2).is_authoritative_for(key) && !net.holds(2, key), "c has an old view");
    let ticket = open_pending(&mut net, key, None, "a has it");
    net.lose_nothing();
    assert!(matches!(net.opened(1, ticket), OpenOutcome::Session { .. }));
    net.calm();
}

/// Tests rules confirm-absence (N1) and report-lost-writes (K3): a token may name a writer that is
/// not an owner in the view of the asked node. Then that writer must answer too, or one of the
/// views is behind.
#[test]
fn a_session_is_not_denied_without_the_writer_that_the_token_names() {
    let (mut net, key) = Net::owned_later();
    let (a, c) = (net.incarnation(0), net.incarnation(2));
    net.lose(move |e| e.to == a && is_deltas(e) || e.from == c && is_fetched(e));
    let seen = net.create(2, key).version;
    assert!(seen.get(c).is_some() && net.owners(1, key) == [0], "b asks a, which has nothing");
    let ticket = open_pending(&mut net, key, Some(&seen), "c has it");
    net.lose(move |e| e.to == a && is_deltas(e));
    assert!(matches!(net.opened(1, ticket), OpenOutcome::Session { .. }));
    net.cut(1, 2);
    net.run_ms(3_000);
    assert_eq!(
        net.open(1, key, Some(seen)),
        OpenOutcome::Unavailable(UnavailableReason::SilentMember),
        "c is silent"
    );
    net.reconnect();
    net.calm();
}

/// Tests rules creator-sets-header (A5) and confirm-absence (N1): for a session without edits, the
/// token names the node that executed the creation, because only that node may have it.
#[test]
fn a_session_is_not_denied_without_the_executor_of_its_creation() {
    let mut net = Net::agreed(4, 2, 0);
    let key = net.key_owned_by(&[0, 2]);
    net.resize(1);
    net.settle();
    net.hold_views();
    net.drain_member(0);
    net.deliver_view(&[0, 2, 3]);
    net.run_until("c has caught up", |net| net.node(2).is_authoritative_for(key));
    net.cut(0, 3);
    net.run_ms(3_000);
    let (a, c, d) = (net.incarnation(0), net.incarnation(2), net.incarnation(3));
    net.lose(move |e| e.to == a && is_replication(e) || e.from == c && e.to != d && is_fetched(e));
    let seen = net.create(3, key).version;
    assert!(net.holds(2, key) && !net.holds(0, key) && net.owners(1, key) == [0]);
    assert!(seen.get(d).is_some() && seen.get(c).is_some(), "creator and executor: {seen:?}");
    let ticket = open_pending(&mut net, key, Some(&seen), "c has it");
    net.lose_nothing();
    assert!(matches!(net.opened(1, ticket), OpenOutcome::Session { .. }));
    net.reconnect();
    net.calm();
}

/// Tests rules confirm-absence (N1) and report-lost-writes (K3): a writer that the view does not
/// contain may have joined since.
#[test]
fn a_session_is_not_denied_for_a_writer_that_joined_later() {
    let mut net = Net::agreed(2, 1, 1);
    net.hold_views();
    net.join(2);
    net.deliver_view(&[0]);
    let key = net.key_owned_by(&[0, 2]);
    net.run_until("c has caught up", |net| net.node(2).is_authoritative_for(key));
    let a = net.incarnation(0);
    net.lose(move |e| e.to == a && is_replication(e));
    let seen = net.create(2, key).version;
    assert!(
        net.owners(1, key) == [0] && net.node(0).is_authoritative_for(key) && !net.holds(0, key)
    );
    let ticket = open_pending(&mut net, key, Some(&seen), "b has not heard of c");
    net.deliver_view(&[1]);
    assert!(matches!(net.opened(1, ticket), OpenOutcome::Session { .. }));
    net.calm();
}

/// Tests rules confirm-absence (N1) and report-lost-writes (K3): a cluster that was re-created
/// does not know the writers of the old one. Requests must not wait for them as long as browsers
/// keep their tokens.
#[test]
fn a_writer_unknown_for_long_is_not_waited_for() {
    let mut net = Net::agreed(2, 0, 0);
    let unknown = |at: Time| {
        VersionVector::from(Timestamp { hlc: HybridTime::at(at), incarnation: Incarnation(999) })
    };
    let just_now = unknown(net.now.minus(NEWCOMER_MS - 10_000));
    assert_eq!(
        net.open(1, key(1), Some(just_now)),
        OpenOutcome::Unavailable(UnavailableReason::NoAnswer)
    );
    let long_ago = unknown(net.now.minus(NEWCOMER_MS));
    assert_eq!(net.open(1, key(1), Some(long_ago.clone())), OpenOutcome::NotFound);
    net.create(0, key(1));
    net.settle();
    let OpenOutcome::Session { lost, .. } = net.open(1, key(1), Some(long_ago.clone())) else {
        panic!("expected a live session")
    };
    assert_eq!(lost, long_ago);
    net.hold_views();
    net.resize(1);
    net.deliver_view(&[0]);
    net.run_ms(600);
    assert_eq!(
        net.open(1, key(2), Some(long_ago)),
        OpenOutcome::Unavailable(UnavailableReason::NoAnswer),
        "b's view is too old"
    );
}

/// Tests rule outbox-overflow (L1): a comparison that a peer started in an earlier epoch makes
/// nothing clean, even if its start is repeated in a later one: the peer may use the first answer.
#[test]
fn repeating_the_start_of_an_outdated_comparison_cleans_no_slot() {
    let mut net = Net::agreed_with(2, 0, 0, |options| {
        few_shards(options);
        options.outbox_sessions_max = 2;
    });
    let (a, b) = (net.incarnation(0), net.incarnation(1));
    net.hold_views();
    net.resize(2);
    net.deliver_view(&[0]);
    net.lose(move |e| e.from == a && !matches!(e.message, Message::Pull));
    net.log.clear();
    net.inject(0, 1, Message::Pull);
    let begun = |e: &Envelope| e.from == b && matches!(e.message, Message::Root { .. });
    net.run_until("b starts a comparison", |net| net.count(begun) == 1);
    net.run_ms(20);
    let same = |message: &Message| matches!(message, Message::Same { .. });
    let answer = sent(&net, a, same).expect("a answered that the digests match");
    (0..4).for_each(|number| drop(net.create(0, key_in(7, number))));
    let lag = net.node(0).lags().next().expect("b");
    assert!(lag.slots == 1 && !net.holds(1, key(7)), "a has noted the slot: {lag:?}");
    net.deliver_view(&[1]);
    net.run_until("b repeats its request", |net| net.count(begun) == 2);
    net.run_ms(20);
    net.handle(1, a, answer);
    net.run_ms(20);
    assert_eq!(net.count(|e| e.from == b && matches!(e.message, Message::Compared { .. })), 1);
    assert!(!net.holds(1, key(7)) && net.node(0).may_lack(b, key(7)), "the slot stays dirty");
    net.calm();
    assert!(net.holds(1, key(7)));
}

/// Tests rules drop-after-handoff (V9) and no-write-after-end (D4): a node that still has the
/// tombstone of a session that it no longer owns serves no live copy, even to a request that began
/// before it knew of the end.
#[test]
fn an_end_that_arrives_during_a_fetch_wins() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    net.hold_views();
    net.drain_member(0);
    net.deliver_view(&[0, 1, 2]);
    net.run_until("the others have caught up", |net| {
        [1, 2].iter().all(|host| !net.hosts[*host].synced.is_empty())
    });
    let (a, b, c) = (net.incarnation(0), net.incarnation(1), net.incarnation(2));
    net.lose_replication_from(0);
    net.write(0, key, "late");
    net.report(1);
    net.report(2);
    net.deliver_view(&[0, 1, 2]);
    let is_apart = move |e: &Envelope| {
        let untold = e.from == b && e.to == c && is_replication(e);
        untold || (e.from == b && e.to == a && is_fetched(e))
    };
    net.lose(move |e| is_apart(e) || e.from == a || (e.to == a && is_fetched(e)));
    let ticket = net.ask_open(0, key, None);
    net.commit(1, net.end(1, key, Ack::Local));
    net.lose(move |e| is_apart(e) || (e.to == a && is_fetched(e)));
    net.run_until("a hears of the end", |net| net.has_ended(0, key));
    assert!(!net.node(0).owns(key) && !net.hosts[0].opened.contains_key(&ticket));
    net.lose(is_apart);
    assert!(matches!(net.opened(0, ticket), OpenOutcome::Ended(_)), "c missed the logout");
    assert!(net.session(2, key).is_some());
}

/// Tests rule confirm-with-next-owner (N4): the other members may already have ended the older
/// layouts, and then they do not tell this node which sessions have ended. So it confirms with a
/// newer owner before it serves.
#[test]
fn an_owner_in_an_old_layout_serves_no_ended_session() {
    let (mut net, key) = late_owner();
    assert_eq!(net.log_out(0, key, Ack::All).report, AckReport { asked: 1, got: 1 });
    assert!(net.holds(2, key) && !net.has_ended(2, key), "c missed the logout");
    assert!(matches!(net.open(2, key, None), OpenOutcome::Ended(_)));
    net.calm();
}

/// Tests rule confirm-with-next-owner (N4): the same for edits.
#[test]
fn an_owner_in_an_old_layout_edits_no_ended_session() {
    let (mut net, key) = late_owner();
    let edits = net.edits(2, key, vec![set("register", "too late")]);
    net.log_out(0, key, Ack::All);
    assert_eq!(net.try_commit(2, Commit { level: Ack::Local, ..edits }), CommitOutcome::Gone);
}

/// Tests rule confirm-with-next-owner (N4): if no newer owner is reachable, the node serves its own
/// copy.
#[test]
fn an_owner_in_an_old_layout_serves_while_no_newer_owner_answers() {
    let (mut net, key) = late_owner();
    net.isolate(2);
    assert!(matches!(net.open(2, key, None), OpenOutcome::Session { .. }));
}

/// Tests rule fetch-without-keeping (N3): a writer in the token is asked too. If it does not know yet
/// that its slot has moved, it calls a copy current whose end it has missed.
#[test]
fn a_former_owner_confirms_no_ended_session() {
    let (mut net, key) = Net::owned_by(4, 2, &[0, 1]);
    let seen = net.session(0, key).expect("a has created it").version.clone();
    net.hold_views();
    net.drain_member(0);
    net.deliver_view(&[0, 1, 2, 3]);
    net.run_until("the others have caught up", |net| {
        net.hosts[1..].iter().all(|host| !host.synced.is_empty())
    });
    (1..4).for_each(|host| net.report(host));
    net.deliver_view(&[1, 2, 3]);
    net.log_out(1, key, Ack::All);
    assert!(net.node(0).is_authoritative_for(key) && !net.has_ended(0, key), "a missed the logout");
    let reader = (2..4).find(|host| !net.node(*host).owns(key)).expect("only two own it");
    let a = net.incarnation(0);
    net.lose(move |e| e.from != a && is_fetched(e));
    let ticket = net.ask_open(reader, key, Some(seen.clone()));
    net.run_ms(200);
    assert!(!net.hosts[reader].opened.contains_key(&ticket), "no owner has answered");
    net.lose_nothing();
    let ticket = net.ask_open(reader, key, Some(seen));
    assert!(matches!(net.opened(reader, ticket), OpenOutcome::Ended(_)));
}

/// Three nodes own a session, and two of them will own it after a transition. The transition is
/// over, but no node knows that yet.
fn owned_by_two() -> (Net, SessionKey) {
    let (mut net, key) = Net::owned_by(3, 3, &[0, 1, 2]);
    net.hold_views();
    net.resize(2);
    net.deliver_view(&[0, 1, 2]);
    finish(&mut net);
    (net, key)
}

/// The two owners know that the transition is over. The third node, which no longer owns the
/// session, does not.
fn late_owner() -> (Net, SessionKey) {
    let (mut net, key) = owned_by_two();
    net.deliver_view(&[0, 1]);
    assert!(net.node(2).is_authoritative_for(key), "c still uses the old layout");
    assert_eq!(net.owners(0, key), [0, 1]);
    (net, key)
}
