//! Frames from the network, and nodes under any sequence of events and of views.

#![allow(clippy::wildcard_enum_match_arm, reason = "a target looks for one kind of message")]

mod cluster;
#[allow(dead_code, unused_imports, reason = "the tests of the protocol use the rest")]
#[path = "../../../crates/internal/protocol/tests/support/mod.rs"]
mod support;

use protocol::Envelope;
use protocol::wire::parts::Assembler;
use protocol::wire::{Frame, Hello};
use protocol::{Fencing, FencingPolicy, Standing};
use session::{Incarnation, Time};

use cluster::FuzzedCluster;

/// Decodes `bytes` as an introduction, as a frame, and as a part of a long message. Decoded messages
/// are delivered to a node.
///
/// # Panics
/// If a decoded value changes when it is encoded and decoded again.
pub fn frame(bytes: &[u8]) -> bool {
    if let Ok(hello) = Hello::decode(bytes) {
        assert_eq!(Hello::decode(&hello.encode()), Ok(hello));
        return true;
    }
    let frame = match Assembler::default().handle_part(bytes) {
        Ok(Some(envelope)) => Ok(Frame::Envelope(envelope)),
        Ok(None) | Err(_) => Frame::decode(bytes),
    };
    let Ok(frame) = frame else {
        return false;
    };
    assert_eq!(Frame::decode(&frame.encode()).as_ref(), Ok(&frame));
    match frame {
        Frame::Envelope(envelope) => deliver(envelope),
        Frame::Heartbeat(beat) => {
            let view = protocol::View::fixed(["a".into(), "b".into()], protocol::Copies::All);
            let fencing = Fencing::new("a".into(), FencingPolicy::Withdraw, &view, None);
            let mut standing = Standing::new(Incarnation(1), fencing);
            standing.handle_up(&"b".into(), Incarnation(2), Time(1_000));
            standing.handle_heartbeat(&"b".into(), beat, Time(1_010));
            standing.handle_tick(Time(1_050));
        }
        // The crate `membership` decodes its own messages. No shard reads the other kinds.
        _ => {}
    }
    true
}

/// A node drops a message of another view unread. So the message arrives once with its own epoch,
/// and twice with the epoch of the node.
fn deliver(mut envelope: Envelope) {
    let mut cluster = FuzzedCluster::fixed(&[]);
    let net = &mut cluster.net;
    net.is_correct = false;
    envelope.from = net.incarnation(1);
    envelope.to = net.incarnation(0);
    envelope.shard = 0;
    envelope.generation = net.node(0).view().generation;
    let current = net.node(0).view().epoch;
    for epoch in [envelope.epoch, current, current] {
        net.handle(0, envelope.from, Envelope { epoch, ..envelope.clone() });
        net.check();
    }
    assert_eq!(net.node(0).counters().strangers, 0, "the node has not read the message");
    cluster.pass(5_000);
    cluster.net.check();
}

/// Applies the events in `bytes` to two nodes and checks the invariants after each. Then the
/// network heals, and the nodes must become equal. The first byte decides whether messages are
/// forged; then only the derived values are checked. All bytes are events, so the result says
/// whether the events try to create a session.
///
/// # Panics
/// If two copies of equal version differ (I-DET), a copy loses something (I-MONO), a session comes
/// back (I-TOMB), a derived number is wrong (I-DIGEST), a correct node is accused of a violation
/// (V10), or the nodes do not become equal.
pub fn node(bytes: &[u8]) -> bool {
    let (first, events) = bytes.split_first().unwrap_or((&0, &[]));
    let mut cluster = FuzzedCluster::fixed(events);
    run(&mut cluster, first.is_multiple_of(2));
    !cluster.created.is_empty()
}

/// The same for two nodes, and a third that may join, under changing views that reach each node
/// late, in any order or never. Returns true if the view has changed.
///
/// # Panics
/// Same as [`node`](fn@node), and also if a transition does not end.
pub fn views(bytes: &[u8]) -> bool {
    let (first, events) = bytes.split_first().unwrap_or((&0, &[]));
    let mut cluster = FuzzedCluster::agreed(u16::from(first >> 2 & 3), events);
    let first_epoch = cluster.net.view().epoch;
    run(&mut cluster, !first.is_multiple_of(4));
    cluster.net.view().epoch != first_epoch
}

fn run(cluster: &mut FuzzedCluster<'_>, is_correct: bool) {
    cluster.net.is_correct = is_correct;
    cluster.run();
    if is_correct {
        cluster.calm();
    }
}
