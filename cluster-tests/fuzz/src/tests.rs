//! Replays the committed inputs of the fuzz targets, without a fuzzer and on any toolchain.

use std::path::Path;

/// Runs every input of a target and returns their number.
fn replay(target: &str, run: fn(&[u8])) -> usize {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target);
    let mut files: Vec<_> = std::fs::read_dir(folder)
        .expect("the folder of inputs")
        .map(|entry| entry.expect("an input").path())
        .collect();
    files.sort();
    for file in &files {
        println!("{}", file.display());
        run(&std::fs::read(file).expect("an input"));
    }
    files.len()
}

/// Tests rule frame-format (W1): a node survives every message of a peer.
#[test]
fn corpus_messages_are_handled_or_rejected() {
    assert!(replay("message", crate::membership::message) >= 9);
}

/// Tests rule frame-format (W1): a voter survives every request, and the state it applies is valid.
#[test]
fn corpus_requests_are_handled_or_rejected() {
    assert!(replay("request", crate::membership::request) >= 40);
}

/// Tests rule frame-format (W1): no input makes the decoder or the node panic.
#[test]
fn frames_of_the_corpus_are_read_or_refused() {
    assert!(replay("frame", crate::protocol::frame) >= 30);
}

/// Tests rules merge-needs-base (R3) and version-determines-content (R4): after any events, copies
/// of equal version are equal, and nothing is lost.
#[test]
fn nodes_survive_the_events_of_the_corpus() {
    assert!(replay("node", crate::protocol::node) >= 10);
}

/// Tests rules view-epochs (V1) and drop-after-handoff (V9): the same under changing views that
/// reach nodes late or never.
#[test]
fn nodes_survive_the_views_of_the_corpus() {
    assert!(replay("views", crate::protocol::views) >= 10);
}

/// No text makes the parser panic, and every refusal has an explanation.
#[test]
fn corpus_configurations_parse_or_give_a_clear_error() {
    assert!(replay("config", crate::replica::config) >= 10);
}

/// Tests rule ignore-bad-tokens (K4): no cookie causes an error response, and no token hides a
/// session.
#[test]
fn cookies_of_the_corpus_are_read_or_ignored() {
    assert!(replay("cookies", crate::replica::cookies) >= 10);
}

/// Tests rule ignore-bad-tokens (K4): the decoder never panics, and every value has only one valid
/// encoding.
#[test]
fn every_cookie_value_has_one_valid_encoding() {
    assert!(replay("token", crate::session::token) >= 15);
}

#[test]
fn no_committed_input_breaks_the_parser() {
    assert!(replay("resp", crate::resp::connection) >= 8);
}
