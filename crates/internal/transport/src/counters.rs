//! Counters for metrics and tests, and log lines about refusals. Anyone can trigger refusals at any
//! rate, so these log lines are rate limited.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use strum::{IntoStaticStr, VariantArray};

use crate::limits::REFUSAL_LOG_INTERVAL;
use crate::link::lane::Lane;

/// Why a connection was refused, in either direction. The status and the metrics show its name.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    thiserror::Error,
    IntoStaticStr,
    VariantArray,
)]
#[strum(serialize_all = "snake_case")]
pub enum Refusal {
    /// The client sent no certificate.
    #[error("it presented no certificate")]
    NoCertificate,
    /// The certificate was issued by another authority.
    #[error(
        "it has another cluster.secret or cluster.name, or its certificate was issued by \
         another authority"
    )]
    OtherAuthority,
    /// The certificate has expired or is not valid yet.
    #[error("its certificate has expired or is not valid yet")]
    OutsideValidity,
    /// The certificate is for another cluster.
    #[error("its certificate is for another cluster")]
    OtherCluster,
    /// The certificate belongs to an operator, or its name is neither a node's nor an operator's.
    #[error("its certificate is not a node's")]
    NotANode,
    /// The certificate belongs to a node that is not a peer of this one.
    #[error("its certificate is for a node that is not a peer of this one")]
    UnknownName,
    /// The certificate belongs to this node, or does not match the dialled node.
    #[error("its certificate does not match the dialled node")]
    OtherName,
    /// The certificate or the handshake is invalid in some other way.
    #[error("the handshake failed")]
    Handshake,
    /// The first message after the handshake was invalid.
    #[error("its first message was invalid")]
    #[strum(serialize = "preface")]
    StreamHeader,
    /// The handshake was not completed in time.
    #[error("the handshake was not completed in time")]
    Slow,
    /// Too many concurrent connections or handshakes.
    #[error("too many concurrent connections")]
    Busy,
    /// The node is not a peer, and the limit for such nodes is reached
    /// ([`EndpointConfig::strangers_max`](crate::EndpointConfig::strangers_max)).
    #[error("too many unknown nodes are already connected")]
    TooManyStrangers,
    /// The client requested the protocol for operators without an operator's certificate.
    #[error("its certificate is not an operator's")]
    NotAnOperator,
    /// The certificate was revoked.
    #[error("its certificate was revoked")]
    Revoked,
    /// Another process with the certificate of the same node is connected and answers.
    #[error(
        "two processes use one certificate; stop one, or issue it a certificate of its own \
         with `replica-node cert node`"
    )]
    NameInUse,
}

impl Refusal {
    /// The explanation for an operator whose certificate is refused.
    pub(crate) fn operator_message(self) -> &'static str {
        match self {
            Self::NoCertificate => "none was presented",
            Self::OtherAuthority => "it was issued by another authority",
            Self::OutsideValidity => "it has expired or is not valid yet",
            Self::OtherCluster => "it is for another cluster",
            Self::NotANode | Self::NotAnOperator => "it is not an operator's",
            Self::Revoked => "it was revoked",
            Self::UnknownName
            | Self::OtherName
            | Self::Handshake
            | Self::StreamHeader
            | Self::Slow
            | Self::Busy
            | Self::TooManyStrangers
            | Self::NameInUse => "it is unusable",
        }
    }
}

/// Counters since the start of the endpoint. `N` is atomic while the endpoint counts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counters<N = u64> {
    /// Refused connections by reason, in the order of the variants.
    pub refused: [N; Refusal::VARIANTS.len()],
    /// Handshakes that required address validation (QUIC Retry).
    pub retries: N,
    /// Datagrams received.
    pub datagrams: N,
    /// Received datagrams that neither belong to a connection nor start one.
    pub datagrams_stray: N,
    /// Received bytes, without UDP and IP headers.
    pub bytes_received: N,
    /// Datagrams sent.
    pub datagrams_sent: N,
    /// Sent bytes, without UDP and IP headers.
    pub bytes_sent: N,
    /// Peers that violated the framing: an oversize or truncated frame, or an unexpected stream.
    pub frames_refused: N,
    /// Counters per lane, in the order of [`Lane::ALL`].
    pub lanes: [LaneCounters<N>; 3],
    /// Accepted frames that were never written to the connection because the link ended. The last
    /// written frames may be lost as well.
    pub frames_lost: N,
    /// Links that were established.
    pub links_up: N,
    /// Links that ended.
    pub links_down: N,
    /// Operator requests that were answered.
    pub operator_requests: N,
    /// Operator requests that were rejected, for any reason.
    pub operator_requests_refused: N,
    /// Successful reloads of changed certificate files.
    pub reloads: N,
    /// Failed reloads of changed certificate files.
    pub reloads_failed: N,
    /// Expiry of this node's certificate, in Unix time.
    pub certificate_expires: N,
    /// Number of the newest revocation list; 0 if there is none.
    pub revocation_list: u64,
    /// Number of revoked certificates.
    pub revoked: usize,
}

impl Counters {
    /// Number of connections refused for this reason.
    pub fn refused(&self, refusal: Refusal) -> u64 {
        self.refused[refusal as usize]
    }

    /// Counters of this lane.
    pub fn lane(&self, lane: Lane) -> LaneCounters {
        self.lanes[lane.index()]
    }
}

/// Counters of one lane, summed over all peers. Bytes exclude headers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LaneCounters<N = u64> {
    /// Frames received.
    pub frames_in: N,
    /// Bytes received.
    pub bytes_in: N,
    /// Frames written to the connection.
    pub frames_out: N,
    /// Bytes written to the connection.
    pub bytes_out: N,
    /// Frames refused because the queue was full.
    pub full: N,
}

/// The live counters. The two fields about revocation are set only in a snapshot.
pub(crate) type Meters = Counters<AtomicU64>;

/// When each reason for a refusal was last logged.
#[derive(Debug, Default)]
pub(crate) struct RefusalLog(Mutex<[Option<Instant>; Refusal::VARIANTS.len()]>);

impl RefusalLog {
    /// Logs a refusal, unless one with the same reason was logged recently.
    pub(crate) fn warn(&self, refusal: Refusal, who: impl fmt::Display) {
        let now = Instant::now();
        let mut logged = self.0.lock();
        let last = &mut logged[refusal as usize];
        if last.is_none_or(|last| now.duration_since(last) >= REFUSAL_LOG_INTERVAL) {
            *last = Some(now);
            drop(logged);
            let line = format!("refused {who}: {refusal} (logged at most once a minute)");
            // The two ends see these whenever a node with a new name takes over an address.
            if matches!(refusal, Refusal::OtherName | Refusal::Handshake) {
                tracing::info!("{line}");
            } else {
                tracing::warn!("{line}");
            }
        }
    }
}

/// Adds one.
pub(crate) fn count(meter: &AtomicU64) {
    add(meter, 1);
}

/// Adds `amount`.
pub(crate) fn add(meter: &AtomicU64, amount: usize) {
    meter.fetch_add(amount as u64, Ordering::Relaxed);
}

fn read(meter: &AtomicU64) -> u64 {
    meter.load(Ordering::Relaxed)
}

impl Meters {
    pub(crate) fn snapshot(&self, (revocation_list, revoked): (u64, usize)) -> Counters {
        let lane = |meters: &LaneCounters<AtomicU64>| LaneCounters {
            frames_in: read(&meters.frames_in),
            bytes_in: read(&meters.bytes_in),
            frames_out: read(&meters.frames_out),
            bytes_out: read(&meters.bytes_out),
            full: read(&meters.full),
        };
        Counters {
            refused: self.refused.each_ref().map(read),
            retries: read(&self.retries),
            datagrams: read(&self.datagrams),
            datagrams_stray: read(&self.datagrams_stray),
            bytes_received: read(&self.bytes_received),
            datagrams_sent: read(&self.datagrams_sent),
            bytes_sent: read(&self.bytes_sent),
            frames_refused: read(&self.frames_refused),
            lanes: self.lanes.each_ref().map(lane),
            frames_lost: read(&self.frames_lost),
            links_up: read(&self.links_up),
            links_down: read(&self.links_down),
            operator_requests: read(&self.operator_requests),
            operator_requests_refused: read(&self.operator_requests_refused),
            reloads: read(&self.reloads),
            reloads_failed: read(&self.reloads_failed),
            certificate_expires: read(&self.certificate_expires),
            revocation_list,
            revoked,
        }
    }
}
