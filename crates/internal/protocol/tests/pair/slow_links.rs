//! Reliable lanes that are slow or long: nothing is sent twice, unless a process has dropped it.

use protocol::limits::{
    BATCHES_IN_FLIGHT_MAX, RETRANSMIT_MS_MIN, ROUND_STALL_MS, STALLED_MS, TICK_MS,
};
use protocol::{
    Ack, AckReport, Commit, Envelope, MembershipCommand, Message, OpenOutcome, Options,
};
use session::{Edit, SessionKey};

use crate::support::membership::few_shards;
use crate::support::{Net, bytes, is_deltas, is_forward, key, name, set};

fn reliable(options: &mut Options) {
    options.has_reliable_lanes = true;
}

fn reliable_with_few_shards(options: &mut Options) {
    few_shards(options);
    reliable(options);
}

fn value_of(count: usize) -> Vec<Edit> {
    vec![Edit::SetRegister(name("value"), bytes(count))]
}

/// Two nodes, and a session that only the first one owns.
fn with_one_owner() -> (Net, SessionKey) {
    let mut net = Net::agreed_with(2, 1, 0, reliable_with_few_shards);
    let key = net.key_owned_by(&[0]);
    net.create(0, key);
    (net, key)
}

fn lose_first(net: &mut Net, matching: fn(&Envelope) -> bool) {
    let mut is_first = true;
    net.lose(move |envelope| matching(envelope) && std::mem::take(&mut is_first));
}

/// The second node lacks 100 sessions. One answer with some of them takes 13 s.
fn catching_up() -> Net {
    let mut net = Net::synced_with(2, reliable);
    for number in 1..=100 {
        net.create_with(0, key(number), value_of(2_000));
    }
    net.run_until_converged();
    net.bytes_per_second = Some(5_000);
    net.restart(1);
    net
}

fn sessions_supplied(net: &Net) -> usize {
    let supplied = net.log.iter().map(|envelope| match &envelope.message {
        Message::Supplied { supply, .. } => supply.deltas.len(),
        _ => 0,
    });
    supplied.sum()
}

/// Tests rules repeat-only-dropped (B7) and pull-repair (R1).
#[test]
fn a_node_catches_up_over_a_slow_link_and_gets_each_session_once() {
    let mut net = catching_up();
    net.run_until("it has caught up", |net| net.node(1).is_synced());
    assert_eq!(sessions_supplied(&net), 100);
    assert_eq!(net.node(1).counters().rounds_failed, 0);
}

/// The first node fills its window with batches that the third one drops.
fn fill_window_in_vain(net: &mut Net) {
    let third = net.incarnation(2);
    net.lose(move |envelope| is_deltas(envelope) && envelope.to == third);
    for number in 1..=BATCHES_IN_FLIGHT_MAX as u16 {
        let creation = net.creation(0, key(number), Vec::new());
        net.ask(0, creation);
    }
    net.lose_nothing();
}

fn assert_next_write_reaches_all(net: &mut Net) {
    let creation = net.creation(0, key(0), Vec::new());
    let receipt = net.commit(0, Commit { level: Ack::All, ..creation });
    assert_eq!(receipt.report, AckReport { asked: 2, got: 2 });
    assert!(matches!(net.open(2, key(0), None), OpenOutcome::Session { .. }));
}

/// Tests rule repeat-only-dropped (B7): the members learn of a join before the new node does, so it
/// drops their first batches. These must not keep later writes from a node that serves alone.
#[test]
fn batches_that_a_joining_node_has_dropped_hold_up_no_write() {
    let mut net = Net::agreed_with(2, 0, 1, reliable_with_few_shards);
    net.hold_views();
    net.join(2);
    net.deliver_view(&[0, 1]);
    fill_window_in_vain(&mut net);
    net.release_views();
    net.run_until("the new node has caught up", |net| net.node(2).is_authoritative_for(key(0)));
    assert_next_write_reaches_all(&mut net);
}

/// Tests rule repeat-only-dropped (B7): the same for a member that follows a recovery late.
#[test]
fn batches_that_a_node_of_the_earlier_generation_has_dropped_hold_up_no_write() {
    let mut net = Net::agreed_with(3, 0, 0, reliable_with_few_shards);
    net.hold_views();
    let survivors = (0..3).map(|host| net.incarnation(host)).collect();
    net.decide(MembershipCommand::Recover { generation: 2, survivors }).expect("members");
    net.deliver_view(&[0, 1]);
    fill_window_in_vain(&mut net);
    net.release_views();
    assert_next_write_reaches_all(&mut net);
}

/// Tests rule pull-repair (R1).
#[test]
fn sessions_in_transit_outlast_a_suspicion() {
    let mut net = catching_up();
    net.run_until("sessions are in transit", |net| sessions_supplied(net) > 0);
    net.set_link(0, 1, false);
    net.set_link(0, 1, true);
    net.run_until("all have arrived", |net| net.node(1).store().iter().count() == 100);
    assert_eq!(sessions_supplied(&net), 100);
}

/// Tests rules repeat-only-dropped (B7) and dirty-until-acked (B1).
#[test]
fn a_slow_batch_is_sent_once() {
    let mut net = Net::synced_with(2, reliable);
    net.bytes_per_second = Some(5_000);
    net.create_with(0, key(1), value_of(50_000));
    net.run_until_converged();
    assert_eq!(net.count(is_deltas), 1);
}

/// Tests rule repeat-only-dropped (B7).
#[test]
fn slow_forwarded_edits_and_fetches_are_sent_once() {
    let (mut net, key) = with_one_owner();
    net.bytes_per_second = Some(5_000);
    net.save(1, key, Ack::One, value_of(15_000));
    assert_eq!(net.count(is_forward), 1);
    assert!(matches!(net.open(1, key, None), OpenOutcome::Session { .. }));
    assert_eq!(net.node(1).counters().fetches_repeated, 0);
}

/// Tests rule repeat-only-dropped (B7).
#[test]
fn dropped_forwarded_edits_and_fetches_are_repeated() {
    let (mut net, key) = with_one_owner();
    lose_first(&mut net, is_forward);
    net.save(1, key, Ack::One, value_of(1));
    assert_eq!(net.count(is_forward), 2);
    lose_first(&mut net, |envelope| matches!(envelope.message, Message::Fetched { .. }));
    assert!(matches!(net.open(1, key, None), OpenOutcome::Session { .. }));
    assert_eq!(net.node(1).counters().fetches_repeated, 1);
}

/// Tests rules repeat-only-dropped (B7) and owners-write (N2).
#[test]
fn edits_are_forwarded_after_one_probe_even_if_that_is_slow_or_dropped() {
    let is_probe =
        |envelope: &Envelope| matches!(envelope.message, Message::Fetch { request: 0, .. });
    for is_dropped in [false, true] {
        let (mut net, key) = with_one_owner();
        net.run_ms(4 * TICK_MS);
        net.latency_ms = 400;
        net.lose(move |envelope| is_dropped && is_probe(envelope));
        net.save(1, key, Ack::One, value_of(1));
        assert_eq!(net.count(is_probe), 1);
    }
}

/// Tests rule repeat-only-dropped (B7).
#[test]
fn a_dropped_batch_is_repeated_even_if_a_barrier_is_dropped_too() {
    let mut net = Net::synced_with(2, reliable);
    net.lose(|_| true);
    net.create(0, key(1));
    net.run_ms(RETRANSMIT_MS_MIN + 2 * TICK_MS);
    assert_eq!(net.node(0).counters().barriers, 1);
    net.lose_nothing();
    net.run_until_converged();
    assert_eq!(net.count(is_deltas), 2);
}

/// Tests rules repeat-only-dropped (B7) and pull-repair (R1).
#[test]
fn a_comparison_whose_requests_are_dropped_repeats_them_and_then_starts_again() {
    let is_compare = |envelope: &Envelope| matches!(envelope.message, Message::Compare { .. });
    let mut net = Net::synced_with(2, reliable);
    net.create_everywhere(0, key(1));
    net.lose(is_compare);
    net.restart(1);
    net.run_ms(ROUND_STALL_MS);
    assert!(net.count(is_compare) > 1);
    net.run_until("it starts again", |net| net.node(1).counters().rounds_failed == 1);
    net.lose_nothing();
    net.run_until_converged();
}

/// Tests rule ack-level (C1): a write waits for a distant owner, but not for long after its crash.
#[test]
fn bound_stalled_round_trips() {
    let mut net = Net::with_session(2);
    net.latency_ms = 150;
    let peer = net.incarnation(1);
    net.drive(0, |node| node.handle_round_trip(peer, 300));
    let report = net.save(0, key(1), Ack::One, vec![set("a", "b")]).report;
    assert_eq!(report, AckReport { asked: 1, got: 1 });
    net.crash(1);
    let began = net.now;
    assert_eq!(net.save(0, key(1), Ack::One, vec![set("a", "c")]).report.got, 0);
    assert!(net.now.since(began).abs_diff(STALLED_MS + 600) <= TICK_MS);
}
