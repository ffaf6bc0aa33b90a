//! Encoding of values: bincode with a size limit and without trailing bytes. Nothing else uses
//! bincode directly. Public for `membership`, which encodes its log and its messages in the same
//! way.

use bincode::enc::write::Writer;
use bincode::error::EncodeError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::limits::LONG_MESSAGE_BYTES_MAX;

/// The bytes are not exactly one value, or exceed the limit. Their sender has another version, or
/// they were damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the bytes cannot be decoded")]
pub struct Undecodable;

/// Bytes that one decoding may read. Numbers and lengths count with their full width, even if their
/// encoding was shorter. In memory, a container takes at most thirteen times as much
/// (`tests/wire_memory.rs`).
const READ_BYTES_MAX: usize = crate::limits::FRAME_BYTES_MAX;

/// Appends to a list, with fewer instructions than the writer for `std::io::Write`.
struct Appender<'a>(&'a mut Vec<u8>);

impl Writer for Appender<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Appends the encoding of `value`.
pub fn encode(value: &impl Serialize, bytes: &mut Vec<u8>) {
    let config = bincode::config::standard();
    // Writing to memory fails only for types that refuse serialization. There are none; a test
    // encodes every message.
    if bincode::serde::encode_into_writer(value, Appender(bytes), config).is_err() {
        bytes.clear();
    }
}

/// Decodes all of `bytes` as one value.
///
/// # Errors
/// [`Undecodable`] if they are not exactly one value, or longer than
/// [`crate::limits::FRAME_BYTES_MAX`].
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Undecodable> {
    let (value, rest) = decode_first(bytes)?;
    if rest.is_empty() { Ok(value) } else { Err(Undecodable) }
}

/// Decodes all of `bytes` as one value that may be longer than a frame.
///
/// # Errors
/// [`Undecodable`] if they are not exactly one value, or longer than [`LONG_MESSAGE_BYTES_MAX`].
pub fn decode_long<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Undecodable> {
    let config = bincode::config::standard().with_limit::<LONG_MESSAGE_BYTES_MAX>();
    match bincode::serde::decode_from_slice(bytes, config) {
        Ok((value, read)) if read == bytes.len() => Ok(value),
        Ok(_) | Err(_) => Err(Undecodable),
    }
}

/// Decodes the value at the start of `bytes`, and returns the bytes after it.
pub(crate) fn decode_first<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), Undecodable> {
    if bytes.len() > crate::limits::FRAME_BYTES_MAX {
        return Err(Undecodable);
    }
    let config = bincode::config::standard().with_limit::<READ_BYTES_MAX>();
    let (value, read) =
        bincode::serde::decode_from_slice(bytes, config).map_err(|_| Undecodable)?;
    Ok((value, &bytes[read..]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::FRAME_BYTES_MAX;

    /// Tests rule frame-format (W1): trailing bytes are refused.
    #[test]
    fn trailing_bytes_are_refused() {
        let mut bytes = Vec::new();
        encode(&(7_u64, vec![1_u8, 2]), &mut bytes);
        assert_eq!(decode::<(u64, Vec<u8>)>(&bytes), Ok((7, vec![1, 2])));
        bytes.push(0);
        assert_eq!(decode::<(u64, Vec<u8>)>(&bytes), Err(Undecodable));
        assert_eq!(decode::<u64>(&[]), Err(Undecodable));
    }

    /// Tests rule frame-format (W1): a length just above the limit is refused.
    #[test]
    fn bound_frame_bytes_max() {
        let text = |count: usize| {
            let mut bytes = Vec::new();
            encode(&"x".repeat(count), &mut bytes);
            decode::<String>(&bytes).is_ok()
        };
        assert!(text(FRAME_BYTES_MAX - 16));
        assert!(!text(FRAME_BYTES_MAX));
    }
}
