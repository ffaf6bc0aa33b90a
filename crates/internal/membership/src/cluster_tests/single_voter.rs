//! The requests that a voter rejects.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;

use membership_machine::{ClusterSnapshot, RaftGroup, RaftId, RaftNode, RequestSender};
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::AppendEntriesRequest;
use protocol::wire::WIRE_VERSION;
use protocol::{MembershipCommand, MembershipState};

use super::harness::{SETTINGS, TIME_LIMIT, TestCluster, is_replaced, until};
use crate::fixtures::join_command;
use crate::raft_types::{Entry, LeaderId, LogId, SnapshotMeta, Vote};
use crate::wire::{self, RaftRequest, RaftResponse, RequestHeader, RequestRejection};
use crate::{RaftSettings, RaftStore, Voter, VoterStartError};

async fn single_voter() -> Arc<Voter> {
    let settings =
        RaftSettings { heartbeat_ms: 20, election_ms_min: 60, election_ms_max: 120, ..SETTINGS };
    TestCluster::founded(1, 1, settings).await.voter("a")
}

/// Sends a request from the node n9; returns the reason if it is rejected.
async fn rejection_of(
    voter: &Voter,
    header: RequestHeader,
    request: RaftRequest,
) -> Option<RequestRejection> {
    let sender = RequestSender { name: "n9".into(), process: Ok(0) };
    let request = wire::encode(&(header, request));
    let reply = voter.handle_request(&sender, &request).await;
    let RaftResponse::Rejected(rejection) = wire::decode(&reply.answer).unwrap() else {
        return None;
    };
    let denials = [RequestRejection::UnknownVoter, RequestRejection::SenderMismatch];
    assert_eq!(reply.is_denied, denials.contains(&rejection));
    Some(rejection)
}

fn append(leader: RaftId, entries: Vec<Entry>) -> RaftRequest {
    let vote = Vote::new_committed(0, leader);
    let (prev_log_id, leader_commit) = (None, None);
    RaftRequest::Append(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

/// Tells the voter that n9 is also a voter.
fn announce_n9(voter: &Voter) {
    let mut cluster_snapshot = voter.cluster_snapshot().unwrap();
    cluster_snapshot.voters.insert(RaftId(9), RaftNode { name: "n9".into(), zone: "".into() });
    cluster_snapshot.voters_index += 100;
    voter.observe(&cluster_snapshot);
}

#[tokio::test]
async fn misdirected_and_invalid_requests_do_not_reach_raft() {
    let voter = single_voter().await;
    announce_n9(&voter);
    let (own_id, group) = (voter.status().raft_id, voter.group());
    let header = RequestHeader { group, from: RaftId(9), to: own_id };
    let spoofed = RequestHeader { from: own_id, ..header };
    let entry = |index| Entry {
        log_id: LogId { leader_id: LeaderId { term: 9, node_id: RaftId(9) }, index },
        payload: EntryPayload::Blank,
    };
    let append = |entries| append(RaftId(9), entries);
    let of_generation =
        |generation| RequestHeader { group: RaftGroup { generation, ..group }, ..header };
    let cases = [
        (of_generation(0), append(vec![]), RequestRejection::OutdatedGroup),
        (of_generation(2), append(vec![]), RequestRejection::OtherGroup),
        (RequestHeader { to: RaftId(8), ..header }, append(vec![]), RequestRejection::OtherVoter),
        (spoofed, append(vec![]), RequestRejection::SenderMismatch),
        (header, self::append(own_id, vec![]), RequestRejection::Undecodable),
        (header, append(vec![entry(0), entry(2)]), RequestRejection::Undecodable),
        (header, append(vec![entry(u64::MAX)]), RequestRejection::Undecodable),
    ];
    for (header, request, rejection) in cases {
        assert_eq!(rejection_of(&voter, header, request).await, Some(rejection));
    }
    assert_eq!(rejection_of(&voter, header, append(vec![entry(0)])).await, None);
    voter.propose(join_command("n1", 2), TIME_LIMIT).await.unwrap();
}

#[tokio::test]
async fn a_snapshot_from_a_later_term_than_its_sender_does_not_reach_raft() {
    let voter = single_voter().await;
    announce_n9(&voter);
    let header =
        RequestHeader { group: voter.group(), from: RaftId(9), to: voter.status().raft_id };
    let leader_id = LeaderId { term: 10, node_id: RaftId(9) };
    let meta =
        SnapshotMeta { last_log_id: Some(LogId { leader_id, index: 99 }), ..Default::default() };
    for (term, rejection) in [(9, Some(RequestRejection::Undecodable)), (10, None)] {
        let state = Box::new(MembershipState::new(SETTINGS.slots));
        let vote = Vote::new_committed(term, RaftId(9));
        let request = RaftRequest::Snapshot { vote, meta: meta.clone(), membership_state: state };
        assert_eq!(rejection_of(&voter, header, request).await, rejection);
    }
}

/// The leader that committed the removal no longer sends anything to this voter.
#[tokio::test]
async fn a_voter_that_holds_its_removal_uncommitted_ends_its_elections_until_it_votes_again() {
    let voter = single_voter().await;
    let header =
        RequestHeader { group: voter.group(), from: RaftId(9), to: voter.status().raft_id };
    let last = voter.shared.raft.metrics().borrow_watched().last_applied.unwrap();
    let n9 = BTreeMap::from([(RaftId(9), RaftNode { name: "n9".into(), zone: "".into() })]);
    let mut announced = voter.cluster_snapshot().unwrap();
    announced.voters.extend(n9.clone());
    announced.voters_index = last.index + 1;
    voter.observe(&announced);

    let vote = Vote::new_committed(9, RaftId(9));
    let both = announced.voters.clone();
    let mut entries = Vec::new();
    for (offset, voters) in [(1, both.clone()), (2, n9.clone())] {
        let log_id = LogId { leader_id: *vote.leader_id(), index: last.index + offset };
        entries.push(Entry { log_id, payload: EntryPayload::Membership(voters.into()) });
    }
    let leader_commit = Some(entries[0].log_id);
    let removal = entries[1].log_id;
    let append = AppendEntriesRequest { vote, prev_log_id: Some(last), entries, leader_commit };
    assert_eq!(rejection_of(&voter, header, RaftRequest::Append(append)).await, None);
    until("it starts elections", || voter.status().raft.unwrap().term > 10).await;

    voter.observe(&ClusterSnapshot { voters: n9, voters_index: last.index + 2, ..announced });
    until("it knows that it was replaced", || is_replaced(&voter)).await;

    // No snapshot tells it of the next change, and its leader may crash before that is committed.
    let vote = Vote::new_committed(1_000, RaftId(9));
    let log_id = LogId { leader_id: *vote.leader_id(), index: removal.index + 1 };
    let entries = vec![Entry { log_id, payload: EntryPayload::Membership(both.into()) }];
    let append = AppendEntriesRequest { vote, prev_log_id: Some(removal), entries, leader_commit };
    assert_eq!(rejection_of(&voter, header, RaftRequest::Append(append)).await, None);
    until("it starts elections again", || voter.status().raft.unwrap().term > 1_000).await;
}

#[tokio::test]
async fn inconsistent_timings_are_an_error() {
    let harness = TestCluster::founded(1, 1, SETTINGS).await;
    let store = RaftStore::empty(harness.voter("a").group());
    let settings = RaftSettings { election_ms_max: SETTINGS.election_ms_min, ..SETTINGS };
    let started = Voter::start(store, harness.link("b", 1), settings).await;
    assert_matches!(started.err(), Some(VoterStartError::Settings(_)));
}

/// Tests rule voters-decide (V14): a cluster certificate does not make a node a voter.
#[tokio::test]
async fn a_voter_ignores_raft_requests_of_unknown_voters() {
    let voter = single_voter().await;
    let (own_id, group) = (voter.status().raft_id, voter.group());
    let header = RequestHeader { group, from: RaftId(9), to: own_id };
    let before = voter.status().raft.unwrap().term;
    let later = Vote::new(before + 10, RaftId(9));
    let requests = || {
        let snapshot = RaftRequest::Snapshot {
            vote: Vote::new_committed(before + 10, RaftId(9)),
            meta: SnapshotMeta::default(),
            membership_state: Box::new(MembershipState::new(16)),
        };
        [append(RaftId(9), vec![]), RaftRequest::Vote { vote: later, last_log_id: None }, snapshot]
    };
    for request in requests() {
        assert_eq!(
            rejection_of(&voter, header, request).await,
            Some(RequestRejection::UnknownVoter)
        );
    }
    assert_eq!(voter.status().raft.unwrap().term, before);
    announce_n9(&voter);
    for request in requests() {
        assert_eq!(rejection_of(&voter, header, request).await, None);
    }
}

/// Nobody should be told to revoke its certificate.
#[tokio::test]
async fn the_entries_of_a_former_leader_are_rejected_without_a_warning() {
    let voter = single_voter().await;
    let status = voter.status();
    let header = RequestHeader { group: voter.group(), from: RaftId(9), to: status.raft_id };
    let term = status.raft.unwrap().term;
    for (term, warns) in [(term - 1, false), (term, true)] {
        let request = RaftRequest::Append(AppendEntriesRequest {
            vote: Vote::new_committed(term, RaftId(9)),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        });
        let rejection = rejection_of(&voter, header, request).await;
        assert_eq!(rejection, Some(RequestRejection::UnknownVoter));
        assert_eq!(!voter.shared.denials.lock().is_empty(), warns, "term {term}");
    }
}

/// A member that cannot be stored would stop every voter.
#[tokio::test]
async fn an_address_or_zone_that_is_too_long_is_rejected() {
    let voter = single_voter().await;
    let header =
        RequestHeader { group: voter.group(), from: RaftId(0), to: voter.status().raft_id };
    for (address, zone, is_refused) in [(259, 63, false), (260, 63, true), (259, 64, true)] {
        let command = MembershipCommand::Join {
            name: "n9".into(),
            address: "a".repeat(address).into(),
            zone: "z".repeat(zone).as_str().into(),
            start: 0,
            version: WIRE_VERSION,
        };
        let rejection =
            rejection_of(&voter, header, RaftRequest::Propose { command, wait_ms: 0 }).await;
        assert_eq!(rejection.is_some(), is_refused, "{address} {zone}");
    }
}
