//! Tests of the public interface: commands, and the committed inputs of the fuzz target.

mod commands;

#[allow(unreachable_pub, reason = "it is the root of a crate as well")]
#[path = "../../fuzz/src/lib.rs"]
mod targets;

#[path = "../../../protocol/tests/support/replay.rs"]
mod replay;

#[test]
fn no_committed_input_breaks_the_parser() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/resp");
    assert!(replay::replay(folder, targets::connection) >= 8);
}
