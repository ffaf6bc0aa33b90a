//! Events of the endpoint, and reasons for the end of a link.

use bytes::Bytes;
use quinn::{ConnectionError, VarInt};
use strum::VariantArray;

use crate::link::lane::Lane;
use crate::name::NodeName;

/// An event of the endpoint. The order for each peer is `Up`, any number of `Frame`, `Down`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A link with a peer is established, and both its connections are authenticated.
    Up {
        /// The peer, by its certificate.
        peer: NodeName,
        /// The hello of the peer. It identifies one process start if the embedding program puts a
        /// unique value into it.
        hello: Bytes,
    },
    /// The link has ended. All frames that arrived on it have been reported.
    Down {
        /// The peer.
        peer: NodeName,
        /// The reason.
        reason: DownReason,
    },
    /// A frame has arrived. Frames of one lane arrive in the order in which they were sent.
    Frame {
        /// The peer that sent it.
        peer: NodeName,
        /// Its lane.
        lane: Lane,
        /// The content.
        frame: Bytes,
    },
}

/// Why a link ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DownReason {
    /// The peer was silent for the idle timeout, or for seconds on the data connection alone.
    #[error("the connection timed out")]
    Silent,
    /// The peer was restarted and does not know the connection any more.
    #[error("it was restarted")]
    Restarted,
    /// A newer link replaced this one: the peer was restarted, or had lost this link.
    #[error("a newer link replaced it")]
    Superseded,
    /// The peer was stopped cleanly.
    #[error("it was stopped")]
    PeerStopped,
    /// The peer closed the link, for this reason.
    #[error("it closed the link: {0}")]
    PeerClosed(String),
    /// The peer closed the link because another process runs, or has since run, under the name of
    /// this node. Contains the message of the peer.
    #[error("it closed the link: {0}")]
    NameInUse(String),
    /// The peer violated the framing.
    #[error("protocol violation: {0}")]
    Violation(FrameViolation),
    /// [`Endpoint::disconnect`](crate::Endpoint::disconnect) was called, or the certificate of the
    /// peer was revoked. Contains the reason.
    #[error("disconnected: {0}")]
    Disconnected(String),
    /// [`Endpoint::displace`](crate::Endpoint::displace) was called, with this reason.
    #[error("disconnected: {0}")]
    Displaced(String),
    /// The peer is no longer in the list of peers.
    #[error("it is no longer a peer")]
    Removed,
    /// The link reached its maximum age and is replaced.
    #[error("the link reached its maximum age")]
    Aged,
    /// This endpoint was stopped.
    #[error("this node was stopped")]
    Stopped,
}

/// A violation of the framing by a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameViolation {
    /// It announced a frame that exceeds the limit. Both values are in bytes.
    #[error("a frame of {announced} bytes was announced, the limit is {limit}")]
    TooLong {
        /// The announced length.
        announced: usize,
        /// The limit.
        limit: usize,
    },
    /// It ended a lane in the middle of a frame.
    #[error("a lane ended in the middle of a frame")]
    Truncated,
    /// It opened an unexpected stream, or reset one.
    #[error("an unexpected stream")]
    Stream,
}

/// Why a connection is closed, as an error code on the wire. Never change existing codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, VariantArray)]
pub(crate) enum Close {
    /// Also the code of a dropped connection, when an attempt is no longer needed.
    Abandoned,
    Stopped,
    Superseded,
    Refused,
    Violation,
    Disconnected,
    Removed,
    Aged,
    Busy,
    NameInUse,
}

impl Close {
    pub(crate) fn code(self) -> VarInt {
        VarInt::from_u32(self as u32)
    }

    pub(crate) fn of(code: VarInt) -> Option<Self> {
        Self::VARIANTS.iter().copied().find(|close| close.code() == code)
    }
}

impl DownReason {
    /// The error code that is sent to the peer.
    pub(crate) fn close(&self) -> Close {
        match self {
            Self::Silent
            | Self::Restarted
            | Self::PeerStopped
            | Self::PeerClosed(_)
            | Self::NameInUse(_) => Close::Abandoned,
            Self::Superseded => Close::Superseded,
            Self::Violation(_) => Close::Violation,
            Self::Disconnected(_) => Close::Disconnected,
            Self::Displaced(_) => Close::NameInUse,
            Self::Removed => Close::Removed,
            Self::Aged => Close::Aged,
            Self::Stopped => Close::Stopped,
        }
    }

    /// Interprets a connection error that this side did not cause.
    pub(crate) fn of(error: &ConnectionError) -> Self {
        match error {
            ConnectionError::TimedOut => Self::Silent,
            ConnectionError::Reset => Self::Restarted,
            ConnectionError::ApplicationClosed(close) => match Close::of(close.error_code) {
                Some(Close::Stopped) => Self::PeerStopped,
                Some(Close::Superseded) => Self::Superseded,
                Some(Close::Aged) => Self::Aged,
                Some(Close::NameInUse) => Self::NameInUse(reason_text(&close.reason)),
                Some(
                    Close::Abandoned
                    | Close::Refused
                    | Close::Violation
                    | Close::Disconnected
                    | Close::Removed
                    | Close::Busy,
                )
                | None => Self::PeerClosed(reason_text(&close.reason)),
            },
            ConnectionError::LocallyClosed => Self::Stopped,
            ConnectionError::VersionMismatch
            | ConnectionError::TransportError(_)
            | ConnectionError::ConnectionClosed(_)
            | ConnectionError::CidsExhausted => Self::PeerClosed(error.to_string()),
        }
    }
}

/// Truncates a reason text to the allowed length.
pub(crate) fn reason_bytes(reason_text: &str) -> &[u8] {
    let bytes = reason_text.as_bytes();
    &bytes[..bytes.len().min(crate::limits::REASON_BYTES_MAX)]
}

/// Sanitises a reason text of a peer for the log: short, printable, valid UTF-8.
pub(crate) fn reason_text(reason: &[u8]) -> String {
    let reason = &reason[..reason.len().min(crate::limits::REASON_BYTES_MAX)];
    String::from_utf8_lossy(reason)
        .chars()
        .map(|c| if c.is_control() { '\u{fffd}' } else { c })
        .collect()
}
