//! Splits a long message between shards into several frames, and joins them again.
//!
//! A part is a version, a kind that says whether it is the last one, and the next bytes of the
//! encoded [`Frame::Envelope`](super::Frame::Envelope). The sender queues all parts at once, so they
//! follow each other on their lane.

use super::{ENVELOPE, LAST_PART, PART, WIRE_VERSION, WIRE_VERSION_MIN, WireError};
use crate::codec;
use crate::limits::{LONG_MESSAGE_BYTES_MAX, PART_BYTES_MAX};
use crate::message::Envelope;

/// The parts that have arrived on one lane of one link.
#[derive(Default)]
pub struct Assembler {
    bytes: Vec<u8>,
    /// True until the last part of a message that is dropped.
    is_dropping: bool,
}

impl Assembler {
    /// Drops the whole message to which the next part belongs.
    pub fn drop_part(&mut self, part: &[u8]) {
        *self = Self { bytes: Vec::new(), is_dropping: matches!(part, [_, PART, ..]) };
    }

    /// Takes the next part, and returns the message if it is complete.
    ///
    /// # Errors
    /// The parts are no message, or exceed [`LONG_MESSAGE_BYTES_MAX`]. They are dropped.
    // Rule long-messages (W4).
    pub fn handle_part(&mut self, part: &[u8]) -> Result<Option<Envelope>, WireError> {
        if self.is_dropping {
            self.drop_part(part);
            return Ok(None);
        }
        let mut bytes = std::mem::take(&mut self.bytes);
        let [WIRE_VERSION_MIN, kind @ (PART | LAST_PART), content @ ..] = part else {
            return Err(WireError::Undecodable);
        };
        if bytes.len() + content.len() > LONG_MESSAGE_BYTES_MAX {
            return Err(WireError::TooLong);
        }
        bytes.extend_from_slice(content);
        if *kind == PART {
            self.bytes = bytes;
            return Ok(None);
        }
        let [WIRE_VERSION_MIN..=WIRE_VERSION, ENVELOPE, body @ ..] = bytes.as_slice() else {
            return Err(WireError::Undecodable);
        };
        // A batch of this length never has the compact form.
        codec::decode_long(body).map(Some).map_err(|_| WireError::Undecodable)
    }
}

/// True if this frame is for an [`Assembler`].
#[must_use]
#[inline]
pub const fn is_part(frame: &[u8]) -> bool {
    matches!(frame, [_, PART | LAST_PART, ..])
}

/// True if this frame travels in parts.
#[must_use]
#[inline]
pub const fn needs_parts(frame: &[u8]) -> bool {
    frame.len() > PART_BYTES_MAX && frame.len() <= LONG_MESSAGE_BYTES_MAX && frame[1] == ENVELOPE
}

/// The parts of a frame that [needs them](needs_parts).
// Rule long-messages (W4).
#[must_use]
pub fn split(frame: &[u8]) -> Vec<Vec<u8>> {
    let mut parts = Vec::new();
    let mut chunks = frame.chunks(PART_BYTES_MAX).peekable();
    while let Some(chunk) = chunks.next() {
        let kind = if chunks.peek().is_some() { PART } else { LAST_PART };
        parts.push([&[WIRE_VERSION_MIN, kind], chunk].concat());
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests rule long-messages (W4). The first two bytes of each part are golden.
    #[test]
    fn bound_part_bytes_max() {
        let frame = vec![ENVELOPE; PART_BYTES_MAX + 1];
        assert!(needs_parts(&frame) && !needs_parts(&frame[1..]));
        let parts = split(&frame);
        assert_eq!(parts[0][..2], [7, 7]);
        assert_eq!(parts[1..], [[7, 8, ENVELOPE]]);
    }

    #[test]
    fn bound_long_message_bytes_max() {
        let mut bytes = vec![0; LONG_MESSAGE_BYTES_MAX];
        bytes.pop();
        let mut assembler = Assembler { bytes, is_dropping: false };
        assert_eq!(assembler.handle_part(&[WIRE_VERSION_MIN, PART, 0]), Ok(None));
        assert_eq!(assembler.handle_part(&[WIRE_VERSION_MIN, PART, 0]), Err(WireError::TooLong));
        assert_eq!(assembler.bytes.capacity(), 0);
    }

    #[test]
    fn the_rest_of_a_dropped_message_takes_no_memory() {
        let mut assembler = Assembler::default();
        assembler.drop_part(&[WIRE_VERSION_MIN, PART, 0]);
        for (kind, kept) in [(PART, 0), (LAST_PART, 0), (PART, 1)] {
            assert_eq!(assembler.handle_part(&[WIRE_VERSION_MIN, kind, 0]), Ok(None));
            assert_eq!(assembler.bytes.len(), kept);
        }
    }

    #[test]
    fn parts_that_are_no_message_are_refused() {
        for part in [&[][..], &[6, PART], &[7, LAST_PART], &[7, LAST_PART, 7, ENVELOPE, 0]] {
            assert_eq!(Assembler::default().handle_part(part), Err(WireError::Undecodable));
        }
    }
}
