//! Frames that no correct node sends are refused. `wire_golden.rs` and the storms of the simulator
//! (W1) check that what is encoded can be decoded.

#[allow(dead_code, reason = "each test file uses a part of it")]
#[path = "support/values.rs"]
mod values;

use protocol::limits::{COMPACT_BYTES_MAX, FRAME_BYTES_MAX};
use protocol::wire::{Frame, Hello, WIRE_VERSION, WIRE_VERSION_MIN, WireError, versions};
use protocol::{Batch, Envelope, MemoryPressure, Message};
use session::{
    Delta, DeltaBody, Edit, EncodedValue, HybridClock, Incarnation, SessionKey, SessionLimits,
    Slot, VersionVector,
};

use values::{NOW, frames, hellos, list_report};

/// An envelope with the encoded `message`, of generation 0 and epoch 1, from process 1 to 2.
fn envelope(message: &[u8]) -> Vec<u8> {
    [&[WIRE_VERSION, 1, 0, 1, 1, 2, 0, 0][..], message].concat()
}

fn encoded_frames() -> Vec<(String, Vec<u8>)> {
    frames().into_iter().map(|(label, frame)| (label, frame.encode())).collect()
}

/// `number` as bincode encodes it: one byte if it is small, else a mark and eight bytes.
fn varint(number: u64) -> Vec<u8> {
    match u8::try_from(number) {
        Ok(small) if small < 251 => vec![small],
        _ => [&[253][..], &number.to_le_bytes()].concat(),
    }
}

/// Tests rule frame-format (W1).
#[test]
fn truncated_and_padded_frames_are_refused() {
    for (label, mut bytes) in encoded_frames() {
        for length in 0..bytes.len() {
            let refused = Frame::decode(&bytes[..length]);
            assert_eq!(refused, Err(WireError::Undecodable), "{label} cut to {length} bytes");
        }
        bytes.push(0);
        assert_eq!(Frame::decode(&bytes), Err(WireError::Undecodable), "{label} and a byte");
    }
    for (label, hello) in hellos() {
        let bytes = hello.encode();
        for length in 0..bytes.len() {
            assert!(Hello::decode(&bytes[..length]).is_err(), "{label} cut to {length} bytes");
        }
    }
}

/// Tests rule frame-format (W1): a frame with one wrong byte is refused or has another meaning, but
/// never causes a panic.
#[test]
fn a_corrupt_byte_causes_no_panic() {
    for (_, bytes) in encoded_frames() {
        for at in 0..bytes.len().min(400) {
            for wrong in [0, 1, 0x7f, 0xfa, 0xfb, 0xfc, 0xfd, 0xfe, 0xff] {
                let mut bytes = bytes.clone();
                bytes[at] = wrong;
                if let Ok(read) = Frame::decode(&bytes) {
                    assert_eq!(Frame::decode(&read.encode()), Ok(read));
                }
            }
        }
    }
}

/// Tests rules frame-format (W1) and version-overlap (W2): for an unsupported version, the error
/// names it, and every introduction names the supported range.
#[test]
fn the_error_names_an_unsupported_wire_version() {
    let (_, frame) = frames().remove(0);
    let (_, hello) = hellos().remove(0);
    for version in 0..=u8::MAX {
        let mut bytes = frame.encode();
        bytes[0] = version;
        let is_supported = (WIRE_VERSION_MIN..=WIRE_VERSION).contains(&version);
        let expected =
            if is_supported { Ok(frame.clone()) } else { Err(WireError::Version(version)) };
        assert_eq!(Frame::decode(&bytes), expected);
        let mut bytes = hello.encode();
        bytes[0] = version;
        assert_eq!(Hello::decode(&bytes), Ok(Hello { version, ..hello.clone() }));
    }
}

/// Tests rule list-changes-in-two-steps (G15).
#[test]
fn a_list_report_that_is_too_long_or_has_an_empty_list_is_refused() {
    let decode = |report| Frame::decode(&Frame::ListReport(Box::new(report)).encode());
    let with_address =
        |bytes| protocol::ListReport { address: "a".repeat(bytes).into(), ..list_report() };
    assert!(decode(with_address(protocol::ListReport::BYTES_MAX - 100)).is_ok());
    assert_eq!(decode(with_address(protocol::ListReport::BYTES_MAX)), Err(WireError::Undecodable));
    let state = Some(protocol::MemberList::default().into());
    assert_eq!(
        decode(protocol::ListReport { state, ..list_report() }),
        Err(WireError::Undecodable)
    );
}

/// Tests rule version-overlap (W2): the latest version that both sides support is used.
#[test]
fn neighbouring_releases_have_a_version_in_common() {
    let (_, hello) = hellos().remove(0);
    let (min, max) = (WIRE_VERSION_MIN, WIRE_VERSION);
    for (version_min, version, common) in [
        (min, max, Some(max)),
        (min, max + 1, Some(max)),
        (max, max + 2, Some(max)),
        (min - 1, min, Some(min)),
        (max + 1, max + 2, None),
        (min - 2, min - 1, None),
        // No node supports such a range.
        (max, min - 1, None),
    ] {
        let hello = Hello { version_min, version, ..hello.clone() };
        assert_eq!(hello.common_version(), common, "{version_min} to {version}");
    }
}

/// Tests rule frame-format (W1).
#[test]
fn an_unknown_kind_of_frame_or_message_is_refused() {
    for kind in [0, 3, 8, u8::MAX] {
        assert_eq!(Frame::decode(&[WIRE_VERSION, kind, 0]), Err(WireError::Kind(kind)));
    }
    assert_eq!(Hello::decode(&[WIRE_VERSION, 1, 0]), Err(WireError::Kind(1)));
    assert!(Frame::decode(&envelope(&[14])).is_ok(), "the last message variant");
    for message in [15, 16, 250] {
        assert_eq!(Frame::decode(&envelope(&[message])), Err(WireError::Undecodable));
    }
    assert_eq!(Frame::decode(&envelope(&varint(1 << 31))), Err(WireError::Undecodable));
}

/// Tests rule frame-format (W1).
#[test]
fn bound_frame_bytes_max() {
    let longest = vec![WIRE_VERSION; FRAME_BYTES_MAX];
    assert_ne!(Frame::decode(&longest), Err(WireError::TooLong));
    let longer = vec![WIRE_VERSION; FRAME_BYTES_MAX + 1];
    assert_eq!(Frame::decode(&longer), Err(WireError::TooLong));
    assert_eq!(Hello::decode(&longer), Err(WireError::TooLong));
}

/// Tests rule frame-format (W1).
#[test]
fn bound_compact_bytes_max() {
    // A batch of one delta with one register, whose length takes three bytes.
    let batch = |bytes: usize| {
        let head = [&[200, 1, 0, 1][..], &[7; 16], &[1, 0, 0, 0, 1, 1, b'a', 3]].concat();
        let value = bytes - head.len() - 3;
        let length =
            [0x80 | value & 0x7f, 0x80 | value >> 7 & 0x7f, value >> 14].map(|it| it as u8);
        envelope(&[&head[..], &length, &vec![0; value]].concat())
    };
    let longest = batch(COMPACT_BYTES_MAX);
    let read = Frame::decode(&longest).unwrap();
    assert_eq!(Frame::decode(&read.encode()), Ok(read));
    assert_eq!(Frame::decode(&batch(COMPACT_BYTES_MAX + 1)), Err(WireError::Undecodable));
}

/// Tests rule frame-format (W1): a length that exceeds the available bytes is refused.
#[test]
fn a_length_without_the_bytes_is_refused() {
    let tags: [&[u8]; 8] = [
        &[0, 1],        // deltas
        &[1, 1],        // refusals
        &[4, 1, 1],     // a commit, which begins with its key
        &[8, 1],        // digests
        &[10, 1, 1, 0], // a list
        &[11, 1],       // wants
        &[12, 1],       // a supply
        &[3, 1, 1, 1],  // a fetched delta, which begins with its key
    ];
    for tag in tags {
        for length in [251, 1 << 16, 1 << 32, 1 << 40, u64::MAX] {
            for rest in [0, 16, 64, 4_096] {
                let bytes = [tag, &varint(length), &vec![0; rest]].concat();
                let read = Frame::decode(&envelope(&bytes));
                assert_eq!(read, Err(WireError::Undecodable), "{tag:?} {length} {rest}");
            }
        }
    }
}

/// Tests rule frame-format (W1).
#[test]
fn versions_out_of_order_are_refused() {
    let need = |entries: &[u8]| {
        let wants = [&[11, 1, 1][..], &[9; 16], entries].concat();
        Frame::decode(&envelope(&wants))
    };
    assert!(need(&[2, 1, 5, 2, 5]).is_ok());
    assert_eq!(need(&[2, 2, 5, 1, 5]), Err(WireError::Undecodable), "out of order");
    assert_eq!(need(&[2, 1, 5, 1, 6]), Err(WireError::Undecodable), "a writer twice");
}

/// Tests rule frame-format (W1).
#[test]
fn a_slot_beyond_the_last_is_refused() {
    let compare = |slot: u16| {
        let slot = [&[251][..], &slot.to_le_bytes()].concat();
        Frame::decode(&envelope(&[&[9, 1][..], &slot, &[0]].concat()))
    };
    assert!(compare(Slot::COUNT - 1).is_ok());
    assert_eq!(compare(Slot::COUNT), Err(WireError::Undecodable));
    assert_eq!(compare(u16::MAX), Err(WireError::Undecodable));
}

/// Tests rule frame-format (W1): the error tells the operator why, and which side is older.
#[test]
fn wire_errors_name_the_cause() {
    let texts =
        [WireError::TooLong, WireError::Version(9), WireError::Kind(8), WireError::Undecodable]
            .map(|error| error.to_string());
    assert!(texts[0].contains(&FRAME_BYTES_MAX.to_string()));
    assert!(texts[1].contains('9') && texts[1].contains(&versions()));
    assert!(texts[2].contains('8'));
    assert!(!texts[3].is_empty());
}

/// Tests rule frame-format (W1): the limits against hostile frames do not affect a session of
/// maximum size, whatever it contains.
#[test]
fn sessions_at_their_limit_fit_a_frame() {
    let text = |i: u32| EncodedValue::from(i.to_be_bytes().to_vec());
    let elements = (0..8_000).map(|i| Edit::Insert(values::name("set"), text(i))).collect();
    let large = Edit::SetRegister(values::name("register"), EncodedValue::from(vec![7; 250_000]));
    for edits in [elements, vec![large]] {
        let edits: Vec<Edit> = edits;
        let mut session = values::session();
        let (context, mut clock) = (session.version.clone(), HybridClock::new(Incarnation(3)));
        clock.observe(&context);
        let stamp = clock.next_timestamp(NOW);
        let key = SessionKey([1; 16]);
        let delta = session
            .make_delta(key, &edits, &context, stamp, &SessionLimits::default())
            .expect("within limits");
        let Some(Delta { body: DeltaBody::Fragment(change), .. }) = delta else {
            unreachable!("the edits produce a fragment");
        };
        session.merge(&change).expect("no gap");
        assert!(session.size_bytes() > 180_000, "{} bytes", session.size_bytes());
        let deltas = vec![session.extract(key, &VersionVector::new()); 8];
        let message = Message::Deltas(Batch { number: 1, deltas });
        let (from, to) = (Incarnation(1), Incarnation(2));
        let frame = Frame::Envelope(Envelope {
            generation: 0,
            epoch: 1,
            from,
            to,
            shard: 0,
            memory_pressure: MemoryPressure::Low,
            message,
        });
        assert!(Frame::decode(&frame.encode()).is_ok_and(|read| read == frame));
    }
}
