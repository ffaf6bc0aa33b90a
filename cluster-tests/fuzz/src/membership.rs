//! Membership messages and Raft requests.

mod receiver;

use membership::hostile::{RequestPayload, decode_request, decode_response};
use membership::{decode_message, encode_message};
use protocol::{MembershipCommand, MembershipState};

use receiver::{Receiver, snapshot_of, state};

/// Decodes a membership message, and lets a node outside the cluster and a member handle it.
///
/// # Panics
/// If the message changes when it is encoded and decoded again, or if handling it panics.
pub fn message(bytes: &[u8]) -> bool {
    let Some(message) = decode_message(bytes) else {
        return false;
    };
    let encoded = encode_message(&message);
    assert_eq!(decode_message(&encoded).as_ref(), Some(&message));
    for mut receiver in [Receiver::not_joined(), Receiver::member()] {
        // Messages may be duplicated.
        receiver.handle(&message);
        receiver.handle(&message);
    }
    true
}

/// Decodes a request to a voter, and a response. Applies the commands or the state in a valid
/// request, and sends the resulting snapshot to a member.
///
/// # Panics
/// If the request changes when it is encoded and decoded again, if handling it panics, or if
/// commands lead to an invalid state.
pub fn request(bytes: &[u8]) -> bool {
    let is_response = decode_response(bytes);
    let Some(RequestPayload { state: replaced, commands }) = decode_request(bytes) else {
        return is_response;
    };
    if let Some(mut replaced) = replaced {
        send_snapshot(&replaced);
        apply_more(&mut replaced);
        return true;
    }
    let mut state = state();
    for (index, command) in &commands {
        // A proposed command gets the next index.
        let next = state.view().epoch.saturating_add(1);
        let _ = state.apply(if *index == 0 { next } else { *index }, command);
    }
    assert!(send_snapshot(&state), "invalid state {:?}", state.view());
    true
}

/// Sends the state to a member as a cluster snapshot; returns false if the snapshot is invalid.
fn send_snapshot(state: &MembershipState) -> bool {
    let snapshot = snapshot_of(state);
    let is_well_formed = snapshot.is_well_formed();
    if is_well_formed {
        Receiver::member().adopt(&snapshot);
    }
    is_well_formed
}

/// Applies further commands to a state that another voter has sent.
fn apply_more(state: &mut MembershipState) {
    let members = state.view().members.iter().filter_map(|member| member.incarnation);
    let removals = members.take(2).flat_map(|incarnation| {
        let remove = MembershipCommand::Remove { incarnation, accept_loss: true };
        [MembershipCommand::Drain { incarnation }, remove]
    });
    let join = MembershipCommand::Join {
        name: "z".into(),
        address: "127.0.0.1:7001".into(),
        zone: "".into(),
        start: 1,
        version: u8::MAX,
    };
    for command in removals.chain([join]).collect::<Vec<_>>() {
        let next = state.view().epoch.saturating_add(1);
        let _ = state.apply(next, &command);
    }
}
