//! Replays the committed inputs of the fuzz targets, without a fuzzer, on any toolchain.

#[allow(unreachable_pub, reason = "it is the root of a crate as well")]
#[path = "../fuzz/src/lib.rs"]
mod targets;

#[path = "../../protocol/tests/support/replay.rs"]
mod replay;

/// Tests rule ignore-bad-tokens (K4): the decoder never panics, and every value has only one valid
/// encoding.
#[test]
fn every_cookie_value_has_one_valid_encoding() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/token");
    assert!(replay::replay(folder, targets::token) >= 15);
}
