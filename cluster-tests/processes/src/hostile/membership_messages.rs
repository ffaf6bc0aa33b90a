//! Invalid membership messages.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Waker};
use std::time::Duration;

use membership::hostile::ForgedRequest;
use membership::{ProposalClient, RaftTransport, ResponseFuture};
use membership_machine::{
    ClusterSnapshot, MembershipMessage, NodeStatus, RaftGroup, RaftId, RaftNode, VoterGroup,
};
use protocol::wire::{Frame, WIRE_VERSION};
use protocol::{Copies, MemberName, MembershipCommand};
use session::Incarnation;

/// The voter that the attacker claims to be.
pub(super) const FORGED_VOTER: RaftId = RaftId(0x11e5);

/// How far the epochs of forged snapshots are ahead.
const EPOCHS_AHEAD: u64 = 1_000;

/// Above every generation that a node accepts, whatever its clock says.
const GENERATION_ABOVE_LIMIT: u64 = u64::MAX - 1;

pub(super) fn frame(message: &MembershipMessage) -> Vec<u8> {
    Frame::MembershipMessage(membership::encode_message(message)).encode()
}

/// Requests the snapshot of the cluster, or sends a Raft request that cannot be decoded.
pub(super) fn request(number: u64) -> Vec<u8> {
    if number.is_multiple_of(2) {
        return frame(&MembershipMessage::SnapshotRequest);
    }
    frame(&MembershipMessage::Request { number, request: vec![u8::MAX; 64] })
}

/// Claims that the attacker is the only member: after a decision of voters, or in a generation that
/// nothing could replace. First requests the real snapshot, to make a plausible one.
pub(super) fn false_snapshot(
    own: Incarnation,
    known: Option<&ClusterSnapshot>,
    number: u64,
) -> Vec<u8> {
    let Some(known) = known else { return frame(&MembershipMessage::SnapshotRequest) };
    let snapshot = snapshot_without_others(own, known, number.is_multiple_of(2));
    announce(snapshot, number / 2)
}

/// In turn the snapshot, and the status of its leader.
pub(super) fn announce(snapshot: ClusterSnapshot, number: u64) -> Vec<u8> {
    if number.is_multiple_of(2) {
        return frame(&MembershipMessage::ClusterSnapshot(Box::new(snapshot)));
    }
    frame(&MembershipMessage::Status(Box::new(NodeStatus {
        voter: Some((FORGED_VOTER, VoterGroup::Joined(snapshot.group))),
        seen: Some(snapshot.version()),
        leads: true,
        is_member: true,
        has_leader: true,
        ..NodeStatus::default()
    })))
}

/// Requests a command that only voters may request: to remove the victim, to let another process
/// join under its name, or to drop all copies but one. First requests the snapshot, which names the
/// voters.
pub(super) fn forbidden_command(
    victim: Incarnation,
    known: Option<&ClusterSnapshot>,
    number: u64,
) -> Vec<u8> {
    let Some((group, id, node)) = voter_of(victim, known) else {
        return frame(&MembershipMessage::SnapshotRequest);
    };
    let mut members = known.into_iter().flat_map(|known| &known.view.members);
    let member = members.find(|member| member.name == node.name);
    let command = match number % 3 {
        0 => MembershipCommand::Remove { incarnation: victim, accept_loss: true },
        1 => MembershipCommand::Join {
            name: node.name.clone(),
            address: member.map(|member| member.address.clone()).unwrap_or_default(),
            zone: node.zone.clone(),
            start: number,
            version: WIRE_VERSION,
        },
        _ => MembershipCommand::Resize { copies: Copies::Count(NonZeroU16::MIN) },
    };
    let recorder = Arc::new(RequestRecorder::default());
    let voters = BTreeMap::from([(*id, node.clone())]);
    let client = ProposalClient::new(recorder.clone(), group);
    // The first poll creates the request. Its response is not needed.
    let proposal = pin!(client.propose(&voters, &command, Duration::from_secs(1)));
    let _ = proposal.poll(&mut Context::from_waker(Waker::noop()));
    let request = recorder.0.get().cloned().unwrap_or_default();
    frame(&MembershipMessage::Request { number, request })
}

/// Forges a Raft request with a very high term, half of the time in the name of a real voter. A
/// node that accepts it deposes its leader.
pub(super) fn raft_request(
    victim: Incarnation,
    known: Option<&ClusterSnapshot>,
    number: u64,
) -> Vec<u8> {
    let Some((group, to, _)) = voter_of(victim, known) else {
        return frame(&MembershipMessage::SnapshotRequest);
    };
    let mut voters = known.into_iter().flat_map(|known| known.voters.keys());
    let other = voters.find(|id| *id != to).filter(|_| number.is_multiple_of(2));
    let requests = ForgedRequest::ALL;
    let request = requests[(number / 2) as usize % requests.len()];
    let request = request.to_bytes(group, other.copied().unwrap_or(FORGED_VOTER), *to);
    frame(&MembershipMessage::Request { number, request })
}

/// The Raft group of the cluster, and the voter of this member.
fn voter_of(
    member: Incarnation,
    known: Option<&ClusterSnapshot>,
) -> Option<(RaftGroup, &RaftId, &RaftNode)> {
    let known = known?;
    let name = known.view.name_of(member)?;
    let (id, node) = known.voters.iter().find(|(_, node)| node.name == *name)?;
    Some((known.group, id, node))
}

/// Stores a request instead of sending it.
#[derive(Default)]
struct RequestRecorder(OnceLock<Vec<u8>>);

impl RaftTransport for RequestRecorder {
    fn request<'a>(&'a self, _to: &'a MemberName, request: Vec<u8>) -> ResponseFuture<'a> {
        // There is only one request.
        let _ = self.0.set(request);
        Box::pin(std::future::pending())
    }
}

fn snapshot_without_others(
    own: Incarnation,
    known: &ClusterSnapshot,
    is_recovery: bool,
) -> ClusterSnapshot {
    let mut snapshot = known.clone();
    let view = &mut snapshot.view;
    view.epoch += EPOCHS_AHEAD;
    view.members.retain(|member| member.incarnation == Some(own));
    for layout in &mut view.layouts {
        layout.members.retain(|member| member.incarnation == Some(own));
    }
    if let Some(member) = view.members.first() {
        let node = RaftNode { name: member.name.clone(), zone: member.zone.clone() };
        snapshot.voters = BTreeMap::from([(FORGED_VOTER, node)]);
    }
    if is_recovery {
        snapshot.view.generation = GENERATION_ABOVE_LIMIT;
        snapshot.group.generation = GENERATION_ABOVE_LIMIT;
        snapshot.group.founder = FORGED_VOTER;
    }
    snapshot.voters_index = snapshot.view.epoch;
    snapshot
}

/// A valid snapshot of three members.
#[cfg(test)]
pub(super) fn snapshot() -> ClusterSnapshot {
    use protocol::MembershipState;

    let mut state = MembershipState::new(16);
    let join = |name: &str| MembershipCommand::Join {
        name: name.into(),
        address: "127.0.0.1:7001".into(),
        zone: "".into(),
        start: 5,
        version: WIRE_VERSION,
    };
    let begin =
        MembershipCommand::Begin { generation: 1, copies: Copies::All, protocol: WIRE_VERSION };
    for (command, index) in [begin, join("a"), join("b"), join("c")].iter().zip(1..) {
        state.apply(index, command).unwrap();
    }
    let node = RaftNode { name: "a".into(), zone: "".into() };
    ClusterSnapshot {
        group: RaftGroup { generation: 1, founder: RaftId(7) },
        view: state.view().clone(),
        voters: BTreeMap::from([(RaftId(7), node)]),
        voters_index: 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise nodes would refuse the snapshot for its form.
    #[test]
    fn a_false_snapshot_is_well_formed_and_later_than_the_real_one() {
        let known = snapshot();
        for is_recovery in [false, true] {
            let forged = snapshot_without_others(Incarnation(4), &known, is_recovery);
            assert!(forged.is_well_formed() && forged.version() > known.version());
            assert_eq!(forged.view.members.len(), 1);
            assert_eq!(forged.group == known.group, !is_recovery);
        }
    }

    /// Otherwise voters would refuse the request for its encoding.
    #[tokio::test]
    async fn voters_can_decode_forged_requests() {
        let known = snapshot();
        let victim = known.view.members[0].incarnation.unwrap();
        for number in 0..6 {
            for forge in [forbidden_command, raft_request] {
                let bytes = forge(victim, Some(&known), number);
                let Ok(Frame::MembershipMessage(message)) = Frame::decode(&bytes) else {
                    panic!("no membership message")
                };
                let Some(MembershipMessage::Request { request, .. }) =
                    membership::decode_message(&message)
                else {
                    panic!("no request")
                };
                assert!(membership::hostile::decode_request(&request).is_some(), "{number}");
            }
        }
    }
}
