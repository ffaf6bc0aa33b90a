//! The encoded bytes of every message, recorded in `wire_golden.txt` in the oldest wire version
//! that this release supports.
//!
//! A node of the previous release must decode these bytes. If you change one of them, raise
//! `WIRE_VERSION` and keep supporting the previous version. Only when that support ends, raise
//! `WIRE_VERSION_MIN` and record the bytes again: `REPLICA_BLESS=1 cargo test -p replica-protocol`.
//! `cargo test -p replica-protocol --features next` tests this with the trial build of a next
//! release.

#[allow(dead_code, reason = "each test file uses a part of it")]
#[path = "support/values.rs"]
mod values;

#[path = "support/golden.rs"]
mod golden;

use std::collections::BTreeSet;

use protocol::wire::{Frame, Hello, WIRE_VERSION_MIN};

use values::{frames, frames_since_5, frames_since_6, frames_since_7, hellos, kind};

const GOLDEN: &str = include_str!("wire_golden.txt");
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/wire_golden.txt");

/// Tests rule frame-format (W1): encoded bytes change only together with the wire version.
#[test]
fn the_bytes_of_a_message_change_only_with_the_wire_version() {
    let frames = frames().into_iter().map(|(label, frame)| (label, frame.encode(WIRE_VERSION_MIN)));
    let hellos = hellos().into_iter().map(|(label, hello)| (label, hello.encode()));
    golden::check(FILE, GOLDEN, &golden::text_of(WIRE_VERSION_MIN, frames.chain(hellos)));
}

/// Tests rule frame-format (W1): recorded bytes decode to the original values.
#[test]
fn the_recorded_bytes_are_read_as_the_values_that_were_written() {
    for (label, frame) in frames() {
        assert_eq!(Frame::decode(&golden::bytes_of(GOLDEN, &label)), Ok(frame), "{label}");
    }
    for (label, hello) in hellos() {
        assert_eq!(Hello::decode(&golden::bytes_of(GOLDEN, &label)), Ok(hello), "{label}");
    }
}

/// Tests rules frame-format (W1) and publish-at-most-once (W3).
#[test]
fn the_frames_of_version_5_keep_their_bytes() {
    const GOLDEN: &str = include_str!("wire_golden_5.txt");
    const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/wire_golden_5.txt");
    let frames = frames_since_5().into_iter().map(|(label, frame)| (label, frame.encode(5)));
    golden::check(FILE, GOLDEN, &golden::text_of(5, frames));
    for (label, frame) in frames_since_5() {
        assert_eq!(Frame::decode(&frame.encode(5)), Ok(frame), "{label}");
    }
}

/// Tests rule frame-format (W1).
#[test]
fn the_frames_of_version_6_keep_their_bytes() {
    const GOLDEN: &str = include_str!("wire_golden_6.txt");
    const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/wire_golden_6.txt");
    let frames = frames_since_6().into_iter().map(|(label, frame)| (label, frame.encode(6)));
    golden::check(FILE, GOLDEN, &golden::text_of(6, frames));
    for (label, frame) in frames_since_6() {
        assert_eq!(Frame::decode(&frame.encode(6)), Ok(frame), "{label}");
    }
}

/// Tests rule frame-format (W1).
#[test]
fn the_frames_of_version_7_keep_their_bytes() {
    const GOLDEN: &str = include_str!("wire_golden_7.txt");
    const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/wire_golden_7.txt");
    let frames = frames_since_7().into_iter().map(|(label, frame)| (label, frame.encode(7)));
    golden::check(FILE, GOLDEN, &golden::text_of(7, frames));
    for (label, frame) in frames_since_7() {
        assert_eq!(Frame::decode(&frame.encode(7)), Ok(frame), "{label}");
    }
}

#[test]
fn every_kind_of_message_is_recorded() {
    let kinds: BTreeSet<usize> = frames()
        .iter()
        .chain(&frames_since_5())
        .chain(&frames_since_6())
        .filter_map(|(_, frame)| match frame {
            Frame::Envelope(envelope) => Some(kind(&envelope.message)),
            Frame::Heartbeat(_)
            | Frame::MembershipMessage(_)
            | Frame::Publication(_)
            | Frame::Profile(_) => None,
        })
        .collect();
    assert!(kinds.into_iter().eq(0..19));
}
