//! Golden bytes of membership messages, recorded in `golden.txt`.
//!
//! The previous release reads these messages. The bytes change whenever a field changes, here or in
//! openraft. That needs a new `WIRE_VERSION` in `protocol/src/wire.rs`; the previous form must stay
//! readable. Record again only when support for it ends: `REPLICA_BLESS=1 cargo test -p
//! replica-membership`.

#[path = "../../protocol/tests/support/golden.rs"]
mod golden;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use membership_machine::{
    AccessDenied, ClusterSnapshot, MembershipMessage, NodeStatus, RaftGroup, RaftId, RaftNode,
    VoterGroup,
};
use openraft::raft::{AppendEntriesRequest, VoteResponse};
use openraft::{EntryPayload, Membership, StoredMembership};
use protocol::persistence::{KnownProcesses, LogReport, ProcessList, Unrestored};
use protocol::wire::WIRE_VERSION_MIN;
use protocol::{CommandError, Copies, MembershipCommand, MembershipState};
use serde::Serialize;
use serde::de::DeserializeOwned;
use session::{Incarnation, Slot};

use crate::raft_types::{CommandResult, Entry, LeaderId, LogId, SnapshotMeta, Vote};
use crate::wire::{
    self, AppendResponse, ProposalResult, RaftRequest, RaftResponse, RequestHeader,
    RequestRejection,
};

const GOLDEN: &str = include_str!("golden.txt");
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/golden.txt");

const GROUP: RaftGroup = RaftGroup { generation: 2, founder: RaftId(0x0123_4567_89ab_cdef) };
pub(crate) const HEADER: RequestHeader =
    RequestHeader { group: GROUP, from: RaftId(1), to: RaftId(u64::MAX) };

type RoundTripCheck = Box<dyn Fn(&[u8]) -> bool>;

/// A recorded value, and whether its bytes decode to the same value.
struct GoldenSample {
    label: String,
    bytes: Vec<u8>,
    round_trips: RoundTripCheck,
}

fn message_sample<T: Serialize + DeserializeOwned>(label: &str, message: &T) -> GoldenSample {
    let round_trips = |bytes: &[u8]| {
        wire::decode::<T>(bytes).is_ok_and(|read| wire::encode(&read)[1..] == bytes[1..])
    };
    let bytes = wire::encode(message);
    GoldenSample { label: label.to_owned(), bytes, round_trips: Box::new(round_trips) }
}

fn commands() -> Vec<MembershipCommand> {
    let join = |name: &str, start| MembershipCommand::Join {
        name: name.into(),
        address: "10.0.0.1:7001".into(),
        zone: "east".into(),
        start,
        version: 4,
    };
    let commands = vec![
        MembershipCommand::Begin { generation: 1, copies: Copies::All, protocol: 4 },
        join("n1", 0xfeed),
        join("n2", u64::MAX),
        MembershipCommand::Synced { incarnation: Incarnation(3), epoch: 2 },
        MembershipCommand::Drain { incarnation: Incarnation(3) },
        MembershipCommand::Remove { incarnation: Incarnation(2), accept_loss: true },
        MembershipCommand::Resize { copies: Copies::Count(NonZeroU16::MIN) },
        MembershipCommand::Recover { generation: 2, survivors: [Incarnation(3)].into() },
        MembershipCommand::SetProtocol { version: 5 },
        MembershipCommand::Leave { incarnation: Incarnation(3) },
    ];
    // Add a new command to `requests`: here it would change recorded bytes.
    for command in &commands {
        match command {
            MembershipCommand::Begin { .. }
            | MembershipCommand::Join { .. }
            | MembershipCommand::Synced { .. }
            | MembershipCommand::Drain { .. }
            | MembershipCommand::Remove { .. }
            | MembershipCommand::Resize { .. }
            | MembershipCommand::Recover { .. }
            | MembershipCommand::SetProtocol { .. }
            | MembershipCommand::Leave { .. }
            | MembershipCommand::ExpireAbsent { .. } => {}
        }
    }
    commands
}

/// During a transition, with losses.
fn membership_state() -> MembershipState {
    let mut membership_state = MembershipState::new(16);
    for (command, index) in commands().iter().zip(1..) {
        // Some commands are refused here.
        let _ = membership_state.apply(index, command);
    }
    membership_state
}

fn log_id() -> LogId {
    LogId { leader_id: LeaderId { term: 3, node_id: RaftId(1) }, index: 300 }
}

fn raft_node() -> RaftNode {
    RaftNode { name: "n1".into(), zone: "east".into() }
}

fn membership() -> Membership<RaftId, RaftNode> {
    // A joint configuration, and a learner.
    let voters = vec![BTreeSet::from([RaftId(1)]), BTreeSet::from([RaftId(1), RaftId(2)])];
    let nodes = [1, 2, u64::MAX].map(|id| (RaftId(id), raft_node()));
    Membership::new(voters, BTreeMap::from(nodes)).unwrap()
}

fn entries() -> Vec<Entry> {
    let payloads = [EntryPayload::Blank, EntryPayload::Membership(membership())].into_iter();
    let payloads = payloads.chain(commands().into_iter().map(EntryPayload::Normal));
    payloads.map(|payload| Entry { log_id: log_id(), payload }).collect()
}

fn snapshot() -> RaftRequest {
    let meta = SnapshotMeta {
        last_log_id: Some(log_id()),
        last_membership: StoredMembership::new(Some(log_id()), membership()),
    };
    RaftRequest::Snapshot { vote: vote(), meta, membership_state: Box::new(membership_state()) }
}

fn vote() -> Vote {
    Vote::new_committed(3, RaftId(1))
}

fn status() -> NodeStatus {
    NodeStatus {
        configured: Copies::Count(NonZeroU16::MIN),
        last_unanimous: Some(Copies::All),
        founding_version: 5,
        agrees_to_founding: true,
        is_member: true,
        planned_size: 3,
        is_stopping: true,
        has_leader: true,
        needed: [Incarnation(3)].into(),
        ..NodeStatus::default()
    }
}

/// Messages of every kind, with their labels.
pub(crate) fn messages() -> Vec<(String, MembershipMessage)> {
    let cluster_snapshot = ClusterSnapshot {
        group: GROUP,
        view: membership_state().view().clone(),
        voters: BTreeMap::from([(RaftId(1), raft_node())]),
        voters_index: 7,
    };
    let of_voter = NodeStatus {
        voter: Some((RaftId(1), VoterGroup::Joined(GROUP))),
        seen: Some(cluster_snapshot.version()),
        suspects: [Incarnation(2), Incarnation(9)].into(),
        leads: true,
        ..status()
    };
    vec![
        ("a snapshot, please".into(), MembershipMessage::SnapshotRequest),
        ("status of a voter".into(), MembershipMessage::Status(Box::new(of_voter))),
        ("a snapshot".into(), MembershipMessage::ClusterSnapshot(Box::new(cluster_snapshot))),
        ("a question".into(), MembershipMessage::Request { number: 300, request: vec![1, 2] }),
        ("an answer".into(), MembershipMessage::Response { number: 300, answer: vec![3] }),
    ]
}

/// Requests of every kind, with their labels.
pub(crate) fn requests() -> Vec<(&'static str, RaftRequest)> {
    let append = |entries, leader_commit| {
        let (vote, prev_log_id) = (vote(), Some(log_id()));
        RaftRequest::Append(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
    };
    // The recorded entries and states lack this command.
    let expire = MembershipCommand::ExpireAbsent { incarnation: Incarnation(3) };
    let propose = commands()
        .into_iter()
        .chain([expire])
        .map(|command| RaftRequest::Propose { command, wait_ms: 5 });
    let requests = [
        ("heartbeat", append(Vec::new(), None)),
        ("entries", append(entries(), Some(log_id()))),
        ("vote", RaftRequest::Vote { vote: Vote::new(4, RaftId(2)), last_log_id: None }),
        ("snapshot", snapshot()),
    ];
    requests.into_iter().chain(propose.map(|propose| ("decision", propose))).collect()
}

fn responses() -> Vec<GoldenSample> {
    let refused = [
        CommandError::WrongPhase,
        CommandError::Stale,
        CommandError::NotAMember,
        CommandError::ClusterFull,
        CommandError::WouldLoseData(vec![Slot::new(9).unwrap()]),
        CommandError::NoChange,
        CommandError::VersionTooOld(4),
        CommandError::VersionUnsupported(vec!["n1".into()]),
    ];
    let outcomes = refused.map(|refused| CommandResult { index: 300, refused: Some(refused) });
    let applied = outcomes.into_iter().chain([CommandResult { index: 301, refused: None }]);
    let rejections = [
        RequestRejection::UnsupportedVersion,
        RequestRejection::Undecodable,
        RequestRejection::OtherGroup,
        RequestRejection::OtherVoter,
        RequestRejection::SenderMismatch,
        RequestRejection::NotRunning,
        RequestRejection::OutdatedGroup,
        RequestRejection::UnknownVoter,
    ];
    let denied = [AccessDenied::NotAVoter, AccessDenied::Quarantined];
    let responses = [
        RaftResponse::Append(AppendResponse::Success),
        RaftResponse::Append(AppendResponse::PartialSuccess(Some(log_id()))),
        RaftResponse::Append(AppendResponse::Conflict),
        RaftResponse::Append(AppendResponse::HigherVote(vote())),
        RaftResponse::Vote(VoteResponse::new(vote(), Some(log_id()), true)),
        RaftResponse::Snapshot { vote: vote() },
        RaftResponse::Proposed(ProposalResult::NotLeader),
        RaftResponse::Proposed(ProposalResult::Unknown),
    ];
    let applied = applied.map(|outcome| RaftResponse::Proposed(ProposalResult::Applied(outcome)));
    let responses = responses.into_iter().chain(applied);
    let responses = responses.chain(rejections.map(RaftResponse::Rejected));
    let responses =
        responses.chain(denied.map(|why| RaftResponse::Proposed(ProposalResult::Denied(why))));
    responses.map(|answer| message_sample("answer", &answer)).collect()
}

/// Statuses with a report, and a list of processes.
fn reports() -> Vec<GoldenSample> {
    let with_report = |unrestored| {
        let log = Some(LogReport {
            unrestored,
            restoring: Some(session::Time(300)),
            sessions: 12,
            missing: [(7, "a".into())].into(),
            waits_until: Some(session::Time(400)),
            redundant_views: [15].into(),
            is_established: false,
            has_copies: true,
            is_written: true,
        });
        let message = MembershipMessage::Status(Box::new(NodeStatus { log, ..status() }));
        message_sample("message: status with report", &message)
    };
    let mut processes = KnownProcesses::default();
    processes.note_running(&[(7, "a".into())].into(), session::Time(300));
    processes.settle(8, &"b".into(), session::Time(400));
    let list = MembershipMessage::ProcessList(Box::new(ProcessList { view: (5, 9), processes }));
    let levels =
        [Unrestored::Nothing, Unrestored::Possible, Unrestored::Awaited, Unrestored::Needed];
    let list = message_sample("message: process list", &list);
    levels.map(with_report).into_iter().chain([list]).collect()
}

/// All samples, with numbered labels.
fn samples() -> Vec<GoldenSample> {
    let request_sample =
        |(label, request)| message_sample(&format!("request: {label}"), &(HEADER, request));
    let requests = requests().into_iter().map(request_sample).collect();
    let sample = |(label, message)| message_sample(&format!("message: {label}"), &message);
    let messages = messages().into_iter().map(sample).collect();
    let mut numbers: BTreeMap<String, u32> = BTreeMap::new();
    let numbered = |sample: GoldenSample| {
        let number = numbers.entry(sample.label.clone()).or_default();
        *number += 1;
        GoldenSample { label: format!("{} {number}", sample.label), ..sample }
    };
    [messages, requests, responses(), reports()].into_iter().flatten().map(numbered).collect()
}

/// Tests rule frame-format (W1): the bytes change only together with their version.
#[test]
fn the_encoding_changes_only_with_its_version() {
    let samples = samples().into_iter().map(|sample| (sample.label, sample.bytes));
    golden::check(FILE, GOLDEN, &golden::text_of(WIRE_VERSION_MIN, samples));
}

/// Tests rules frame-format (W1) and version-overlap (W2): this release reads the recorded bytes.
#[test]
fn the_recorded_bytes_decode_to_the_same_values() {
    for sample in samples() {
        let bytes = golden::bytes_of(GOLDEN, &sample.label);
        assert!((sample.round_trips)(&bytes), "{}", sample.label);
    }
}
