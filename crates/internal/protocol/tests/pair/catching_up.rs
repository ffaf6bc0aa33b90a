//! Requests at a node that may have missed writes, because it has paused or refused.
// Tests rule catch-up-after-silence (N7).

use protocol::limits::{
    HEARTBEAT_MS, MERGE_WAIT_MS, PENDING_READS_MAX, ROUND_STALL_MS, SUSPECT_MS, TICK_MS,
};
use protocol::{
    Ack, Commit, CommitOutcome, KeyRange, Lane, Lifecycle, Message, OpenOutcome, Transmit,
    TrustChange, UnavailableReason, UserLimit, send_in_order,
};
use session::reserved::NAMESPACE;
use session::{Edit, EndReason, SessionKey, Time, UserName};

use crate::support::{
    Net, bare_commit, is_deltas, is_replication, key, key_in, key_of, name, set, user,
};

/// The shortest pause that a node notices as one.
const PAUSE_MS: u64 = protocol::limits::PAUSE_MS + TICK_MS;

/// These hosts pause while `change` runs. Afterwards they get changes only if they ask for them.
fn pause(net: &mut Net, hosts: &[usize], change: impl FnOnce(&mut Net)) {
    let end = net.now.plus(PAUSE_MS);
    for &host in hosts {
        net.hosts[host].is_paused = true;
    }
    let paused = Vec::from_iter(hosts.iter().map(|host| net.incarnation(*host)));
    net.lose(move |envelope| {
        let has_sessions = is_deltas(envelope) || matches!(envelope.message, Message::List { .. });
        has_sessions && paused.contains(&envelope.to)
    });
    change(net);
    net.run_ms(end.since(net.now));
    for &host in hosts {
        net.hosts[host].is_paused = false;
    }
}

fn write(net: &mut Net, host: usize, key: SessionKey) {
    net.write(host, key, "new");
}

fn sign_in(net: &mut Net, host: usize, user: &UserName, number: u8) {
    let creation = net.creation_with(host, key_of(user, number), Vec::new(), |header| {
        header.user = Some(user.clone());
    });
    net.commit(host, creation);
}

/// True if a request without a token finds what [`write`] has written.
fn reads_write(net: &mut Net, host: usize, key: SessionKey) -> bool {
    match net.open(host, key, None) {
        OpenOutcome::Session { session, .. } => session.attributes.register("register").is_some(),
        other => panic!("expected a session, got {other:?}"),
    }
}

fn has_caught_up(net: &Net) -> bool {
    !net.node(0).may_have_missed_writes(net.now)
}

/// The refusal of host 0 ends, and nothing arrives there any more.
fn end_refusal_in_silence(net: &mut Net) {
    let now = net.now;
    net.drive(0, |node| node.handle_trust(&TrustChange::Withdrawn(true), now));
    net.drive(0, |node| node.handle_trust(&TrustChange::Withdrawn(false), now));
    net.isolate(0);
}

#[test]
fn the_first_request_after_a_pause_finds_a_write_and_a_logout() {
    for (count, writer) in [(2, 1), (3, 1), (3, 2)] {
        let mut net = Net::with_session(count);
        pause(&mut net, &[0], |net| write(net, writer, key(1)));
        assert!(reads_write(&mut net, 0, key(1)), "{writer} of {count}");

        let mut net = Net::with_session(count);
        pause(&mut net, &[0], |net| drop(net.log_out(writer, key(1), Ack::Local)));
        assert!(matches!(net.open(0, key(1), None), OpenOutcome::Ended(_)), "{writer} of {count}");
    }
}

#[test]
fn a_node_asks_until_it_has_caught_up_and_then_no_more() {
    let mut net = Net::with_session(3);
    pause(&mut net, &[0], |net| write(net, 1, key(1)));
    net.run_ms(2 * SUSPECT_MS);
    assert!(reads_write(&mut net, 0, key(1)), "heartbeats overtake the write");
    net.lose_nothing();
    net.run_until("it has caught up", has_caught_up);
    net.log.clear();
    assert!(reads_write(&mut net, 0, key(1)) && net.log.is_empty());
}

#[test]
fn a_range_has_no_session_that_has_ended_during_the_pause() {
    for paused in [&[0][..], &[0, 1], &[0, 2]] {
        let mut net = Net::synced(3);
        net.create_with(0, key(1), vec![set(NAMESPACE, "shop")]);
        net.run_until_converged();
        let writer = if paused.contains(&1) { 2 } else { 1 };
        pause(&mut net, paused, |net| drop(net.log_out(writer, key(1), Ack::Local)));
        let range = KeyRange { first: key(1), last: key(1), namespace: "shop".into() };
        let page = net.read_range(0, range).expect("a page");
        assert_eq!((page.sessions.len(), page.unconfirmed), (0, vec![key(1)]), "{paused:?}");
    }
}

#[test]
fn a_list_has_the_sessions_from_the_time_of_the_pause() {
    let ada = user("ada");
    let mut net = Net::synced(3);
    pause(&mut net, &[0], |net| sign_in(net, 1, &ada, 1));
    let list = net.try_commit(0, bare_commit(ada.key(), Lifecycle::List));
    assert!(matches!(&list, CommitOutcome::Sessions(all) if all.len() == 1), "{list:?}");
}

/// The request has opened its session before the pause.
#[test]
fn neither_a_new_id_nor_a_conditional_edit_builds_on_an_old_copy() {
    let mut net = Net::with_session(2);
    let lifecycle = Lifecycle::End(EndReason::Rotated);
    let rotation = Commit { lifecycle, ..net.edits(0, key(1), Vec::new()) };
    pause(&mut net, &[0], |net| drop(net.log_out(1, key(1), Ack::Local)));
    assert_eq!(net.try_commit(0, rotation), CommitOutcome::Gone);

    let mut net = Net::with_session(2);
    let first = net.host_of(net.node(0).owners(key(1))[0]).expect("the node is running");
    let edit = Edit::CompareAndSet { name: name("register"), value: "x".into(), expected: None };
    let claim = net.edits(first, key(1), vec![edit]);
    pause(&mut net, &[first], |net| write(net, 1 - first, key(1)));
    assert!(matches!(net.try_commit(first, claim), CommitOutcome::Refused(_)));
}

#[test]
fn a_new_id_fails_if_no_owner_confirms_the_old_one_in_time() {
    let mut net = Net::with_session(2);
    let lifecycle = Lifecycle::End(EndReason::Rotated);
    let rotation = Commit { lifecycle, ..net.edits(0, key(1), Vec::new()) };
    pause(&mut net, &[0], |net| drop(net.log_out(1, key(1), Ack::Local)));
    net.lose(|_| true);
    assert_eq!(
        net.try_commit(0, rotation),
        CommitOutcome::Unavailable(UnavailableReason::NoAnswer)
    );
}

#[test]
fn a_sign_in_displaces_no_device_in_favour_of_one_that_has_signed_out() {
    let ada = user("ada");
    let mut net = Net::synced_with(2, |options| {
        options.user_limit = Some(UserLimit { sessions_max: 2, refuses: false });
    });
    let first = net.host_of(net.node(0).owners(ada.key())[0]).expect("the node is running");
    for number in 0..2 {
        sign_in(&mut net, first, &ada, number);
        net.run_until_converged();
    }
    pause(&mut net, &[first], |net| drop(net.log_out(1 - first, key_of(&ada, 1), Ack::Local)));
    net.lose(is_deltas);
    sign_in(&mut net, first, &ada, 2);
    assert!(net.session(first, key_of(&ada, 0)).is_some());
}

#[test]
fn a_node_without_a_copy_asks_beyond_an_owner_that_has_paused() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    pause(&mut net, &[0], |net| write(net, 1, key));
    assert!(reads_write(&mut net, 2, key));
}

/// A read that has waited through a cut is that old when the first answer arrives.
#[test]
fn an_old_read_still_waits_for_the_other_owner_while_that_is_heard() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    pause(&mut net, &[0], |net| write(net, 1, key));
    let writer = net.incarnation(1);
    net.lose(move |envelope| envelope.from == writer);
    let ticket = net.ask_open_within(2, key, None, 2 * SUSPECT_MS);
    assert!(net.opened(2, ticket).is_unavailable());
}

#[test]
fn one_owner_that_has_missed_nothing_is_enough() {
    let mut net = Net::with_session(5);
    pause(&mut net, &[0, 1], |net| write(net, 2, key(1)));
    net.hosts[4].is_paused = true;
    let began = net.now;
    assert!(reads_write(&mut net, 0, key(1)) && reads_write(&mut net, 1, key(1)));
    assert!(net.now.since(began) < TICK_MS);
}

#[test]
fn if_all_owners_have_paused_their_merged_answers_count() {
    for reader in [0, 2] {
        let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
        pause(&mut net, &[0, 1], |net| {
            net.hosts[1].is_paused = false;
            write(net, 1, key);
            // Without this session, host 0 cannot finish its comparison.
            net.create(1, key_in(key.slot().number(), 77));
            net.hosts[1].is_paused = true;
        });
        let began = net.now;
        assert!(reads_write(&mut net, reader, key), "on {reader}");
        assert!(net.now.since(began) <= 2 * TICK_MS && !has_caught_up(&net), "on {reader}");
    }
}

/// The third node may have removed both owners, and may have the logout.
#[test]
fn owners_that_have_paused_together_wait_for_the_other_members() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    pause(&mut net, &[0, 1], |_| {});
    net.isolate(2);
    let began = net.now;
    assert!(!reads_write(&mut net, 0, key));
    assert!((SUSPECT_MS..=SUSPECT_MS + TICK_MS).contains(&net.now.since(began)));
}

#[test]
fn without_an_answer_a_node_serves_its_copy_from_two_seconds_after_the_pause() {
    let mut net = Net::with_session(3);
    // As after a founding without all seeds.
    net.drive(0, |node| node.handle_other_cluster(Time(u64::MAX)));
    pause(&mut net, &[0], |net| write(net, 1, key(1)));
    net.isolate(0);
    net.run_ms(TICK_MS);
    let resumed = net.now;
    let hurried = net.ask_open_within(0, key(1), None, TICK_MS);
    let tickets = Vec::from_iter((0..PENDING_READS_MAX).map(|_| net.ask_open(0, key(1), None)));
    let overloaded = OpenOutcome::Unavailable(UnavailableReason::Overloaded);
    assert_eq!(net.hosts[0].opened[&tickets[PENDING_READS_MAX - 1]], overloaded);
    assert!(net.opened(0, hurried).is_unavailable());
    assert!(matches!(net.opened(0, tickets[0]), OpenOutcome::Session { .. }));
    assert!(net.now.since(resumed).abs_diff(SUSPECT_MS) <= TICK_MS && has_caught_up(&net));
}

#[test]
fn while_heartbeats_arrive_a_request_fails_rather_than_read_an_old_copy() {
    let mut net = Net::with_session(2);
    pause(&mut net, &[0], |net| write(net, 1, key(1)));
    net.lose(|_| true);
    let outcome = net.ask_open_within(0, key(1), None, 2 * SUSPECT_MS);
    assert_eq!(net.opened(0, outcome), OpenOutcome::Unavailable(UnavailableReason::NoAnswer));
    // A comparison that fails ends the wait.
    net.run_ms(ROUND_STALL_MS);
    assert!(has_caught_up(&net));
}

#[test]
fn a_comparison_from_before_the_pause_does_not_count() {
    let mut net = Net::with_session(2);
    net.inject(1, 0, Message::Pull);
    let from = net.incarnation(0);
    let round = net.await_request(|envelope| match envelope.message {
        Message::Root { round, .. } if envelope.from == from => Some(round),
        _ => None,
    });
    pause(&mut net, &[0], |net| write(net, 1, key(1)));
    net.lose(is_replication);
    net.run_ms(TICK_MS);
    net.inject(1, 0, Message::Same { round });
    net.lose_sessions_to(0);
    assert!(reads_write(&mut net, 0, key(1)));
}

/// A starved node pauses again and again while it joins.
#[test]
fn a_pause_discards_no_comparison() {
    let mut net = Net::with_session(2);
    net.inject(1, 0, Message::Pull);
    let from = net.incarnation(0);
    let round = net.await_request(|envelope| match envelope.message {
        Message::Root { round, .. } if envelope.from == from => Some(round),
        _ => None,
    });
    pause(&mut net, &[0], |_| {});
    net.lose(is_replication);
    net.run_ms(TICK_MS);
    net.inject(1, 0, Message::Same { round });
    assert!(net.log.iter().any(|it| it.from == from && it.message == Message::Compared { round }));
}

#[test]
fn an_answer_is_dropped_with_its_notice() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    pause(&mut net, &[0], |_| {});
    net.log.clear();
    net.open(2, key, None);
    let (from, to) = (net.incarnation(0), net.incarnation(2));
    let answers = net
        .log
        .iter()
        .filter(|it| it.from == from && matches!(it.message, Message::Fetched { .. }));
    let transmits =
        Vec::from_iter(answers.map(|it| Transmit { to, lane: Lane::Live, envelope: it.clone() }));
    for (has_room, expected) in [(true, 2), (false, 1)] {
        let mut tried = 0;
        send_in_order(transmits.clone(), |_| {
            tried += 1;
            has_room
        });
        assert_eq!(tried, expected);
    }
}

#[test]
fn a_refusing_node_serves_at_once_and_catches_up_afterwards() {
    let mut net = Net::with_session(3);
    net.lose(is_replication);
    let now = net.now;
    net.drive(0, |node| node.handle_trust(&TrustChange::Withdrawn(true), now));
    write(&mut net, 1, key(1));
    net.create(1, key(2));
    assert!(!reads_write(&mut net, 0, key(1)) && net.now == now);
    net.drive(0, |node| node.handle_trust(&TrustChange::Withdrawn(false), now));
    assert!(reads_write(&mut net, 0, key(1)));
    assert!(matches!(net.open(0, key(2), None), OpenOutcome::Session { .. }), "a store's read");
}

/// Tests rule unknown-is-not-absent (V16).
#[test]
fn a_refusing_node_calls_no_session_missing() {
    let mut net = Net::with_session(3);
    assert_eq!(net.open(0, key(2), None), OpenOutcome::NotFound);
    let now = net.now;
    net.drive(0, |node| node.handle_trust(&TrustChange::Withdrawn(true), now));
    assert!(net.open(0, key(2), None).is_unavailable());
}

#[test]
fn bound_merge_wait_ms() {
    for (other_cluster_until, wait_ms) in [(Time(0), SUSPECT_MS), (Time(u64::MAX), MERGE_WAIT_MS)] {
        let mut net = Net::with_session(3);
        net.drive(0, |node| node.handle_other_cluster(other_cluster_until));
        end_refusal_in_silence(&mut net);
        net.run_ms(wait_ms - TICK_MS);
        assert!(!has_caught_up(&net));
        net.run_ms(2 * TICK_MS);
        assert!(has_caught_up(&net));
    }
}

#[test]
fn a_node_that_refuses_again_waits_for_no_merge() {
    let mut net = Net::with_session(3);
    net.drive(0, |node| node.handle_other_cluster(Time(u64::MAX)));
    end_refusal_in_silence(&mut net);
    let now = net.now;
    net.drive(0, |node| node.handle_trust(&TrustChange::Withdrawn(true), now));
    assert!(!reads_write(&mut net, 0, key(1)) && net.now.since(now) <= TICK_MS);
}

#[test]
fn a_node_that_idles_has_not_paused() {
    let net = Net::with_session(2);
    assert!(!net.node(0).may_have_missed_writes(net.now.plus(HEARTBEAT_MS + 2 * TICK_MS)));
    assert!(net.node(0).may_have_missed_writes(net.now.plus(PAUSE_MS)));
}
