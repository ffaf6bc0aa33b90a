//! One operator request and its answer, on a stream of their own: one frame in each
//! direction, then the end of the stream. If there is no answer, an error code gives the reason.
//!
//! The length before each frame prevents acting on a truncated request: in QUIC, a stream that the
//! sender dropped looks like one that ended cleanly.

use bytes::Bytes;
use quinn::{ConnectionError, ReadError, RecvStream, SendStream, VarInt, WriteError};
use strum::VariantArray;
use thiserror::Error;

use crate::frame::{self, Decoder};
use crate::limits::{OPERATOR_ANSWER_BYTES_MAX, OPERATOR_REQUEST_BYTES_MAX, READ_CHUNK_BYTES};

/// Why a node does not answer an operator request. Each message names the problem and the
/// remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error, VariantArray)]
pub enum RequestRejection {
    /// The embedding program does not accept requests.
    #[error(
        "the application does not accept operator requests; it must call `Endpoint::operators`"
    )]
    NoHandler,
    /// The embedding program dropped the request.
    #[error("the application refused the request; check the node's log")]
    Dropped,
    /// Too many requests are waiting.
    #[error("too many requests are queued; try again later")]
    Busy,
    /// The request is longer than [`OPERATOR_REQUEST_BYTES_MAX`].
    #[error("the request exceeds {OPERATOR_REQUEST_BYTES_MAX} bytes; send a smaller one")]
    TooLong,
    /// The request was truncated, or followed by more data.
    #[error("the node cannot parse the request; use the same release as the node")]
    Malformed,
    /// The answer is longer than [`OPERATOR_ANSWER_BYTES_MAX`].
    #[error("the answer exceeds {OPERATOR_ANSWER_BYTES_MAX} bytes; request less data")]
    AnswerTooLong,
    /// The deadline has passed. The request may have been executed.
    #[error(
        "the node did not answer in time; check whether the request took effect, then try again"
    )]
    Late,
    /// The node is stopping.
    #[error("the node is stopping; try again after it restarts")]
    Stopping,
    /// The node stopped while its program processed the request, which may have been executed.
    #[error("the node stopped before it answered; check whether the request took effect")]
    Interrupted,
}

impl RequestRejection {
    /// The error code on the wire. Never change existing codes. 0 is the code of a dropped stream.
    pub(crate) fn code(self) -> VarInt {
        VarInt::from_u32(1 + self as u32)
    }

    /// The rejection with this error code on the wire.
    pub fn of(code: VarInt) -> Option<Self> {
        Self::VARIANTS.iter().copied().find(|why| why.code() == code)
    }
}

/// Why a frame was not sent or received.
#[derive(Debug)]
pub(crate) enum ExchangeError {
    /// The other side stopped the stream, with a reason if it gave one.
    Stopped(Option<RequestRejection>),
    /// The connection has ended.
    Lost(ConnectionError),
    /// The announced length exceeds the limit.
    TooLong,
    /// The frame was truncated, or followed by more data.
    Malformed,
}

/// Sends a frame and ends the stream.
pub(crate) async fn send(stream: &mut SendStream, frame: Bytes) -> Result<(), ExchangeError> {
    let header = frame::header(&frame).ok_or(ExchangeError::TooLong)?;
    let mut chunks = [Bytes::copy_from_slice(&header), frame];
    stream.write_all_chunks(&mut chunks).await.map_err(|error| match error {
        WriteError::Stopped(code) => ExchangeError::Stopped(RequestRejection::of(code)),
        WriteError::ConnectionLost(error) => ExchangeError::Lost(error),
        WriteError::ClosedStream | WriteError::ZeroRttRejected => ExchangeError::Stopped(None),
    })?;
    // Fails only if the other side has stopped the stream; reading the answer reports that.
    let _ = stream.finish();
    Ok(())
}

/// Receives a single frame, followed by the end of the stream.
pub(crate) async fn receive(
    stream: &mut RecvStream,
    bytes_max: usize,
) -> Result<Bytes, ExchangeError> {
    let mut decoder = Decoder::new(bytes_max);
    let mut received = None;
    loop {
        let chunk =
            stream.read_chunk(READ_CHUNK_BYTES, true).await.map_err(|error| match error {
                ReadError::Reset(code) => ExchangeError::Stopped(RequestRejection::of(code)),
                ReadError::ConnectionLost(error) => ExchangeError::Lost(error),
                ReadError::ClosedStream
                | ReadError::IllegalOrderedRead
                | ReadError::ZeroRttRejected => ExchangeError::Stopped(None),
            })?;
        let Some(chunk) = chunk else {
            return received.ok_or(ExchangeError::Malformed);
        };
        let mut bytes = chunk.bytes;
        if received.is_none() {
            received = decoder.decode(&mut bytes).map_err(|_| ExchangeError::TooLong)?;
        }
        if !bytes.is_empty() {
            return Err(ExchangeError::Malformed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_has_a_code_of_its_own_and_0_is_none() {
        for &why in RequestRejection::VARIANTS {
            assert_eq!(RequestRejection::of(why.code()), Some(why));
        }
        assert_eq!(RequestRejection::of(VarInt::from_u32(0)), None);
        assert_eq!(RequestRejection::of(VarInt::from_u32(10)), None);
    }
}
