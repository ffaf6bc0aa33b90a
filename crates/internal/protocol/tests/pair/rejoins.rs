//! A process that is removed, or moves to another cluster, fails none of its requests.

use protocol::limits::{FORWARD_HOLD_MS, MERGING_MEMBERS_MS, TICK_MS};
use protocol::{
    Ack, Commit, CommitOutcome, Event, MembershipCommand, Message, OpenOutcome, Ticket,
    UnavailableReason,
};
use session::{Edit, SessionKey, VersionVector};

use crate::support::{Net, REQUEST_MS, envelope, is_forward, name, set};

/// Host 2 forwards an addition to host 0, the only owner. `is_lost` selects the lost messages.
fn with_forwarded_addition(is_lost: fn(&Message) -> bool) -> (Net, SessionKey, Ticket) {
    let (mut net, key) = Net::owned_by(3, 1, &[0]);
    net.lose(move |envelope| is_lost(&envelope.message));
    let addition: Commit = net.edits(0, key, vec![Edit::Add(name("visits"), 1)]);
    let ticket = net.ask(2, addition);
    net.run_until("the addition is forwarded", |net| net.count(is_forward) > 0);
    net.run_ms(20);
    (net, key, ticket)
}

fn is_request(message: &Message) -> bool {
    matches!(message, Message::Forward { .. })
}

fn is_answer(message: &Message) -> bool {
    matches!(message, Message::Forwarded { .. })
}

fn visits(net: &Net, key: SessionKey) -> i64 {
    net.counter(net.owners(1, key)[0], key, "visits")
}

/// Host 1 begins a generation without the others.
fn supersede(net: &mut Net) {
    let survivors = [net.incarnation(1)].into();
    net.decide(MembershipCommand::Recover { generation: 2, survivors }).expect("a member");
}

/// Tests rule requests-outlast-removal (V15): whether or not the owner has executed the write.
#[test]
fn a_forwarded_write_outlasts_the_removal_of_its_sender() {
    for is_lost in [is_request, is_answer] {
        let (mut net, key, ticket) = with_forwarded_addition(is_lost);
        net.remove(net.incarnation(2));
        net.run_ms(500);
        net.lose_nothing();
        net.rejoin(2);
        net.done(2, ticket);
        net.settle();
        assert_eq!(visits(&net, key), 1);
    }
}

/// Tests rule requests-outlast-removal (V15): both get new incarnations, in either order.
#[test]
fn a_forwarded_write_outlasts_a_merge() {
    for is_lost in [is_request, is_answer] {
        for order in [[0, 2], [2, 0]] {
            let (mut net, key, ticket) = with_forwarded_addition(is_lost);
            supersede(&mut net);
            net.lose_nothing();
            for host in order {
                net.rejoin(host);
                net.run_ms(500);
            }
            net.done(2, ticket);
            net.settle();
            assert_eq!(visits(&net, key), 1, "{order:?}");
        }
    }
}

/// Tests rule requests-outlast-removal (V15): the next regular repetition would be too late.
#[test]
fn a_forwarded_write_is_repeated_as_soon_as_its_owner_is_back() {
    for is_lost in [is_request, is_answer] {
        let (mut net, key, ticket) = with_forwarded_addition(is_lost);
        net.run_ms(REQUEST_MS - 400);
        net.set_link(0, 2, false);
        net.lose_nothing();
        net.set_link(0, 2, true);
        net.done(2, ticket);
        assert_eq!(visits(&net, key), 1);
    }
}

/// Tests rule requests-outlast-removal (V15): both keep their incarnations.
#[test]
fn a_forwarded_write_is_repeated_in_the_next_generation() {
    let (mut net, key, ticket) = with_forwarded_addition(is_request);
    net.run_ms(REQUEST_MS - 400);
    net.lose_nothing();
    let survivors = [0, 1, 2].map(|host| net.incarnation(host)).into();
    net.decide(MembershipCommand::Recover { generation: 2, survivors }).expect("members");
    net.done(2, ticket);
    assert_eq!(visits(&net, key), 1);
}

/// Host 2 forwards an addition to host 0, which lacks a write of the silent host 1.
fn with_held_addition() -> (Net, SessionKey, Ticket) {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    let silent = net.incarnation(1);
    net.lose(move |envelope| envelope.from == silent);
    net.commit(1, Commit { level: Ack::Local, ..net.edits(1, key, vec![set("a", "b")]) });
    let ticket = net.ask(2, net.edits(1, key, vec![Edit::Add(name("visits"), 1)]));
    net.run_ms(FORWARD_HOLD_MS + 4 * TICK_MS);
    (net, key, ticket)
}

/// Tests rule requests-outlast-removal (V15): the sender loses the owner afterwards.
#[test]
fn bound_forward_hold_ms() {
    let (mut net, key, ticket) = with_held_addition();
    net.lose(|_| true);
    assert_eq!(net.outcome(2, ticket), CommitOutcome::Unavailable(UnavailableReason::NoAnswer));
    assert_eq!(net.counter(0, key, "visits"), 0);
}

/// Tests rule requests-outlast-removal (V15).
#[test]
fn a_write_that_was_held_succeeds_when_the_copy_arrives() {
    let (mut net, key, ticket) = with_held_addition();
    net.run_ms(500);
    net.lose_nothing();
    net.done(2, ticket);
    net.settle();
    assert_eq!(visits(&net, key), 1);
}

/// Tests rule requests-outlast-removal (V15): each further attempt could end in doubt.
#[test]
fn a_write_is_not_offered_again_and_again_to_an_owner_without_the_copy() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    net.isolate(1);
    net.commit(1, Commit { level: Ack::Local, ..net.edits(1, key, vec![set("a", "b")]) });
    [0, 2].into_iter().for_each(|host| net.set_link(host, 1, false));
    let before = net.count(is_forward);
    let outcome = net.try_commit(2, net.edits(1, key, vec![Edit::Add(name("visits"), 1)]));
    assert_eq!(
        (outcome, net.count(is_forward) - before),
        (CommitOutcome::Unavailable(UnavailableReason::SilentMember), 2)
    );
}

/// Tests rule requests-outlast-removal (V15): the answer might miss the deadline.
#[test]
fn a_write_that_has_waited_is_not_forwarded_at_the_last_moment() {
    let (mut net, key) = Net::owned_by(3, 1, &[0]);
    net.remove(net.incarnation(2));
    let ticket = net.ask(2, net.edits(0, key, vec![Edit::Add(name("visits"), 1)]));
    net.run_ms(REQUEST_MS - 4 * TICK_MS);
    net.lose(|envelope| is_answer(&envelope.message));
    net.rejoin(2);
    assert_eq!(
        net.outcome(2, ticket),
        CommitOutcome::Unavailable(UnavailableReason::NoCoordinator)
    );
}

/// Tests rule requests-outlast-removal (V15).
#[test]
fn requests_fail_at_their_deadline_if_the_process_does_not_return() {
    let (mut net, key, sent) = with_forwarded_addition(is_request);
    net.remove(net.incarnation(2));
    let unsent = net.ask(2, net.edits(0, key, Vec::new()));
    let read = net.ask_open(2, key, None);
    let mut node = net.node(2).clone();
    let mut events_at = |now| {
        node.handle_tick(now);
        Vec::from_iter(std::iter::from_fn(|| node.poll_event()))
    };
    assert_eq!(events_at(net.now), []);
    let answers = [
        Event::Committed(sent, CommitOutcome::Unknown),
        Event::Committed(unsent, CommitOutcome::Unavailable(UnavailableReason::NoCoordinator)),
        Event::Opened(read, OpenOutcome::Unavailable(UnavailableReason::Joining)),
    ];
    assert_eq!(events_at(net.now.plus(REQUEST_MS)), answers);
}

/// Host 2 has moved to the next generation. Host 0, with the only copy of a session, has not yet.
fn with_late_merging_member() -> (Net, SessionKey, VersionVector) {
    let (mut net, key) = Net::owned_by(3, 1, &[0]);
    let seen = net.version(0, key);
    supersede(&mut net);
    net.rejoin(2);
    (net, key, seen)
}

/// Tests rule requests-outlast-removal (V15): with and without a token.
#[test]
fn a_read_waits_for_the_rest_of_the_previous_cluster() {
    let (mut net, key, seen) = with_late_merging_member();
    let tickets = [Some(seen), None].map(|seen| net.ask_open(2, key, seen));
    net.run_ms(1_500);
    net.rejoin(0);
    for ticket in tickets {
        let opened = net.opened(2, ticket);
        assert!(matches!(opened, OpenOutcome::Session { .. }), "{opened:?}");
    }
}

#[test]
fn bound_merging_members_ms() {
    let (mut net, key, seen) = with_late_merging_member();
    let began = net.now;
    assert_eq!(
        net.open(2, key, Some(seen)),
        OpenOutcome::Unavailable(UnavailableReason::AbsentMember)
    );
    assert!(net.now.since(began).abs_diff(MERGING_MEMBERS_MS) <= TICK_MS);
}

/// Tests rule peer-violation (V10): in another view, the same process has another incarnation.
#[test]
fn a_sender_that_has_joined_again_breaks_no_rule() {
    let mut net = Net::agreed(2, 0, 0);
    let (known, receiver) = (net.incarnation(0), net.incarnation(1));
    let (epoch, later) = (net.view().epoch, session::Incarnation(1 << 30));
    net.handle(1, known, envelope((1 << 30, 1 << 30), later, receiver, Message::Pull));
    assert_eq!(net.hosts[1].violations, []);
    net.handle(1, known, envelope((1, epoch), later, receiver, Message::Pull));
    assert_eq!(net.hosts[1].violations.len(), 1, "in the same view it does");
}
