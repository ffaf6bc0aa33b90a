//! Edits that this node may not stamp, and sessions that a node may have forgotten.

use protocol::limits::RECONNECT_GRACE_MS;
use protocol::{CommitOutcome, UnavailableReason};
use session::Edit;

use crate::support::{Net, key, key_in, name};

/// The outcome of an edit of `key(1)`, and the milliseconds until then.
fn outcome_of_add(net: &mut Net, host: usize) -> (CommitOutcome, u64) {
    let (before, commit) = (net.now, net.edits(host, key(1), vec![Edit::Add(name("counter"), 1)]));
    (net.try_commit(host, commit), net.now.since(before))
}

/// Tests rule writer-edition (E4): writes to a session that this node may have written to and
/// forgotten succeed at once, under another edition.
#[test]
fn writes_to_a_possibly_forgotten_session_use_another_edition() {
    let mut net = Net::synced(2);
    // While isolated, host 0 creates and forgets a younger session, before this one reaches it.
    net.cut(0, 1);
    net.create(1, key(1));
    let younger = key_in(key(1).slot().number(), 3_000);
    let creation = net.creation_with(0, younger, Vec::new(), |header| header.idle_ms = 1_000);
    net.commit(0, creation);
    net.run_until("a forgets the younger session", |net| net.session(0, younger).is_none());
    net.reconnect();
    net.run_until("both have the older one", |net| net.session(0, key(1)).is_some());
    net.run_until_converged();
    let a = net.incarnation(0);
    let (outcome, took) = outcome_of_add(&mut net, 0);
    let CommitOutcome::Done(acked) = outcome else { panic!("{outcome:?} after {took} ms") };
    assert_eq!(acked.version.get(a), None);
    assert!(acked.version.get(a.edition(1)).is_some() && took < 100, "{took} ms");
}

/// Tests rule owners-write (N2): if a node may not stamp and reaches no other owner, the commit
/// fails after a moment.
#[test]
fn an_isolated_node_with_a_wrong_clock_is_soon_unavailable() {
    let mut net = Net::with_session(3);
    net.set_ahead(1, 300);
    net.run_ms(3_000);
    net.isolate(1);
    net.run_ms(2_500);
    let (outcome, took) = outcome_of_add(&mut net, 1);
    assert_eq!(outcome, CommitOutcome::Unavailable(UnavailableReason::SilentMember));
    assert!((1..RECONNECT_GRACE_MS).contains(&took), "the others were just suspected: {took} ms");
    assert_eq!(
        outcome_of_add(&mut net, 1),
        (CommitOutcome::Unavailable(UnavailableReason::SilentMember), 0)
    );
}
