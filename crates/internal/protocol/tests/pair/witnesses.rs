//! Writes of clients without tokens, while an owner or this node is silent.

use protocol::limits::{
    FORWARD_RETRY_MS, HEARD_OWNER_WAIT_MS, HEARTBEAT_MS, STALLED_MS, SUSPECT_MS, TICK_MS,
    WITNESS_WAIT_MS,
};
use protocol::{
    Ack, Commit, CommitOutcome, Message, OpenOutcome, PeerNeed, Ticket, TrustChange,
    UnavailableReason,
};
use session::{Edit, SessionKey};

use crate::support::membership::few_shards;
use crate::support::{Net, key, name, set};

/// The default of `replication.ack_timeout`.
const ACK_TIMEOUT_MS: u64 = 1_000;

/// Nodes with the session `key(1)` and a Redis port, as the driver would set them up.
fn guarded(count: usize) -> Net {
    let mut net = Net::with_session(count);
    for host in 0..count {
        need_peers(&mut net, host, (count - 1) / 2);
    }
    net
}

fn need_peers(net: &mut Net, host: usize, peers: usize) {
    let now = net.now;
    let members = net.node(host).view().members.iter().filter_map(|member| member.incarnation);
    let need = PeerNeed::any_of(members, peers);
    net.hosts[host].standing.require(need, now);
    net.drain(host);
}

fn write(net: &mut Net, host: usize) -> Ticket {
    net.ask_save(host, key(1), Ack::All, vec![set("cart", "new")])
}

fn write_within(net: &mut Net, host: usize, key: SessionKey, timeout_ms: u64) -> Ticket {
    let commit = Commit { level: Ack::All, ..net.edits(host, key, vec![set("cart", "new")]) };
    let (ticket, now) = (Ticket(u64::MAX), net.now);
    net.drive(host, |node| node.commit(ticket, commit, now.plus(timeout_ms), now));
    ticket
}

fn has_write(outcome: &OpenOutcome) -> bool {
    matches!(outcome, OpenOutcome::Session { session, .. } if session.attributes.register("cart").is_some())
}

fn is_waiting(net: &Net, host: usize, ticket: Ticket) -> bool {
    !net.hosts[host].committed.contains_key(&ticket)
}

/// Tests rule ack-level (C1), at each moment between two heartbeats.
#[test]
fn an_owner_doubts_its_copy_before_a_write_is_confirmed_without_it() {
    for offset_ms in (0..HEARTBEAT_MS).step_by(TICK_MS as usize) {
        let mut net = guarded(3);
        net.run_ms(offset_ms);
        net.isolate(0);
        let ticket = write(&mut net, 1);
        net.done(1, ticket);
        let read = net.ask_open(0, key(1), None);
        net.reconnect();
        assert!(has_write(&net.opened(0, read)), "{offset_ms} ms after a heartbeat");
    }
}

/// Tests rule confirm-with-witness (C3): the process pauses between its own tick and that of a shard.
#[test]
fn a_shard_that_runs_before_its_process_has_noticed_a_pause_confirms_nothing() {
    let mut net = guarded(3);
    net.isolate(0);
    let ticket = write(&mut net, 0);
    let resumed = net.now.plus(10_000);
    net.drive(0, |node| node.handle_tick(resumed));
    assert!(is_waiting(&net, 0, ticket));
}

/// Tests rule ack-level (C1): the port gives the first attempt of a write less time than that.
#[test]
fn a_short_deadline_does_not_shorten_the_wait_of_a_forwarded_write() {
    check_forwarded_write(&[0, 1, 2], 2 * FORWARD_RETRY_MS);
}

/// Tests rule ack-level (C1).
#[test]
fn an_executor_without_a_port_does_not_shorten_the_wait_of_a_forwarded_write() {
    check_forwarded_write(&[1, 2], 5 * ACK_TIMEOUT_MS);
}

/// Tests rule ack-level (C1): the one owner that has acknowledged is not the one that the sender hears.
#[test]
fn bound_early_answer_ms() {
    let (mut net, key) = Net::owned_by(4, 3, &[0, 1, 2]);
    (0..4).for_each(|host| need_peers(&mut net, host, 1));
    net.set_link(2, 3, false);
    net.run_ms(SUSPECT_MS);
    net.isolate(1);
    let ticket = write_within(&mut net, 3, key, 2 * FORWARD_RETRY_MS);
    net.done(3, ticket);
    let read = net.ask_open(1, key, None);
    net.reconnect();
    assert!(has_write(&net.opened(1, read)));
}

fn check_forwarded_write(hosts_with_port: &[usize], timeout_ms: u64) {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    hosts_with_port.iter().for_each(|host| need_peers(&mut net, *host, 1));
    net.run_ms(HEARTBEAT_MS);
    net.isolate(1);
    let ticket = write_within(&mut net, 2, key, timeout_ms);
    net.done(2, ticket);
    let read = net.ask_open(1, key, None);
    net.reconnect();
    assert!(has_write(&net.opened(1, read)));
}

/// Hosts 0 and 1 of three own the session, and the writes of host 0 do not arrive. Host 1 hears its
/// peers, so it doubts nothing.
fn with_slow_owner() -> (Net, SessionKey) {
    let mut net = Net::agreed_with(3, 2, 0, |options| {
        few_shards(options);
        options.ack_timeout_ms = ACK_TIMEOUT_MS;
        options.has_reliable_lanes = true;
    });
    let key = net.key_owned_by(&[0, 1]);
    net.create(0, key);
    net.settle();
    (0..3).for_each(|host| need_peers(&mut net, host, 1));
    net.run_ms(HEARTBEAT_MS);
    net.lose_sessions_to(1);
    (net, key)
}

/// Tests rule confirm-with-witness (C3), on the owner and on a node that forwards the write.
#[test]
fn a_write_fails_if_the_only_node_that_has_it_is_cut_off_during_the_wait() {
    for host in [0, 2] {
        for cut_after_ms in (TICK_MS..ACK_TIMEOUT_MS).step_by(TICK_MS as usize) {
            let (mut net, key) = with_slow_owner();
            let ticket = write_within(&mut net, host, key, 2 * FORWARD_RETRY_MS);
            net.run_ms(cut_after_ms);
            net.inject(2, 0, Message::Pull);
            net.isolate(0);
            let outcome = net.outcome(host, ticket);
            assert_eq!(outcome, CommitOutcome::Unknown, "host {host}, {cut_after_ms} ms");
        }
    }
}

/// Tests rule confirm-with-witness (C3): the slow owner hears the witness, so it doubts nothing.
#[test]
fn a_node_that_is_cut_off_confirms_no_write_that_an_owner_lacks() {
    let mut net = guarded(3);
    net.lose_sessions_to(2);
    let ticket = write(&mut net, 0);
    net.run_ms(HEARTBEAT_MS);
    net.isolate(0);
    assert_eq!(net.outcome(0, ticket), CommitOutcome::Unknown);
}

/// Tests rule ack-level (C1): a slow owner fails no write.
#[test]
fn bound_heard_owner_wait_ms() {
    for host in [0, 2] {
        let (mut net, key) = with_slow_owner();
        let ticket = write_within(&mut net, host, key, 2 * FORWARD_RETRY_MS);
        net.run_ms(ACK_TIMEOUT_MS + HEARD_OWNER_WAIT_MS - TICK_MS);
        assert!(is_waiting(&net, host, ticket), "host {host}");
        net.run_ms(3 * TICK_MS);
        assert!(matches!(net.hosts[host].committed[&ticket], CommitOutcome::Done(_)));
    }
}

/// Tests rule ack-level (C1).
#[test]
fn a_forwarded_write_ends_when_a_slow_owner_has_it() {
    let (mut net, key) = with_slow_owner();
    let ticket = write_within(&mut net, 2, key, 2 * FORWARD_RETRY_MS);
    net.run_ms(2 * FORWARD_RETRY_MS);
    net.lose_nothing();
    net.set_link(0, 1, true);
    net.run_ms(TICK_MS);
    let outcome = &net.hosts[2].committed[&ticket];
    assert!(matches!(outcome, CommitOutcome::Done(it) if it.report.got == 1), "{outcome:?}");
}

/// Tests rule ack-level (C1): after a cut, a suspicion may begin when the owner has caught up.
#[test]
fn a_write_waits_for_a_suspected_owner_that_was_just_heard() {
    for has_ended in [false, true] {
        let mut net = guarded(3);
        net.run_ms(HEARTBEAT_MS);
        net.set_link(0, 1, false);
        if has_ended {
            let (owner, now) = (net.incarnation(0), net.time(1));
            net.drive(1, |node| node.handle_ended(owner, now));
        }
        let ticket = write(&mut net, 1);
        net.run_ms(2 * TICK_MS);
        net.set_link(0, 1, true);
        assert_eq!(net.done(1, ticket).report.got, if has_ended { 1 } else { 2 });
    }
}

/// Tests rule catch-up-after-silence (N7): the other owner has missed the write.
#[test]
fn a_read_waits_for_a_suspected_owner_that_was_just_heard() {
    let (mut net, key) = with_slow_owner();
    net.hosts[1].is_paused = true;
    let ticket = write_within(&mut net, 0, key, 2 * FORWARD_RETRY_MS);
    net.done(0, ticket);
    net.hosts[1].is_paused = false;
    net.set_link(0, 2, false);
    let read = net.ask_open(2, key, None);
    net.run_ms(2 * TICK_MS);
    net.set_link(0, 2, true);
    assert!(has_write(&net.opened(2, read)));
}

/// Tests rule confirm-with-witness (C3).
#[test]
fn the_repetition_of_a_failed_write_fails_too() {
    let mut net = guarded(3);
    net.save(0, key(1), Ack::All, vec![set("cart", "new")]);
    net.isolate(0);
    for _ in 0..2 {
        let ticket = net.ask_save(0, key(1), Ack::All, vec![Edit::Remove(name("cart"))]);
        assert_eq!(net.outcome(0, ticket), CommitOutcome::Unknown);
    }
}

/// Tests rule ack-level (C1).
#[test]
fn only_the_first_write_waits_for_a_silent_owner() {
    let mut net = guarded(3);
    net.crash(0);
    let first = write(&mut net, 1);
    net.run_ms(STALLED_MS + TICK_MS);
    let overdue = Vec::from_iter(net.node(1).overdue_peers(net.now));
    assert!(matches!(overdue[..], [peer] if !peer.has_timed_out), "its port is checked now");
    net.done(1, first);
    let overdue = net.node(1).overdue_peers(net.now).next().expect("it is still silent");
    assert!(overdue.has_timed_out);
    net.drive(1, |node| node.give_up_owner(overdue.process));
    let began = net.now;
    let second = write(&mut net, 1);
    net.done(1, second);
    assert!(net.now.since(began) < TICK_MS);
}

/// Tests rule ack-level (C1).
#[test]
fn an_owner_that_was_given_up_is_awaited_again_once_it_is_heard() {
    let mut net = guarded(3);
    let owner = net.incarnation(0);
    net.drive(1, |node| node.give_up_owner(owner));
    net.run_ms(HEARTBEAT_MS + TICK_MS);
    net.isolate(0);
    let ticket = write(&mut net, 1);
    net.run_ms(ACK_TIMEOUT_MS - TICK_MS);
    assert!(is_waiting(&net, 1, ticket));
}

/// Tests rule confirm-with-witness (C3).
#[test]
fn bound_witness_wait_ms() {
    let mut net = guarded(3);
    net.isolate(0);
    let ticket = write(&mut net, 0);
    net.run_ms(ACK_TIMEOUT_MS + HEARD_OWNER_WAIT_MS + WITNESS_WAIT_MS - TICK_MS);
    assert!(is_waiting(&net, 0, ticket));
    net.run_ms(2 * TICK_MS);
    assert_eq!(net.hosts[0].committed[&ticket], CommitOutcome::Unknown);
}

/// Tests rule confirm-with-witness (C3).
#[test]
fn a_write_that_only_this_node_has_fails_when_the_node_withdraws() {
    let mut net = guarded(3);
    net.isolate(0);
    let ticket = write(&mut net, 0);
    net.run_ms(SUSPECT_MS + TICK_MS);
    let now = net.now;
    net.drive(0, |node| node.handle_trust(&TrustChange::Withdrawn(true), now));
    net.run_ms(TICK_MS);
    assert_eq!(net.hosts[0].committed[&ticket], CommitOutcome::Unknown);
    let late = write(&mut net, 0);
    assert_eq!(net.outcome(0, late), CommitOutcome::Unknown);
    let logout = net.log_out(0, key(1), Ack::All);
    assert_eq!(logout.report.got, 0, "the library's logout passes");
}

/// Tests rule confirm-with-witness (C3).
#[test]
fn a_witness_on_the_smaller_side_is_not_enough() {
    let mut net = guarded(5);
    for (a, b) in (0..2).flat_map(|a| (2..5).map(move |b| (a, b))) {
        net.cut(a, b);
    }
    let ticket = write(&mut net, 0);
    assert_eq!(net.outcome(0, ticket), CommitOutcome::Unknown);
}

/// Tests rule confirm-with-witness (C3).
#[test]
fn an_executor_on_the_smaller_side_is_not_enough() {
    let (mut net, key) = Net::owned_by(5, 2, &[1, 2]);
    (0..5).for_each(|host| need_peers(&mut net, host, 2));
    net.run_ms(HEARTBEAT_MS);
    for (a, b) in (0..2).flat_map(|a| (2..5).map(move |b| (a, b))) {
        net.cut(a, b);
    }
    let ticket = write_within(&mut net, 0, key, 2 * FORWARD_RETRY_MS);
    assert_eq!(net.outcome(0, ticket), CommitOutcome::Unknown);
}

/// Tests rule confirm-with-witness (C3): the links return one by one.
#[test]
fn after_a_cut_a_write_reaches_all_owners_before_it_is_confirmed() {
    for cut_ms in [1_200, SUSPECT_MS + 200] {
        let mut net = guarded(3);
        net.isolate(0);
        net.run_ms(cut_ms - 100);
        let ticket = write(&mut net, 0);
        net.run_ms(100);
        net.reconnect();
        net.cut(0, 2);
        net.run_ms(HEARTBEAT_MS);
        assert!(is_waiting(&net, 0, ticket), "a cut of {cut_ms} ms");
        net.reconnect();
        assert_eq!(net.done(0, ticket).report.got, 2, "a cut of {cut_ms} ms");
    }
}

/// Tests rule confirm-with-witness (C3).
#[test]
fn a_survivor_confirms_its_write_once_it_needs_no_peers() {
    let mut net = guarded(3);
    net.crash(1);
    net.crash(2);
    let ticket = write(&mut net, 0);
    net.run_ms(ACK_TIMEOUT_MS + HEARTBEAT_MS);
    assert!(is_waiting(&net, 0, ticket));
    need_peers(&mut net, 0, 0);
    net.done(0, ticket);
}

/// Tests rule confirm-with-witness (C3).
#[test]
fn one_of_two_and_a_node_without_a_port_confirm_alone() {
    for mut net in [guarded(2), Net::with_session(3)] {
        net.isolate(0);
        let ticket = write(&mut net, 0);
        assert_eq!(net.done(0, ticket).report.got, 0);
    }
}

/// Tests rule confirm-with-witness (C3).
#[test]
fn the_death_of_the_only_other_owner_fails_no_write() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    need_peers(&mut net, 0, 1);
    net.crash(1);
    for _ in 0..4 {
        net.save(0, key, Ack::All, vec![set("cart", "new")]);
    }
}

/// Tests rule serve-with-quorum (G14).
#[test]
fn the_smaller_side_answers_no_read_without_a_token() {
    for (count, side) in [(3, 1), (5, 2)] {
        let mut net = guarded(count);
        for (a, b) in (0..side).flat_map(|a| (side..count).map(move |b| (a, b))) {
            net.cut(a, b);
        }
        let ticket = write(&mut net, count - 1);
        net.done(count - 1, ticket);
        assert!(net.open(0, key(1), None).is_unavailable(), "{side} of {count}");
        let now = net.now;
        net.drive(0, |node| node.handle_trust(&TrustChange::Withdrawn(true), now));
        let withdrawn = OpenOutcome::Unavailable(UnavailableReason::Withdrawn);
        assert_eq!((net.open(0, key(1), None), net.now), (withdrawn, now));
    }
}

/// Tests rule catch-up-after-silence (N7): no write would wait for the node that has compared.
#[test]
fn a_node_compares_with_no_peer_that_it_suspects() {
    let mut net = guarded(3);
    let (peer, now) = (net.incarnation(0), net.now);
    net.drive(1, |node| node.handle_reachable(peer, false, now));
    net.log.clear();
    net.inject(0, 1, Message::Root { round: 99, root: protocol::Digest::default() });
    assert!(net.log.is_empty(), "{:?}", net.log);
}

/// Tests rule confirm-with-witness (C3): two of five are cut off, and learn of their removal first.
#[test]
fn a_removed_node_confirms_no_write_that_only_its_own_side_has() {
    let mut net = Net::agreed(5, 5, 0);
    net.create(0, key(1));
    net.settle();
    (0..5).for_each(|host| need_peers(&mut net, host, 2));
    net.run_ms(HEARTBEAT_MS);
    for other in 2..5 {
        net.cut(0, other);
        net.cut(1, other);
    }
    let ticket = write(&mut net, 0);
    net.run_ms(ACK_TIMEOUT_MS);
    assert!(is_waiting(&net, 0, ticket));
    let now = net.time(0);
    net.drive(0, |node| node.handle_removal(now));
    assert_eq!(net.outcome(0, ticket), CommitOutcome::Unknown);
}
