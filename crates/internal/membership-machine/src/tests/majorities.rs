//! No change of the members leaves two sides with a majority each.
// Tests rule majorities-overlap (V18).

use protocol::MembershipCommand;

use super::node::WithoutMajority::{Refuse, Serve};
use super::node::{Node, Peer, after, cluster, local, settings, voter};
use crate::joining::join;
use crate::{Action, MemberRecord, MembershipMachine, Settings};

const FIVE: [&str; 5] = ["a", "b", "c", "d", "e"];

/// A member of a cluster that needs a majority, and in which a is still the only voter.
fn member_of(name: &str, names: &[&'static str], record: MemberRecord) -> Node {
    let mut node = Node::new(name, Refuse);
    node.machine =
        MembershipMachine::new(local(name), Settings { voters: 5, ..settings(Refuse) }, record);
    let snapshot = cluster(1, names);
    for other in names.iter().filter(|other| **other != name) {
        node.peers.insert(other, Peer::of(&snapshot, *other == "a"));
    }
    node.machine.handle_voter(Some(voter(snapshot.group, name == "a")));
    node.commit(&snapshot);
    node.actions.clear();
    node
}

fn leader_without(names: &[&'static str], cut_off: &[&str]) -> Node {
    let mut node = member_of("a", names, MemberRecord::default());
    cut_off.iter().for_each(|name| node.disconnect(name));
    node
}

fn kept_record() -> MemberRecord {
    MemberRecord { is_kept: true, ..MemberRecord::default() }
}

/// Commits the command, if the leader may propose it.
fn commits(node: &mut Node, command: &MembershipCommand) -> bool {
    let is_allowed = node.machine.member_lists().unwrap().allow(command, &node.snapshot().view);
    if is_allowed {
        node.commit(&after(node.snapshot(), command));
    }
    is_allowed
}

fn admits(node: &mut Node, name: &'static str) -> bool {
    node.peers.insert(name, Peer::default());
    commits(node, &join(&local(name)))
}

fn removes(node: &mut Node, name: &str) -> bool {
    let incarnation = node.incarnation_of(name);
    commits(node, &MembershipCommand::Remove { incarnation, accept_loss: true })
}

fn leaves(node: &mut Node, name: &str) {
    let incarnation = node.incarnation_of(name);
    assert!(commits(node, &MembershipCommand::Leave { incarnation }));
}

#[test]
fn by_default_nothing_limits_the_changes() {
    assert_eq!(Node::member("a", Serve).machine.member_lists(), None);
}

#[test]
fn a_leader_on_the_smaller_side_makes_no_majority_of_its_own() {
    let mut node = leader_without(&FIVE[..3], &["b", "c"]);
    assert!(admits(&mut node, "x"), "two of four are no majority");
    assert!(!removes(&mut node, "b") && !admits(&mut node, "y"));

    node.peers.insert("c", Peer::of(node.snapshot(), false));
    node.tick();
    assert!(removes(&mut node, "b") && admits(&mut node, "y"));
}

#[test]
fn a_second_removal_waits_until_half_of_the_members_know_the_first() {
    let mut node = leader_without(&FIVE, &["c", "d", "e"]);
    assert!(removes(&mut node, "e"));
    assert!(!removes(&mut node, "d"), "c, d and e may be a majority of five");

    let mut node = leader_without(&FIVE, &["d", "e"]);
    assert!(removes(&mut node, "e") && removes(&mut node, "d"));
}

#[test]
fn half_of_the_members_replace_the_other_half() {
    for (names, lost) in [(&FIVE[..2], &["b"][..]), (&FIVE[..4], &["c", "d"])] {
        let mut node = leader_without(names, lost);
        assert!(admits(&mut node, "x") && admits(&mut node, "y"));
        assert!(lost.iter().all(|name| removes(&mut node, name)));
    }
}

#[test]
fn no_join_waits_once_the_voters_are_chosen() {
    let node = Node::member("a", Refuse);
    assert!(!node.machine.member_lists().unwrap().limit(&join(&local("x")), &node.snapshot().view));
}

#[test]
fn a_member_that_has_restarted_never_waits() {
    let mut node = leader_without(&FIVE[..3], &["b", "c"]);
    assert!(admits(&mut node, "x"));
    let mut restarted = local("b");
    restarted.start += 1;
    assert!(commits(&mut node, &join(&restarted)));
}

#[test]
fn no_change_is_allowed_before_the_machine_knows_the_last_one() {
    let node = leader_without(&FIVE[..3], &[]);
    let later = after(node.snapshot(), &join(&local("x")));
    assert!(!node.machine.member_lists().unwrap().allow(&join(&local("y")), &later.view));
}

#[test]
fn a_node_that_has_left_may_join_a_stale_member_only_with_a_record() {
    for (record, is_removed) in [(MemberRecord::default(), true), (kept_record(), false)] {
        let mut node = member_of("a", &FIVE[..3], record);
        node.disconnect("b");
        leaves(&mut node, "c");
        assert_eq!(removes(&mut node, "b"), is_removed);
    }
}

#[test]
fn the_last_member_admits_nodes_after_all_others_have_left() {
    let mut node = member_of("a", &FIVE, kept_record());
    for name in &FIVE[1..] {
        node.disconnect(name);
    }
    for name in &FIVE[1..] {
        leaves(&mut node, name);
    }
    assert!(admits(&mut node, "x") && admits(&mut node, "y"));
}

#[test]
fn nodes_that_leave_together_do_not_record_each_other() {
    let mut node = member_of("c", &FIVE[..3], kept_record());
    node.machine.leave();
    let mut both_left = node.snapshot().clone();
    for name in ["b", "c"] {
        let incarnation = node.incarnation_of(name);
        both_left = after(&both_left, &MembershipCommand::Leave { incarnation });
    }
    node.commit(&both_left);
    let expected = ["a".into(), "c".into()].into();
    assert!(node.has(|it| matches!(it, Action::Record(last) if last.members == expected)));
}

/// The node b has recovered with c and d, of which only c has followed.
fn after_unconfirmed_recovery() -> Node {
    let mut node = member_of("b", &FIVE, kept_record());
    node.disconnect("a");
    node.disconnect("e");
    node.run_for(11);
    assert_eq!(super::members(&node), ["b", "c", "d"]);
    node.disconnect("d");
    node.peers.insert("c", Peer::of(node.snapshot(), false));
    node.tick();
    node
}

#[test]
fn a_recovery_counts_the_former_members_until_most_of_them_have_followed() {
    let counts_three = |it: &Action| matches!(it, Action::RequireMajorityOf(0) | Action::Record(_));
    let mut node = after_unconfirmed_recovery();
    assert!(!node.has(counts_three), "a, d and e may be a majority of five");
    assert!(!admits(&mut node, "x"));
    node.peers.insert("d", Peer::of(node.snapshot(), false));
    node.tick();
    assert!(node.has(counts_three) && admits(&mut node, "x"));
}

#[test]
fn any_former_member_completes_a_recovery() {
    let mut node = after_unconfirmed_recovery();
    assert!(admits(&mut node, "e") && admits(&mut node, "x"));
    assert!(node.has(|action| matches!(action, Action::RequireMajorityOf(0))));
}

#[test]
fn half_of_the_former_members_do_not_complete_a_recovery() {
    let mut node = member_of("b", &FIVE[..4], kept_record());
    node.disconnect("a");
    node.run_for(11);
    node.disconnect("d");
    node.peers.insert("c", Peer::of(node.snapshot(), false));
    node.tick();
    assert!(!node.has(|action| matches!(action, Action::RequireMajorityOf(0))));
    assert!(!admits(&mut node, "x"), "a and d may have admitted a node too");
}

#[test]
fn a_member_of_a_later_generation_has_moved() {
    let mut node = member_of("b", &FIVE, kept_record());
    node.peers.insert("c", Peer::of(&cluster(1_000, &["d", "e", "c"]), false));
    node.tick();
    assert_eq!(node.machine.moved_members(), [node.incarnation_of("c")].into());
}

#[test]
fn a_member_of_a_later_generation_must_agree_to_a_recovery_for_long() {
    let mut node = member_of("b", &FIVE, kept_record());
    for name in ["a", "d", "e"] {
        node.disconnect(name);
    }
    node.run_for(30);
    node.peers.insert("e", Peer::of(&cluster(1_000, &["a", "d", "e"]), false));
    node.run_for(9);
    assert_eq!(node.snapshot().group.generation, 1, "e may still count a and d");
    node.run_for(2);
    assert_eq!(super::members(&node), ["b", "c"]);
}

#[test]
fn an_operator_ends_the_wait_for_lost_members() {
    let mut node = leader_without(&FIVE[..3], &["b", "c"]);
    assert!(admits(&mut node, "x") && !admits(&mut node, "y"));
    let unreachable = ["b", "c"].map(|name| node.incarnation_of(name));
    node.run_for(6);
    assert_eq!(node.machine.force_recovery(unreachable.into()).unwrap(), ["a", "x"]);
    node.carry_out_actions();
    assert!(admits(&mut node, "y"));
}
