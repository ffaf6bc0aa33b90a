//! Forged requests of a malicious node, and the decoding of arbitrary bytes by a voter. For tests
//! only (feature `hostile-testing`).

use membership_machine::{RaftGroup, RaftId};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use protocol::{MembershipCommand, MembershipState};

use crate::raft_types::{SnapshotMeta, Vote};
use crate::voter::requests;
use crate::wire::{self, RaftRequest, RaftResponse, RequestHeader};

/// A term that no honest voter reaches, with room for later terms.
const HIGH_TERM: u64 = 1 << 32;

/// A request that only voters may send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForgedRequest {
    /// A heartbeat of a leader.
    Append,
    /// A candidate asks for a vote.
    Vote,
    /// A leader replaces the whole state by one without members.
    Snapshot,
}

impl ForgedRequest {
    /// All forged requests.
    pub const ALL: [Self; 3] = [Self::Append, Self::Vote, Self::Snapshot];

    /// Encodes the request with a term later than any other. A voter that accepts it deposes its
    /// leader.
    #[must_use]
    pub fn to_bytes(self, group: RaftGroup, from: RaftId, to: RaftId) -> Vec<u8> {
        let vote = Vote::new_committed(HIGH_TERM, from);
        let request = match self {
            Self::Append => RaftRequest::Append(AppendEntriesRequest {
                vote,
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: None,
            }),
            Self::Vote => RaftRequest::Vote { vote: Vote::new(HIGH_TERM, from), last_log_id: None },
            Self::Snapshot => RaftRequest::Snapshot {
                vote,
                meta: SnapshotMeta::default(),
                membership_state: Box::new(MembershipState::new(0)),
            },
        };
        wire::encode(&(RequestHeader { group, from, to }, request))
    }
}

/// The content of a request that a voter would apply.
#[derive(Debug, Default)]
pub struct RequestPayload {
    /// A state that replaces the current one.
    pub state: Option<Box<MembershipState>>,
    /// Commands with their log indexes; 0 for a proposal.
    pub commands: Vec<(u64, MembershipCommand)>,
}

/// Decodes bytes like a voter; returns `None` if it would reject them.
///
/// # Panics
/// If the request changes when it is encoded and decoded again.
#[must_use]
pub fn decode_request(bytes: &[u8]) -> Option<RequestPayload> {
    let (header, request) = wire::decode::<(RequestHeader, RaftRequest)>(bytes).ok()?;
    let encoded = wire::encode(&(header, &request));
    let again =
        wire::decode::<(RequestHeader, RaftRequest)>(&encoded).expect("an encoded message decodes");
    assert_eq!(wire::encode(&again), encoded);
    if !requests::is_well_formed(header.from, &request) {
        return None;
    }
    Some(match request {
        RaftRequest::Vote { .. } => RequestPayload::default(),
        RaftRequest::Snapshot { membership_state, .. } => {
            RequestPayload { state: Some(membership_state), commands: Vec::new() }
        }
        RaftRequest::Propose { command, .. } => {
            RequestPayload { state: None, commands: vec![(0, command)] }
        }
        RaftRequest::Append(AppendEntriesRequest { entries, .. }) => {
            let command = |entry: crate::raft_types::Entry| match entry.payload {
                EntryPayload::Normal(command) => Some((entry.log_id.index, command)),
                EntryPayload::Blank | EntryPayload::Membership(_) => None,
            };
            RequestPayload {
                state: None,
                commands: entries.into_iter().filter_map(command).collect(),
            }
        }
    })
}

/// Decodes bytes as a response; returns true if they are valid.
///
/// # Panics
/// If the response changes when it is encoded and decoded again.
#[must_use]
pub fn decode_response(bytes: &[u8]) -> bool {
    let Ok(response) = wire::decode::<RaftResponse>(bytes) else { return false };
    let encoded = wire::encode(&response);
    let again = wire::decode::<RaftResponse>(&encoded).expect("an encoded message decodes");
    assert_eq!(wire::encode(&again), encoded);
    true
}
