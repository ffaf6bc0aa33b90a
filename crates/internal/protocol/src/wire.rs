//! Encoding of frames: a version, a kind, and the content. Golden bytes are in
//! `tests/wire_golden.rs`.

pub mod parts;

use serde::{Deserialize, Serialize};
use session::{Delta, EncodedValue, Incarnation, compact};

use crate::codec::{self, Undecodable};
use crate::limits::{COMPACT_BYTES_MAX, FRAME_BYTES_MAX};
use crate::liveness::Heartbeat;
use crate::member_list::{ListReport, ListState};
use crate::membership::Copies;
use crate::message::{Batch, Envelope, Message};
use crate::profile::NodeProfile;
pub use crate::wire_version::{WIRE_VERSION, WIRE_VERSION_MIN};

/// Stands in place of the variant of a [`Message`], before a batch in [`compact`] form.
const COMPACT_BATCH: u8 = 200;

const ENVELOPE: u8 = 1;
const HEARTBEAT: u8 = 2;
const HELLO: u8 = 3;
const MEMBERSHIP_MESSAGE: u8 = 4;
const PUBLICATION: u8 = 5;
const PROFILE: u8 = 6;
const PART: u8 = 7;
const LAST_PART: u8 = 8;
const LIST_REPORT: u8 = 9;

/// Introduction that two processes exchange when they connect. Its format is the same in all wire
/// versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Latest wire version that the sender supports: the first byte.
    #[serde(skip)]
    pub version: u8,
    /// Oldest wire version that the sender supports.
    pub version_min: u8,
    /// The sending process. With agreed membership it has no incarnation yet, and this is its
    /// random start number ([`Member::start`](crate::Member::start)).
    pub incarnation: Incarnation,
    /// Number of shards, a constant of the cluster.
    pub shards: u16,
    /// The configured number of copies of each session; `All` if the view determines it.
    pub copies: Copies,
    /// Hash of the cluster's name and, if the configuration fixes them, of the members' names. It
    /// must be equal on both sides.
    pub view_hash: u64,
}

/// Content of a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A message between two shards.
    Envelope(Envelope),
    /// A heartbeat.
    Heartbeat(Heartbeat),
    /// A membership message, encoded by the crate `membership`.
    MembershipMessage(Vec<u8>),
    /// A message for the applications of all members.
    Publication(Publication),
    /// What the sender says about itself.
    Profile(Box<NodeProfile>),
    /// Which members count for a quorum, as far as the sender knows.
    ListReport(Box<ListReport>),
}

/// A message that one member sends to all others, at most once. No state machine reads it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// Tells receivers what it concerns.
    pub channel: EncodedValue,
    /// The content.
    pub payload: EncodedValue,
}

/// Why a frame was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// Longer than [`FRAME_BYTES_MAX`].
    #[error("a frame is longer than {FRAME_BYTES_MAX} bytes")]
    TooLong,
    /// A wire version that this release does not support. Upgrade the older side.
    #[error("a frame has wire version {0}; this node supports {supported}", supported = versions())]
    Version(u8),
    /// An unknown kind of frame.
    #[error("a frame has the unknown kind {0}")]
    Kind(u8),
    /// The content does not match its kind, or has trailing bytes.
    #[error("a frame cannot be decoded")]
    Undecodable,
}

/// The supported wire versions, as text.
#[must_use]
pub fn versions() -> String {
    range(WIRE_VERSION_MIN, WIRE_VERSION)
}

/// A range of versions, as text.
#[must_use]
pub fn range(min: u8, max: u8) -> String {
    if min == max { max.to_string() } else { format!("{min} to {max}") }
}

impl Frame {
    /// Encodes this frame.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(256);
        self.encode_into(&mut bytes);
        bytes
    }

    /// The same, appended to `bytes`.
    pub fn encode_into(&self, bytes: &mut Vec<u8>) {
        let is_latest = matches!(self, Self::ListReport(_))
            || matches!(self, Self::Envelope(it) if it.message.needs_latest_wire());
        bytes.push(if is_latest { WIRE_VERSION } else { WIRE_VERSION_MIN });
        match self {
            Self::Envelope(envelope) => encode_envelope(envelope, bytes),
            Self::Heartbeat(beat) => codec::encode(&(HEARTBEAT, beat), bytes),
            Self::MembershipMessage(message) => {
                codec::encode(&(MEMBERSHIP_MESSAGE, message), bytes);
            }
            Self::Publication(publication) => codec::encode(&(PUBLICATION, publication), bytes),
            Self::Profile(profile) => codec::encode(&(PROFILE, profile), bytes),
            Self::ListReport(report) => codec::encode(&(LIST_REPORT, report), bytes),
        }
    }

    /// Decodes a frame.
    ///
    /// # Errors
    /// [`WireError`]. Invalid input causes no large allocation.
    // Rule frame-format (W1).
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let (version, kind, body) = split(bytes)?;
        if !(WIRE_VERSION_MIN..=WIRE_VERSION).contains(&version) {
            return Err(WireError::Version(version));
        }
        match kind {
            ENVELOPE => {
                decode_envelope(body).map(Self::Envelope).map_err(|_| WireError::Undecodable)
            }
            HEARTBEAT => Ok(Self::Heartbeat(decode(body)?)),
            MEMBERSHIP_MESSAGE => Ok(Self::MembershipMessage(decode(body)?)),
            PUBLICATION => Ok(Self::Publication(decode(body)?)),
            PROFILE => Ok(Self::Profile(decode_profile(body)?)),
            LIST_REPORT => Ok(Self::ListReport(decode_list_report(body)?)),
            kind => Err(WireError::Kind(kind)),
        }
    }
}

impl Hello {
    /// Encodes this introduction.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![self.version, HELLO];
        codec::encode(self, &mut bytes);
        bytes
    }

    /// Decodes an introduction, whichever wire versions its sender supports.
    ///
    /// # Errors
    /// Same as [`Frame::decode`].
    // Rule version-overlap (W2).
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let (version, kind, body) = split(bytes)?;
        match kind {
            HELLO => Ok(Self { version, ..decode(body)? }),
            kind => Err(WireError::Kind(kind)),
        }
    }

    /// True if the sender takes and sends a [`ListReport`].
    #[must_use]
    pub const fn has_lists(&self) -> bool {
        self.version > WIRE_VERSION_MIN
    }

    /// The latest wire version that both this release and the sender support, if any.
    // Rule version-overlap (W2).
    #[must_use]
    pub fn common_version(&self) -> Option<u8> {
        let common = self.version.min(WIRE_VERSION);
        (common >= self.version_min.max(WIRE_VERSION_MIN)).then_some(common)
    }
}

/// The address comes first. It seldom changes, so the transport need not repeat it.
fn encode_envelope(envelope: &Envelope, bytes: &mut Vec<u8>) {
    let Envelope { generation, epoch, from, to, shard, memory_pressure, message } = envelope;
    bytes.push(ENVELOPE);
    codec::encode(&(generation, epoch, from, to, shard, memory_pressure), bytes);
    if let Message::Deltas(batch) = message
        && batch.deltas.iter().map(Delta::size_bytes).sum::<usize>() <= COMPACT_BYTES_MAX
    {
        let start = bytes.len();
        codec::encode(&(COMPACT_BATCH, batch.number), bytes);
        compact::encode(&batch.deltas, *from, bytes);
        // Stamps that are far from each other can take more than that estimate.
        if bytes.len() - start <= COMPACT_BYTES_MAX {
            return;
        }
        bytes.truncate(start);
    }
    codec::encode(message, bytes);
}

fn decode_envelope(body: &[u8]) -> Result<Envelope, Undecodable> {
    let ((generation, epoch, from, to, shard, memory_pressure), rest) = codec::decode_first(body)?;
    let message = match rest {
        [COMPACT_BATCH, batch @ ..] if rest.len() <= COMPACT_BYTES_MAX => {
            let (number, deltas) = codec::decode_first(batch)?;
            let deltas = compact::decode(deltas, from).ok_or(Undecodable)?;
            Message::Deltas(Batch { number, deltas })
        }
        _ => codec::decode(rest)?,
    };
    Ok(Envelope { generation, epoch, from, to, shard, memory_pressure, message })
}

fn split(bytes: &[u8]) -> Result<(u8, u8, &[u8]), WireError> {
    if bytes.len() > FRAME_BYTES_MAX {
        return Err(WireError::TooLong);
    }
    match bytes {
        [version, kind, body @ ..] => Ok((*version, *kind, body)),
        [_] | [] => Err(WireError::Undecodable),
    }
}

fn decode<T: serde::de::DeserializeOwned>(body: &[u8]) -> Result<T, WireError> {
    codec::decode(body).map_err(|_| WireError::Undecodable)
}

fn decode_list_report(body: &[u8]) -> Result<Box<ListReport>, WireError> {
    if body.len() > ListReport::BYTES_MAX {
        return Err(WireError::Undecodable);
    }
    let report: Box<ListReport> = decode(body)?;
    let is_well_formed = report.state.as_ref().is_none_or(ListState::is_well_formed);
    if is_well_formed { Ok(report) } else { Err(WireError::Undecodable) }
}

fn decode_profile(body: &[u8]) -> Result<Box<NodeProfile>, WireError> {
    if body.len() > NodeProfile::BYTES_MAX {
        return Err(WireError::Undecodable);
    }
    let profile: Box<NodeProfile> = decode(body)?;
    if profile.is_well_formed() { Ok(profile) } else { Err(WireError::Undecodable) }
}
