//! How long requests wait for a node that has crashed.

use protocol::limits::{STALLED_MS, SUSPECT_MS, TICK_MS};
use protocol::{Ack, AckReport, Commit, OpenOutcome};

use crate::support::{Net, key, set};

/// A few round trips, and far less than a tick.
const AT_ONCE_MS: u64 = 15;

/// Tests rule ack-level (C1).
#[test]
fn no_commit_waits_for_a_suspected_owner() {
    let mut net = Net::with_session(3);
    net.crash(2);
    net.run_ms(2 * SUSPECT_MS);
    for is_end in [false, true] {
        let edit = Commit { level: Ack::All, ..net.edits(0, key(1), vec![set("a", "b")]) };
        let (commit, began) = (if is_end { net.end(0, key(1), Ack::All) } else { edit }, net.now);
        assert_eq!(net.commit(0, commit).report, AckReport { asked: 2, got: 1 });
        assert!(net.now.since(began) <= AT_ONCE_MS, "{} ms", net.now.since(began));
    }
}

/// Tests rules ack-level (C1), owners-write (N2) and read-covers-token (K2): a visitor goes from
/// node to node, from a crash until long after the suspicion.
#[test]
fn requests_wait_little_before_a_suspicion_and_not_at_all_after_it() {
    for (copies, crashed) in [(0, 0), (2, 0), (2, 1), (3, 0), (3, 2)] {
        let owners = &[0, 1, 2, 3][..if copies == 0 { 4 } else { usize::from(copies) }];
        let (mut net, key) = Net::owned_by(4, copies, owners);
        let mut seen = net.save(crashed, key, Ack::All, vec![set("a", "b")]).version;
        net.crash(crashed);
        let crash = net.now;
        // Edits that are forwarded in this time may go to the crashed node.
        net.run_ms(2 * TICK_MS);
        for host in (0..4).filter(|host| *host != crashed).cycle().take(120) {
            let began = net.now;
            let opened = net.open(host, key, Some(seen.clone()));
            assert!(matches!(opened, OpenOutcome::Session { .. }), "{opened:?}");
            let (read_ms, context) = (net.now.since(began), seen);
            let commit =
                Commit { context, level: Ack::All, ..net.edits(host, key, vec![set("a", "c")]) };
            seen = net.commit(host, commit).version;
            let write_ms = net.now.since(began) - read_ms;
            let is_suspected = began.since(crash) > SUSPECT_MS + 2 * TICK_MS;
            let limit = if is_suspected { AT_ONCE_MS } else { STALLED_MS + TICK_MS + AT_ONCE_MS };
            assert!(
                read_ms.max(write_ms) <= limit,
                "{copies} copies, host {host}: {read_ms} and {write_ms} ms"
            );
            net.run_ms(20);
        }
        assert!(net.now.since(crash) > 2 * SUSPECT_MS);
    }
}

/// Tests rule ack-level (C1): the last message of the node arrives after a batch has left for it.
#[test]
fn a_crash_is_noticed_although_a_message_has_crossed_the_batch() {
    let mut net = Net::with_session(2);
    net.ask_save(1, key(1), Ack::Local, vec![set("a", "last words")]);
    net.crash(1);
    for limit_ms in [STALLED_MS + TICK_MS + AT_ONCE_MS, 0] {
        let began = net.now;
        assert_eq!(net.save(0, key(1), Ack::One, vec![set("b", "c")]).report.got, 0);
        assert!(net.now.since(began) <= limit_ms, "{} ms", net.now.since(began));
    }
}
