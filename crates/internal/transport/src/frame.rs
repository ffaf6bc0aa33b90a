//! Frames on a stream: four bytes of length (big endian), then the content.
//!
//! A frame that begins like the one before it may leave these bytes out. Its header then has three
//! bytes: [`SHORT`] plus their number, and the length of the rest.
//!
//! Pure code. The length is checked before any allocation. Beyond one small buffer, memory grows
//! only as bytes arrive, not by the announced length.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::event::FrameViolation;
use crate::limits::SHARED_BUFFER_BYTES;

/// Length of the header before each frame, in bytes.
pub(crate) const HEADER_BYTES: usize = 4;

/// The first byte of a short header is at least this. No length begins with it.
const SHORT: u8 = 0x90;

const SHORT_HEADER_BYTES: usize = 3;

/// A frame leaves out at most this many bytes: enough for an address, and too few for the length of
/// a datagram to tell anything about the content after it.
const REPEATED_BYTES_MAX: usize = 40;

/// The header of a frame; `None` if the frame is too long for the format.
pub(crate) fn header(frame: &[u8]) -> Option<[u8; HEADER_BYTES]> {
    u32::try_from(frame.len()).ok().map(u32::to_be_bytes).filter(|header| header[0] < SHORT)
}

/// Writes frames with their headers.
#[derive(Debug)]
pub(crate) struct Encoder {
    /// `None` if all frames are sent whole.
    beginning: Option<Beginning>,
}

impl Encoder {
    /// With `shortens`, frames leave out the first bytes that they repeat.
    pub(crate) fn new(shortens: bool) -> Self {
        Self { beginning: shortens.then(Beginning::default) }
    }

    /// Appends the next frame of the stream. It must have a [`header`].
    pub(crate) fn encode(&mut self, frame: &[u8], buffer: &mut Vec<u8>) {
        if let Some(beginning) = &mut self.beginning {
            let is_shortened = beginning.shorten(frame, buffer);
            beginning.set(frame);
            if is_shortened {
                return;
            }
        }
        let Some(header) = header(frame) else {
            debug_assert!(false, "the length of a frame was checked when it was accepted");
            return;
        };
        buffer.put_slice(&header);
        buffer.put_slice(frame);
    }
}

/// The first bytes of the latest frame on a stream.
#[derive(Debug, Default)]
struct Beginning(Vec<u8>);

impl Beginning {
    /// Appends a frame without the bytes that it repeats; false if it has to be sent whole.
    fn shorten(&self, frame: &[u8], buffer: &mut Vec<u8>) -> bool {
        let repeated = self.0.iter().zip(frame).take_while(|(before, now)| before == now).count();
        let rest = &frame[repeated..];
        let (Ok(repeated @ 1..), Ok(length)) = (u8::try_from(repeated), u16::try_from(rest.len()))
        else {
            return false;
        };
        buffer.put_u8(SHORT + repeated);
        buffer.put_u16(length);
        buffer.put_slice(rest);
        true
    }

    /// Call this for every frame of the stream.
    fn set(&mut self, frame: &[u8]) {
        self.0.clear();
        self.0.extend_from_slice(&frame[..frame.len().min(REPEATED_BYTES_MAX)]);
    }

    /// The bytes that a header with this first byte leaves out; none if it is not a short one.
    fn repeated(&self, first: u8) -> &[u8] {
        self.0.get(..usize::from(first.saturating_sub(SHORT))).unwrap_or_default()
    }
}

/// Decodes frames from a stream that arrives in pieces of any size.
#[derive(Debug)]
pub(crate) struct Decoder {
    frame_bytes_max: usize,
    /// The first `header_len` bytes of the header have arrived.
    header: [u8; HEADER_BYTES],
    header_len: usize,
    /// What is known of a large frame once its header is complete, and never all of it.
    partial: BytesMut,
    /// The same for a small frame. It is split off, and the next ones use the rest of the buffer.
    shared: BytesMut,
    beginning: Beginning,
}

impl Decoder {
    pub(crate) fn new(frame_bytes_max: usize) -> Self {
        let (header, partial, shared, beginning) = Default::default();
        Self { frame_bytes_max, header, header_len: 0, partial, shared, beginning }
    }

    /// Decodes the next frame from `input` and consumes its bytes. Returns `None` if the frame is
    /// incomplete; `input` is then empty.
    pub(crate) fn decode(&mut self, input: &mut Bytes) -> Result<Option<Bytes>, FrameViolation> {
        let first = if self.header_len > 0 { Some(&self.header[0]) } else { input.first() };
        let repeated = first.map_or(&[][..], |first| self.beginning.repeated(*first));
        let header_bytes = if repeated.is_empty() { HEADER_BYTES } else { SHORT_HEADER_BYTES };
        let taken = (header_bytes - self.header_len).min(input.len());
        self.header[self.header_len..self.header_len + taken].copy_from_slice(&input[..taken]);
        self.header_len += taken;
        input.advance(taken);
        if self.header_len < header_bytes {
            return Ok(None);
        }
        let length = repeated.len() + self.content_len(repeated.len())?;
        let is_small = length <= SHARED_BUFFER_BYTES;
        let buffer = if is_small { &mut self.shared } else { &mut self.partial };
        if buffer.is_empty() {
            if is_small && buffer.capacity() < length {
                buffer.reserve(SHARED_BUFFER_BYTES);
            }
            buffer.extend_from_slice(repeated);
        }
        // Copy it, so that a small frame does not keep a large receive buffer alive.
        let arrived = (length - buffer.len()).min(input.len());
        buffer.extend_from_slice(&input[..arrived]);
        input.advance(arrived);
        if buffer.len() < length {
            return Ok(None);
        }
        self.header_len = 0;
        let frame = if is_small { buffer.split() } else { std::mem::take(buffer) };
        self.beginning.set(&frame);
        Ok(Some(frame.freeze()))
    }

    /// Call this at the end of the stream. It must not end inside a frame.
    pub(crate) fn finish(&self) -> Result<(), FrameViolation> {
        if self.header_len == 0 { Ok(()) } else { Err(FrameViolation::Truncated) }
    }

    /// The number of bytes after the header of a frame that leaves out `repeated` bytes.
    fn content_len(&self, repeated: usize) -> Result<usize, FrameViolation> {
        let length = match self.header {
            [_, high, low, _] if repeated > 0 => u32::from_be_bytes([0, 0, high, low]),
            header => u32::from_be_bytes(header),
        };
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        let (announced, limit) = (repeated + length, self.frame_bytes_max);
        if announced > limit {
            return Err(FrameViolation::TooLong { announced, limit });
        }
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(frames: &[&[u8]], shortens: bool) -> Bytes {
        let (mut stream, mut encoder) = (Vec::new(), Encoder::new(shortens));
        frames.iter().for_each(|frame| encoder.encode(frame, &mut stream));
        stream.into()
    }

    #[test]
    fn bound_shared_buffer_bytes() {
        let (quarter, large) = ([7; SHARED_BUFFER_BYTES / 4], [7; SHARED_BUFFER_BYTES + 1]);
        let mut input = encode(&[&quarter, &large, &quarter, &quarter, &quarter, &quarter], true);
        let mut decoder = Decoder::new(large.len());
        let mut frames = Vec::new();
        let mut room = Vec::new();
        while let Some(frame) = decoder.decode(&mut input).unwrap() {
            frames.push(frame);
            room.push(decoder.shared.capacity() / quarter.len());
            assert_eq!(decoder.partial.capacity(), 0);
        }
        assert_eq!(room, [3, 3, 2, 1, 0, 3]);
        assert_eq!(frames[0].as_ptr_range().end, frames[2].as_ptr());
        assert_eq!(frames[1], large[..]);
    }

    #[test]
    fn bound_repeated_bytes_max() {
        let second =
            |frames: [&[u8]; 2]| encode(&frames, true).len() - encode(&frames[..1], true).len();
        assert_eq!(second([b"abcd", b"abXY"]), SHORT_HEADER_BYTES + 2);
        assert_eq!(second([b"abcd", b"Xbcd"]), HEADER_BYTES + 4);
        assert_eq!(second([&[7; 99], &[7; 99]]), SHORT_HEADER_BYTES + 99 - REPEATED_BYTES_MAX);
        assert_eq!(second([&[7; 99], &vec![7; 70_000]]), HEADER_BYTES + 70_000);
    }

    #[test]
    fn a_short_header_can_neither_repeat_what_was_not_sent_nor_exceed_the_limit() {
        for header in [[SHORT + 4, 0, 0, 0], [SHORT, 0, 0, 0], [SHORT + 3, 0, 98, 0]] {
            let mut input = Bytes::from([&encode(&[b"abc"], true)[..], &header].concat());
            let mut decoder = Decoder::new(100);
            assert_eq!(decoder.decode(&mut input), Ok(Some("abc".into())));
            assert!(matches!(decoder.decode(&mut input), Err(FrameViolation::TooLong { .. })));
        }
    }

    #[test]
    fn frames_are_reassembled_from_chunks_of_any_size() {
        let frames: [&[u8]; 8] =
            [b"one", b"", b"three is longer", b"three", b"thrice", &[7; 300], &[7; 290], b"x"];
        let streams = [false, true].map(|shortens| encode(&frames, shortens));
        for (stream, piece_bytes) in
            streams.iter().flat_map(|it| (1..=it.len()).map(move |n| (it, n)))
        {
            let mut decoder = Decoder::new(300);
            let mut decoded = Vec::new();
            for piece in stream.chunks(piece_bytes) {
                let mut piece = Bytes::copy_from_slice(piece);
                while let Some(frame) = decoder.decode(&mut piece).unwrap() {
                    decoded.push(frame);
                }
                assert!(piece.is_empty());
            }
            assert_eq!(decoded, frames, "pieces of {piece_bytes}");
            assert_eq!(decoder.finish(), Ok(()));
        }
    }

    #[test]
    fn an_announced_length_over_the_limit_allocates_nothing() {
        for announced in [101, 1 << 20, u32::MAX] {
            let mut decoder = Decoder::new(100);
            let mut input = Bytes::copy_from_slice(&announced.to_be_bytes());
            let refused = decoder.decode(&mut input).unwrap_err();
            let announced = announced as usize;
            assert_eq!(refused, FrameViolation::TooLong { announced, limit: 100 });
            assert_eq!(decoder.partial.capacity() + decoder.shared.capacity(), 0);
        }
    }

    #[test]
    fn an_announced_length_within_the_limit_allocates_only_for_what_arrived() {
        let limit = 4 << 20;
        let mut decoder = Decoder::new(limit);
        let mut input = BytesMut::from(&(limit as u32).to_be_bytes()[..]);
        input.extend_from_slice(b"little");
        assert_eq!(decoder.decode(&mut input.freeze()), Ok(None));
        assert!(decoder.partial.capacity() + decoder.shared.capacity() < 1024);
        assert_eq!(decoder.finish(), Err(FrameViolation::Truncated));
    }

    /// Decodes any bytes like a lane that gets them in pieces of this size. Returns the frames,
    /// and whether the rest was refused.
    fn decode_any(bytes: &[u8], piece_bytes: usize, frame_bytes_max: usize) -> (Vec<Bytes>, bool) {
        let mut decoder = Decoder::new(frame_bytes_max);
        let mut frames = Vec::new();
        for piece in bytes.chunks(piece_bytes) {
            let mut piece = Bytes::copy_from_slice(piece);
            loop {
                match decoder.decode(&mut piece) {
                    Ok(Some(frame)) => frames.push(frame),
                    Ok(None) => break,
                    Err(_) => return (frames, true),
                }
            }
        }
        let sent_bytes =
            |frame: &Bytes| SHORT_HEADER_BYTES + frame.len().saturating_sub(REPEATED_BYTES_MAX);
        let sent_bytes_min: usize = frames.iter().map(sent_bytes).sum();
        assert!(sent_bytes_min <= bytes.len(), "the output is longer than the input explains");
        (frames, false)
    }

    #[test]
    fn any_bytes_on_a_lane_are_decoded_or_refused() {
        let mut random = 2_463_534_242_u32;
        let mut decoded = 0;
        let mut refused = 0;
        for round in 0..20_000 {
            let bytes: Vec<u8> = (0..64)
                .map(|_| {
                    random ^= random << 13;
                    random ^= random >> 17;
                    random ^= random << 5;
                    // Prefer small numbers, so that lengths are often within the limit.
                    match random % 16 {
                        0..8 => 0,
                        // The first byte of a short header.
                        8 => 0x90 + (random >> 8) as u8 % 16,
                        _ => (random >> 8) as u8 % 16,
                    }
                })
                .collect();
            let (frames, is_refused) = decode_any(&bytes, bytes.len(), 1024);
            assert!(frames.iter().all(|frame| frame.len() <= 1024), "{bytes:?}");
            decoded += frames.len();
            refused += usize::from(is_refused);
            let in_pieces = decode_any(&bytes, 1 + round % 16, 1024);
            assert_eq!(in_pieces, (frames, is_refused), "{bytes:?}");
        }
        assert!(decoded > 1_000 && refused > 1_000, "{decoded} frames, {refused} refusals");
    }
}
