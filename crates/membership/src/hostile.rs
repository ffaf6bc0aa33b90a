//! Forged requests of a malicious node, and the decoding of arbitrary bytes by a voter. For tests
//! only (feature `hostile-testing`).

use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use protocol::wire::WIRE_VERSION;
use protocol::{MembershipCommand, MembershipState, Rules};

use crate::raft_types::{RaftGroup, RaftId, SnapshotMeta, Vote};
use crate::voter::requests;
use crate::wire::{self, RaftRequest, RaftResponse, RequestHeader};

/// A term that no honest voter reaches, with room for later terms.
const LATE_TERM: u64 = 1 << 32;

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
        let vote = Vote::new_committed(LATE_TERM, from);
        let request = match self {
            Self::Append => RaftRequest::Append(AppendEntriesRequest {
                vote,
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: None,
            }),
            Self::Vote => RaftRequest::Vote(VoteRequest::new(Vote::new(LATE_TERM, from), None)),
            Self::Snapshot => RaftRequest::Snapshot {
                vote,
                meta: SnapshotMeta::default(),
                membership_state: Box::new(MembershipState::new(0, Rules::default())),
            },
        };
        wire::encode(WIRE_VERSION, &(RequestHeader { group, from, to }, request))
    }
}

/// The content of a request that a voter would apply.
#[derive(Debug, Default)]
pub struct Carried {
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
pub fn read_request(bytes: &[u8]) -> Option<Carried> {
    let (header, request) = wire::decode::<(RequestHeader, RaftRequest)>(bytes).ok()?;
    let written = wire::encode(WIRE_VERSION, &(header, &request));
    let again =
        wire::decode::<(RequestHeader, RaftRequest)>(&written).expect("it was written here");
    assert_eq!(wire::encode(WIRE_VERSION, &again), written);
    if !requests::is_well_formed(header.from, &request) {
        return None;
    }
    Some(match request {
        RaftRequest::Vote(_) => Carried::default(),
        RaftRequest::Snapshot { membership_state, .. } => {
            Carried { state: Some(membership_state), commands: Vec::new() }
        }
        RaftRequest::Propose { command, .. } => {
            Carried { state: None, commands: vec![(0, command)] }
        }
        RaftRequest::Append(AppendEntriesRequest { entries, .. }) => {
            let command = |entry: crate::raft_types::Entry| match entry.payload {
                EntryPayload::Normal(command) => Some((entry.log_id.index, command)),
                EntryPayload::Blank | EntryPayload::Membership(_) => None,
            };
            Carried { state: None, commands: entries.into_iter().filter_map(command).collect() }
        }
    })
}

/// Decodes bytes as a response; returns true if they are valid.
///
/// # Panics
/// If the response changes when it is encoded and decoded again.
#[must_use]
pub fn read_answer(bytes: &[u8]) -> bool {
    let Ok(answer) = wire::decode::<RaftResponse>(bytes) else { return false };
    let written = wire::encode(WIRE_VERSION, &answer);
    let again = wire::decode::<RaftResponse>(&written).expect("it was written here");
    assert_eq!(wire::encode(WIRE_VERSION, &again), written);
    true
}
