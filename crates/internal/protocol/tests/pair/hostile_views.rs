//! Messages about views and slots that no correct peer sends: they are reported or ignored, and
//! change no copy.

use protocol::{Ack, AckReport, Commit, DeltaRefusal, Digest, Lifecycle, Message, Supply};
use protocol::{Violation, limits};
use session::{Delta, Edit, SessionKey, Slot, VersionVector};

use super::hostile::{assert_ignored, assert_violation, batch, end_delta, logout, state};
use crate::support::{Net, bytes, envelope, is_deltas, is_replication, key, key_in, name, set};

/// Three members with two copies of each session; `b` misbehaves towards `a`. Also a key that both
/// own, and one that `a` does not own.
fn three_members() -> (Net, SessionKey, SessionKey) {
    let mut net = Net::agreed(3, 2, 0);
    let (shared, foreign) = (net.key_owned_by(&[0, 1]), net.key_owned_by(&[1, 2]));
    net.create(0, shared);
    net.create(1, foreign);
    net.settle();
    net.hold_views();
    net.lose(is_replication);
    net.log.clear();
    (net, shared, foreign)
}

/// `a` gets a message from `b` in a view of this generation and epoch.
fn receive(net: &mut Net, view: (u64, u64), message: Message) {
    let (a, b) = (net.incarnation(0), net.incarnation(1));
    net.handle(0, b, envelope(view, b, a, message));
}

fn ending(net: &Net, key: SessionKey) -> Message {
    batch(vec![end_delta(key, net.now.plus(1_000))])
}

/// Tests rule view-epochs (V1): messages of another generation are ignored, and a later generation
/// is reported to the driver.
#[test]
fn messages_of_another_generation_change_nothing() {
    let (mut net, key, _) = three_members();
    let (before, epoch) = (state(&net), net.view().epoch);
    for generation in [0, 2, u64::MAX] {
        let message = ending(&net, key);
        receive(&mut net, (generation, epoch), message);
        assert_eq!(state(&net), before, "generation {generation}");
    }
    assert_eq!(net.node(0).counters().strangers, 3);
    assert_eq!(net.hosts[0].behind.len(), 2, "the two later generations are reported");
}

/// Tests rule view-epochs (V1): a peer that names a wrong epoch does not suppress the report of a
/// real one.
#[test]
fn bound_newer_view_report_ms() {
    let (mut net, _, _) = three_members();
    let epoch = net.view().epoch;
    let receive_epoch = |net: &mut Net, epoch| {
        receive(net, (1, epoch), Message::Pull);
        std::mem::take(&mut net.hosts[0].behind)
    };
    assert_eq!(receive_epoch(&mut net, u64::MAX), [u64::MAX]);
    assert_eq!(receive_epoch(&mut net, u64::MAX), []);
    assert_eq!(receive_epoch(&mut net, epoch + 1), [], "reports are rate-limited");
    net.now = net.now.plus(limits::NEWER_VIEW_REPORT_MS - 1);
    assert_eq!(receive_epoch(&mut net, epoch + 1), []);
    net.now = net.now.plus(1);
    assert_eq!(receive_epoch(&mut net, epoch + 1), [epoch + 1]);
}

/// Tests rule peer-violation (V10): a fixed view has only one epoch.
#[test]
fn another_epoch_under_a_fixed_view_is_a_violation() {
    let mut net = Net::with_session(2);
    let (before, b) = (state(&net), net.incarnation(1));
    for epoch in [0, 2, u64::MAX] {
        let message = ending(&net, key(1));
        receive(&mut net, (0, epoch), message);
        assert_eq!(std::mem::take(&mut net.hosts[0].violations), [(b, Violation::WrongEpoch)]);
        assert_eq!(state(&net), before, "epoch {epoch}");
    }
}

/// Tests rule ack-after-adopting (V2): lanes overtake each other, so an epoch may go back. Then an
/// acknowledgement counts once for a batch that was sent, and not at all for any other.
#[test]
fn an_epoch_that_goes_back_confirms_nothing_that_was_not_sent() {
    let (mut net, key, _) = three_members();
    let ticket = net.ask_save(0, key, Ack::All, vec![set("register", "x")]);
    let (before, epoch) = (state(&net), net.view().epoch);
    for epoch in [epoch, 1, 0, epoch] {
        receive(&mut net, (1, epoch), Message::Ack { batch: 99, refused: Vec::new() });
    }
    assert_eq!(state(&net), before);
    assert!(!net.hosts[0].committed.contains_key(&ticket));
}

/// Tests rules acks-from-owners (V3) and I-ACK: only acknowledgements from owners count, and only
/// for what was sent to them.
#[test]
fn acks_without_ownership_or_batch_do_not_count() {
    let (mut net, key, _) = three_members();
    let ticket = net.ask_save(0, key, Ack::One, vec![set("register", "x")]);
    for batch in 0..20 {
        net.inject(2, 0, Message::Ack { batch, refused: Vec::new() });
    }
    net.run_ms(100);
    assert!(!net.hosts[0].committed.contains_key(&ticket), "c does not own it");
    assert_eq!(net.done(0, ticket).report, AckReport { asked: 1, got: 0 });
}

/// Tests rules pull-repair (R1) and peer-violation (V10): a list must be sorted, and begin after
/// the requested key.
#[test]
fn pages_out_of_order_are_a_violation() {
    let (mut net, key, _) = three_members();
    let slot = key.slot();
    let keys = [1, 2, 3].map(|number| key_in(slot.number(), number));
    let entry = |key: SessionKey| (key, 1_u64);
    for (after, order) in [
        (None, vec![keys[1], keys[0]]),
        (None, vec![keys[0], keys[0]]),
        (Some(keys[1]), vec![keys[0]]),
        (Some(keys[1]), vec![keys[1], keys[2]]),
    ] {
        let entries = order.into_iter().map(entry).collect();
        let message = Message::List { round: 1, slot, after, entries, more: true };
        assert_violation(&mut net, message, Violation::LimitExceeded);
    }
    let entries = vec![entry(keys[0])];
    assert_ignored(&mut net, Message::List { round: 1, slot, after: None, entries, more: true });
}

/// Tests rule pull-repair (R1): a node requests nothing for slots that it does not own.
#[test]
fn digests_of_slots_that_a_node_does_not_own_are_ignored() {
    let (mut net, _, foreign) = three_members();
    net.lose(move |e| is_deltas(e) || matches!(e.message, Message::Same { .. }));
    let (a, b) = (net.incarnation(0), net.incarnation(1));
    let round = net.await_request(|e| match e.message {
        Message::Root { round, .. } if (e.from, e.to) == (a, b) => Some(round),
        _ => None,
    });
    net.log.clear();
    let mut digests = protocol::Store::new(0, Slot::COUNT, 1);
    digests.apply(end_delta(foreign, net.now.plus(1_000)), net.now);
    let slots = vec![(foreign.slot(), digests.root())];
    net.inject(1, 0, Message::Digests { round, slots });
    assert_eq!(net.count(|e| matches!(e.message, Message::Compare { .. })), 0);
    assert_eq!(net.count(|e| e.from == a && matches!(e.message, Message::Compared { .. })), 1);
    let beyond = Slot::new(Slot::COUNT / 2).expect("a slot");
    let message = Message::Digests { round, slots: vec![(beyond, Digest::default())] };
    assert_violation(&mut net, message, Violation::LimitExceeded);
}

/// Tests rule ack-after-adopting (V2): deltas for a slot that the receiver does not own are refused
/// and not kept.
#[test]
fn deltas_for_a_slot_that_a_node_does_not_own_are_not_kept() {
    let (mut net, _, foreign) = three_members();
    let whole = net.node(1).store().extract(foreign, &VersionVector::new()).expect("b has it");
    for delta in [whole, end_delta(foreign, net.now.plus(1_000))] {
        assert_ignored(&mut net, batch(vec![delta]));
        let answer = net.log.last().map(|envelope| envelope.message.clone());
        let refused = vec![(foreign, DeltaRefusal::NotOwner)];
        assert_eq!(answer, Some(Message::Ack { batch: 1, refused }));
    }
    let refused = vec![(foreign, DeltaRefusal::Ended(logout(net.now.plus(1_000))))];
    assert_ignored(&mut net, Message::Ack { batch: 7, refused });
    assert_eq!(net.node(0).counters().not_owned, 2);
}

/// Tests rule pull-repair (R1): supplied deltas for a slot that the receiver does not own are
/// dropped.
#[test]
fn supplies_of_a_slot_that_a_node_does_not_own_are_not_kept() {
    let mut net = Net::agreed(3, 2, 0);
    let (shared, foreign) = (net.key_owned_by(&[1, 0]), net.key_owned_by(&[1, 2]));
    net.lose(|e| is_deltas(e) || matches!(e.message, Message::Supplied { .. }));
    net.create(1, shared);
    let (a, b) = (net.incarnation(0), net.incarnation(1));
    let request = net.await_request(|e| match e.message {
        Message::Need { request, .. } if (e.from, e.to) == (a, b) => Some(request),
        _ => None,
    });
    let deltas: Vec<Delta> = vec![end_delta(foreign, net.now.plus(1_000))];
    let supply = Supply { deltas, ..Supply::default() };
    net.inject(1, 0, Message::Supplied { request, supply });
    assert!(!net.holds(0, foreign));
}

/// Tests rule owners-write (N2): a node does not execute edits for a slot that it does not own.
#[test]
fn edits_for_a_slot_that_a_node_does_not_own_are_refused() {
    let (mut net, _, foreign) = three_members();
    let deadline = net.now.plus(1_000);
    let header = net.header(1);
    let lifecycles =
        [Lifecycle::Keep, Lifecycle::Create(header), Lifecycle::End(session::EndReason::Logout)];
    for (lifecycle, request) in lifecycles.into_iter().zip(1..) {
        let context = net.version(1, foreign);
        let edits = vec![set("register", "x")];
        let commit = Commit { key: foreign, lifecycle, context, edits, level: Ack::Local };
        net.inject(1, 0, Message::Forward { request, deadline, commit });
        let answer = net.log.last().map(|envelope| envelope.message.clone());
        assert_eq!(answer, Some(Message::Forwarded { request, outcome: None }));
        assert!(!net.holds(0, foreign));
    }
}

/// Tests rule repair-budget (B4): a flood of requests gets no more data than the repair budget
/// allows.
#[test]
fn a_flood_of_needs_gets_no_more_than_the_budget() {
    let mut net = Net::agreed(2, 0, 0);
    let large = |number| Edit::SetRegister(name("large"), bytes(10_000 + usize::from(number)));
    for number in 0..20 {
        net.create_with(0, key(number), vec![large(number)]);
    }
    net.settle();
    let spent = net.node(0).counters().repair_bytes;
    let before: Vec<Digest> = (0..20).map(|n| net.node(0).store().digest(key(n).slot())).collect();
    for request in 0..5_000 {
        let wants = (0..20).map(|number| (key(number), VersionVector::new())).collect();
        net.inject(1, 0, Message::Need { request, wants });
    }
    let spent = net.node(0).counters().repair_bytes - spent;
    assert!(spent <= limits::REPAIR_BYTES_PER_SECOND + 100_000, "{spent} bytes at once");
    let after = (0..20).map(|n| net.node(0).store().digest(key(n).slot()));
    assert!(after.eq(before));
}
