//! All sessions of one user: listed, ended and limited.

use protocol::limits::TICK_MS;
use protocol::{Ack, AckReport, Commit, CommitOutcome, Lifecycle, Message, UserLimit, Violation};
use session::{EndReason, SKEW_MS_MAX, SessionKey, Time, UserName};

use crate::hostile::{assert_violation, batch, end_delta};
use crate::support::membership::few_shards;
use crate::support::{Net, bare_commit, is_replication, key_of, user};

/// The commit with which a user signs in.
fn login(net: &mut Net, host: usize, user: &UserName, number: u8) -> Commit {
    net.creation_with(host, key_of(user, number), Vec::new(), |header| {
        header.user = Some(user.clone());
    })
}

fn sign_in(net: &mut Net, host: usize, user: &UserName, number: u8) {
    let creation = login(net, host, user, number);
    net.commit(host, creation);
}

fn sign_out_everywhere(net: &mut Net, host: usize, user: &UserName) -> CommitOutcome {
    net.try_commit(host, bare_commit(user.key(), Lifecycle::EndAll(Time(u64::MAX))))
}

/// The keys in the user's list, in order.
fn listed(net: &mut Net, host: usize, user: &UserName) -> Vec<SessionKey> {
    match net.try_commit(host, bare_commit(user.key(), Lifecycle::List)) {
        CommitOutcome::Sessions(sessions) => sessions.into_iter().map(|s| s.key).collect(),
        other => panic!("expected a list, got {other:?}"),
    }
}

/// Tests rules keys-by-user (D3) and sign-out-everywhere (D8).
#[test]
fn one_write_ends_the_sessions_of_one_user() {
    let mut net = Net::synced(3);
    let (ada, bob) = (user("ada"), user("bob"));
    for number in 0..3 {
        for user in [&ada, &bob] {
            sign_in(&mut net, usize::from(number), user, number);
        }
        net.run_ms(2);
    }
    net.run_until_converged();
    let latest_first = [2, 1, 0].map(|number| key_of(&ada, number));
    for host in 0..3 {
        assert_eq!(listed(&mut net, host, &ada), latest_first);
    }
    assert!(matches!(sign_out_everywhere(&mut net, 1, &ada), CommitOutcome::Done(_)));
    net.run_until_converged();
    for host in 0..3 {
        assert!((0..3).all(|number| net.has_ended(host, key_of(&ada, number))));
        assert_eq!((listed(&mut net, host, &ada), listed(&mut net, host, &bob).len()), (vec![], 3));
    }
    sign_in(&mut net, 2, &ada, 9);
    net.run_until_converged();
    assert_eq!(listed(&mut net, 0, &ada), [key_of(&ada, 9)]);
}

/// Tests rule sign-out-everywhere (D8): the session had not reached the node that ended all.
#[test]
fn a_session_that_arrives_after_a_sign_out_everywhere_ends_too() {
    let mut net = Net::synced(2);
    let ada = user("ada");
    net.lose(is_replication);
    sign_in(&mut net, 0, &ada, 1);
    net.run_ms(50);
    sign_out_everywhere(&mut net, 1, &ada);
    assert!(net.session(0, key_of(&ada, 1)).is_some() && !net.has_ended(1, key_of(&ada, 1)));
    net.lose_nothing();
    net.run_until_converged();
    assert!((0..2).all(|host| net.has_ended(host, key_of(&ada, 1))));
}

/// Tests rule sign-out-everywhere (D8): the clock of the creating node is behind.
#[test]
fn a_session_stamped_before_a_sign_out_everywhere_is_not_created() {
    let mut net = Net::synced(2);
    let ada = user("ada");
    let early = login(&mut net, 0, &ada, 1);
    net.run_ms(5);
    sign_out_everywhere(&mut net, 0, &ada);
    assert_eq!(net.try_commit(0, early), CommitOutcome::Gone);
    sign_in(&mut net, 0, &ada, 1);
}

/// Tests rule sign-out-everywhere (D8): with such a time, a wrong clock or a hostile member would
/// keep the user out.
#[test]
fn a_sign_out_everywhere_does_not_reach_into_the_future() {
    let mut net = Net::synced(2);
    let ada = user("ada");
    net.set_ahead(0, SKEW_MS_MAX + 100);
    sign_out_everywhere(&mut net, 0, &ada);
    net.run_ms(20);
    assert_eq!(net.node(1).store().tombstones(), 0);
    sign_in(&mut net, 1, &ada, 1);
}

/// Tests rule sign-out-everywhere (D8): a tombstone with another reason would win against all later
/// ones, so the user could never be signed out again.
#[test]
fn the_key_of_a_user_stores_only_a_sign_out_everywhere() {
    let mut net = Net::synced(2);
    let (ada, deadline) = (user("ada"), net.now.plus(1_000));
    let message = batch(vec![end_delta(ada.key(), deadline)]);
    assert_violation(&mut net, message, Violation::MalformedDelta);
    for (key, lifecycle) in [
        (ada.key(), Lifecycle::End(EndReason::Logout)),
        (ada.key(), Lifecycle::Keep),
        (key_of(&ada, 1), Lifecycle::EndAll(Time(u64::MAX))),
        (key_of(&ada, 1), Lifecycle::List),
    ] {
        let commit = bare_commit(key, lifecycle);
        let message = Message::Forward { request: 1, deadline, commit };
        assert_violation(&mut net, message, Violation::MalformedDelta);
    }
}

/// Tests rule session-limit (D9).
#[test]
fn one_more_sign_in_ends_the_oldest_session() {
    for refuses in [false, true] {
        let mut net = match refuses {
            false => Net::synced_with(2, |options| {
                options.user_limit = Some(UserLimit { sessions_max: 2, refuses: false });
            }),
            true => Net::synced_with(2, |options| {
                options.user_limit = Some(UserLimit { sessions_max: 2, refuses: true });
            }),
        };
        let ada = user("ada");
        for number in 0..2 {
            sign_in(&mut net, 1, &ada, number);
            net.run_ms(2);
        }
        net.run_until_converged();
        let third = login(&mut net, 1, &ada, 2);
        let outcome = net.try_commit(1, third.clone());
        let left = if refuses { [1, 0] } else { [2, 1] }.map(|number| key_of(&ada, number));
        assert_eq!(outcome == CommitOutcome::TooManySessions, refuses, "{outcome:?}");
        assert_eq!(listed(&mut net, 1, &ada), left);
        // A session that replaces another one of the same user does not count as an extra one.
        let old = left[0];
        let mut renewal = login(&mut net, 1, &ada, 7);
        if let Lifecycle::Create(header) = renewal.lifecycle {
            renewal.lifecycle = Lifecycle::Replace(header, old);
        }
        net.commit(1, renewal);
        let end =
            Commit { lifecycle: Lifecycle::End(EndReason::Rotated), ..net.end(1, old, Ack::All) };
        net.commit(1, end);
        net.run_ms(8_000);
        assert_eq!(listed(&mut net, 0, &ada), [key_of(&ada, 7), left[1]]);
    }
}

/// Three owners that allow one device, on which the user has signed in. Also returns the hosts in
/// the order of the owners.
fn at_the_limit(user: &UserName) -> (Net, [usize; 3]) {
    let mut net = Net::synced_with(3, |options| {
        options.user_limit = Some(UserLimit { sessions_max: 1, refuses: false });
    });
    sign_in(&mut net, 0, user, 0);
    net.run_until_converged();
    let owners = net.node(0).owners(user.key());
    let hosts = [0, 1, 2].map(|rank| net.host_of(owners[rank]).expect("a running owner"));
    (net, hosts)
}

/// Tests rule session-limit (D9): one owner gets the end of the displaced session late.
#[test]
fn a_sign_in_is_answered_once_no_owner_serves_the_device_that_it_displaces() {
    let ada = user("ada");
    for (level, asked) in [(Ack::One, 1), (Ack::Local, 0), (Ack::All, 2)] {
        // At the first owner, and forwarded to it.
        for rank in 0..2 {
            let (mut net, hosts) = at_the_limit(&ada);
            let host = hosts[rank];
            let slow = net.incarnation(hosts[2]);
            net.lose(move |envelope| envelope.to == slow);
            net.log.clear();
            let creation = Commit { level, ..login(&mut net, host, &ada, 1) };
            let ticket = net.ask(host, creation);
            net.run_ms(100);
            assert_eq!(net.hosts[host].committed.get(&ticket), None, "{level:?}");
            for late in std::mem::take(&mut net.log).into_iter().filter(|it| it.to == slow) {
                net.handle(hosts[2], late.from, late);
            }
            let delivered = net.now;
            assert_eq!(net.done(host, ticket).report, AckReport { asked, got: asked });
            assert!(net.now.since(delivered) < TICK_MS);
            assert!((0..3).all(|host| net.has_ended(host, key_of(&ada, 0))), "{level:?}");
        }
    }
}

/// Tests rules session-limit (D9) and ack-after-adopting (V2).
#[test]
fn a_sign_in_waits_for_the_view_in_which_the_end_of_its_displaced_device_was_acknowledged() {
    let mut net = Net::agreed_with(3, 0, 0, |options| {
        few_shards(options);
        options.user_limit = Some(UserLimit { sessions_max: 1, refuses: false });
    });
    let is_held = |it: &UserName| net.node(0).store().holds(it.key().slot());
    let ada = (0..).map(|number| user(&format!("ada{number}"))).find(is_held).unwrap();
    let hosts = net.owners(0, key_of(&ada, 0));
    sign_in(&mut net, hosts[0], &ada, 0);
    net.settle();
    net.hold_views();
    net.drain_member(hosts[2]);
    net.deliver_view(&[hosts[1]]);
    let creation = Commit { level: Ack::One, ..login(&mut net, hosts[0], &ada, 1) };
    let ticket = net.ask(hosts[0], creation);
    net.run_ms(100);
    assert!(hosts.iter().all(|host| net.has_ended(*host, key_of(&ada, 0))));
    assert_eq!(net.hosts[hosts[0]].committed.get(&ticket), None);
    net.deliver_view(&[hosts[0]]);
    net.run_ms(2 * TICK_MS);
    assert!(matches!(net.hosts[hosts[0]].committed[&ticket], CommitOutcome::Done(_)));
}

/// Tests rule session-limit (D9).
#[test]
fn a_sign_in_that_displaces_a_device_gives_up_on_a_silent_owner() {
    let ada = user("ada");
    let (mut net, [first, _, last]) = at_the_limit(&ada);
    net.crash(last);
    // Before the owner is suspected, and afterwards.
    for (number, wait_ms_max) in [(1, 500), (2, 10)] {
        let creation = Commit { level: Ack::One, ..login(&mut net, first, &ada, number) };
        let began = net.now;
        assert_eq!(net.commit(first, creation).report, AckReport { asked: 1, got: 1 });
        assert!(net.now.since(began) <= wait_ms_max, "sign-in {number}");
        net.run_ms(3_000);
    }
}

/// Tests rule session-limit (D9): each owner alone would accept its sign-in.
#[test]
fn sign_ins_at_the_same_time_stay_within_the_limit() {
    let mut net = Net::synced_with(3, |options| {
        options.user_limit = Some(UserLimit { sessions_max: 2, refuses: false });
    });
    let ada = user("ada");
    for round in 0..4 {
        let sign_ins = [0, 1, 2].map(|host| {
            let creation = login(&mut net, host, &ada, 3 * round + host as u8);
            (host, net.ask(host, creation))
        });
        for (host, ticket) in sign_ins {
            net.done(host, ticket);
        }
        // All owners know them within a round trip.
        net.run_ms(100);
        (0..3).for_each(|host| assert_eq!(listed(&mut net, host, &ada).len(), 2));
    }
    // The first owner hangs, and no node has noticed yet.
    let first = net.node(0).owners(ada.key())[0];
    net.lose(move |envelope| envelope.to == first);
    let host = (0..3).find(|host| net.incarnation(*host) != first).expect("another host");
    let creation = login(&mut net, host, &ada, 99);
    let (ticket, asked) = (net.ask(host, creation), net.now);
    net.done(host, ticket);
    assert!(net.now.since(asked) < 1_000);
}

/// Tests rule session-limit (D9): both sides of a partition accept sessions.
#[test]
fn after_a_partition_the_oldest_sessions_end() {
    let mut net = Net::synced_with(2, |options| {
        options.user_limit = Some(UserLimit { sessions_max: 2, refuses: true });
    });
    let ada = user("ada");
    net.cut(0, 1);
    net.run_ms(3_000);
    for number in 0..4 {
        let host = usize::from(number % 2);
        sign_in(&mut net, host, &ada, number);
        net.run_ms(20);
    }
    net.reconnect();
    net.run_ms(15_000);
    for host in 0..2 {
        assert_eq!(listed(&mut net, host, &ada), [key_of(&ada, 3), key_of(&ada, 2)]);
    }
}
