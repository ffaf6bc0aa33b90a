//! Replays the committed inputs of the fuzz targets, without a fuzzer, on any toolchain.

#[allow(unreachable_pub, reason = "it is the root of a crate as well")]
#[path = "../fuzz/src/lib.rs"]
mod targets;

#[path = "../../protocol/tests/support/replay.rs"]
mod replay;

use replay::replay;

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus");

/// Tests rule frame-format (W1): a node survives every message of a peer.
#[test]
fn corpus_messages_are_handled_or_rejected() {
    assert!(replay(format!("{CORPUS}/message"), targets::message) >= 9);
}

/// Tests rule frame-format (W1): a voter survives every request, and the state it applies is valid.
#[test]
fn corpus_requests_are_handled_or_rejected() {
    assert!(replay(format!("{CORPUS}/request"), targets::request) >= 40);
}
