//! Encoding of requests and responses between voters: a version byte, then an envelope with the
//! Raft group and both voters. Invalid messages are rejected here, before openraft sees them.
//! `golden.txt` records the bytes.

use membership_machine::{AccessDenied, MembershipMessage, RaftGroup, RaftId};
use miniz_oxide::deflate::{CompressionLevel, compress_to_vec};
use miniz_oxide::inflate::stream::{InflateState, inflate};
use miniz_oxide::{DataFormat, MZFlush, MZStatus};
use openraft::raft::{AppendEntriesRequest, VoteResponse};
use protocol::wire::{WIRE_VERSION, WIRE_VERSION_MIN};
use protocol::{MembershipCommand, MembershipState, codec, limits};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::raft_types::{CommandResult, LogId, SnapshotMeta, TypeConfig, Vote};

/// Maximum size of a request or response, in bytes.
pub(crate) const MESSAGE_BYTES_MAX: usize = limits::FRAME_BYTES_MAX;

/// Longer messages are compressed. A view in which all slots are lost has 49 kB, and 7 kB after
/// that. On a slow link, the heartbeats behind it would be late enough to end the link.
const PLAIN_BYTES_MAX: usize = 4 * 1024;

/// Longer messages stay plain. A node charges a message of any length up to this as one, so a peer
/// cannot exceed its quota by compression.
const INFLATED_BYTES_MAX: usize = 64 * 1024;

/// Set in the version byte if the rest is compressed with DEFLATE.
const COMPRESSED: u8 = 0x80;

/// Raft group, sender and receiver of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestHeader {
    pub(crate) group: RaftGroup,
    pub(crate) from: RaftId,
    pub(crate) to: RaftId,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum RaftRequest {
    Append(AppendEntriesRequest<TypeConfig>),
    Vote {
        vote: Vote,
        last_log_id: Option<LogId>,
    },
    Snapshot {
        vote: Vote,
        meta: SnapshotMeta,
        membership_state: Box<MembershipState>,
    },
    /// A command to propose if the receiver leads. The sender waits this many milliseconds.
    Propose {
        command: MembershipCommand,
        wait_ms: u64,
    },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum RaftResponse {
    Append(AppendResponse),
    Vote(VoteResponse<TypeConfig>),
    Snapshot { vote: Vote },
    Proposed(ProposalResult),
    Rejected(RequestRejection),
}

/// What a follower did with the entries of a request.
#[derive(Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    /// It accepted the entries up to this one.
    PartialSuccess(Option<LogId>),
    /// It lacks the entry before the first one.
    Conflict,
    HigherVote(Vote),
}

/// Result of a forwarded proposal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProposalResult {
    /// Committed and applied, or known to change nothing after the entry with that index.
    Applied(CommandResult),
    /// Not proposed: the receiver is not the leader.
    NotLeader,
    /// Unknown: it may still be committed.
    Unknown,
    /// Not proposed: the sender is not allowed to.
    Denied(AccessDenied),
}

/// Why a voter rejected a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum RequestRejection {
    #[error("it does not support the wire version of the request")]
    UnsupportedVersion,
    #[error("it could not decode the request")]
    Undecodable,
    #[error("it belongs to another Raft group")]
    OtherGroup,
    #[error("it has a new Raft id: it was restarted")]
    OtherVoter,
    #[error("the sender's Raft id belongs to another node")]
    SenderMismatch,
    #[error("Raft is not running there")]
    NotRunning,
    #[error("the cluster was recovered without this voter")]
    OutdatedGroup,
    #[error("the sender is not a known voter")]
    UnknownVoter,
}

/// Encodes a message to another node.
#[must_use]
pub fn encode_message(message: &MembershipMessage) -> Vec<u8> {
    encode(message)
}

/// Decodes a message of another node; `None` if the bytes are invalid.
#[must_use]
pub fn decode_message(bytes: &[u8]) -> Option<MembershipMessage> {
    decode(bytes).ok()
}

/// Encodes a message, and compresses a long one.
pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![WIRE_VERSION_MIN];
    codec::encode(message, &mut bytes);
    if bytes.len() > PLAIN_BYTES_MAX && bytes.len() <= INFLATED_BYTES_MAX {
        let body = compress_to_vec(&bytes[1..], CompressionLevel::BestSpeed as u8);
        return [&[WIRE_VERSION_MIN | COMPRESSED], &body[..]].concat();
    }
    bytes
}

/// Decodes a message.
// Rule version-overlap (W2).
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RequestRejection> {
    let (first, body) = bytes.split_first().ok_or(RequestRejection::Undecodable)?;
    if !(WIRE_VERSION_MIN..=WIRE_VERSION).contains(&(first & !COMPRESSED)) {
        return Err(RequestRejection::UnsupportedVersion);
    }
    let message = if first & COMPRESSED == 0 {
        codec::decode(body).ok()
    } else {
        decompress(body).and_then(|plain| codec::decode(&plain).ok())
    };
    message.ok_or(RequestRejection::Undecodable)
}

/// `None` unless the bytes are exactly one DEFLATE stream within the limit.
fn decompress(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut plain = vec![0; INFLATED_BYTES_MAX];
    let mut state = InflateState::new_boxed(DataFormat::Raw);
    let result = inflate(&mut state, bytes, &mut plain, MZFlush::Finish);
    plain.truncate(result.bytes_written);
    let is_whole = result.status == Ok(MZStatus::StreamEnd) && result.bytes_consumed == bytes.len();
    is_whole.then_some(plain)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use proptest::prelude::*;
    use protocol::Copies;

    use super::*;
    use crate::fixtures::{begin_command, state_after};
    use crate::golden_tests::{HEADER, messages, requests};

    /// Decodes a request and encodes it again.
    fn round_trip(bytes: &[u8]) -> Result<Vec<u8>, RequestRejection> {
        let request: (RequestHeader, RaftRequest) = decode(bytes)?;
        Ok(encode(&request))
    }

    #[test]
    fn messages_decode_unless_truncated_or_extended() {
        for (_, message) in messages() {
            let bytes = encode_message(&message);
            assert_eq!(decode_message(&bytes), Some(message));
            for length in 0..bytes.len() {
                assert_eq!(decode_message(&bytes[..length]), None);
            }
            assert_eq!(decode_message(&[&bytes[..], &[0]].concat()), None);
        }
    }

    #[test]
    fn requests_decode_unless_truncated_or_extended() {
        for (label, request) in requests() {
            let bytes = encode(&(HEADER, request));
            assert_eq!(round_trip(&bytes).as_ref(), Ok(&bytes), "{label}");
            for length in 0..bytes.len() {
                assert!(round_trip(&bytes[..length]).is_err());
            }
            let longer = [&bytes[..], &[0]].concat();
            assert_eq!(round_trip(&longer), Err(RequestRejection::Undecodable));
            for version in [0, WIRE_VERSION_MIN - 1, WIRE_VERSION + 1] {
                let other = [&[version], &bytes[1..]].concat();
                assert_eq!(round_trip(&other), Err(RequestRejection::UnsupportedVersion));
            }
        }
    }

    /// A large cluster during a transition, after all slots were lost once.
    #[test]
    fn the_snapshot_of_a_large_cluster_fits_a_message() {
        let mut commands = vec![begin_command(Copies::Count(NonZeroU16::MIN))];
        let join = |name: String| {
            let (name, zone) = (name.as_str().into(), "a-zone-of-some-length".into());
            let address = "a-host-with-a-long.example.net:7001".into();
            MembershipCommand::Join { name, address, zone, start: u64::MAX, version: WIRE_VERSION }
        };
        commands.push(join("first".to_owned()));
        commands.push(join("second".to_owned()));
        commands.push(MembershipCommand::Remove {
            incarnation: session::Incarnation(2),
            accept_loss: true,
        });
        commands.extend((0..1_000).map(|n| join(format!("node-{n}-of-a-large-cluster"))));
        let membership_state = Box::new(state_after(4_096, &commands));
        assert_eq!(membership_state.view().losses.len(), 4_096);
        let request = RaftRequest::Snapshot {
            vote: Vote::new(0, RaftId(0)),
            meta: SnapshotMeta::default(),
            membership_state,
        };
        let bytes = encode(&(HEADER, &request));
        assert!(bytes.len() < MESSAGE_BYTES_MAX / 8, "{}", bytes.len());
        assert!(decode::<(RequestHeader, RaftRequest)>(&bytes).is_ok());
    }

    /// Tests rule frame-format (W1).
    #[test]
    fn bound_plain_bytes_max_and_inflated_bytes_max() {
        let first_byte = |bytes: usize| {
            // The version and the length take four bytes.
            let text = "a".repeat(bytes - 4);
            let encoded = encode(&text);
            assert!(decode(&encoded) == Ok(text));
            encoded[0]
        };
        let lengths =
            [PLAIN_BYTES_MAX, PLAIN_BYTES_MAX + 1, INFLATED_BYTES_MAX, INFLATED_BYTES_MAX + 1];
        assert_eq!(lengths.map(first_byte), [7, 0x87, 0x87, 7]);
    }

    /// Tests rule frame-format (W1).
    #[test]
    fn a_compressed_message_is_one_deflate_stream_within_the_limit() {
        let read = |body: &[u8]| decode::<String>(&[&[0x87], body].concat());
        // One stored block (RFC 1951, 3.2.4) with the length and the text.
        let block = [1, 3, 0, 0xfc, 0xff, 2, b'o', b'k'];
        assert_eq!(read(&block).as_deref(), Ok("ok"));
        let too_long = compress_to_vec(&encode(&"a".repeat(INFLATED_BYTES_MAX))[1..], 1);
        for body in [&block[..7], &[&block[..], &[0]].concat(), &[0xff; 9], &[], &too_long] {
            assert_eq!(read(body), Err(RequestRejection::Undecodable));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 1_000, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn corrupted_bytes_are_decoded_or_rejected(
            which in 0..requests().len(),
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        ) {
            let mut bytes = encode(&(HEADER, &requests()[which].1));
            for (at, byte) in changes {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            check_decoding::<(RequestHeader, RaftRequest)>(&bytes);
            check_decoding::<RaftResponse>(&bytes);
        }
    }

    /// A rejection names the right cause, and an accepted message can be passed on unchanged.
    fn check_decoding<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
        let version = bytes[0] & !COMPRESSED;
        let pass_on = |bytes: &[u8]| decode::<T>(bytes).map(|message| encode(&message));
        let result = pass_on(bytes);
        if !(WIRE_VERSION_MIN..=WIRE_VERSION).contains(&version) {
            assert_eq!(result, Err(RequestRejection::UnsupportedVersion));
        } else if let Ok(passed_on) = &result {
            assert_eq!(pass_on(passed_on), result);
        } else {
            assert_eq!(result, Err(RequestRejection::Undecodable));
        }
    }
}
