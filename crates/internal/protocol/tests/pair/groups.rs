//! Writes to several records of a key that take effect in one step.
// Tests rule one-step (Q5).

use protocol::limits::{BATCH_BYTES_MAX, GROUP_WRITES_MAX, PART_BYTES_MAX};
use protocol::wire::Frame;
use protocol::wire::parts::{Assembler, split};
use protocol::{Ack, Commit, CommitOutcome, GroupedWrite, Lifecycle, Message, Violation};
use session::{Edit, EndReason, Incarnation, SessionKey, VersionVector};

use crate::support::{Net, bare_commit, bytes, envelope, is_deltas, key, key_of, name, user};

fn record(number: u8) -> SessionKey {
    key_of(&user("cart"), number)
}

/// Ends the record 1, after it has begun the record 2 with a value of this size.
fn replacement(net: &mut Net, size: usize) -> Commit {
    let (header, context) = (Some(net.header(0)), VersionVector::new());
    let edits = vec![Edit::SetRegister(name("v"), bytes(size))];
    let begin = GroupedWrite { key: record(2), header, end: None, context, edits };
    let end = Some(EndReason::Logout);
    let end =
        GroupedWrite { key: record(1), header: None, end, edits: Vec::new(), ..begin.clone() };
    Commit {
        level: Ack::All,
        ..bare_commit(user("cart").key(), Lifecycle::Group(vec![begin, end]))
    }
}

fn has(net: &Net, host: usize) -> [bool; 2] {
    [1, 2].map(|number| net.node(host).store().session(record(number)).is_some())
}

#[test]
fn the_writes_reach_each_owner_in_one_batch() {
    for size in [1, 2 * BATCH_BYTES_MAX] {
        let mut net = Net::synced(3);
        net.create_everywhere(0, record(1));
        let commit = replacement(&mut net, size);
        net.log.clear();
        assert_eq!(net.commit(0, commit).report.got, 2);
        assert_eq!(net.count(is_deltas), 2);
        assert_eq!([0, 1, 2].map(|host| has(&net, host)), [[false, true]; 3]);
    }
}

/// Tests rule long-messages (W4).
#[test]
fn a_long_group_travels_in_parts() {
    let mut net = Net::synced(2);
    let commit = replacement(&mut net, 2 * PART_BYTES_MAX);
    let message = Message::Forward { request: 1, deadline: net.now, commit };
    let sent = envelope((0, 0), Incarnation(1), Incarnation(2), message);
    let mut assembler = Assembler::default();
    let parts = split(&Frame::Envelope(sent.clone()).encode());
    let received = Vec::from_iter(parts.iter().map(|part| assembler.handle_part(part))).pop();
    assert_eq!(received, Some(Ok(Some(sent))));
}

#[test]
fn no_write_follows_one_that_is_refused() {
    let mut net = Net::synced(2);
    net.create_everywhere(0, record(1));
    let commit = replacement(&mut net, 1 << 20);
    assert!(matches!(net.try_commit(0, commit), CommitOutcome::Refused(_)));
    assert_eq!(has(&net, 0), [true, false]);
}

/// Tests rule peer-violation (V10).
#[test]
fn bound_group_writes_max() {
    let mut net = Net::synced(2);
    net.is_correct = false;
    let valid = replacement(&mut net, 1);
    let Lifecycle::Group(writes) = &valid.lifecycle else { unreachable!() };
    let foreign = GroupedWrite { key: key(1), ..writes[0].clone() };
    for (writes, violation) in [
        (vec![writes[1].clone(); GROUP_WRITES_MAX + 1], Violation::LimitExceeded),
        (vec![foreign], Violation::MalformedDelta),
    ] {
        let commit = Commit { lifecycle: Lifecycle::Group(writes), ..valid.clone() };
        net.inject(0, 1, Message::Forward { request: 1, deadline: net.now.plus(1_000), commit });
        assert_eq!(net.hosts[1].violations.pop().map(|it| it.1), Some(violation));
    }
    assert_eq!(net.node(1).store().sessions(), 0);
}
