//! Touches wait for each other, unless a copy could expire meanwhile.

use std::iter::from_fn;

use protocol::limits::{RETRANSMIT_MS_MIN, TICK_MS, TOUCH_WAIT_MS_MAX, TOUCHES_MAX};
use protocol::{Ack, CommitOutcome, Envelope, Lane, Message, OpenOutcome, Ticket, TouchedCopy};
use session::{SessionKey, Time, VersionVector, touch_granularity_ms};

use crate::support::{IDLE_MS, Net, REQUEST_MS, is_deltas, is_forward, is_repair, key, set};

/// A pause after which a read is a touch.
fn pause(net: &mut Net) {
    net.run_ms(touch_granularity_ms(IDLE_MS) + TICK_MS);
    net.log.clear();
}

/// Host 0 has no copy of the session, and a read is a touch.
fn without_copy() -> (Net, SessionKey) {
    let (mut net, key) = Net::owned_by(3, 2, &[1, 2]);
    pause(&mut net);
    (net, key)
}

/// Host 0 has a copy in the first cluster, and none in the second. No comparison hides a loss.
fn with_and_without_copy() -> [(Net, SessionKey); 2] {
    let mut net = Net::with_session(3);
    pause(&mut net);
    let mut both = [(net, key(1)), without_copy()];
    for (net, _) in &mut both {
        net.lose(is_repair);
    }
    both
}

fn copy_of(net: &Net, key: SessionKey) -> TouchedCopy {
    TouchedCopy::of(net.session(1, key).expect("host 1 has a copy"))
}

/// Host 0 serves a read. Returns its time.
fn read(net: &mut Net, key: SessionKey) -> Time {
    net.touch(0, key, copy_of(net, key));
    net.now
}

fn knows_of(net: &Net, key: SessionKey, used: Time) -> bool {
    [1, 2].iter().all(|host| net.session(*host, key).is_some_and(|it| it.last_access >= used))
}

/// Tests rule touches-travel-together (E5), at each phase of the period.
#[test]
fn bound_touch_wait_ms_max() {
    for phase in 0..TOUCH_WAIT_MS_MAX / TICK_MS {
        for (mut net, key) in with_and_without_copy() {
            net.run_ms(phase * TICK_MS);
            let used = read(&mut net, key);
            assert_eq!(net.count(is_deltas) + net.count(is_forward), 0, "the touch waits");
            assert!(net.node(0).lags().all(|lag| lag.sessions == 0), "it is no lag");
            assert!(!net.node(0).may_idle(net.now), "it needs a tick");
            net.run_until("the touch leaves", |net| net.count(is_deltas) > 0);
            assert!(net.now.since(used) <= TOUCH_WAIT_MS_MAX - TICK_MS, "a tick may be late");
            net.run_until("the owners know", |net| knows_of(net, key, used));
            assert_eq!((net.count(is_deltas), net.count(is_forward)), (2, 0));
        }
    }
}

/// Tests rule touches-travel-together (E5).
#[test]
fn the_touches_of_many_sessions_share_one_batch() {
    let mut net = Net::synced(3);
    let keys = Vec::from_iter((1..=100).map(key));
    for key in &keys {
        net.create(0, *key);
    }
    pause(&mut net);
    for key in &keys {
        read(&mut net, *key);
    }
    let used = net.now;
    net.run_until("the owners know", |net| keys.iter().all(|key| knows_of(net, *key, used)));
    assert_eq!(net.count(is_deltas), 2);
}

/// Tests rule touches-travel-together (E5): the node crashes right after the read.
#[test]
fn a_late_touch_leaves_at_once() {
    for (mut net, key) in with_and_without_copy() {
        let last_access = net.session(1, key).expect("a copy").last_access;
        net.run_ms(IDLE_MS / 2 + 1 - net.now.since(last_access));
        // As a real read does, this shows that an owner answers.
        net.open(0, key, None);
        let used = read(&mut net, key);
        net.crash(0);
        net.run_ms(TICK_MS);
        assert!(knows_of(&net, key, used));
    }
}

/// Tests rule touches-travel-together (E5).
#[test]
fn a_write_waits_behind_no_touch() {
    let mut net = Net::synced(2);
    let keys = Vec::from_iter((1..2_000).map(key));
    for key in &keys {
        net.create(0, *key);
    }
    pause(&mut net);
    for key in &keys[1..] {
        read(&mut net, *key);
    }
    let now = net.now.plus(TOUCH_WAIT_MS_MAX);
    let write = net.edits(0, keys[0], vec![set("register", "x")]);
    let node = net.node_mut(0);
    node.handle_tick(now);
    node.commit(Ticket(u64::MAX), write, now.plus(REQUEST_MS), now);
    let mut deltas = [0, 0];
    for transmit in from_fn(|| node.poll_transmit(now)) {
        if let Message::Deltas(batch) = transmit.envelope.message {
            deltas[usize::from(transmit.lane == Lane::Bulk)] += batch.deltas.len();
        }
    }
    assert_eq!(deltas, [1, keys.len() - 1], "on the lanes `Live` and `Bulk`");
}

/// Tests rule touches-travel-together (E5): each read comes right before a comparison, on the side
/// that begins it or on the side that answers.
#[test]
fn a_comparison_repairs_no_waiting_touch() {
    for (asking, answering) in [(0, 1), (1, 0)] {
        let mut net = Net::with_session(2);
        pause(&mut net);
        net.run_until("a period begins", |net| net.now.0 % (TOUCH_WAIT_MS_MAX - TICK_MS) == 0);
        net.log.clear();
        read(&mut net, key(1));
        net.inject(answering, asking, Message::Pull);
        let is_over = |it: &Envelope| matches!(it.message, Message::Compared { .. });
        net.run_until("the comparison is over", |net| net.count(is_over) > 0);
        assert_eq!(net.count(|it| matches!(it.message, Message::Compare { .. })), 0);
    }
}

/// Tests rule touches-travel-together (E5): no repair could deliver it.
#[test]
fn a_node_without_a_copy_repeats_a_lost_touch() {
    let (mut net, key) = without_copy();
    net.lose(is_deltas);
    let used = read(&mut net, key);
    net.run_until("the touch is lost", |net| net.count(is_deltas) > 0);
    net.lose_nothing();
    net.run_until("the owners know", |net| knows_of(net, key, used));
    net.run_until("nothing is left", |net| net.node(0).may_idle(net.now));
}

/// Tests rule touches-travel-together (E5).
#[test]
fn a_touch_outlasts_a_cut_that_begins_while_it_waits() {
    let (mut net, key) = without_copy();
    let used = read(&mut net, key);
    net.isolate(0);
    net.run_ms(10_000);
    assert!(!knows_of(&net, key, used));
    net.reconnect();
    net.run_until("the owners know", |net| knows_of(net, key, used));
}

/// Tests rule touches-travel-together (E5).
#[test]
fn no_touch_waits_while_earlier_ones_are_stuck() {
    let mut net = Net::synced_with(3, |options| options.has_reliable_lanes = true);
    net.create_everywhere(0, key(1));
    net.create_everywhere(0, key(2));
    pause(&mut net);
    // No barrier is answered either, so the batches do not count as lost.
    net.lose(|_| true);
    read(&mut net, key(1));
    net.run_ms(TOUCH_WAIT_MS_MAX + RETRANSMIT_MS_MIN + TICK_MS);
    net.log.clear();
    read(&mut net, key(2));
    assert_eq!(net.count(is_deltas), 2);
}

/// Tests rule touches-travel-together (E5).
#[test]
fn a_node_that_stops_sends_its_touches_and_awaits_the_answers() {
    for (mut net, key) in with_and_without_copy() {
        let used = read(&mut net, key);
        net.drive(0, |node| node.hurry_touches(used));
        assert_eq!(net.node(0).touches_in_flight(), 2);
        assert_eq!(net.node(0).handoff_progress().waiting, 2);
        net.run_until("the owners answer", |net| net.node(0).touches_in_flight() == 0);
        assert!(knows_of(&net, key, used));
    }
}

/// Tests rule touches-travel-together (E5).
#[test]
fn no_touch_waits_once_a_test_has_moved_the_clock() {
    let mut net = Net::with_session(3);
    net.create_everywhere(0, key(2));
    pause(&mut net);
    let now = read(&mut net, key(1));
    net.drive(0, |node| node.hurry_touches(now));
    assert_eq!(net.count(is_deltas), 2);
    read(&mut net, key(2));
    assert_eq!(net.count(is_deltas), 4);
}

/// Tests rules touches-travel-together (E5), no-write-after-end (D4).
#[test]
fn a_waiting_touch_does_not_undo_a_logout() {
    for (mut net, key) in with_and_without_copy() {
        read(&mut net, key);
        net.log_out(1, key, Ack::All);
        net.log.clear();
        net.run_ms(2 * TOUCH_WAIT_MS_MAX);
        assert_eq!(net.count(is_deltas), 2, "the touch leaves after the logout");
        for host in 0..3 {
            assert!(matches!(net.open(host, key, None), OpenOutcome::Ended(_)));
        }
    }
}

/// Tests rule touches-travel-together (E5): the node has not read the refresh token, so an owner
/// decides whether it needs the touch.
#[test]
fn the_touch_of_a_refresh_token_waits_before_it_is_forwarded() {
    let (mut net, key) = without_copy();
    let copy = copy_of(&net, key).for_refresh_token();
    let used = net.now;
    let [first, second] = [net.touch(0, key, copy), net.touch(0, key, copy)];
    assert!(net.log.is_empty());
    assert_eq!(net.outcome(0, first), CommitOutcome::Unknown);
    net.done(0, second);
    assert_eq!((net.count(is_forward), net.count(is_deltas)), (1, 1), "the owner does not wait");
    net.run_until("the owners know", |net| knows_of(net, key, used));
}

/// Tests rule wrong-clock (H3).
#[test]
fn a_node_with_a_wrong_clock_lets_an_owner_take_the_time() {
    let (mut net, key) = without_copy();
    net.node_mut(0).handle_clock(protocol::ClockState::Unknown);
    let ticket = net.touch(0, key, copy_of(&net, key));
    net.done(0, ticket);
    assert_eq!(net.count(is_forward), 1);
}

/// Tests rule touches-travel-together (E5).
#[test]
fn bound_touches_max() {
    let (mut net, key) = without_copy();
    let (copy, now) = (copy_of(&net, key), net.now);
    let node = net.node_mut(0);
    for number in 0..=TOUCHES_MAX as u64 {
        assert_eq!(node.counters().forwarded, 0);
        let mut other = key;
        other.0[8..].copy_from_slice(&number.to_be_bytes());
        node.touch(Ticket(number), other, VersionVector::new(), copy, now.plus(REQUEST_MS), now);
    }
    assert_eq!(node.counters().forwarded, 1);
}
