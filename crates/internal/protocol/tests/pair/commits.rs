//! Which node executes edits, how often, and what the acknowledgements report.

use protocol::limits::{EDITS_MAX, FORWARD_RETRY_MS, REQUEST_MS_MAX};
use protocol::{Ack, AckReport, CommitOutcome, Message, Node};
use session::{AttributeValue, Edit, SKEW_MS_MAX, SessionKey, Time, VersionVector};

use crate::support::{Net, REQUEST_MS, is_deltas, is_forward, is_repair, key, name, set};

fn is_forwarded(envelope: &protocol::Envelope) -> bool {
    matches!(envelope.message, Message::Forwarded { .. })
}

/// Three nodes, of which `c` has restarted and does not catch up.
fn unsynced_c() -> Net {
    let mut net = Net::with_session(3);
    net.restart(2);
    net.lose(is_repair);
    net.run_ms(100);
    assert!(!net.node(2).is_synced());
    net.log.clear();
    net
}

fn add() -> Vec<Edit> {
    vec![Edit::Add(name("counter"), 1)]
}

/// A key whose first owner is `host`.
fn key_with_primary(net: &Net, host: usize) -> SessionKey {
    let owned =
        (1..4_000).map(key).find(|key| net.node(host).owners(*key)[0] == net.incarnation(host));
    owned.expect("every member is primary somewhere")
}

/// Tests rule owners-write (N2): a node that has not caught up stamps nothing.
#[test]
fn an_unsynced_node_forwards_its_edits_to_a_synced_owner() {
    let mut net = unsynced_c();
    let acked = net.commit(2, net.edits(0, key(1), add()));
    assert_eq!(acked.version.get(net.incarnation(2)), None, "c does not stamp the write");
    assert_eq!(net.count(is_forward), 1);
    net.run_until("a and b have it", |net| net.version(0, key(1)) == net.version(1, key(1)));
    assert_eq!(net.counter(0, key(1), "counter"), 1);
}

/// Tests rule owners-write (N2): conditional edits all go to one node, so that one of two
/// concurrent edits is refused.
#[test]
fn conditional_edits_are_stamped_by_the_primary() {
    for host in 0..3 {
        let mut net = Net::synced(3);
        let primary = net.host_of(net.node(0).owners(key(1))[0]).expect("the node is running");
        net.create_everywhere(host, key(1));
        let edit = Edit::CompareAndSet { name: name("once"), value: "x".into(), expected: None };
        let tickets =
            [0, 1, 2].map(|host| net.ask_save(host, key(1), Ack::Local, vec![edit.clone()]));
        let outcomes = [0, 1, 2].map(|host| net.outcome(host, tickets[host]));
        let done =
            outcomes.iter().filter(|outcome| matches!(outcome, CommitOutcome::Done(_))).count();
        assert_eq!(done, 1, "{outcomes:?}");
        net.run_until_converged();
        assert!(net.version(0, key(1)).get(net.incarnation(primary)).is_some());
    }
}

/// Tests rule wrong-clock (H3): a node whose clock differs from most others stamps nothing.
#[test]
fn a_node_whose_clock_is_wrong_stamps_nothing() {
    let mut net = Net::with_session(3);
    net.set_ahead(1, 300);
    net.run_ms(3_000);
    let b = net.incarnation(1);
    let acked = net.save(1, key(1), Ack::Local, add());
    assert_eq!(acked.version.get(b), None);
    for host in [0, 2] {
        let acked = net.save(host, key(1), Ack::Local, add());
        assert!(acked.version.get(net.incarnation(host)).is_some(), "its clock is right");
    }
    net.set_ahead(1, 0);
    net.run_ms(6_000);
    assert!(net.save(1, key(1), Ack::Local, add()).version.get(b).is_some(), "b stamps again");
}

/// Tests rule execute-once (F1): repeated edits are recognised.
#[test]
fn a_forwarded_edit_is_executed_once_however_often_it_is_sent() {
    let mut net = unsynced_c();
    net.lose(|e| is_repair(e) || is_forwarded(e));
    let ticket = net.ask(2, net.edits(0, key(1), add()));
    net.run_ms(8 * FORWARD_RETRY_MS);
    assert!(net.count(is_forward) >= 4);
    net.lose(is_repair);
    let outcome = net.outcome(2, ticket);
    assert!(matches!(outcome, CommitOutcome::Done(_)), "{outcome:?}");
    net.run_until("both have it", |net| net.version(0, key(1)) == net.version(1, key(1)));
    assert_eq!(net.counter(0, key(1), "counter"), 1);
}

/// Tests rule execute-once (F1): a repetition gets the same answer, even while the commit waits for
/// acknowledgements.
#[test]
fn a_retry_of_a_pending_commit_is_answered_once() {
    let mut net = unsynced_c();
    // A write would stop waiting before the repetition.
    let commit = net.end(0, key(1), Ack::One);
    net.lose(|e| is_repair(e) || matches!(e.message, Message::Ack { .. }));
    assert_eq!(net.commit(2, commit).report, AckReport { asked: 1, got: 0 });
    assert!(net.count(is_forward) >= 2, "the pending commit was resent");
    assert_eq!(net.count(is_forwarded), 1);
}

/// Tests rule execute-once (F1): the outcome is unknown, and no other owner is asked.
#[test]
fn a_forwarded_edit_without_an_answer_is_unknown() {
    let mut net = unsynced_c();
    net.lose(|e| is_repair(e) || is_forwarded(e));
    let commit = net.edits(0, key(1), add());
    let (ticket, before) = (net.ask(2, commit), net.now);
    assert_eq!(net.outcome(2, ticket), CommitOutcome::Unknown);
    assert!(net.now.since(before) <= REQUEST_MS + 100);
    let targets: std::collections::BTreeSet<_> =
        net.log.iter().filter(|e| is_forward(e)).map(|e| e.to).collect();
    assert_eq!(targets.len(), 1, "the commit went to one process only");
}

/// Tests rule execute-once (F1): a new process does not know the answers of the previous one.
#[test]
fn a_forwarded_edit_is_not_resent_to_a_restarted_owner() {
    let mut net = unsynced_c();
    net.lose(|e| is_repair(e) || is_forwarded(e));
    let ticket = net.ask(2, net.edits(0, key(1), add()));
    net.run_ms(50);
    let target = net.log.iter().find(|e| is_forward(e)).expect("it was sent").to;
    net.restart(net.host_of(target).expect("the node is running"));
    assert_eq!(net.outcome(2, ticket), CommitOutcome::Unknown);
}

/// Tests rule execute-once (F1): after a refusal, another owner is asked.
#[test]
fn an_edit_refused_by_one_owner_goes_to_the_next() {
    let mut net = Net::synced(3);
    let key = key_with_primary(&net, 1);
    net.create_everywhere(0, key);
    for host in [1, 2] {
        net.restart(host);
    }
    net.lose(is_repair);
    net.run_ms(100);
    net.log.clear();
    net.commit(2, net.edits(0, key, add()));
    assert_eq!(net.counter(0, key, "counter"), 1);
    let targets: Vec<_> = net.log.iter().filter(|e| is_forward(e)).map(|e| e.to).collect();
    assert_eq!(targets, [net.incarnation(1), net.incarnation(0)]);
}

/// Tests rule drop-late-edits (B5): edits past their deadline are neither executed nor answered.
#[test]
fn edits_past_their_deadline_are_dropped() {
    let mut net = Net::with_session(2);
    net.log.clear();
    let before = net.version(0, key(1));
    for late_ms in [0, 1, 1_000_000] {
        let commit = net.edits(0, key(1), add());
        let deadline = net.now.minus(late_ms);
        net.inject(1, 0, Message::Forward { request: late_ms, deadline, commit });
    }
    assert_eq!(net.version(0, key(1)), before);
    assert_eq!(net.count(is_forwarded), 0);
    assert_eq!(net.node(0).waiting().2, 0, "late commits are not remembered");
}

/// Tests rule creator-sets-header (A5): the header comes from the creating node, whose clock may be
/// ahead of the executor's.
#[test]
fn a_forwarded_creation_keeps_its_header() {
    let mut net = unsynced_c();
    net.set_ahead(2, 190);
    let (c, number) = (net.incarnation(2), 9);
    let acked = net.create_with(2, key(number), vec![set("register", "x")]);
    assert!(acked.version.get(c).is_some(), "the creation counts as a write of c");
    assert_eq!(acked.version.len(), 2, "the edits count as a write of the executor");
    net.run_until("a and b have it", |net| {
        net.version(0, key(number)) == acked.version && net.version(1, key(number)) == acked.version
    });
    let session = net.session(0, key(number)).expect("the session is alive");
    assert_eq!(session.header.created.incarnation, c);
    assert!(session.version.newest() > session.header.created.hlc);
}

/// Tests rule read-covers-token (K2): edits are applied to a copy with all that their author saw.
#[test]
fn edits_wait_for_their_causal_context() {
    let mut net = Net::with_session(2);
    let a = net.incarnation(0);
    net.lose(move |e| e.from == a && is_deltas(e));
    let tags = |edit: fn(session::AttributeName, session::EncodedValue) -> Edit| {
        edit(name("tags"), "x".into())
    };
    net.save(0, key(1), Ack::Local, vec![tags(Edit::Insert)]);
    net.commit(1, net.edits(0, key(1), vec![tags(Edit::RemoveElement)]));
    net.lose_nothing();
    net.run_until_converged();
    let session = net.session(0, key(1)).expect("the session is alive");
    let AttributeValue::Set(tags) = session.content(&name("tags")) else {
        panic!("expected a set");
    };
    assert_eq!(tags.iter().len(), 0, "the observed element is removed");
}

/// Tests rule remove-only-seen (A3): an edit does not remove what its author had not seen, even if
/// the executor has it.
#[test]
fn edits_remove_only_elements_in_their_causal_context() {
    let mut net = Net::with_session(2);
    let removal = net.edits(0, key(1), vec![Edit::RemoveElement(name("tags"), "x".into())]);
    net.save(1, key(1), Ack::Local, vec![Edit::Insert(name("tags"), "x".into())]);
    net.run_until_converged();
    net.commit(0, removal);
    net.run_until_converged();
    let session = net.session(1, key(1)).expect("the session is alive");
    let content = session.content(&name("tags"));
    assert!(matches!(content, AttributeValue::Set(tags) if tags.iter().len() == 1));
}

/// Tests rule ack-level (C1): a silent owner delays a commit until the timeout, and does not count.
#[test]
fn a_commit_waits_no_longer_than_its_timeout_and_reports_what_it_got() {
    let mut net = Net::with_session(3);
    let b = net.incarnation(1);
    net.lose(move |e| e.from == b && matches!(e.message, Message::Ack { .. }));
    let before = net.now;
    for (level, report) in [
        (Ack::Local, AckReport { asked: 0, got: 0 }),
        (Ack::One, AckReport { asked: 1, got: 1 }),
        (Ack::Quorum, AckReport { asked: 1, got: 1 }),
        (Ack::All, AckReport { asked: 2, got: 1 }),
    ] {
        let acked = net.save(0, key(1), level, add());
        assert_eq!(acked.report, report, "{level:?}");
        let waited = net.now.since(before);
        assert!(waited < if level == Ack::All { 1_200 } else { 100 }, "{level:?}: {waited} ms");
    }
}

/// Tests rule ack-level (C1): the sender of a forwarded commit gets an answer before it gives up.
#[test]
fn a_forwarded_commit_succeeds_even_if_the_ack_timeout_is_longer_than_its_deadline() {
    let mut net = Net::synced_with(3, |options| options.ack_timeout_ms = 2 * REQUEST_MS);
    net.create_everywhere(0, key(1));
    net.restart(2);
    net.lose(|e| is_repair(e) || matches!(e.message, Message::Ack { .. }));
    let commit = net.end(0, key(1), Ack::One);
    assert_eq!(net.commit(2, commit).report, AckReport { asked: 1, got: 0 });
    assert!(net.count(is_forward) > 0);
}

/// Tests rule ack-level (C1): a commit does not wait for a suspected owner.
#[test]
fn a_commit_does_not_wait_for_a_suspected_owner() {
    let mut net = Net::with_session(3);
    net.cut(0, 1);
    net.run_ms(3_000);
    let before = net.now;
    let acked = net.save(0, key(1), Ack::All, add());
    assert_eq!(acked.report, AckReport { asked: 2, got: 1 });
    assert!(net.now.since(before) <= 100);
}

/// Tests rule no-write-after-end (D4): a request in flight at logout restores nothing.
#[test]
fn a_write_to_an_ended_session_is_gone() {
    let mut net = Net::with_session(2);
    let late = net.edits(1, key(1), add());
    let creation = net.creation(1, key(1), add());
    assert_eq!(net.log_out(0, key(1), Ack::All).report, AckReport { asked: 1, got: 1 });
    for host in 0..2 {
        for commit in [&late, &creation] {
            assert_eq!(net.try_commit(host, commit.clone()), CommitOutcome::Gone);
        }
    }
    assert!(net.has_ended(0, key(1)) && net.has_ended(1, key(1)));
}

/// Tests rule login-rotates-id (D2): an end reports how many owners acknowledged it.
#[test]
fn an_end_reports_its_actual_acks() {
    let mut net = Net::with_session(3);
    net.cut(0, 2);
    assert_eq!(net.log_out(0, key(1), Ack::All).report, AckReport { asked: 2, got: 1 });
}

/// Tests rule owners-write (N2): no owner that may stamp answers, so nothing took effect.
#[test]
fn without_an_owner_that_may_stamp_a_commit_is_unavailable() {
    let mut net = unsynced_c();
    net.crash(0);
    net.crash(1);
    net.run_ms(3_000);
    assert!(net.nodes().all(Node::is_synced), "the only running node counts as synced");
    let mut net = unsynced_c();
    let c = net.incarnation(2);
    net.lose(move |e| e.to == c);
    net.isolate(2);
    net.run_ms(1_000);
    let commit = net.edits(2, key(1), add());
    let outcome = net.try_commit(2, protocol::Commit { context: VersionVector::new(), ..commit });
    assert!(
        matches!(
            outcome,
            CommitOutcome::Unknown | CommitOutcome::Unavailable(_) | CommitOutcome::Gone
        ),
        "{outcome:?}"
    );
}

/// Tests rule execute-once (F1): the largest commit is forwarded in one message.
#[test]
fn bound_edits_max() {
    let mut net = unsynced_c();
    let commit = net.edits(0, key(1), vec![Edit::Add(name("counter"), 1); EDITS_MAX]);
    net.commit(2, commit);
    net.run_until("a and b have it", |net| net.version(0, key(1)) == net.version(1, key(1)));
    assert_eq!(
        net.counter(0, key(1), "counter"),
        i64::try_from(EDITS_MAX).expect("a small number")
    );
}

/// Tests rule execute-once (F1): forwarded edits are forgotten after a minute, whatever deadline
/// their sender names.
#[test]
fn bound_request_ms_max() {
    let mut net = Net::with_session(2);
    for request in 0..10 {
        let commit = net.edits(0, key(1), add());
        net.inject(1, 0, Message::Forward { request, deadline: Time(u64::MAX), commit });
    }
    net.run_ms(REQUEST_MS_MAX);
    assert_eq!(net.node(0).waiting().2, 10);
    net.run_ms(2 * SKEW_MS_MAX + 100);
    assert_eq!(net.node(0).waiting().2, 0);
    assert_eq!(net.counter(0, key(1), "counter"), 10);
}

/// Tests rule creator-sets-header (A5): a full node creates no sessions but serves existing ones.
#[test]
fn bound_bytes_max() {
    let mut net = Net::synced_with(2, |options| options.bytes_max = 5_000);
    let mut created = 0;
    let full = loop {
        let creation = net.creation(0, key(created), vec![set("register", &"x".repeat(500))]);
        match net.try_commit(0, creation) {
            CommitOutcome::Done(_) => created += 1,
            other => break other,
        }
    };
    assert_eq!(full, CommitOutcome::Full);
    assert!((4..=6).contains(&created));
    assert!(net.node(0).store().bytes() <= 5_000);
    net.run_until_converged();
    net.write(0, key(0), "still here");
    assert_eq!(net.log_out(1, key(1), Ack::All).report, AckReport { asked: 1, got: 1 });
    net.log_out(1, key(2), Ack::All);
    net.create(0, key(99));
}
