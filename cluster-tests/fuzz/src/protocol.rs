//! Frames from the network, and nodes under any sequence of events and of views.

#![allow(clippy::wildcard_enum_match_arm, reason = "a target looks for one kind of message")]

mod cluster;
#[allow(dead_code, unused_imports, reason = "the tests of the protocol use the rest")]
#[path = "../../../crates/internal/protocol/tests/support/mod.rs"]
mod support;

use protocol::wire::{Frame, Hello, WIRE_VERSION};
use session::{Incarnation, Time};

use cluster::FuzzedCluster;

/// Decodes `bytes` as a frame, as an introduction, and as the content of either. Decoded messages
/// are delivered to a node.
///
/// # Panics
/// If a decoded value changes when it is encoded and decoded again.
pub fn frame(bytes: &[u8]) {
    read(bytes);
    for kind in 1..=3 {
        read(&[&[WIRE_VERSION, kind], bytes].concat());
    }
}

fn read(bytes: &[u8]) {
    if let Ok(hello) = Hello::decode(bytes) {
        assert_eq!(Hello::decode(&hello.encode()), Ok(hello));
    }
    let Ok(frame) = Frame::decode(bytes) else {
        return;
    };
    assert_eq!(Frame::decode(&frame.encode()).as_ref(), Ok(&frame));
    match frame {
        Frame::Envelope(mut envelope) => {
            let mut cluster = FuzzedCluster::fixed(&[]);
            let net = &mut cluster.net;
            net.is_correct = false;
            (envelope.from, envelope.to) = (net.incarnation(1), net.incarnation(0));
            (envelope.shard, envelope.generation) = (0, 0);
            for _ in 0..2 {
                net.handle(0, envelope.from, envelope.clone());
                net.check();
            }
            cluster.pass(5_000);
            cluster.net.check();
        }
        Frame::Heartbeat(beat) => {
            let mut liveness = protocol::Liveness::new(Incarnation(1));
            liveness.handle_up(&"b".into(), Incarnation(2), Time(1_000));
            liveness.handle_heartbeat(&"b".into(), beat, Time(1_010));
            liveness.handle_tick(Time(1_050));
        }
        // The crate `membership` decodes its own messages. Further kinds exist only in the trial
        // build of a next release.
        _ => {}
    }
}

/// Applies the events in `bytes` to two nodes and checks the invariants after each. Then the
/// network heals, and the nodes must become equal. The first byte decides whether messages are
/// forged; then only the derived values are checked.
///
/// # Panics
/// If two copies of equal version differ (I-DET), a copy loses something (I-MONO), a session comes
/// back (I-TOMB), a derived number is wrong (I-DIGEST), a correct node is accused of a violation
/// (V10), or the nodes do not become equal.
pub fn node(bytes: &[u8]) {
    let (first, events) = bytes.split_first().unwrap_or((&0, &[]));
    run(FuzzedCluster::fixed(events), first.is_multiple_of(2));
}

/// The same for two nodes, and a third that may join, under changing views that reach each node
/// late, in any order or never.
///
/// # Panics
/// Same as [`node`](fn@node), and also if a transition does not end.
pub fn views(bytes: &[u8]) {
    let (first, events) = bytes.split_first().unwrap_or((&0, &[]));
    run(FuzzedCluster::agreed(u16::from(first >> 2 & 3), events), !first.is_multiple_of(4));
}

fn run(mut cluster: FuzzedCluster<'_>, is_correct: bool) {
    cluster.net.is_correct = is_correct;
    cluster.run();
    if is_correct {
        cluster.calm();
    }
}
