//! Replays the seeds and the corpus of each fuzz target, without a fuzzer.

use std::fs;
use std::path::Path;

use protocol::wire::WIRE_VERSION_MIN;

use crate::corpus::{self, Inputs, WIRE_TARGETS};

/// How many inputs must get past the decoder. The others test only that bad input is refused.
/// `recorded` leaves room for a run of the fuzzer, which replaces inputs.
struct Valid {
    seeds: usize,
    recorded: usize,
}

fn replay(target: &str, run: fn(&[u8]) -> bool, Valid { seeds, recorded }: Valid) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let valid = count_valid(target, run, &corpus::seeds(&root, target).unwrap());
    assert!(valid >= seeds, "only {valid} seeds are valid, instead of {seeds}");

    let text = fs::read_to_string(corpus::path(&root, target)).unwrap();
    let valid = count_valid(target, run, &corpus::parse(&text).unwrap());
    assert!(
        valid >= recorded,
        "only {valid} recorded inputs are valid, instead of {recorded}; if their format has \
         changed, run `cargo x fuzz --target {target}`"
    );
}

/// An input with an earlier wire version may still decode, but does not count.
fn count_valid(target: &str, run: fn(&[u8]) -> bool, inputs: &Inputs) -> usize {
    let mut valid = 0;
    for (name, bytes) in inputs {
        println!("{name}");
        let is_current = !WIRE_TARGETS.contains(&target) || bytes.starts_with(&[WIRE_VERSION_MIN]);
        if run(bytes) && is_current {
            valid += 1;
        }
    }
    println!("{target}: {valid} of {} inputs are valid", inputs.len());
    valid
}

#[test]
fn a_corpus_keeps_every_byte() {
    let inputs = Inputs::from([("all".into(), (0..=255).collect()), ("empty".into(), Vec::new())]);
    assert_eq!(corpus::parse(&corpus::format(&inputs)).unwrap(), inputs);
}

#[test]
fn a_damaged_corpus_is_refused() {
    for text in ["a %", "a %0", "a %zz", "a 1\na 2"] {
        assert!(corpus::parse(text).is_err(), "{text}");
    }
}

/// Tests rule frame-format (W1): a node survives every message of a peer.
#[test]
fn corpus_messages_are_handled_or_rejected() {
    replay("message", crate::membership::message, Valid { seeds: 10, recorded: 16 });
}

/// Tests rule frame-format (W1): a voter survives every request, and the state it applies is valid.
#[test]
fn corpus_requests_are_handled_or_rejected() {
    replay("request", crate::membership::request, Valid { seeds: 40, recorded: 19 });
}

/// Tests rule frame-format (W1): no input makes the decoder or the node panic.
#[test]
fn frames_of_the_corpus_are_read_or_refused() {
    replay("frame", crate::protocol::frame, Valid { seeds: 47, recorded: 70 });
}

/// Tests rules merge-needs-base (R3) and version-determines-content (R4): after any events, copies
/// of equal version are equal, and nothing is lost.
#[test]
fn nodes_survive_the_events_of_the_corpus() {
    replay("node", crate::protocol::node, Valid { seeds: 0, recorded: 110 });
}

/// Tests rules view-epochs (V1) and drop-after-handoff (V9): the same under changing views that
/// reach nodes late or never.
#[test]
fn nodes_survive_the_views_of_the_corpus() {
    replay("views", crate::protocol::views, Valid { seeds: 0, recorded: 140 });
}

/// No text makes the parser panic, and every refusal has an explanation.
#[test]
fn corpus_configurations_parse_or_give_a_clear_error() {
    replay("config", crate::replica::config, Valid { seeds: 66, recorded: 7 });
}

/// Tests rule ignore-bad-tokens (K4): no cookie causes an error response, and no token hides a
/// session.
#[test]
fn cookies_of_the_corpus_are_read_or_ignored() {
    replay("cookies", crate::replica::cookies, Valid { seeds: 0, recorded: 54 });
}

/// Tests rule ignore-bad-tokens (K4): the decoder never panics, and every value has only one valid
/// encoding.
#[test]
fn every_cookie_value_has_one_valid_encoding() {
    replay("token", crate::session::token, Valid { seeds: 0, recorded: 10 });
}

#[test]
fn no_committed_input_breaks_the_parser() {
    replay("resp", crate::resp::connection, Valid { seeds: 0, recorded: 13 });
}
