//! Errors, one enum per operation.

use std::io;
use std::net::SocketAddr;

use quinn::{
    ConnectError, ConnectionError, ReadError, ReadExactError, Side, TransportErrorCode, WriteError,
};
use thiserror::Error;

use crate::counters::Refusal;
use crate::event::{Close, reason_text};
use crate::limits::HELLO_BYTES_MAX;
use crate::name::NodeName;

/// Why a frame was not accepted for sending.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SendError {
    /// There is no link with this peer. Wait for an `Up` event.
    #[error("there is no link to this peer")]
    NotConnected,
    /// The peer reads more slowly than frames are sent. Try again later.
    #[error("the lane's send queue is full")]
    Full,
    /// The frame exceeds the limit and can never be sent.
    #[error("the frame is longer than the limit")]
    TooLarge,
}

/// Why the endpoint did not start. Each message names the problem and the remedy.
#[derive(Debug, Error)]
pub enum StartError {
    /// Another process has the port.
    #[error("UDP {address} is in use; stop the other process, or set another `node.listen`")]
    InUse {
        /// The address.
        address: SocketAddr,
    },
    /// The system refuses to listen on the address.
    #[error("cannot listen on UDP {address}: {source}; correct `node.listen`")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The system error.
        source: io::Error,
    },
    /// The hello is too long.
    #[error("the hello is {bytes} bytes long; the limit is {HELLO_BYTES_MAX}")]
    Hello {
        /// Its length.
        bytes: usize,
    },
    /// TLS refuses the identity or the configuration.
    #[error("TLS rejects this node's identity: {0}; reissue it with `cert node`")]
    Tls(#[from] TlsError),
    /// The system provides no random numbers.
    #[error("cannot get random numbers from the system: {0}")]
    Random(#[from] getrandom::Error),
}

/// Why TLS cannot be set up.
#[derive(Debug, Error)]
#[error(transparent)]
pub struct TlsError(#[from] TlsErrorKind);

#[derive(Debug, Error)]
pub(crate) enum TlsErrorKind {
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
    #[error(transparent)]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    #[error(transparent)]
    Suite(#[from] quinn::crypto::rustls::NoInitialCipherSuite),
    #[error("a timeout is out of bounds: {0}")]
    Timeout(#[from] quinn::VarIntBoundsExceeded),
}

/// Why one connection attempt failed.
#[derive(Debug, Error)]
pub(crate) enum AttemptError {
    #[error("its address {address:?} cannot be resolved: {source}")]
    Resolve { address: String, source: io::Error },
    #[error("its address {address:?} resolves to no address that this node's socket can reach")]
    NoAddress { address: String },
    #[error("no answer on UDP {0}")]
    NoAnswer(SocketAddr),
    #[error("it was refused: {0}")]
    Refused(#[from] Refusal),
    #[error("another process runs as {peer}, at {linked}")]
    NameInUse { peer: NodeName, linked: SocketAddr, refused: SocketAddr },
    #[error("{}", connection_error_text(.0))]
    Connection(#[from] ConnectionError),
    #[error("cannot dial: {0}")]
    Dial(#[from] ConnectError),
    #[error("cannot get random numbers from the system: {0}")]
    Random(#[from] getrandom::Error),
}

impl AttemptError {
    /// The message in the status of a peer.
    pub(crate) fn describe(&self, peer: &NodeName) -> String {
        if let Self::NoAnswer(address) = self {
            return format!("no answer from {peer} on UDP {address}");
        }
        format!("{peer}: {self}")
    }

    /// Describes the refused process in the log.
    pub(crate) fn refused(&self, peer: &NodeName, address: Option<&str>) -> String {
        if let Self::NameInUse { linked, refused, .. } = self {
            return format!(
                "a second process as {peer}, at {refused}: {peer} already runs at {linked}"
            );
        }
        match address {
            Some(address) => format!("{peer} at {}", address.escape_debug()),
            None => peer.to_string(),
        }
    }

    /// The code with which the peer closed the connection, if it did.
    pub(crate) fn closed_by_peer(&self) -> Option<Close> {
        let Self::Connection(ConnectionError::ApplicationClosed(close)) = self else { return None };
        Close::of(close.error_code)
    }

    /// True if this node or the dialled one has refused the connection.
    pub(crate) fn is_refusal(&self) -> bool {
        self.refusal(Side::Client).is_some()
            || matches!(self, Self::Connection(error) if peer_reason_text(error).is_some())
    }

    /// Why this side refused a server that may be any node.
    pub(crate) fn refusal_of_any_node(&self) -> Option<Refusal> {
        // The client expects no particular name, so "bad certificate" has another cause here.
        let refusal = self.refusal(Side::Client)?;
        Some(if refusal == Refusal::OtherName { Refusal::Handshake } else { refusal })
    }

    /// Why this side refused the connection; `None` if the failure is not a local refusal. `side`
    /// says whether this node dialled.
    pub(crate) fn refusal(&self, side: Side) -> Option<Refusal> {
        match self {
            Self::Refused(refusal) => Some(*refusal),
            Self::NameInUse { .. } => Some(Refusal::NameInUse),
            Self::Connection(ConnectionError::TransportError(error)) => {
                let refusal = refusal_of_alert(u64::from(error.code), side);
                Some(refusal.unwrap_or(Refusal::Handshake))
            }
            Self::Connection(_)
            | Self::NoAnswer(_)
            | Self::Resolve { .. }
            | Self::NoAddress { .. }
            | Self::Dial(_)
            | Self::Random(_) => None,
        }
    }
}

/// Maps a TLS alert to a refusal. QUIC transmits alerts (RFC 8446 section 6) as error codes from
/// 0x100 on (RFC 9001 section 4.8). Returns `None` if the alert does not concern a certificate.
pub(crate) fn refusal_of_alert(code: u64, side: Side) -> Option<Refusal> {
    Some(match code.checked_sub(0x100)? {
        // "Bad certificate": only the client checks the name in it.
        42 if side == Side::Client => Refusal::OtherName,
        42 | 44 | 46 => Refusal::Handshake,
        43 => Refusal::NotANode,
        45 => Refusal::OutsideValidity,
        // "Unknown authority", or "wrong signature" for an authority with the same name.
        48 | 51 => Refusal::OtherAuthority,
        116 => Refusal::NoCertificate,
        _ => return None,
    })
}

/// The reason for which the other side closed a connection, if it did.
pub(crate) fn peer_reason_text(error: &ConnectionError) -> Option<String> {
    if let ConnectionError::ApplicationClosed(close) = error {
        return Some(reason_text(&close.reason));
    }
    // During the handshake, QUIC does not transmit application reasons.
    let ConnectionError::ConnectionClosed(close) = error else { return None };
    Some(match close.error_code {
        TransportErrorCode::CONNECTION_REFUSED => Refusal::Busy.to_string(),
        TransportErrorCode::APPLICATION_ERROR => "it aborted the handshake".to_owned(),
        _ => reason_text(&close.reason),
    })
}

/// Comes before the reason that a peer gives for a refusal.
pub(crate) const REFUSED_BY_PEER: &str = "it refused this node";

fn connection_error_text(error: &ConnectionError) -> String {
    if let ConnectionError::TransportError(error) = error {
        return reason_text(error.reason.as_bytes());
    }
    let refused = |reason| format!("{REFUSED_BY_PEER}: {reason}");
    peer_reason_text(error).map_or_else(|| error.to_string(), refused)
}

impl From<WriteError> for AttemptError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::ConnectionLost(error) => Self::Connection(error),
            WriteError::Stopped(_) | WriteError::ClosedStream | WriteError::ZeroRttRejected => {
                Refusal::StreamHeader.into()
            }
        }
    }
}

impl From<ReadExactError> for AttemptError {
    fn from(error: ReadExactError) -> Self {
        match error {
            ReadExactError::ReadError(ReadError::ConnectionLost(error)) => Self::Connection(error),
            ReadExactError::ReadError(_) | ReadExactError::FinishedEarly(_) => {
                Refusal::StreamHeader.into()
            }
        }
    }
}
