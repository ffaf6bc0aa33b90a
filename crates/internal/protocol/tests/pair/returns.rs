//! A process that was removed because it was isolated or hung returns with all its data.

use protocol::limits::{RECONNECT_GRACE_MS, RETURN_WITHIN_MS, STALLED_MS, TICK_MS};
use protocol::{Ack, Commit, CommitOutcome, Message, OpenOutcome, UnavailableReason};
use session::{SessionKey, VersionVector};

use crate::support::{Net, is_forward, set};

/// Host 2 of three creates a session in isolation, with the only copy, and is removed. Also returns
/// the version that the client has seen.
fn with_absent_holder() -> (Net, SessionKey, VersionVector) {
    let mut net = Net::agreed(3, 1, 0);
    net.isolate(2);
    let key = key_with_primary(&net, 2);
    let seen = net.create(2, key).version;
    remove(&mut net);
    (net, key, seen)
}

/// The others continue without host 2, which does not know that.
fn remove(net: &mut Net) {
    let gone = net.incarnation(2);
    net.hold_views();
    net.remove(gone);
    for _ in 0..2 {
        net.deliver_view(&[0, 1]);
        net.run_ms(500);
        [0, 1].into_iter().for_each(|host| net.report(host));
    }
}

/// Host 2 learns that it was removed, and joins again.
fn heal(net: &mut Net) {
    net.reconnect();
    net.release_views();
    assert!(net.hosts[2].removed, "c knows that it was removed");
    net.rejoin(2);
    net.settle();
}

fn key_with_primary(net: &Net, host: usize) -> SessionKey {
    let mut keys = (0..60).map(crate::support::key);
    keys.find(|key| net.owners(host, *key)[0] == host).expect("a key with this primary")
}

/// Tests rules return-with-data (V11) and wait-for-absent (V13): afterwards, writes, new sessions
/// and ends from both sides are there, for any number of copies.
#[test]
fn after_a_partition_all_have_the_writes_of_both_sides() {
    for copies in [0, 1, 2] {
        let mut net = Net::agreed(3, copies, 0);
        let mut keys = (0..60).map(crate::support::key).filter(|key| net.owners(2, *key)[0] == 2);
        let (shared, ended) = keys.next().zip(keys.next()).expect("two keys with this primary");
        net.create(2, shared);
        net.create(2, ended);
        net.settle();
        net.isolate(2);
        remove(&mut net);
        let written = net.write(2, shared, "beyond the cut").version;
        net.log_out(2, ended, Ack::One);
        let fresh = crate::support::key_in(shared.slot().number(), 7);
        net.create(2, fresh);
        heal(&mut net);
        for host in 0..3 {
            let OpenOutcome::Session { session, lost } =
                net.open(host, shared, Some(written.clone()))
            else {
                panic!("{copies} copies: the session is missing at {host}")
            };
            assert!(session.version.covers_all(&written) && lost.is_empty());
            assert!(matches!(net.open(host, fresh, None), OpenOutcome::Session { .. }));
            assert!(matches!(net.open(host, ended, None), OpenOutcome::Ended(_)), "at {host}");
        }
    }
}

/// Tests rule wait-for-absent (V13): a session that only a removed process holds is unavailable for
/// a while and then lost. It works again when that process returns.
#[test]
fn bound_return_within_ms() {
    let (mut net, key, seen) = with_absent_holder();
    let began = net.now;
    assert_eq!(
        net.open(0, key, Some(seen.clone())),
        OpenOutcome::Unavailable(UnavailableReason::AbsentMember)
    );
    assert_eq!(
        net.open(0, key, None),
        OpenOutcome::NotFound,
        "a request without a token does not wait for the absent node"
    );
    net.run_ms(RETURN_WITHIN_MS - net.now.since(began));
    assert_eq!(net.open(0, key, Some(seen.clone())), OpenOutcome::NotFound);
    heal(&mut net);
    assert!(matches!(net.open(0, key, Some(seen)), OpenOutcome::Session { .. }));
}

/// Tests rule report-lost-writes (K3): one cut link gets a member removed, and it joins again at
/// once. A read in between neither fails nor lacks the write that only this member has.
#[test]
fn a_read_waits_for_a_writer_that_was_just_removed() {
    for owners in [&[0][..], &[0, 1]] {
        let (mut net, key) = Net::owned_by(3, u16::try_from(owners.len()).unwrap(), owners);
        net.lose_replication_from(0);
        let seen = net.write(0, key, "nobody else has it").version;
        net.remove(net.incarnation(0));
        net.lose_nothing();
        let ticket = net.ask_open(2, key, Some(seen.clone()));
        net.run_ms(RECONNECT_GRACE_MS / 2);
        net.rejoin(0);
        let opened = net.opened(2, ticket);
        let OpenOutcome::Session { session, lost } = opened else { panic!("{opened:?}") };
        assert!(session.version.covers_all(&seen) && lost.is_empty(), "{owners:?}");
    }
}

/// Tests rule wait-for-absent (V13): a restart shows that the previous process has crashed, so its
/// data is lost.
#[test]
fn a_restart_ends_the_wait_for_the_previous_process() {
    let (mut net, key, seen) = with_absent_holder();
    assert_eq!(
        net.open(0, key, Some(seen.clone())),
        OpenOutcome::Unavailable(UnavailableReason::AbsentMember)
    );
    net.crash(2);
    net.reconnect();
    net.release_views();
    net.join(2);
    net.settle();
    assert_eq!(net.open(0, key, Some(seen)), OpenOutcome::NotFound);
}

/// Tests rule end-without-copy (D7): with a token, a session can be ended even if no reachable node
/// holds it. It stays ended when its holder returns.
#[test]
fn a_logout_needs_no_copy() {
    let (mut net, key, seen) = with_absent_holder();
    let logout = Commit { context: seen.clone(), ..net.end(0, key, Ack::One) };
    assert!(matches!(net.try_commit(0, logout), CommitOutcome::Done(_)));
    heal(&mut net);
    for host in 0..3 {
        assert!(
            matches!(net.open(host, key, Some(seen.clone())), OpenOutcome::Ended(_)),
            "at {host}"
        );
    }
}

/// Tests rule logout-outlasts-merge (D13): stores send no token.
#[test]
fn a_logout_without_a_token_holds_when_the_absent_holder_returns() {
    let (mut net, key, _) = with_absent_holder();
    net.log_out(0, key, Ack::One);
    heal(&mut net);
    assert!((0..3).all(|host| matches!(net.open(host, key, None), OpenOutcome::Ended(_))));
}

/// Tests rule owners-write (N2): edits go to an owner that answers, not to one that has just
/// crashed.
#[test]
fn bound_forward_without_probe_ms() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    let context = net.version(0, key);
    net.crash(0);
    net.run_ms(100);
    let edits = Commit { context, ..net.edits(2, key, vec![set("register", "after the crash")]) };
    let (before, ticket) = (net.now, net.ask(2, edits));
    let outcome = net.outcome(2, ticket);
    let took = net.now.since(before);
    assert!(matches!(outcome, CommitOutcome::Done(_)) && took <= 20, "{outcome:?} after {took} ms");
    assert_eq!(net.register(1, key, "register"), "after the crash");
}

/// Tests rule owners-write (N2): a request that begins just after a crash has asked that owner for
/// the session in vain. Whether its edits follow within the time for a forward without a probe
/// depends on the next tick, so the crash happens at each millisecond between two ticks.
#[test]
fn edits_avoid_an_owner_that_has_left_the_fetch_unanswered() {
    for offset_ms in 0..TICK_MS {
        let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
        let context = net.version(0, key);
        net.now = net.now.plus(offset_ms);
        net.open(2, key, Some(context.clone()));
        net.crash(0);
        net.open(2, key, Some(context.clone()));
        let edits = Commit { context, ..net.edits(2, key, vec![set("register", "after it")]) };
        let outcome = net.try_commit(2, edits);
        assert!(matches!(outcome, CommitOutcome::Done(_)), "{outcome:?} at {offset_ms} ms");
        assert_eq!(net.register(1, key, "register"), "after it");
    }
}

/// Tests rule owners-write (N2): the read asks only the last writer, so it cannot show that the first
/// owner has just stopped.
#[test]
fn edits_go_to_the_owner_that_the_fetch_has_asked() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    let context = net.write(1, key, "before it").version;
    net.inject(0, 2, Message::Pull);
    net.crash(0);
    net.open(2, key, Some(context.clone()));
    net.commit(2, Commit { context, ..net.edits(2, key, vec![set("register", "after it")]) });
    assert_eq!(net.register(1, key, "register"), "after it");
}

/// Tests rule logout-outlasts-owner (F6).
#[test]
fn a_logout_goes_to_another_owner_if_its_executor_stops() {
    for is_port_closed in [false, true] {
        let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
        net.lose(is_forward);
        let ticket = net.ask(2, net.end(0, key, Ack::One));
        net.run_until("it is forwarded", |net| net.count(is_forward) > 0);
        let (executor, now) = (net.incarnation(0), net.time(2));
        net.crash(0);
        net.lose_nothing();
        if is_port_closed {
            net.drive(2, |node| node.handle_ended(executor, now));
        }
        net.done(2, ticket);
        assert!(net.has_ended(1, key));
    }
}

/// Tests rule owners-write (N2): during a transition, a read asks several owners at once, and ends
/// before the silence of one of them is unusual.
#[test]
fn edits_during_a_transition_go_to_the_owner_that_has_answered_the_fetch() {
    let mut net = Net::agreed(3, 2, 1);
    net.hold_views();
    net.join(3);
    net.deliver_view(&[0, 1, 2]);
    let key = net.key_owned_by(&[0, 1]);
    let context = net.create(0, key).version;
    net.report_first(3);
    net.open(2, key, Some(context.clone()));
    net.crash(0);
    net.open(2, key, Some(context.clone()));
    net.commit(2, Commit { context, ..net.edits(2, key, vec![set("register", "after it")]) });
    assert_eq!(net.register(1, key, "register"), "after it");
}

/// Tests rule owners-write (N2): an owner that was only late gets edits again, without a probe.
#[test]
fn edits_return_to_an_owner_that_answers_again() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    let (context, first) = (net.version(0, key), net.incarnation(0));
    net.lose(move |envelope| envelope.to == first);
    net.open(2, key, Some(context.clone()));
    net.lose_nothing();
    net.open(2, key, Some(context.clone()));
    net.log.clear();
    net.commit(2, Commit { context, ..net.edits(2, key, vec![set("register", "again")]) });
    assert_eq!(net.count(|envelope| is_forward(envelope) && envelope.to == first), 1);
    assert_eq!(net.count(|envelope| matches!(envelope.message, Message::Fetch { .. })), 0);
}

/// Tests rule owners-write (N2): a busy owner that another one has overtaken stays the first.
#[test]
fn edits_stay_with_an_owner_that_was_heard_during_the_read() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    let (context, first) = (net.version(0, key), net.incarnation(0));
    net.lose(move |envelope| envelope.to == first);
    let open = net.ask_open(2, key, Some(context.clone()));
    while !net.hosts[2].opened.contains_key(&open) {
        net.inject(0, 2, Message::Pull);
        net.step();
    }
    net.lose_nothing();
    net.log.clear();
    net.commit(2, Commit { context, ..net.edits(2, key, vec![set("register", "again")]) });
    assert_eq!(net.count(|envelope| is_forward(envelope) && envelope.to == first), 1);
}

/// Tests rule ack-level (C1): a write waits only a moment for an owner that has stopped answering;
/// an end waits until that owner is suspected.
#[test]
fn bound_stalled_ms() {
    let mut net = Net::agreed(3, 0, 0);
    let key = crate::support::key(1);
    net.create(0, key);
    net.settle();
    net.crash(2);
    let mut took = |level, end: bool| {
        let commit =
            if end { net.end(0, key, level) } else { net.edits(0, key, vec![set("a", "b")]) };
        let (before, ticket) = (net.now, net.ask(0, Commit { level, ..commit }));
        net.outcome(0, ticket);
        net.now.since(before)
    };
    let first = took(Ack::All, false);
    assert!(first.abs_diff(STALLED_MS) <= 2 * TICK_MS, "{first} ms");
    assert!(took(Ack::All, false) <= TICK_MS, "c is known to be stalled");
    assert!(took(Ack::All, true) >= RECONNECT_GRACE_MS);
}

/// Tests rule drop-after-handoff (V9): a forced recovery may leave only a member that was leaving.
/// It is the only one that still holds data.
#[test]
fn the_last_member_keeps_its_data() {
    let mut net = Net::agreed(3, 0, 0);
    let kept = key_with_primary(&net, 2);
    net.create_everywhere(2, kept);
    net.settle();
    let mut view = net.view().clone();
    view.epoch += 1;
    view.members.retain(|member| member.incarnation == Some(net.incarnation(2)));
    view.members[0].leaving = true;
    view.layouts[0].members.retain(|member| member.incarnation != Some(net.incarnation(2)));
    net.deliver_given_view(2, view);
    net.run_ms(2_000);
    assert!(net.holds(2, kept));
}
