//! Sending deltas right after a commit, and what happens if they are lost.

use protocol::{Ack, Message};
use session::{DeltaBody, VersionVector};

use crate::support::{Net, is_deltas, is_repair, key, set};

/// Tests rule extract-on-send (R2): a peer does not get what it already has.
#[test]
fn a_delta_holds_only_what_the_peer_lacks() {
    let mut net = Net::synced(2);
    net.create_with(0, key(1), vec![set("large", &"x".repeat(9_000))]);
    net.run_until_converged();
    net.log.clear();
    net.write(0, key(1), "1");
    net.run_until_converged();
    let batches: Vec<_> = net.log.iter().filter(|e| is_deltas(e)).collect();
    assert_eq!(batches.len(), 1);
    let Message::Deltas(batch) = &batches[0].message else {
        unreachable!("filtered by is_deltas");
    };
    assert!(batch.deltas.len() == 1 && batch.deltas[0].size_bytes() < 300);
    assert_eq!(net.register(1, key(1), "register"), "1");
    assert_eq!(net.register(1, key(1), "large").len(), 9_000);
}

/// A write by `a` reaches only `c`, which writes onto it. So the delta from `c` to `b` has a gap.
fn gap_at_b(exists_at_b: bool) -> Net {
    let mut net = Net::synced(3);
    let (a, b) = (net.incarnation(0), net.incarnation(1));
    if exists_at_b {
        net.create_everywhere(0, key(1));
    }
    net.lose(move |e| e.from == a && e.to == b && is_deltas(e));
    if exists_at_b {
        net.write(0, key(1), "of a");
    } else {
        net.create(0, key(1));
    }
    let version = net.version(0, key(1));
    net.run_until("c has it", |net| net.version(2, key(1)) == version);
    net.save(2, key(1), Ack::Local, vec![set("other", "of c")]);
    net
}

/// Tests rule merge-needs-base (R3): merging onto a gap would hide it, so the delta is refused and
/// extracted again.
#[test]
fn a_delta_is_not_merged_onto_a_gap() {
    let mut net = gap_at_b(true);
    let before = net.version(1, key(1));
    net.run_until("b has seen the gap", |net| net.node(1).counters().gaps == 1);
    assert_eq!(net.version(1, key(1)), before, "no part of the delta was merged");
    net.run_until("b has both", |net| net.version(1, key(1)) == net.version(2, key(1)));
    assert_eq!(net.register(1, key(1), "register"), "of a");
    assert_eq!(net.register(1, key(1), "other"), "of c");
    assert_eq!(net.count(is_repair), 0, "one more round trip was enough");
}

/// Tests rule fragments-create-nothing (U): a fragment does not create a session.
#[test]
fn a_fragment_does_not_create_a_session() {
    let mut net = gap_at_b(false);
    net.run_until("b has seen the gap", |net| net.node(1).counters().gaps == 1);
    assert!(net.session(1, key(1)).is_none());
    net.run_until("b has all of it", |net| net.session(1, key(1)) == net.session(2, key(1)));
    assert_eq!(net.register(1, key(1), "other"), "of c");
}

/// Tests rule edits-are-atomic (R5): no copy ever holds only a part of a commit.
#[test]
fn the_edits_of_one_commit_arrive_together() {
    let mut net = Net::with_session(3);
    for i in 0..20 {
        let value = i.to_string();
        net.save(0, key(1), Ack::Local, vec![set("left", &value), set("right", &value)]);
        for _ in 0..3 {
            net.step();
            for host in 0..3 {
                let both = ["left", "right"].map(|name| net.register(host, key(1), name));
                assert_eq!(both[0], both[1], "at host {host}");
            }
        }
    }
    net.run_until_converged();
    assert_eq!(net.register(2, key(1), "left"), "19");
}

/// Tests rule dirty-until-acked (B1): an acknowledgement confirms only the batch that it names.
#[test]
fn an_ack_confirms_no_batch_but_its_own() {
    let mut net = Net::with_session(2);
    net.create_everywhere(0, key(2));
    let mut first = true;
    net.lose(move |e| is_deltas(e) && std::mem::take(&mut first));
    net.write(0, key(1), "lost");
    net.write(0, key(2), "arrives");
    net.run_until("the second arrives", |net| net.register(1, key(2), "register") == "arrives");
    net.run_ms(100);
    let lag = net.node(0).lags().next().expect("a peer");
    assert_eq!(lag.sessions, 1, "the first is still dirty");
    net.run_until_converged();
    assert_eq!(net.register(1, key(1), "register"), "lost");
}

/// Tests rule writer-replicates (B2): in a full mesh, forwarding deltas would multiply every write.
#[test]
fn a_merged_delta_is_not_passed_on() {
    let mut net = Net::with_session(4);
    net.log.clear();
    for _ in 0..10 {
        net.write(0, key(1), "x");
        net.run_until_converged();
    }
    let a = net.incarnation(0);
    assert_eq!(net.count(|e| is_deltas(e) && e.from != a), 0);
    assert_eq!(net.count(is_deltas), 30, "each write once to each of the three others");
}

/// Tests rule delta-base (B3): `base` is the version that the peer last acknowledged, however many
/// writes followed.
#[test]
fn deltas_build_on_what_was_acknowledged_last() {
    let mut net = Net::with_session(2);
    let acknowledged = net.version(0, key(1));
    net.lose(|e| matches!(e.message, Message::Ack { .. }));
    for value in ["1", "2", "3"] {
        net.write(0, key(1), value);
        net.run_ms(10);
    }
    let bases: Vec<VersionVector> = net
        .log
        .iter()
        .filter_map(|envelope| match &envelope.message {
            Message::Deltas(batch) => match &batch.deltas[0].body {
                DeltaBody::Fragment(change) => Some(change.base.clone()),
                DeltaBody::End(_) => None,
            },
            _ => None,
        })
        .filter(|base| !base.is_empty())
        .collect();
    assert_eq!(bases, vec![acknowledged; 3]);
    assert_eq!(net.register(1, key(1), "register"), "3", "each delta includes the earlier writes");
}
