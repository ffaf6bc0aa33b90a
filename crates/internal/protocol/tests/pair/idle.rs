//! A shard may idle only while nothing waits for its next tick.

use protocol::limits::{REPAIR_INTERVAL_MS, TICK_MS};
use protocol::{Ack, Message};

use crate::support::{IDLE_MS, Net, is_deltas, key, set};

fn may_idle(net: &Net, host: usize) -> bool {
    net.node(host).may_idle(net.time(host))
}

/// Tests rule idle-nodes-skip-ticks (D18).
#[test]
fn an_unacknowledged_write_needs_ticks_although_no_request_waits() {
    let mut net = Net::with_session(2);
    assert!(may_idle(&net, 0));
    net.lose(is_deltas);
    net.save(0, key(1), Ack::Local, vec![set("register", "x")]);
    net.run_ms(2 * TICK_MS);
    assert!(!may_idle(&net, 0));
    net.lose_nothing();
    net.run_until_converged();
    net.run_until("it may idle", |net| may_idle(net, 0));
}

/// Tests rule idle-nodes-skip-ticks (D18).
#[test]
fn a_waiting_read_needs_ticks() {
    let (mut net, key) = Net::owned_by(3, 2, &[1, 2]);
    net.run_until("it may idle", |net| may_idle(net, 0));
    let ticket = net.ask_open(0, key, None);
    assert!(!may_idle(&net, 0));
    net.opened(0, ticket);
    net.run_until("it may idle again", |net| may_idle(net, 0));
}

/// Tests rule idle-nodes-skip-ticks (D18).
#[test]
fn an_unanswered_comparison_needs_ticks() {
    let mut net = Net::synced(2);
    assert!(may_idle(&net, 0));
    net.lose(|envelope| matches!(envelope.message, Message::Same { .. }));
    let rounds = net.node(0).counters().rounds;
    net.run_until("it has asked", |net| net.node(0).counters().rounds > rounds);
    net.run_ms(2 * TICK_MS);
    assert!(!may_idle(&net, 0));
}

/// Tests rule idle-nodes-skip-ticks (D18).
#[test]
fn comparisons_at_a_short_interval_need_ticks() {
    let net = Net::synced_with(2, |options| options.repair_interval_ms = REPAIR_INTERVAL_MS / 10);
    assert!(!may_idle(&net, 0));
}

/// Tests rule idle-nodes-skip-ticks (D18).
#[test]
fn expired_sessions_need_ticks_until_they_are_swept() {
    let mut net = Net::with_session(1);
    let later = net.now.plus(2 * IDLE_MS);
    assert!(may_idle(&net, 0) && !net.node(0).may_idle(later));
    net.node_mut(0).handle_tick(later);
    assert!(net.node(0).may_idle(later));
}

/// Tests rule idle-nodes-skip-ticks (D18): only ticks notice that the disk hangs.
#[test]
fn a_logout_that_waits_for_the_disk_needs_ticks() {
    let mut net = Net::with_session(1);
    net.node_mut(0).store_mut().keep_log();
    assert!(may_idle(&net, 0));
    net.ask(0, net.end(0, key(1), Ack::All));
    assert!(!may_idle(&net, 0));
}

/// Tests rule idle-nodes-skip-ticks (D18): each tick evicts only a few sessions.
#[test]
fn a_lack_of_memory_needs_ticks() {
    let mut net = Net::with_session(1);
    net.node_mut(0).handle_memory_limit(1);
    assert!(!may_idle(&net, 0));
}
