//! Members that stop while the others have no room for their sessions.
// Tests rule keep-share-without-room (M4).

use std::num::NonZeroU16;
use std::time::Duration;

use protocol::persistence::{LogReport, Unrestored};
use protocol::{Copies, MembershipCommand, MemoryUse};

use super::node::{Node, Peer, after};
use super::{has_left, members};
use crate::departure::ECHO_WAIT;
use crate::kept_shares::SHARE_AWAITED_FOR;
use crate::share::{ANNOUNCE_WAIT, TURN_WAIT};
use crate::{Action, MembershipMessage, ProposalKind, Stop, StopCause, TICK};

/// One of three members with logs and one backup. Each uses this percentage of its memory.
fn member(name: &str, percent: u64) -> Node {
    let mut node = Node::member(name);
    node.memory = Some(MemoryUse { bytes: percent, bytes_max: 100 });
    node.log_report = Some(LogReport { is_written: true, ..LogReport::default() });
    for peer in node.peers.values_mut() {
        peer.log_report.clone_from(&node.log_report);
    }
    let mut snapshot = node.snapshot().clone();
    snapshot.view.epoch += 1;
    snapshot.view.layouts[0].copies = Copies::Count(NonZeroU16::new(2).unwrap());
    node.commit(&snapshot);
    node
}

fn peer<'a>(node: &'a mut Node, name: &str) -> &'a mut Peer {
    node.peers.get_mut(name).unwrap()
}

/// The peer `reporter` says that c keeps its share. Then c exits.
fn c_stops(node: &mut Node, reporter: &str) {
    peer(node, reporter).needed = [node.incarnation_of("c")].into();
    node.tick();
    node.disconnect("c");
}

fn hands_over(node: &Node) -> bool {
    node.proposed(ProposalKind::Drain).is_some()
}

fn has_announced_its_share(node: &Node) -> bool {
    node.has(|action| {
        matches!(action, Action::Send(_, MembershipMessage::Status(it)) if !it.needed.is_empty())
    })
}

/// Stops the node, and returns how long it takes until `is_done`.
fn time_until(node: &mut Node, is_done: fn(&Node) -> bool) -> Duration {
    node.machine.leave();
    node.tick();
    let mut time = Duration::ZERO;
    while !is_done(node) {
        assert!(time < SHARE_AWAITED_FOR, "it never happens");
        node.tick();
        time += TICK;
    }
    time
}

#[test]
fn a_member_keeps_its_share_only_if_it_must_and_can() {
    let choice = |change: fn(&mut Node)| {
        let mut node = member("b", 70);
        change(&mut node);
        time_until(&mut node, |node| hands_over(node) || has_left(node));
        if hands_over(&node) { "hands over" } else { "keeps" }
    };
    assert_eq!(choice(|_| {}), "keeps");
    assert_eq!(choice(|node| *node = member("b", 55)), "hands over");
    assert_eq!(choice(|node| node.log_report = None), "hands over");
    assert_eq!(choice(|node| node.log_report = Some(LogReport::default())), "hands over");
    assert_eq!(choice(|node| peer(node, "c").log_report = None), "hands over");
    const DRAIN: Stop = Stop { cause: StopCause::Operator, lasting_bytes: None };
    assert_eq!(choice(|node| node.machine.drain(DRAIN)), "hands over");
    const FLOODED: Stop = Stop { cause: StopCause::Shutdown, lasting_bytes: Some(10) };
    assert_eq!(choice(|node| node.machine.drain(FLOODED)), "hands over");
    let with_previous_release = |node: &mut Node| {
        let mut snapshot = node.snapshot().clone();
        snapshot.view.epoch += 1;
        snapshot.view.members[2].version = 7;
        node.commit(&snapshot);
    };
    assert_eq!(choice(with_previous_release), "hands over");
    let after_another = |node: &mut Node| {
        *node = member("b", 10);
        c_stops(node, "c");
    };
    assert_eq!(choice(after_another), "keeps");
}

#[test]
fn bound_announce_wait_and_turn_wait() {
    let time_to_choose = |stopping: &str| {
        let mut node = member("b", 70);
        peer(&mut node, stopping).is_stopping = true;
        time_until(&mut node, has_announced_its_share)
    };
    assert_eq!(time_to_choose("c"), ANNOUNCE_WAIT);
    assert_eq!(time_to_choose("a"), TURN_WAIT);
}

#[test]
fn bound_echo_wait() {
    assert_eq!(time_until(&mut member("b", 70), has_left), ANNOUNCE_WAIT + ECHO_WAIT);
}

#[test]
fn bound_share_awaited_for() {
    let mut node = member("a", 70);
    let removal = ProposalKind::Remove(node.incarnation_of("c"));
    c_stops(&mut node, "b");
    node.run_for(SHARE_AWAITED_FOR.as_secs());
    assert_eq!(node.proposed(removal), None);
    assert!(node.has(|it| matches!(it, Action::ExpectSessions(Unrestored::Possible))));
    node.run_for(3);
    assert!(node.proposed(removal).is_some());
}

#[test]
fn only_an_operator_recovers_without_a_member_that_keeps_its_share() {
    let mut node = member("b", 70);
    c_stops(&mut node, "c");
    node.disconnect("a");
    node.run_for(11);
    assert_eq!(members(&node), ["b", "c"]);
    let unreachable = [node.incarnation_of("c")];
    assert_eq!(node.machine.force_recovery(unreachable.into()).unwrap(), ["b"]);
}

#[test]
fn a_member_that_leaves_in_a_later_view_keeps_no_share() {
    let mut node = member("b", 10);
    let incarnation = node.incarnation_of("c");
    let later = after(node.snapshot(), &MembershipCommand::Drain { incarnation });
    peer(&mut node, "a").snapshot = Some(later);
    peer(&mut node, "a").needed = [incarnation].into();
    assert_eq!(time_until(&mut node, hands_over), Duration::ZERO);
}
