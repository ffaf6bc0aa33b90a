//! Replays the committed inputs of the fuzz targets, without a fuzzer, on any toolchain.

#[allow(unreachable_pub, reason = "it is the root of a crate as well")]
#[path = "../fuzz/src/lib.rs"]
mod targets;

/// The named files of a corpus folder, compiled in.
macro_rules! inputs {
    ($folder:literal: $($file:literal)*) => {
        [$(($file, include_bytes!(concat!("../fuzz/corpus/", $folder, "/", $file)).as_slice())),*]
    };
}

/// Tests rule ignore-bad-tokens (K4): the decoder never panics, and every value has only one valid
/// encoding.
#[test]
fn every_cookie_value_has_one_valid_encoding() {
    let inputs = inputs!("token":
        "body-empty-version"
        "body-four-writers"
        "body-of-another-layout"
        "body-one-writer"
        "body-with-half-an-entry"
        "body-with-too-many-writers"
        "body-with-writers-out-of-order"
        "body-with-writers-of-64"
        "empty"
        "id"
        "id-with-unused-bits"
        "not-utf8"
        "token"
        "token-padded"
        "token-truncated"
    );
    for (file, bytes) in inputs {
        println!("{file}");
        targets::token(bytes);
    }
}
