//! Floods of messages: what a node remembers and does for one peer is limited.

use protocol::limits::ANSWERS_MAX;
use protocol::{Ack, Batch, Commit, CommitOutcome, Envelope, Message, OpenOutcome};
use session::{HybridTime, Incarnation, Timestamp, VersionVector};

use crate::support::{FIXED, Net, START, envelope, is_replication, key, set};

/// A hundred thousand messages from `b`, while `a` sends nothing.
fn flood(net: &mut Net, message: impl Fn(u64) -> Message) {
    let (a, b, now) = (net.incarnation(0), net.incarnation(1), net.now);
    for number in 1..=100_000 {
        net.node_mut(0).handle_message(b, envelope(FIXED, b, a, message(number)), now);
    }
}

/// Tests rule repair-budget (B4): the number of waiting answers is limited.
#[test]
fn bound_answers_max() {
    let mut net = Net::with_session(2);
    net.lose(is_replication);
    let requests: [fn(u64) -> Message; 4] = [
        |request| Message::Fetch { request, key: key(1), have: VersionVector::new() },
        |request| Message::Need { request, wants: vec![(key(1), VersionVector::new())] },
        |round| Message::Compare { round, slot: key(1).slot(), after: None },
        |number| Message::Deltas(Batch { number, deltas: Vec::new() }),
    ];
    for request in requests {
        net.log.clear();
        let dropped = net.node(0).counters().answers_dropped;
        flood(&mut net, request);
        net.drain(0);
        assert_eq!(net.log.len(), ANSWERS_MAX);
        let dropped = net.node(0).counters().answers_dropped - dropped;
        assert_eq!(dropped as usize, 100_000 - ANSWERS_MAX);
    }
}

/// `b` forwards many edits that build on a version that no node has.
fn flood_with_forwarded_commits(net: &mut Net) {
    let unknown = Timestamp { hlc: HybridTime::at(net.now), incarnation: Incarnation(9) };
    let edits = net.edits(0, key(1), vec![set("register", "x")]);
    let commit = Commit { context: unknown.into(), level: Ack::All, ..edits };
    let deadline = net.now.plus(5_000);
    flood(net, |request| Message::Forward { request, deadline, commit: commit.clone() });
}

/// Tests rule share-per-peer (F2): requests of this node and of other members continue, even those
/// that wait for copies.
#[test]
fn a_flood_of_forwarded_commits_does_not_block_others() {
    let mut net = Net::with_session(3);
    flood_with_forwarded_commits(&mut net);
    net.drain(0);
    let (a, c) = (net.incarnation(0), net.incarnation(2));
    net.lose(move |e| e.from == c && is_replication(e));
    let seen = net.write(2, key(1), "of c").version;
    let context = seen.clone();
    let edits = Commit { context, ..net.edits(0, key(1), vec![set("other", "of c, through a")]) };
    net.inject(2, 0, Message::Forward { request: 1, deadline: net.now.plus(5_000), commit: edits });
    let executed = |e: &Envelope| {
        matches!(
            &e.message,
            Message::Forwarded { request: 1, outcome: Some(CommitOutcome::Done(_)) }
        ) && (e.from, e.to) == (a, c)
    };
    net.run_until("a has answered c", |net| net.count(executed) == 1);
    let seen_again = net.write(2, key(1), "of c again").version;
    assert!(matches!(net.open(0, key(1), Some(seen_again)), OpenOutcome::Session { .. }));
    assert!(net.now.since(START) < 5_000, "no request reached its deadline");
}
