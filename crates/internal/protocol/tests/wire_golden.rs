//! The encoded bytes of every message, recorded in `wire_golden.txt`.
//!
//! A node of the previous release must decode these bytes. If you change one of them, raise
//! `WIRE_VERSION` and keep supporting the previous version. Only when that support ends, raise
//! `WIRE_VERSION_MIN` and record the bytes again: `REPLICA_BLESS=1 cargo test -p replica-protocol`.

#[allow(dead_code, reason = "each test file uses a part of it")]
#[path = "support/values.rs"]
mod values;

#[path = "support/golden.rs"]
mod golden;

use std::collections::BTreeSet;

use protocol::wire::{Frame, Hello, WIRE_VERSION_MIN};

use values::{batch, frames, hellos, kind};

const GOLDEN: &str = include_str!("wire_golden.txt");
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/wire_golden.txt");

/// Tests rule frame-format (W1): encoded bytes change only together with the wire version.
#[test]
fn the_bytes_of_a_message_change_only_with_the_wire_version() {
    let frames = frames().into_iter().map(|(label, frame)| (label, frame.encode()));
    let hellos = hellos().into_iter().map(|(label, hello)| (label, hello.encode()));
    golden::check(FILE, GOLDEN, &golden::text_of(WIRE_VERSION_MIN, frames.chain(hellos)));
}

/// Tests rules frame-format (W1), version-overlap (W2) and publish-at-most-once (W3): recorded bytes
/// decode to the original values.
#[test]
fn the_recorded_bytes_are_read_as_the_values_that_were_written() {
    for (label, frame) in frames() {
        assert_eq!(Frame::decode(&golden::bytes_of(GOLDEN, &label)), Ok(frame), "{label}");
    }
    for (label, hello) in hellos() {
        assert_eq!(Hello::decode(&golden::bytes_of(GOLDEN, &label)), Ok(hello), "{label}");
    }
}

/// Tests rule frame-format (W1). A long batch has this form.
#[test]
fn a_batch_is_also_read_in_its_plain_form() {
    let bytes = golden::bytes_of(include_str!("wire_golden_plain.txt"), "deltas");
    assert_eq!(Frame::decode(&bytes), Ok(batch(7)));
}

/// Tests rules version-overlap (W2) and list-changes-in-two-steps (G15).
#[test]
fn only_list_reports_locks_and_groups_have_the_latest_version() {
    for (label, frame) in frames() {
        let is_new = matches!(frame, Frame::ListReport(_)) || label.contains("v8-");
        assert_eq!(frame.encode()[0] > WIRE_VERSION_MIN, is_new, "{label}");
    }
}

#[test]
fn every_kind_of_message_is_recorded() {
    let kinds: BTreeSet<usize> = frames()
        .iter()
        .filter_map(|(_, frame)| match frame {
            Frame::Envelope(envelope) => Some(kind(&envelope.message)),
            Frame::Heartbeat(_)
            | Frame::MembershipMessage(_)
            | Frame::Publication(_)
            | Frame::Profile(_)
            | Frame::ListReport(_) => None,
        })
        .collect();
    assert!(kinds.into_iter().eq(0..22));
}
