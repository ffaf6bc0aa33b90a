//! Network counters: datagrams, frames, connections, and refusals by reason.

use std::collections::BTreeMap;

use serde::Serialize;
use strum::VariantArray as _;
use transport::{Counters, Lane, LaneCounters, Refusal};

/// Network counters of this node since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NetworkStatus {
    /// Connections refused, by reason.
    pub refused: BTreeMap<&'static str, u64>,
    /// Handshakes whose sender had to validate its address first (QUIC Retry).
    pub retries: u64,
    /// Datagrams received.
    pub datagrams: u64,
    /// Received datagrams that neither belong to a connection nor start one.
    pub datagrams_stray: u64,
    /// Received bytes, without UDP and IP headers.
    pub bytes_received: u64,
    /// Datagrams sent.
    pub datagrams_sent: u64,
    /// Sent bytes, without UDP and IP headers.
    pub bytes_sent: u64,
    /// Traffic by lane: `control` carries heartbeats and membership, `live` writes and reads of
    /// waiting requests, `bulk` repair.
    pub lanes: BTreeMap<&'static str, LaneStatus>,
    /// Peers that violated the framing: a frame that is too long or truncated, or an unexpected
    /// stream.
    pub frames_refused: u64,
    /// Expiry of this node's certificate, in Unix time.
    pub certificate_expires: u64,
    /// Number of the active revocation list; 0 if there is none. Nodes forward a new list to each
    /// other, so soon all have the same.
    pub revocation_list: u64,
    /// Number of revoked certificates.
    pub revoked: usize,
    /// Accepted operator requests.
    pub operator_requests: u64,
    /// Refused operator requests.
    pub operator_requests_refused: u64,
    /// Connections with peers that were established.
    pub links_up: u64,
    /// Connections with peers that ended.
    pub links_down: u64,
}

/// Frames of one lane, summed over all peers. Bytes exclude the overhead of QUIC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LaneStatus {
    /// Frames sent.
    pub frames_sent: u64,
    /// Bytes sent.
    pub bytes_sent: u64,
    /// Frames received.
    pub frames_received: u64,
    /// Bytes received.
    pub bytes_received: u64,
}

impl NetworkStatus {
    pub(crate) fn of(counters: &Counters) -> Self {
        let count = |reason: &Refusal| (reason.into(), counters.refused(*reason));
        let lane = |lane: &Lane| (lane.into(), LaneStatus::of(counters.lane(*lane)));
        Self {
            refused: Refusal::VARIANTS.iter().map(count).collect(),
            retries: counters.retries,
            datagrams: counters.datagrams,
            datagrams_stray: counters.datagrams_stray,
            bytes_received: counters.bytes_received,
            datagrams_sent: counters.datagrams_sent,
            bytes_sent: counters.bytes_sent,
            lanes: Lane::ALL.iter().map(lane).collect(),
            frames_refused: counters.frames_refused,
            certificate_expires: counters.certificate_expires,
            revocation_list: counters.revocation_list,
            revoked: counters.revoked,
            operator_requests: counters.operator_requests,
            operator_requests_refused: counters.operator_requests_refused,
            links_up: counters.links_up,
            links_down: counters.links_down,
        }
    }
}

impl LaneStatus {
    const fn of(counters: LaneCounters) -> Self {
        Self {
            frames_sent: counters.frames_out,
            bytes_sent: counters.bytes_out,
            frames_received: counters.frames_in,
            bytes_received: counters.bytes_in,
        }
    }
}
