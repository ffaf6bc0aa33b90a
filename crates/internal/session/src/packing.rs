//! Packs numbers and timestamps into few bytes, for sessions in memory. This is not a wire format:
//! it never leaves the process.

use crate::{HybridTime, Incarnation, Timestamp};

/// For timestamps that have nothing in common.
pub(crate) const NO_BASE: Timestamp = Timestamp { hlc: HybridTime(0), incarnation: Incarnation(0) };

/// Writes packed bytes.
pub(crate) struct Packer {
    pub(crate) bytes: Vec<u8>,
    /// Timestamps are packed as the difference from this one.
    pub(crate) base: Timestamp,
}

/// Reads what a [`Packer`] with the same base has written.
#[derive(Clone)]
pub(crate) struct Unpacker<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) base: Timestamp,
}

impl Packer {
    /// Writes a number, seven bits per byte and the lowest first (LEB128).
    pub(crate) fn number(&mut self, mut number: u64) {
        while number > 0x7f {
            self.bytes.push(number.to_le_bytes()[0] | 0x80);
            number >>= 7;
        }
        self.bytes.push(number.to_le_bytes()[0]);
    }

    /// Writes a timestamp. It is short if it has the base's writer and is slightly later.
    pub(crate) fn timestamp(&mut self, timestamp: Timestamp) {
        self.number(timestamp.hlc.0.wrapping_sub(self.base.hlc.0));
        self.number(timestamp.incarnation.0 ^ self.base.incarnation.0);
    }

    /// Writes length-prefixed bytes.
    pub(crate) fn slice(&mut self, slice: &[u8]) {
        self.number(slice.len() as u64);
        self.bytes.extend_from_slice(slice);
    }
}

impl<'a> Unpacker<'a> {
    /// The next byte; zero at the end, which only a bug can reach.
    #[inline]
    pub(crate) fn byte(&mut self) -> u8 {
        let Some((byte, rest)) = self.bytes.split_first() else { return 0 };
        self.bytes = rest;
        *byte
    }

    #[inline]
    pub(crate) fn number(&mut self) -> u64 {
        let first = self.byte();
        if first < 0x80 { u64::from(first) } else { self.long_number(first) }
    }

    fn long_number(&mut self, first: u8) -> u64 {
        let (mut number, mut shift) = (u64::from(first & 0x7f), 7);
        loop {
            let byte = self.byte();
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return number;
            }
            shift += 7;
        }
    }

    #[inline]
    pub(crate) fn timestamp(&mut self) -> Timestamp {
        let hlc = HybridTime(self.number().wrapping_add(self.base.hlc.0));
        Timestamp { hlc, incarnation: Incarnation(self.number() ^ self.base.incarnation.0) }
    }

    pub(crate) fn slice(&mut self) -> &'a [u8] {
        // It was a `usize` when it was written.
        let len = usize::try_from(self.number()).unwrap_or_default();
        let (slice, rest) = self.bytes.split_at(len.min(self.bytes.len()));
        self.bytes = rest;
        slice
    }
}
