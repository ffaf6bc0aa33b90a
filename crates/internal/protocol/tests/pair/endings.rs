//! How sessions end, and that they do not come back.

use protocol::{Ack, AckReport, Commit, CommitOutcome, Envelope, Lifecycle, Message, OpenOutcome};
use session::{ABSOLUTE_TIMEOUT_MS_MAX, DeltaBody, EndReason, SKEW_MS_MAX, SessionKey};

use crate::support::{
    LIFE_MS, Net, is_deltas, is_forward, is_repair, is_replication, key, set, user,
};

/// Tests rule hard-deadline (T1): the tombstone of such a session would have to be kept just as
/// long.
#[test]
fn a_session_that_would_live_too_long_is_not_created() {
    let mut net = Net::synced(2);
    for (ms, created) in [(ABSOLUTE_TIMEOUT_MS_MAX, true), (ABSOLUTE_TIMEOUT_MS_MAX + 1, false)] {
        let creation = net.creation_with(0, key(u16::from(created)), Vec::new(), |header| {
            header.hard_deadline = header.created.hlc.time().plus(ms);
        });
        let outcome = net.try_commit(0, creation);
        assert_eq!(matches!(outcome, CommitOutcome::Done(_)), created, "{outcome:?}");
    }
    net.run_until_converged();
    assert!(net.nodes().all(|node| node.store().sessions() == 1));
}

/// Tests rule dead-on-arrival (T2): a session past its deadline on the receiver's clock is not
/// merged.
#[test]
fn a_delta_that_arrives_after_its_deadline_is_dropped() {
    let mut net = Net::synced(2);
    net.set_ahead(1, 190);
    let deadline = net.now.plus(100);
    let creation =
        net.creation_with(0, key(1), Vec::new(), |header| header.hard_deadline = deadline);
    net.commit(0, creation);
    net.run_ms(50);
    assert_eq!(net.node(1).counters().dead_on_arrival, 1);
    assert!(net.session(0, key(1)).is_some() && net.session(1, key(1)).is_none());
    assert!(net.node(0).is_drained(), "the delta is not resent");
}

/// Tests rules ack-level (C1) and report-the-end (T5): a write crosses the end of its session and
/// is refused with the tombstone. If its node then ends the session too, it need not wait: the
/// other node already has the end.
#[test]
fn a_refusal_with_a_tombstone_acknowledges_an_end() {
    let mut net = Net::with_session(2);
    let b = net.incarnation(1);
    let ends = |envelope: &Envelope| match &envelope.message {
        Message::Deltas(batch) => batch.deltas.iter().any(|d| matches!(d.body, DeltaBody::End(_))),
        _ => false,
    };
    net.lose(move |envelope| ends(envelope) || (envelope.from == b && is_deltas(envelope)));
    net.log_out(1, key(1), Ack::Local);
    let write = net.ask_save(0, key(1), Ack::One, vec![set("register", "late")]);
    let end = net.ask(0, net.end(0, key(1), Ack::One));
    assert_eq!(net.done(0, end).report, AckReport { asked: 1, got: 1 });
    assert_eq!(net.outcome(0, write), CommitOutcome::Gone);
}

/// Tests rule tombstones-in-digests (T4): a node has not caught up before it knows the tombstones.
#[test]
fn a_starting_node_receives_tombstones() {
    let mut net = Net::synced(2);
    for number in 0..40 {
        net.create_everywhere(0, key(number));
    }
    net.crash(1);
    net.run_ms(3_000);
    for number in 0..40 {
        net.log_out(0, key(number), Ack::Local);
    }
    net.start(1);
    net.run_until("b is synced", |net| net.node(1).is_synced());
    assert_eq!((net.node(1).store().sessions(), net.node(1).store().tombstones()), (0, 40));
}

/// Tests rule report-the-end (T5): a delta for an ended session is answered with the tombstone.
#[test]
fn a_write_to_a_session_that_ended_elsewhere_gets_the_tombstone() {
    let mut net = Net::with_session(2);
    net.lose(is_replication);
    net.log_out(0, key(1), Ack::Local);
    net.write(1, key(1), "late");
    net.run_ms(100);
    assert!(net.session(1, key(1)).is_some(), "b does not know of the logout yet");
    let a = net.incarnation(0);
    net.lose(move |e| e.from == a && is_deltas(e) || is_repair(e));
    net.run_until("b has the tombstone", |net| net.has_ended(1, key(1)));
    assert!(net.node(0).counters().tombstones_sent_back >= 1);
    assert!(net.has_ended(0, key(1)));
}

/// Tests rule report-the-end (T5): a peer that lists an ended session as alive gets the tombstone.
#[test]
fn a_peer_that_lists_an_ended_session_gets_the_tombstone() {
    let mut net = Net::with_session(3);
    let (a, c) = (net.incarnation(0), net.incarnation(2));
    net.lose(move |e| e.from == a && (e.to == c || is_repair(e)));
    net.log_out(0, key(1), Ack::One);
    net.crash(0);
    assert!(net.has_ended(1, key(1)) && !net.has_ended(2, key(1)));
    net.lose(move |e| e.from == c && matches!(e.message, Message::Root { .. }));
    net.run_until("c has the tombstone", |net| net.has_ended(2, key(1)));
    assert!(net.node(1).counters().tombstones_sent_back >= 1, "b sent the tombstone to c");
}

/// The commit with which a login ends the session that its request opened at `host`.
fn rotation(net: &Net, host: usize, key: SessionKey) -> Commit {
    Commit { lifecycle: Lifecycle::End(EndReason::Rotated), ..net.end(host, key, Ack::All) }
}

/// Tests rule login-rotates-id (D2): the login has copied the session, and the new one would
/// outlive the logout.
#[test]
fn a_login_from_an_ended_session_is_refused() {
    for reason in [EndReason::Logout, EndReason::Forced, EndReason::Rotated] {
        let mut net = Net::with_session(3);
        let late = rotation(&net, 1, key(1));
        let first = Commit { lifecycle: Lifecycle::End(reason), ..net.end(0, key(1), Ack::All) };
        assert_eq!(net.commit(0, first).report, AckReport { asked: 2, got: 2 });
        for host in 0..3 {
            assert_eq!(net.try_commit(host, late.clone()), CommitOutcome::Gone, "after {reason:?}");
            for again in [EndReason::Logout, EndReason::Forced] {
                let end = Commit { lifecycle: Lifecycle::End(again), ..late.clone() };
                assert_eq!(net.commit(host, end).report, AckReport { asked: 2, got: 2 });
            }
        }
    }
}

/// Tests rule login-rotates-id (D2): the same through another node, because the first has not
/// caught up.
#[test]
fn a_forwarded_login_from_an_ended_session_is_refused() {
    let mut net = Net::with_session(3);
    let late = rotation(&net, 0, key(1));
    net.crash(2);
    net.log_out(0, key(1), Ack::One);
    net.start(2);
    net.lose(is_repair);
    net.run_ms(100);
    assert!(!net.node(2).is_synced());
    assert_eq!(net.try_commit(2, late), CommitOutcome::Gone);
}

/// Tests rules login-rotates-id (D2), no-write-after-end (D4): a node that knows of the end answers
/// by itself, even if it may not stamp.
#[test]
fn a_node_with_a_tombstone_answers_locally() {
    let mut net = Net::with_session(3);
    let (login, edits) = (rotation(&net, 0, key(1)), net.edits(0, key(1), Vec::new()));
    net.log_out(0, key(1), Ack::Local);
    net.crash(2);
    net.start(2);
    let b = net.incarnation(1);
    net.lose(move |e| is_repair(e) && (e.from == b || e.to == b));
    net.run_until("c has the tombstone", |net| net.has_ended(2, key(1)));
    assert!(!net.node(2).is_synced());
    net.log.clear();
    for late in [login, edits] {
        assert_eq!(net.try_commit(2, late), CommitOutcome::Gone);
    }
    assert_eq!(net.count(is_forward), 0);
    let again = net.end(2, key(1), Ack::All);
    assert!(matches!(net.commit(2, again).report, AckReport { asked: 2, got: 1.. }));
}

/// Tests rules login-rotates-id (D2), execute-once (F1): if a login repeats its request for lack of
/// an answer, it is not told that the session has ended, because it has ended the session itself.
#[test]
fn a_repeated_rotation_succeeds() {
    let mut net = Net::with_session(3);
    let rotation = rotation(&net, 0, key(1));
    net.restart(2);
    let mut answers = 0;
    net.lose(move |e| {
        let is_answer = matches!(e.message, Message::Forwarded { .. });
        answers += u32::from(is_answer);
        is_repair(e) || is_answer && answers == 1
    });
    net.run_ms(100);
    assert!(!net.node(2).is_synced());
    net.log.clear();
    let acked = net.commit(2, rotation);
    assert_eq!(net.count(is_forward), 2);
    assert!(acked.report.got >= 1);
}

/// Tests rule refuse-future (H4): no clock is moved forward, nothing is lost, and other sessions
/// are not delayed.
#[test]
fn a_delta_from_the_future_is_retried_until_it_is_accepted() {
    let mut net = Net::with_session(3);
    net.set_ahead(0, 1_500);
    let early = net.write(0, key(1), "early").version.newest().time();
    net.run_ms(800);
    assert!(net.node(1).counters().skew_refused >= 1);
    assert_eq!(net.register(1, key(1), "register"), "");
    net.write(1, key(1), "now");
    assert!(net.version(1, key(1)).newest().time() <= net.now, "no clock followed a's");
    net.create(2, key(2));
    net.run_until("another session arrives", |net| {
        (0..3).all(|host| net.session(host, key(2)).is_some())
    });
    assert!(net.now.plus(SKEW_MS_MAX) < early, "the first write is still in the future");
    net.run_until_converged();
    assert_eq!(net.register(1, key(1), "register"), "early", "the later stamp wins");
}

/// Tests rule no-write-after-end (D4): after all owners have acknowledged a logout, writes from
/// beyond a partition do not bring the session back.
#[test]
fn a_session_that_ended_does_not_come_back_after_a_partition() {
    let mut net = Net::with_session(3);
    net.isolate(2);
    net.run_ms(3_000);
    net.log_out(0, key(1), Ack::One);
    for number in 0..5 {
        net.write(2, key(1), &number.to_string());
        net.run_ms(1_000);
    }
    net.run_ms(LIFE_MS / 60);
    net.reconnect();
    net.run_until_converged();
    assert!((0..3).all(|host| net.has_ended(host, key(1))));
    assert!(matches!(net.open(2, key(1), None), OpenOutcome::Ended(_)));
}

/// Tests rule memory-pressure (M1): near the memory limit, anonymous sessions are evicted on all
/// nodes.
#[test]
fn bound_evict() {
    let mut net = Net::synced_with(2, |options| options.bytes_max = 60_000);
    for number in 0..40 {
        let creation =
            net.creation_with(0, key(number), vec![set("register", &"x".repeat(500))], |header| {
                header.user = (number % 2 == 0).then(|| user("ann"));
            });
        net.commit(0, creation);
        net.run_ms(100);
    }
    assert!(net.node(0).counters().evicted + net.node(1).counters().evicted == 0, "there is room");
    let mut number = 40;
    while net.nodes().all(|node| node.counters().evicted == 0) {
        net.create_with(0, key(number), vec![set("register", &"x".repeat(500))]);
        net.run_ms(100);
        number += 1;
        assert!(number < 90, "no session was evicted");
    }
    net.run_until_converged();
    assert!((0..40).step_by(2).all(|n| net.session(1, key(n)).is_some()), "ann stays signed in");
    assert!((0..number).any(|n| net.has_ended(0, key(n)) && net.has_ended(1, key(n))));
    assert!(net.node(0).store().bytes() < 60_000);
    net.create(1, key(number));
}
