//! Runs the fuzz targets on their committed inputs, without a fuzzer, on any toolchain.
#![cfg(all(feature = "axum", feature = "local"))]

#[allow(unreachable_pub, reason = "it is the root of a crate as well")]
#[path = "../fuzz/src/lib.rs"]
mod targets;

#[path = "../../protocol/tests/support/replay.rs"]
mod replay;

use replay::replay;

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus");

/// No text makes the parser panic, and every refusal has an explanation.
#[test]
fn corpus_configurations_parse_or_give_a_clear_error() {
    assert!(replay(format!("{CORPUS}/config"), targets::config) >= 10);
}

/// Tests rule ignore-bad-tokens (K4): no cookie causes an error response, and no token hides a
/// session.
#[test]
fn cookies_of_the_corpus_are_read_or_ignored() {
    assert!(replay(format!("{CORPUS}/cookies"), targets::cookies) >= 10);
}
