//! The sessions of a device end together.

use protocol::{Ack, Commit, CommitOutcome, Lifecycle};
use session::{Edit, EndReason, SessionKey, Time, UserName};

use crate::support::{Net, bare_commit, key_of, user};

fn ada() -> UserName {
    user("ada")
}

fn key(number: u8) -> SessionKey {
    key_of(&ada(), number)
}

/// The sessions 1 and 2 name the device of session 0. Session 3 is another device.
fn creation(net: &mut Net, host: usize, number: u8) -> Commit {
    let device = matches!(number, 1 | 2).then(|| Edit::name_device(key(0).own_device()));
    net.creation_with(host, key(number), Vec::from_iter(device), |header| header.user = Some(ada()))
}

fn create(net: &mut Net, host: usize, number: u8) {
    let creation = creation(net, host, number);
    net.commit(host, creation);
}

#[track_caller]
fn assert_ended_everywhere(net: &mut Net, expected: [bool; 4]) {
    net.reconnect();
    net.run_until_converged();
    for host in 0..net.hosts.len() {
        let ended = [0, 1, 2, 3].map(|number| net.has_ended(host, key(number)));
        assert_eq!(ended, expected, "at {host}");
    }
}

/// Tests rule device-ends (D20).
#[test]
fn an_end_takes_the_device_with_it_if_it_names_it_or_is_a_logout() {
    for (reason, names_device, ends_device) in [
        (EndReason::Logout, false, true),
        (EndReason::Forced, false, false),
        (EndReason::Rotated, false, false),
        (EndReason::Forced, true, true),
        (EndReason::Rotated, true, true),
    ] {
        let mut net = Net::synced(3);
        (0..4).for_each(|number| create(&mut net, 0, number));
        net.run_until_converged();
        let edits = Vec::from_iter(names_device.then(|| Edit::name_device(key(0).own_device())));
        let end = net.end(1, key(1), Ack::All);
        net.commit(1, Commit { lifecycle: Lifecycle::End(reason), edits, ..end });
        assert_ended_everywhere(&mut net, [ends_device, true, ends_device, false]);
    }
}

/// Tests rule device-ends (D20).
#[test]
fn a_session_from_beyond_a_partition_ends_with_its_device() {
    let mut net = Net::synced(3);
    for number in [0, 3] {
        create(&mut net, 0, number);
    }
    net.run_until_converged();
    net.isolate(2);
    let beyond = creation(&mut net, 2, 1);
    net.commit(2, Commit { level: Ack::Local, ..beyond });
    let end = bare_commit(key(0).own_device(), Lifecycle::End(EndReason::Rotated));
    net.commit(0, Commit { level: Ack::One, ..end });
    let late = creation(&mut net, 0, 2);
    let ticket = net.ask(0, late);
    assert_eq!(net.outcome(0, ticket), CommitOutcome::Gone);
    assert_ended_everywhere(&mut net, [true, true, false, false]);
}

/// A change of the password continues the device, and ends all earlier sessions.
#[test]
fn a_sign_out_everywhere_spares_a_later_session_of_the_device() {
    let mut net = Net::synced(3);
    for number in [0, 1, 3] {
        create(&mut net, 0, number);
    }
    net.commit(0, bare_commit(ada().key(), Lifecycle::EndAll(Time(u64::MAX))));
    create(&mut net, 0, 2);
    assert_ended_everywhere(&mut net, [true, true, false, true]);
}
