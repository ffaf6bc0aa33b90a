//! The number of a revocation list.

use std::fmt;

/// Longest number, in bytes (RFC 5280 section 5.2.3).
const BYTES: usize = 20;

/// The number of a revocation list. `Display` is decimal, or hexadecimal beyond 64 bits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListNumber([u8; BYTES]);

impl ListNumber {
    /// From big-endian bytes; `None` if there are too many.
    pub(super) fn new(bytes: &[u8]) -> Option<Self> {
        let mut number = [0; BYTES];
        number[BYTES.checked_sub(bytes.len())?..].copy_from_slice(bytes);
        Some(Self(number))
    }

    /// Its last 64 bits, for counters.
    pub(super) fn low(self) -> u64 {
        self.0.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    }

    /// True if it exceeds 64 bits.
    fn is_long(self) -> bool {
        self.bytes().len() > size_of::<u64>()
    }

    /// Big-endian, without leading zeros.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0[self.0.iter().take_while(|byte| **byte == 0).count()..]
    }

    /// The number after this one; the last number stays.
    pub(crate) fn next(mut self) -> Self {
        if let Some(place) = self.0.iter().rposition(|byte| *byte < u8::MAX) {
            self.0[place] += 1;
            self.0[place + 1..].fill(0);
        }
        self
    }
}

impl fmt::Display for ListNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.is_long() {
            return write!(f, "{}", self.low());
        }
        f.write_str("0x")?;
        self.bytes().iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_count_beyond_64_bits_and_up_to_20_bytes() {
        let number = |bytes: &[u8]| ListNumber::new(bytes).unwrap();
        assert_eq!(number(&[1, 255]).next().to_string(), "512");
        assert_eq!(number(&[255; 8]).to_string(), u64::MAX.to_string());
        assert_eq!(number(&[255; 8]).next().to_string(), "0x010000000000000000");
        assert!(number(&[255; 8]).next() > number(&[255; 8]));
        assert_eq!(number(&[255; BYTES]).next(), number(&[255; BYTES]));
        assert_eq!(ListNumber::new(&[1; BYTES + 1]), None);
    }
}
