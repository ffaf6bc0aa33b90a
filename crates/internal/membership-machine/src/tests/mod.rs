//! The main decisions of the machine, each as a short story.

mod false_snapshots;
mod founding;
mod idle;
mod missing;
pub(crate) mod node;
mod shares;

use std::collections::BTreeSet;

use protocol::persistence::{LogReport, Unrestored};
use protocol::{CommandError, MembershipCommand, View};
use session::Time;

use crate::{Action, ClusterSnapshot, MembershipMessage, ProposalKind, ProposeError};
use node::{Node, Peer, after, cluster};

fn has_left(node: &Node) -> bool {
    node.has(|action| matches!(action, Action::ReportLeft))
}

fn has_admitted(node: &Node) -> bool {
    node.has(|action| matches!(action, Action::AdmitRequests))
}

fn members(node: &Node) -> Vec<&str> {
    node.snapshot().view.members.iter().map(|member| &*member.name.0).collect()
}

/// Tests rule lowest-name-founds (G1).
#[test]
fn the_lowest_name_founds_once_the_expected_nodes_are_there() {
    for (name, others, founds) in [("a", ["b", "c"], true), ("b", ["a", "c"], false)] {
        let mut node = Node::new(name);
        node.peers.insert(others[0], Peer::default());
        node.run_for(1);
        assert!(node.machine.snapshot().is_none());
        node.peers.insert(others[1], Peer::default());
        node.tick();
        assert_eq!(node.machine.snapshot().is_some(), founds, "{name}");
        assert_eq!(node.proposed(ProposalKind::Join).is_some(), founds, "{name}");
    }
}

#[test]
fn a_process_whose_name_is_in_use_founds_nothing() {
    let mut node = Node::new("a");
    node.peers = [("b", Peer::default()), ("c", Peer::default())].into();
    node.is_name_in_use = true;
    node.run_for(20);
    assert!(node.machine.snapshot().is_none());
}

/// Tests rule views-synced-first (J3).
#[test]
fn a_node_joins_the_cluster_that_it_hears_of_and_serves_once_its_view_is_logged() {
    let running = cluster(1, &["b", "c"]);
    let mut node = Node::new("a");
    node.peers.insert("b", Peer::of(&running, true));
    node.tick();
    assert!(node.has(|it| matches!(it, Action::Send(_, MembershipMessage::SnapshotRequest))));
    node.machine.handle_snapshot(&"b".into(), running.clone());
    node.tick();
    let joined = after(&running, node.proposed(ProposalKind::Join).unwrap());

    node.actions.clear();
    node.is_disk_busy = true;
    node.commit(&joined);
    assert!(!node.has(|it| matches!(it, Action::PassViewOn(_))) && !has_admitted(&node));
    node.is_disk_busy = false;
    node.shards.synced_epochs = vec![joined.view.epoch];
    node.tick();
    assert!(has_admitted(&node));
    assert!(node.proposed(ProposalKind::Synced(joined.view.epoch)).is_some());
}

#[test]
fn the_only_member_keeps_its_incarnation_when_it_learns_its_address() {
    let alone = cluster(1, &["a"]);
    let mut node = Node::new("a");
    node.commit(&alone);
    let incarnation = node.incarnation_of("a");
    node.machine.handle_address("198.51.100.1:7".to_owned());
    node.run_for(1);
    let view = &node.snapshot().view;
    assert_eq!(view.members[0].address, "198.51.100.1:7");
    assert!(view.losses.is_empty() && view.stable_layout().is_some());
    assert_eq!(node.incarnation_of("a"), incarnation);
    assert_eq!(node.proposed(ProposalKind::Remove(incarnation)), None);
}

/// Tests rule version-overlap (W2).
#[test]
fn a_node_does_not_join_a_cluster_with_another_wire_version() {
    let mut running = cluster(1, &["b", "c"]);
    running.view.protocol = 6;
    let mut node = Node::new("a");
    node.peers.insert("b", Peer::of(&running, true));
    node.commit(&running);
    node.run_for(30);
    assert_eq!(node.proposed(ProposalKind::Join), None);
    assert_eq!(*node.snapshot(), running, "it founds no cluster of its own");
    let waits_for = node.machine.poll_progress(|| None).waits_for.unwrap();
    assert!(waits_for.contains("the cluster uses wire version 6"), "{waits_for}");

    running.view.protocol = 7;
    running.view.epoch += 1;
    node.commit(&running);
    assert!(node.proposed(ProposalKind::Join).is_some());
}

/// Tests rule repeat-only-dropped (B7).
#[test]
fn a_snapshot_is_requested_again_only_after_another_status() {
    let is_request =
        |it: &&Action| matches!(it, Action::Send(_, MembershipMessage::SnapshotRequest));
    let leader = Peer::of(&cluster(1, &["b", "c"]), true);
    let mut node = Node::new("a");
    node.peers.insert("b", leader.clone());
    node.tick();
    node.peers.insert("b", Peer { is_held_up: true, ..leader.clone() });
    node.run_for(2);
    assert_eq!(node.actions.iter().filter(is_request).count(), 1);
    node.peers.insert("b", leader);
    node.tick();
    assert_eq!(node.actions.iter().filter(is_request).count(), 2);
}

/// A snapshot that is newer than `known` only by its voters, and has the members of `other`.
fn forged(known: &ClusterSnapshot, other: &ClusterSnapshot) -> ClusterSnapshot {
    let view = View { epoch: known.view.epoch, ..other.view.clone() };
    ClusterSnapshot { view, voters_index: known.voters_index + 1, ..known.clone() }
}

#[test]
fn a_forged_entry_under_the_same_epoch_admits_no_request_before_the_real_one() {
    let running = cluster(1, &["b", "c"]);
    let mut node = Node::new("a");
    node.peers.insert("b", Peer::of(&running, true));
    node.commit(&running);
    node.tick();
    let joined = after(&running, node.proposed(ProposalKind::Join).unwrap());
    node.commit(&forged(&running, &joined));
    node.tick();
    assert!(!has_admitted(&node));
    node.commit(&joined);
    assert!(has_admitted(&node));
}

#[test]
fn a_forged_removal_under_the_same_epoch_does_not_cost_the_incarnation() {
    let mut node = Node::member("b");
    let real = node.snapshot().clone();
    let next = after(&real, &MembershipCommand::Drain { incarnation: node.incarnation_of("c") });
    node.commit(&forged(&real, &cluster(1, &["a", "c"])));
    node.actions.clear();
    node.commit(&next);
    assert!(node.has(|it| matches!(it, Action::PassViewOn(view) if *view == next.view)));
}

/// Tests rule voters-decide (V14).
#[test]
fn only_the_leader_can_send_a_snapshot_of_the_own_cluster() {
    let mut node = Node::member("b");
    let drain = MembershipCommand::Drain { incarnation: node.incarnation_of("c") };
    let next = after(node.snapshot(), &drain);
    node.machine.handle_snapshot(&"c".into(), next.clone());
    node.tick();
    assert!(node.has(|it| matches!(it, Action::CountRefusedSnapshot)) && *node.snapshot() != next);
    node.machine.handle_snapshot(&"a".into(), next.clone());
    assert_eq!(*node.snapshot(), next);
}

/// Tests rule remove-confirmed-failures (D5).
#[test]
fn the_leader_removes_a_silent_member_and_accepts_a_loss_only_after_a_refusal() {
    let mut node = Node::member("a");
    let incarnation = node.incarnation_of("c");
    let kind = ProposalKind::Remove(incarnation);
    let remove = |accept_loss| MembershipCommand::Remove { incarnation, accept_loss };
    node.run_for(1);
    node.disconnect("c");
    node.run_for(1);
    assert_eq!(node.proposed(kind), None);
    node.run_for(2);
    assert_eq!(node.proposed(kind), Some(&remove(false)));
    let why = CommandError::WouldLoseData(Default::default());
    node.machine.handle_proposed(kind, &Err(ProposeError::Refused { index: 9, why }));
    node.run_for(1);
    assert_eq!(node.proposed(kind), Some(&remove(true)));
}

/// Tests rule drain-then-leave (V12).
#[test]
fn a_member_leaves_after_its_handover_once_nobody_needs_it() {
    let mut node = Node::member("b");
    node.machine.leave();
    node.tick();
    node.commit(&after(node.snapshot(), node.proposed(ProposalKind::Drain).unwrap()));
    assert_eq!(node.proposed(ProposalKind::Leave), None, "it has sessions");
    node.shards.has_handed_over = true;
    node.peers.get_mut("c").unwrap().needed = [node.incarnation_of("b")].into();
    node.tick();
    assert_eq!(node.proposed(ProposalKind::Leave), None, "c waits for its answer");
    node.peers.get_mut("c").unwrap().needed.clear();
    node.tick();
    assert!(!has_left(&node));
    node.commit(&after(node.snapshot(), node.proposed(ProposalKind::Leave).unwrap()));
    assert!(has_left(&node));
}

#[test]
fn a_node_without_a_cluster_leaves_at_once() {
    let mut node = Node::new("a");
    node.peers = [("b", Peer::default()), ("c", Peer::default())].into();
    node.machine.leave();
    node.tick();
    assert!(has_left(&node) && node.machine.snapshot().is_none());
}

/// Tests rules follow-higher-generation (G4), unknown-is-not-absent (V16).
#[test]
fn a_member_merges_into_a_higher_cluster_that_is_not_smaller() {
    for (names, merges) in [(&["x", "y", "z"][..], true), (&["x"], false)] {
        let other = cluster(1_000, names);
        let mut node = Node::member("b");
        node.peers.extend(names.iter().map(|name| (*name, Peer::of(&other, *name == "x"))));
        node.tick();
        assert!(node.has(|it| matches!(it, Action::ExpectOtherCluster(time) if !time.is_zero())));
        node.machine.handle_snapshot(&"x".into(), other.clone());
        node.tick();
        assert_eq!(*node.snapshot() == other, merges);
        assert_eq!(node.proposed(ProposalKind::Join).is_some(), merges);
    }
}

/// Tests rule unknown-is-not-absent (V16): c is removed, and x has never been a member.
#[test]
fn a_node_with_sessions_is_expected_unless_it_is_absent_and_cut_off_from_the_leader() {
    for (name, reaches_leader, is_expected) in
        [("c", true, true), ("c", false, false), ("x", false, true)]
    {
        let mut node = Node::member("b");
        node.peers.insert(name, Peer { reaches_leader, keeps_sessions: true, ..Peer::default() });
        let incarnation = node.incarnation_of("c");
        let remove = MembershipCommand::Remove { incarnation, accept_loss: false };
        node.commit(&after(node.snapshot(), &remove));
        node.tick();
        let waits =
            node.has(|it| matches!(it, Action::ExpectOtherCluster(time) if !time.is_zero()));
        assert_eq!(waits, is_expected, "{name}, reaches the leader: {reaches_leader}");
    }
}

/// Tests rule recover-without-leader (G2).
#[test]
fn the_first_survivor_recovers_with_the_members_in_reach() {
    for (name, expected) in [("b", &["b", "c"][..]), ("c", &["a", "b", "c"])] {
        let mut node = Node::member(name);
        node.disconnect("a");
        node.run_for(9);
        assert_eq!(node.snapshot().group.generation, 1);
        node.run_for(2);
        assert_eq!(members(&node), expected, "{name}");
    }
}

/// The link to a crashed member lasts longer than its heartbeats.
#[test]
fn an_operator_recovers_without_a_member_that_fell_silent_since_the_last_tick() {
    let mut node = Node::member("b");
    node.tick();
    let unreachable = [node.incarnation_of("a")];
    assert_eq!(node.machine.force_recovery(unreachable.into()).unwrap(), ["b", "c"]);
}

/// Tests rule unrestored-is-not-absent (J7).
#[test]
fn the_first_requests_wait_while_a_peer_restores_needed_sessions() {
    let running = cluster(1, &["a", "b"]);
    let report = LogReport {
        unrestored: Unrestored::Needed,
        restoring: Some(Time(1)),
        ..LogReport::default()
    };
    let mut node = Node::new("b");
    node.peers.insert("a", Peer { log_report: Some(report), ..Peer::of(&running, true) });
    node.commit(&running);
    assert!(node.has(|action| matches!(action, Action::ExpectSessions(Unrestored::Needed))));
    assert!(!has_admitted(&node));
    node.peers.insert("a", Peer::of(&running, true));
    node.tick();
    assert!(has_admitted(&node));
}

#[test]
fn an_operator_cannot_recover_while_a_restore_waits_for_a_log() {
    let mut node = Node::member("b");
    let missing = [(9, "d".into())].into();
    node.log_report =
        Some(LogReport { missing, waits_until: Some(Time(1)), ..LogReport::default() });
    node.tick();
    let refusal = node.machine.force_recovery(BTreeSet::new()).unwrap_err();
    assert!(refusal.contains("wait for the session logs of d"));
}
