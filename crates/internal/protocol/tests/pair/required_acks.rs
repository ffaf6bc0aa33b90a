//! Commits that fail without their acknowledgements.

use protocol::limits::{STALLED_MS, SUSPECT_MS, TICK_MS};
use protocol::{Ack, AckReport, Commit, CommitOutcome, Lifecycle, UnavailableReason};
use session::reserved::REFRESH_TOKEN;
use session::{Edit, EndReason, SessionKey};

use crate::support::membership::few_shards;
use crate::support::{Net, key, name, set};

const TIMEOUT_MS: u64 = 3_000;

/// `count` fixed members that require one acknowledgement, and have the session `key(1)`.
fn fixed(count: usize) -> Net {
    let mut net = Net::synced_with(count, |options| {
        options.required_ack = Ack::One;
        options.ack_timeout_ms = TIMEOUT_MS;
    });
    net.create_everywhere(0, key(1));
    net
}

/// The same with agreed members, and a session that the first two own.
fn agreed(count: usize) -> (Net, SessionKey) {
    let mut net = Net::agreed_with(count, 2, 0, |options| {
        few_shards(options);
        options.required_ack = Ack::One;
    });
    let key = net.key_owned_by(&[0, 1]);
    net.create(0, key);
    net.settle();
    (net, key)
}

fn try_save(net: &mut Net, host: usize, key: SessionKey, edit: Edit) -> CommitOutcome {
    let ticket = net.ask_save(host, key, Ack::One, vec![edit]);
    net.outcome(host, ticket)
}

/// Tests rule required-acks (C2).
#[test]
fn a_write_fails_after_the_whole_timeout_and_spreads_later() {
    let mut net = fixed(2);
    net.cut(0, 1);
    let began = net.now;
    assert_eq!(try_save(&mut net, 0, key(1), set("a", "b")), CommitOutcome::Unknown);
    assert!(net.now.since(began).abs_diff(TIMEOUT_MS) <= TICK_MS);
    net.reconnect();
    net.run_until_converged();
    assert_eq!(net.register(1, key(1), "a"), "b");
}

/// Tests rule required-acks (C2).
#[test]
fn a_write_succeeds_if_a_suspected_owner_returns_in_time() {
    let mut net = fixed(2);
    net.cut(0, 1);
    net.run_ms(2 * SUSPECT_MS);
    let ticket = net.ask_save(0, key(1), Ack::One, vec![set("a", "b")]);
    net.run_ms(2 * STALLED_MS);
    net.reconnect();
    assert_eq!(net.done(0, ticket).report, AckReport { asked: 1, got: 1 });
}

/// Tests rule required-acks (C2).
#[test]
fn only_the_lower_of_both_levels_is_required() {
    let mut net = fixed(3);
    net.crash(2);
    let began = net.now;
    let report = net.save(0, key(1), Ack::All, vec![set("a", "b")]).report;
    assert_eq!(report, AckReport { asked: 2, got: 1 });
    assert!(net.now.since(began) < 2 * STALLED_MS);
    net.crash(1);
    assert_eq!(net.write(0, key(1), "local").report, AckReport::default());
}

/// Tests rule required-acks (C2).
#[test]
fn a_repetition_that_changes_nothing_needs_the_acks_too() {
    let mut net = fixed(2);
    net.save(0, key(1), Ack::One, vec![set("role", "admin")]);
    net.cut(0, 1);
    assert_eq!(try_save(&mut net, 0, key(1), Edit::Remove(name("role"))), CommitOutcome::Unknown);
    let ticket = net.ask_save(0, key(1), Ack::One, Vec::new());
    assert_eq!(net.outcome(0, ticket), CommitOutcome::Unknown);
    net.reconnect();
    net.save(0, key(1), Ack::One, Vec::new());
    assert_eq!(net.version(1, key(1)), net.version(0, key(1)));
    assert_eq!(net.save(0, key(1), Ack::One, Vec::new()).report.got, 1);
}

/// Tests rule required-acks (C2).
#[test]
fn a_forwarded_write_fails_too() {
    let (mut net, key) = agreed(3);
    net.crash(1);
    net.run_ms(2 * TICK_MS);
    assert_eq!(try_save(&mut net, 2, key, set("a", "b")), CommitOutcome::Unknown);
    assert_eq!(net.register(0, key, "a"), "b");
}

/// Tests rule required-acks (C2).
#[test]
fn the_last_member_refuses_edits_and_still_ends_sessions() {
    let (mut net, key) = agreed(2);
    let other = net.incarnation(1);
    net.crash(1);
    net.remove(other);
    net.settle();
    let before = net.version(0, key);
    assert_eq!(
        try_save(&mut net, 0, key, set("a", "b")),
        CommitOutcome::Unavailable(UnavailableReason::NoSecondOwner)
    );
    assert_eq!(net.version(0, key), before);
    let logout = net.end(0, key, Ack::All);
    assert_eq!(net.try_commit(0, logout), CommitOutcome::Unknown);
    assert!(net.has_ended(0, key));
}

/// Tests rule required-acks (C2).
#[test]
fn replacing_a_secret_or_an_id_does_not_fail() {
    let mut net = fixed(2);
    net.crash(1);
    let exchange =
        Edit::CompareAndSet { name: name(REFRESH_TOKEN), value: "next".into(), expected: None };
    assert_eq!(net.save(0, key(1), Ack::One, vec![exchange]).report.got, 0);
    let lifecycle = Lifecycle::End(EndReason::Rotated);
    let rotation = Commit { lifecycle, ..net.end(0, key(1), Ack::All) };
    assert_eq!(net.commit(0, rotation).report.got, 0);
}
