//! Nodes with wrong clocks: by a minute, or by more than the idle timeout.

use protocol::{ClockState, Message, Node, OpenOutcome, UnavailableReason};
use session::Edit;

use crate::support::{IDLE_MS, LIFE_MS, Net, REQUEST_MS, is_forward, key, name, set};

const MINUTE_MS: u64 = 60_000;

/// Limit for a commit that another node executes at once, in milliseconds. The deadline is 5 s.
const AT_ONCE_MS: u64 = 100;

/// Nodes that started with clocks this far ahead, in milliseconds.
fn with_clocks(ahead_ms: &[u64]) -> Net {
    let mut net = Net::down(ahead_ms.len(), |_| {});
    for (host, ms) in ahead_ms.iter().enumerate() {
        net.set_ahead(host, *ms);
    }
    for host in 0..ahead_ms.len() {
        net.start(host);
    }
    net.run_until("all nodes are synced", |net| net.nodes().all(Node::is_synced));
    net.run_ms(1_000);
    net
}

/// Tests rules wrong-clock (H3) and creator-sets-header (A5): clocks that are a minute ahead,
/// right, and a minute behind.
#[test]
fn users_log_in_and_work_on_nodes_whose_clocks_are_wrong() {
    for ahead_ms in [&[2 * MINUTE_MS, MINUTE_MS, 0][..], &[0, MINUTE_MS], &[MINUTE_MS, 0]] {
        let mut net = with_clocks(ahead_ms);
        for (host, number) in (0..ahead_ms.len()).zip(1..) {
            let begin = net.now;
            net.create(host, key(number));
            let seen = net.write(host, key(number), "written").version;
            let took = net.now.since(begin);
            assert!(took < AT_ONCE_MS, "{took} ms at {host}, clocks {ahead_ms:?}");
            for host in 0..ahead_ms.len() {
                let opened = net.open(host, key(number), Some(seen.clone()));
                assert!(matches!(opened, OpenOutcome::Session { .. }), "{opened:?} at {host}");
            }
        }
    }
}

/// Tests rule wrong-clock (H3): a process whose clock is ahead by more than the idle timeout never
/// denies or ends a session, and serves sessions as soon as it has them.
#[test]
fn a_wrong_clock_expires_no_session() {
    let mut net = Net::with_session(3);
    let seen = net.write(0, key(1), "still there").version;
    net.run_until_converged();
    net.crash(2);
    net.set_ahead(2, IDLE_MS + MINUTE_MS);
    net.start(2);
    for _ in 0..100 {
        let opened = net.open(2, key(1), Some(seen.clone()));
        let is_denied = matches!(opened, OpenOutcome::NotFound | OpenOutcome::Ended(_));
        assert!(!is_denied, "{opened:?} {} ms after the start", net.now.0 % 1_000);
        net.step();
    }
    net.run_ms(20_000);
    assert!(matches!(net.open(2, key(1), Some(seen)), OpenOutcome::Session { .. }));
    for host in [0, 1] {
        assert_eq!(net.register(host, key(1), "register"), "still there", "at {host}");
    }
}

/// Tests rule wrong-clock (H3): a process forgets nothing while its clock is wrong or not yet
/// compared.
#[test]
fn a_wrong_clock_purges_no_session() {
    let mut net = Net::with_session(2);
    let late = net.now.plus(LIFE_MS + MINUTE_MS);
    let node = net.node_mut(1);
    node.handle_skipped_time(late);
    let wrong = ClockState::Wrong { cluster_ahead_ms: 0 };
    for (state, left) in [(ClockState::Unknown, 1), (wrong, 1), (ClockState::Right, 0)] {
        node.handle_clock(state);
        node.handle_tick(late);
        assert_eq!(node.store().sessions(), left);
    }
}

/// Tests rules creator-sets-header (A5) and wrong-clock (H3): a process that has stamped sessions
/// with a clock that is ahead cannot make a header that others accept. The login fails at once.
#[test]
fn a_login_that_every_owner_would_refuse_fails_at_once() {
    let mut net = Net::synced(2);
    let ahead = net.now.plus(MINUTE_MS);
    net.node_mut(1).next_timestamp(ahead);
    net.node_mut(1).handle_clock(ClockState::Wrong { cluster_ahead_ms: 0 });
    let begin = net.now;
    let creation = net.creation(1, key(1), vec![set("register", "x")]);
    assert_eq!(
        net.try_commit(1, creation),
        protocol::CommitOutcome::Unavailable(UnavailableReason::SkewedTimestamps)
    );
    assert_eq!(net.now, begin);
}

/// Tests rules execute-once (F1) and wrong-clock (H3): repeated edits are recognised, even if their
/// sender has corrected its clock meanwhile.
#[test]
fn edits_count_once_though_the_clock_is_corrected() {
    let mut net = Net::with_session(2);
    net.lose(|envelope| matches!(envelope.message, Message::Forwarded { .. }));
    let edits = net.edits(1, key(1), vec![Edit::Add(name("counter"), 1)]);
    net.node_mut(1).handle_clock(ClockState::Wrong { cluster_ahead_ms: -3_000 });
    net.ask(1, edits);
    net.run_ms(100);
    net.node_mut(1).handle_clock(ClockState::Wrong { cluster_ahead_ms: 0 });
    net.run_ms(REQUEST_MS);
    assert!(net.count(is_forward) > 2);
    assert_eq!(net.counter(0, key(1), "counter"), 1);
}

/// Tests rule execute-once (F1): the same if the clock of the executing node turns out to be ahead.
#[test]
fn edits_count_once_though_the_executing_clock_was_ahead() {
    let mut net = Net::with_session(2);
    net.set_ahead(0, 3_000);
    net.run_ms(2_000);
    let edits = net.edits(1, key(1), vec![Edit::Add(name("counter"), 1)]);
    net.node_mut(1).handle_clock(ClockState::Wrong { cluster_ahead_ms: 0 });
    net.lose(|envelope| matches!(envelope.message, Message::Forwarded { outcome: Some(_), .. }));
    net.ask(1, edits);
    net.run_ms(100);
    net.node_mut(0).handle_clock(ClockState::Wrong { cluster_ahead_ms: -3_000 });
    net.node_mut(1).handle_clock(ClockState::Right);
    net.run_ms(REQUEST_MS);
    assert_eq!(net.counter(0, key(1), "counter"), 1);
}

/// Tests rule wrong-clock (H3): a node that has just started answers that an old session does not
/// exist, as soon as its clock is known to be right, and not that the session is unavailable.
#[test]
fn an_old_cookie_is_not_an_error_on_a_starting_node() {
    let mut net = Net::with_session(3);
    net.node_mut(2).handle_clock(ClockState::Unknown);
    let ticket = net.ask_open(2, key(2), Some(net.version(0, key(1))));
    net.run_ms(200);
    net.node_mut(2).handle_clock(ClockState::Right);
    assert_eq!(net.opened(2, ticket), OpenOutcome::NotFound);
}
