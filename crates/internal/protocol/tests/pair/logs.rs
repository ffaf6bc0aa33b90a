//! A node with a log confirms an end only when the end is on its disk.

use protocol::limits::{SYNC_WAIT_MS, TICK_MS};
use protocol::persistence::Unrestored;
use protocol::{
    Ack, Commit, CommitOutcome, Lifecycle, Message, OpenOutcome, Ticket, UnavailableReason,
};
use session::reserved::REFRESH_TOKEN;
use session::{Edit, EndReason, Time, VersionVector};

use crate::support::{Net, key, name, set};

fn keep_log(net: &mut Net, host: usize) {
    net.node_mut(host).store_mut().keep_log();
}

fn sync(net: &mut Net, host: usize) {
    net.drive(host, |node| {
        let changes = node.store_mut().take_changes();
        node.store_mut().handle_synced(changes.number);
    });
}

fn is_answered(net: &Net, host: usize, ticket: Ticket) -> bool {
    net.hosts[host].committed.contains_key(&ticket)
}

/// The only node has a log, and the sessions 1 and 2.
fn alone() -> Net {
    let mut net = Net::synced(1);
    keep_log(&mut net, 0);
    net.create(0, key(1));
    net.create(0, key(2));
    net
}

/// Tests rule ends-synced-first (J2).
#[test]
fn a_logout_waits_for_the_disk_and_a_write_does_not() {
    let mut net = alone();
    let earlier = net.node_mut(0).store_mut().take_changes();
    let logout = net.ask(0, net.end(0, key(1), Ack::All));
    net.write(0, key(2), "blue");
    net.drive(0, |node| node.store_mut().handle_synced(earlier.number));
    net.run_ms(500);
    assert!(!is_answered(&net, 0, logout), "that sync began before the logout");
    sync(&mut net, 0);
    net.done(0, logout);
}

/// Tests rule ends-synced-first (J2).
#[test]
fn a_peer_acknowledges_an_end_when_it_is_on_its_disk() {
    let mut net = Net::synced(2);
    keep_log(&mut net, 1);
    net.create_everywhere(0, key(1));
    let logout = net.ask(0, net.end(0, key(1), Ack::All));
    net.run_ms(500);
    assert!(net.has_ended(1, key(1)) && !is_answered(&net, 0, logout));
    sync(&mut net, 1);
    assert!(net.done(0, logout).report.is_reached());
}

/// Tests rule return-with-data (V11).
#[test]
fn a_removed_process_sends_nothing_that_had_waited_for_its_disk() {
    let (mut net, key) = Net::owned_by(3, 1, &[0]);
    keep_log(&mut net, 0);
    net.ask(2, net.end(0, key, Ack::All));
    net.run_ms(100);
    assert!(net.has_ended(0, key));
    net.remove(net.incarnation(0));
    let now = net.now;
    let node = net.node_mut(0);
    let changes = node.store_mut().take_changes();
    node.store_mut().handle_synced(changes.number);
    assert!(node.poll_transmit(now).is_none());
}

/// Tests rule ends-synced-first (J2).
#[test]
fn a_forwarded_logout_waits_for_the_disk_of_the_owner_and_fails_with_it() {
    for fails in [false, true] {
        let (mut net, key) = Net::owned_by(3, 1, &[0]);
        keep_log(&mut net, 0);
        let logout = net.ask(2, net.end(0, key, Ack::All));
        net.run_ms(1_500);
        assert!(net.has_ended(0, key) && !is_answered(&net, 2, logout));
        match fails {
            true => net.drive(0, |node| node.store_mut().handle_log_stuck()),
            false => sync(&mut net, 0),
        }
        assert_eq!(net.outcome(2, logout) == CommitOutcome::Unknown, fails);
    }
}

/// Tests rule ends-synced-first (J2): otherwise the old secret would work again.
#[test]
fn the_exchange_of_a_refresh_token_waits_for_the_disk() {
    let mut net = alone();
    let edit = Edit::CompareAndSet { name: name(REFRESH_TOKEN), value: "b".into(), expected: None };
    let exchange = net.ask(0, net.edits(0, key(1), vec![edit]));
    net.run_ms(500);
    assert!(!is_answered(&net, 0, exchange));
    sync(&mut net, 0);
    net.done(0, exchange);
}

/// Tests rule ends-synced-first (J2).
#[test]
fn a_login_waits_for_the_disk_but_does_not_fail_with_it() {
    for host in [0, 2] {
        let (mut net, key) = Net::owned_by(3, 1, &[0]);
        keep_log(&mut net, 0);
        let lifecycle = Lifecycle::End(EndReason::Rotated);
        let login = net.ask(host, Commit { lifecycle, ..net.end(0, key, Ack::All) });
        net.run_ms(1_500);
        assert!(net.has_ended(0, key) && !is_answered(&net, host, login));
        net.drive(0, |node| node.store_mut().handle_log_stuck());
        net.done(host, login);
        assert!(matches!(net.open(1, key, None), OpenOutcome::Ended(_)), "a parallel request");
    }
}

/// Tests rule ends-synced-first (J2).
#[test]
fn the_exchange_of_a_refresh_token_does_not_fail_with_the_disk() {
    let mut net = alone();
    let edit = Edit::CompareAndSet { name: name(REFRESH_TOKEN), value: "b".into(), expected: None };
    let exchange = net.ask(0, net.edits(0, key(1), vec![edit]));
    net.run_ms(SYNC_WAIT_MS + 2 * TICK_MS);
    net.done(0, exchange);
}

#[test]
fn bound_sync_wait_ms() {
    let mut net = alone();
    let logout = net.ask(0, net.end(0, key(1), Ack::All));
    net.run_ms(SYNC_WAIT_MS - TICK_MS);
    assert!(!is_answered(&net, 0, logout));
    net.run_ms(3 * TICK_MS);
    assert_eq!(net.hosts[0].committed[&logout], CommitOutcome::Unknown);
    assert_eq!(
        net.open(0, key(1), None),
        OpenOutcome::Unavailable(UnavailableReason::FailingDisk),
        "a second logout must fail too"
    );
    let write: Commit = net.edits(0, key(2), vec![set("theme", "blue")]);
    net.commit(0, write);
}

/// Tests rule ends-synced-first (J2).
#[test]
fn the_answer_to_a_logout_outlasts_the_removal_of_its_node() {
    let (mut net, key) = Net::owned_by(3, 1, &[0]);
    keep_log(&mut net, 0);
    let logout = net.ask(0, net.end(0, key, Ack::All));
    net.remove(net.incarnation(0));
    net.run_ms(200);
    net.rejoin(0);
    net.run_ms(200);
    assert!(!is_answered(&net, 0, logout));
    sync(&mut net, 0);
    net.done(0, logout);
}

/// Tests rule unrestored-is-not-absent (J7).
#[test]
fn without_a_token_a_session_is_unavailable_only_while_the_cluster_needs_the_logs() {
    let mut net = Net::synced(1);
    for (unrestored, opened) in [
        (Unrestored::Needed, OpenOutcome::Unavailable(UnavailableReason::Logs)),
        (Unrestored::Awaited, OpenOutcome::NotFound),
    ] {
        net.node_mut(0).handle_unrestored(unrestored);
        assert_eq!(net.open(0, key(1), None), opened);
    }
}

/// Tests rule all-ends-first (J6).
#[test]
fn restored_sessions_reach_their_owners_unless_they_have_ended() {
    for has_ended in [false, true] {
        let (mut net, key) = Net::owned_by(3, 1, &[0]);
        let session = net.node(0).store().extract(key, &VersionVector::new()).expect("it exists");
        net.write(0, key, "blue");
        if has_ended {
            net.commit(0, net.end(0, key, Ack::All));
        } else {
            net.node_mut(0).store_mut().discard_sessions(key.slot(), Time(0));
        }
        let now = net.now;
        net.drive(2, |node| node.restore_sessions(vec![session], now));
        assert!(!net.node(2).has_spread_sessions());
        net.run_ms(2_000);
        assert!(net.node(2).has_spread_sessions());
        assert_eq!(net.node(0).store().session(key).is_none(), has_ended);
    }
}

/// Tests rule all-ends-first (J6): only an owner knows whether the user has signed out everywhere.
#[test]
fn a_restored_copy_is_not_served_before_an_owner_has_it_even_after_a_rejoin() {
    let (mut net, key) = Net::owned_by(3, 1, &[0]);
    let session = net.node(0).store().extract(key, &VersionVector::new()).expect("it exists");
    net.node_mut(0).store_mut().discard_sessions(key.slot(), Time(0));
    net.lose(|envelope| matches!(envelope.message, Message::Supplied { .. }));
    let now = net.now;
    net.drive(2, |node| node.restore_sessions(vec![session], now));
    assert_eq!(net.open(2, key, None), OpenOutcome::NotFound);

    net.lose(|it| matches!(it.message, Message::Supplied { .. } | Message::Fetched { .. }));
    let waiting = net.ask_open(2, key, None);
    net.remove(net.incarnation(2));
    net.rejoin(2);
    net.lose(|envelope| matches!(envelope.message, Message::Supplied { .. }));
    assert_eq!(net.opened(2, waiting), OpenOutcome::NotFound);
    assert_eq!(net.open(2, key, None), OpenOutcome::NotFound);
}
