//! Backups acknowledge a forwarded commit straight to the node that forwarded it.

use protocol::limits::DIRECT_ACK_ROUND_TRIP_MS_MIN;
use protocol::{Ack, AckReport, CommitOutcome, Envelope, Lifecycle, Message};
use session::{EndReason, SessionKey};

use crate::support::{Net, bare_commit, is_deltas, set};

/// The node that owns nothing of the session.
const REQUESTER: usize = 3;

const fn is_answer(envelope: &Envelope) -> bool {
    matches!(envelope.message, Message::Forwarded { .. })
}

const fn is_confirmation(envelope: &Envelope) -> bool {
    matches!(envelope.message, Message::Confirmed { .. })
}

/// A session on the first three nodes, which measure this round trip to the fourth. Their usual
/// answers are lost.
fn with_round_trip(ms: u64) -> (Net, SessionKey) {
    let (mut net, key) = Net::owned_by(4, 3, &[0, 1, 2]);
    net.create(0, key);
    net.settle();
    let requester = net.incarnation(REQUESTER);
    for owner in 0..REQUESTER {
        net.drive(owner, |node| node.handle_round_trip(requester, ms));
    }
    net.lose(is_answer);
    (net, key)
}

fn write(net: &mut Net, key: SessionKey, level: Ack) -> CommitOutcome {
    let mut commit = net.edits(0, key, vec![set("a", "b")]);
    commit.level = level;
    net.try_commit(REQUESTER, commit)
}

/// Tests rule direct-acks (F3).
#[test]
fn the_backups_alone_complete_a_write_and_a_logout() {
    let (mut net, key) = with_round_trip(DIRECT_ACK_ROUND_TRIP_MS_MIN);
    let CommitOutcome::Done(receipt) = write(&mut net, key, Ack::All) else { panic!("it failed") };
    assert_eq!(receipt.report, AckReport { asked: 2, got: 2 });
    for owner in 0..REQUESTER {
        assert_eq!(net.register(owner, key, "a"), "b");
        assert_eq!(net.version(owner, key), receipt.version);
    }
    let logout = net.end(0, key, Ack::All);
    assert_eq!(net.commit(REQUESTER, logout).report, AckReport { asked: 2, got: 2 });
    assert!((0..REQUESTER).all(|owner| net.has_ended(owner, key)));
}

/// Tests rule direct-acks (F3).
#[test]
fn bound_direct_ack_round_trip_ms_min() {
    let (mut net, key) = with_round_trip(DIRECT_ACK_ROUND_TRIP_MS_MIN - 1);
    assert_eq!(write(&mut net, key, Ack::One), CommitOutcome::Unknown);
    assert_eq!(net.count(is_confirmation), 0);
}

/// Tests rule direct-acks (F3).
#[test]
fn a_backup_that_lacks_the_write_does_not_count() {
    for (level, is_done) in [(Ack::One, true), (Ack::All, false)] {
        let (mut net, key) = with_round_trip(DIRECT_ACK_ROUND_TRIP_MS_MIN);
        let backup = net.incarnation(2);
        net.lose(move |it| is_answer(it) || (is_deltas(it) && it.to == backup));
        let outcome = write(&mut net, key, level);
        assert_eq!(matches!(outcome, CommitOutcome::Done(_)), is_done, "{level:?}: {outcome:?}");
    }
}

/// Tests rules direct-acks (F3) and login-rotates-id (D2).
#[test]
fn a_logout_during_the_wait_still_fails_a_login() {
    let (mut net, key) = with_round_trip(DIRECT_ACK_ROUND_TRIP_MS_MIN);
    net.lose(|it| matches!(it.message, Message::Ack { .. }));
    let mut login = bare_commit(key, Lifecycle::End(EndReason::Rotated));
    login.level = Ack::All;
    let ticket = net.ask(REQUESTER, login);
    net.run_until("all owners have the end", |net| (0..REQUESTER).all(|it| net.has_ended(it, key)));
    net.run_ms(100);
    net.log_out(0, key, Ack::Local);
    assert_eq!(net.outcome(REQUESTER, ticket), CommitOutcome::Gone);
}
