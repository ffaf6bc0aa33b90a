//! Refresh tokens end together with the sessions that they started.

use protocol::{Ack, Commit, CommitOutcome, Lifecycle, Message, SessionChange};
use session::reserved::{REFRESH_TOKEN, STARTED_BY};
use session::{Delta, DeltaBody, Edit, EndReason, SessionKey, Time, Tombstone, UserName};

use crate::support::{Net, bare_commit, is_deltas, is_forward, is_repair, key_of, name, user};

fn ada() -> UserName {
    user("ada")
}

/// The key of one of Ada's sessions. Number 0 is the refresh token.
fn key(number: u8) -> SessionKey {
    key_of(&ada(), number)
}

/// The commit that creates the refresh token, or a session that it starts.
fn creation(net: &mut Net, host: usize, number: u8) -> Commit {
    creation_of(net, host, &ada(), number)
}

fn creation_of(net: &mut Net, host: usize, user: &UserName, number: u8) -> Commit {
    let (register, value) = match number {
        0 => (REFRESH_TOKEN, b"a hash".as_slice().into()),
        _ => (STARTED_BY, key_of(user, 0).0.as_slice().into()),
    };
    let edit = Edit::SetRegister(name(register), value);
    net.creation_with(host, key_of(user, number), vec![edit], |header| {
        header.user = Some(user.clone());
    })
}

fn create(net: &mut Net, host: usize, number: u8) {
    let creation = creation(net, host, number);
    net.commit(host, creation);
}

fn sign_out_everywhere(net: &mut Net, host: usize) {
    net.commit(host, bare_commit(ada().key(), Lifecycle::EndAll(Time(u64::MAX))));
}

/// Restores all links, and asserts which of the token and its sessions have then ended on all hosts.
#[track_caller]
fn assert_ended_everywhere(net: &mut Net, expected: [bool; 3]) {
    net.reconnect();
    net.run_until_converged();
    for host in 0..net.hosts.len() {
        assert_eq!([0, 1, 2].map(|number| net.has_ended(host, key(number))), expected, "at {host}");
    }
}

/// Tests rule refresh-outlasts-owner (F5).
#[test]
fn only_a_refresh_stops_waiting_for_a_suspected_owner() {
    let (mut net, key) = Net::owned_by(3, 2, &[0, 1]);
    net.create(0, key);
    net.lose(is_forward);
    let [exchange, start, other] = [REFRESH_TOKEN, STARTED_BY, "cart"].map(|register| {
        let value = b"new".as_slice().into();
        let edit = Edit::CompareAndSet { name: name(register), value, expected: None };
        let commit = net.edits(0, key, vec![edit]);
        net.ask(2, commit)
    });
    net.run_until("they are forwarded", |net| net.count(is_forward) >= 3);
    let owner = net.incarnation(0);
    net.crash(0);
    let now = net.time(2);
    net.drive(2, |node| node.handle_reachable(owner, false, now));
    for ticket in [exchange, start] {
        assert_eq!(net.outcome(2, ticket), CommitOutcome::Unknown);
    }
    assert!(!net.hosts[2].committed.contains_key(&other));
}

/// Tests rule refresh-token-ends (D10).
#[test]
fn a_token_and_its_sessions_end_together_except_at_a_rotation() {
    for (ends, reason, expected) in [
        (1, EndReason::Logout, [true; 3]),
        (0, EndReason::Forced, [true; 3]),
        (1, EndReason::Rotated, [false, true, false]),
    ] {
        let mut net = Net::synced(3);
        (0..3).for_each(|number| create(&mut net, 0, number));
        net.run_until_converged();
        let end = Commit { lifecycle: Lifecycle::End(reason), ..net.end(1, key(ends), Ack::All) };
        net.commit(1, end);
        println!("{ends} ends with {reason:?}");
        assert_ended_everywhere(&mut net, expected);
    }
}

/// Tests rule refresh-token-ends (D10): the node that ends the session does not know the token, and
/// the other one does not know the session.
#[test]
fn the_token_ends_where_its_session_never_arrived() {
    let mut net = Net::synced(2);
    net.cut(0, 1);
    create(&mut net, 0, 0);
    create(&mut net, 1, 1);
    net.log_out(1, key(1), Ack::Local);
    assert_ended_everywhere(&mut net, [true, true, false]);
    // It starts nothing any more, on either node.
    for host in 0..2 {
        let late = creation(&mut net, host, 2);
        assert_eq!(net.try_commit(host, late), CommitOutcome::Gone);
    }
}

/// Tests rule refresh-token-ends (D10): the session began beyond a partition.
#[test]
fn a_session_that_arrives_after_the_end_of_its_token_ends() {
    let mut net = Net::synced(2);
    create(&mut net, 0, 0);
    net.run_until_converged();
    net.cut(0, 1);
    create(&mut net, 0, 1);
    net.log_out(1, key(0), Ack::Local);
    assert_ended_everywhere(&mut net, [true, true, false]);
}

/// Tests rule refresh-token-ends (D10): the user is signed out everywhere by a node that knows
/// neither the token nor the session. The session began later, but the token did not.
#[test]
fn a_token_from_before_a_sign_out_everywhere_takes_later_sessions_with_it() {
    let mut net = Net::synced(2);
    net.cut(0, 1);
    create(&mut net, 0, 0);
    net.run_ms(20);
    sign_out_everywhere(&mut net, 1);
    net.run_ms(20);
    create(&mut net, 0, 1);
    assert_ended_everywhere(&mut net, [true, true, false]);
}

/// Tests rule refresh-token-ends (D10): a sign-in creates its session first and its token next. If
/// the user is signed out everywhere in between, the token must not sign the device in again.
#[test]
fn a_sign_out_everywhere_ends_the_younger_token_of_a_session() {
    for is_cut in [false, true] {
        let mut net = Net::synced(2);
        if is_cut {
            net.cut(0, 1);
        }
        create(&mut net, 0, 1);
        net.run_ms(20);
        sign_out_everywhere(&mut net, 1);
        net.run_ms(20);
        let token = creation(&mut net, 0, 0);
        assert_eq!(net.try_commit(0, token) == CommitOutcome::Gone, !is_cut);
        println!("cut: {is_cut}");
        assert_ended_everywhere(&mut net, [true, true, false]);
    }
}

/// Tests rule refresh-token-ends (D10): an owner without the session learns of the end of its token
/// at once, not by the next comparison.
#[test]
fn a_sign_out_everywhere_sends_the_end_of_a_younger_token() {
    let mut net = Net::synced(2);
    create(&mut net, 0, 1);
    net.run_ms(20);
    sign_out_everywhere(&mut net, 0);
    assert!(net.node(0).may_lack(net.incarnation(1), key(0)));
}

/// Tests rules end-without-copy (D7) and refresh-token-ends (D10): the only node with the sessions
/// was removed, and another one owns some of them when it returns. That one learns of the token
/// then.
#[test]
fn a_token_ends_after_a_logout_without_a_copy() {
    let mut net = Net::agreed_with(3, 1, 1, |_| {});
    let users = (0..40).map(|number| UserName::new(format!("user {number}")).expect("short"));
    let users: Vec<_> = users.filter(|user| net.owners(0, key_of(user, 0)) == [2]).collect();
    for user in &users {
        for number in [0, 1] {
            let creation = creation_of(&mut net, 2, user, number);
            net.commit(2, creation);
        }
    }
    let seen: Vec<_> = users.iter().map(|user| net.version(2, key_of(user, 1))).collect();
    net.isolate(2);
    net.remove(net.incarnation(2));
    net.join(3);
    net.settle();
    for (user, seen) in users.iter().zip(seen) {
        let end = net.end(0, key_of(user, 1), Ack::One);
        net.commit(0, Commit { context: seen, ..end });
    }
    net.reconnect();
    net.rejoin(2);
    net.settle();
    assert!(users.iter().any(|user| net.owners(0, key_of(user, 0)) == [3]));
    for user in &users {
        let owner = net.owners(0, key_of(user, 0))[0];
        assert_eq!([0, 1].map(|number| net.has_ended(owner, key_of(user, number))), [true; 2]);
    }
}

/// Tests rules end-without-copy (D7), refresh-token-ends (D10): the next owner has only the logout,
/// and the owner that has the session drops it before it learns of that.
#[test]
fn a_token_ends_if_its_session_is_logged_out_during_a_transition() {
    let mut net = Net::agreed_with(1, 1, 1, |_| {});
    let users: Vec<_> = (0..20).map(|number| user(&format!("user {number}"))).collect();
    for (user, number) in users.iter().flat_map(|user| [(user, 0), (user, 1)]) {
        let creation = creation_of(&mut net, 0, user, number);
        net.commit(0, creation);
    }
    net.isolate(1);
    net.join(1);
    for user in &users {
        let (key, now) = (key_of(user, 1), net.now);
        let end = Tombstone { deadline: now.plus(3_600_000), reason: EndReason::Logout };
        net.node_mut(1).store_mut().apply(Delta { key, body: DeltaBody::End(end) }, now);
    }
    let next = net.incarnation(1);
    net.lose(move |envelope| {
        let has_ends = is_deltas(envelope) || matches!(envelope.message, Message::Supplied { .. });
        envelope.from == next && has_ends
    });
    net.reconnect();
    net.run_until("the transition is over", |net| net.view().layouts.len() == 1);
    net.calm();
    let tokens = users.iter().map(|user| key_of(user, 0));
    let moved: Vec<_> = tokens.filter(|token| net.owners(0, *token) == [1]).collect();
    assert!(!moved.is_empty());
    assert!(moved.iter().all(|token| net.has_ended(1, *token)));
}

/// Tests rule one-owner-reports (D11): only one owner has the session, and the end of its token
/// arrives during a transition. That owner reports the end, whether or not it is the first owner.
#[test]
fn an_event_reports_a_session_that_ends_with_its_refresh_token() {
    for (holder, other) in [(0, 1), (1, 0)] {
        let mut net = Net::agreed_with(2, 0, 1, |_| {});
        create(&mut net, other, 0);
        net.run_until_converged();
        let sender = net.incarnation(holder);
        net.lose(move |e| is_repair(e) || (is_deltas(e) && e.from == sender));
        net.join(2);
        let session = Commit { level: Ack::Local, ..creation(&mut net, holder, 1) };
        net.commit(holder, session);
        net.log_out(other, key(0), Ack::Local);
        net.run_until("the session ends", |net| net.has_ended(holder, key(1)));
        let mut events = net.hosts[holder].session_events.iter();
        assert!(events.any(|e| e.key == key(1) && matches!(e.change, SessionChange::Ended(_))));
    }
}
