//! Messages that no correct peer sends: they are reported or ignored, and change nothing.

use protocol::limits::{
    BATCH_DELTAS_MAX, EDITS_MAX, FRAME_BYTES_MAX, LIST_KEYS_MAX, NEED_KEYS_MAX, SUPPLY_BYTES_MAX,
};
use protocol::{
    Ack, AckReport, Batch, Commit, CommitOutcome, DeltaRefusal, Digest, Envelope, Lifecycle,
    Message, Supply, Ticket, Violation,
};
use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, Delta, DeltaBody, EndReason, HybridTime, Incarnation, SKEW_MS_MAX,
    SessionFragment, SessionHeader, SessionKey, Slot, Time, Timestamp, Tombstone, VersionVector,
};

use crate::support::{
    FIXED, LIFE_MS, Net, bare_commit, bytes, envelope, is_deltas, is_replication, key, key_in,
    name, set,
};

/// Two nodes with a session; `b` misbehaves. Another session of `a` is dirty for `b`, and a commit
/// waits.
fn pair_and_commit() -> (Net, Ticket) {
    let mut net = Net::synced_with(2, |options| options.shards = 4);
    net.create_everywhere(0, key(1));
    net.create_everywhere(0, key(2));
    net.lose(is_replication);
    let ticket = net.ask_save(0, key(2), Ack::One, vec![set("register", "dirty")]);
    net.log.clear();
    (net, ticket)
}

fn pair() -> Net {
    pair_and_commit().0
}

/// Everything that a test can see of `a`.
pub(super) fn state(net: &Net) -> String {
    let node = net.node(0);
    let lags: Vec<_> = node.lags().collect();
    let (waiting, synced) = (node.waiting(), node.is_synced());
    let states: Vec<_> = node.store().iter().collect();
    format!("{:?} {lags:?} {waiting:?} {synced} {states:?}", node.store().root())
}

/// Asserts that `message` from `b` is this violation, and changes nothing at `a`.
#[track_caller]
pub(super) fn assert_violation(net: &mut Net, message: Message, violation: Violation) {
    let (before, b) = (state(net), net.incarnation(1));
    net.inject(1, 0, message);
    assert_eq!(std::mem::take(&mut net.hosts[0].violations), [(b, violation)]);
    assert_eq!(state(net), before);
}

/// Asserts that `message` from `b` is not a violation, because it may be late, and changes nothing
/// at `a`.
#[track_caller]
pub(super) fn assert_ignored(net: &mut Net, message: Message) {
    let before = state(net);
    net.inject(1, 0, message);
    assert_eq!(std::mem::take(&mut net.hosts[0].violations), []);
    assert_eq!(state(net), before);
}

pub(super) fn batch(deltas: Vec<Delta>) -> Message {
    Message::Deltas(Batch { number: 1, deltas })
}

pub(super) const fn logout(deadline: Time) -> Tombstone {
    Tombstone { deadline, reason: EndReason::Logout }
}

pub(super) const fn end_delta(key: SessionKey, deadline: Time) -> Delta {
    Delta { key, body: DeltaBody::End(logout(deadline)) }
}

/// A key outside the first of four shards.
fn foreign() -> SessionKey {
    key(Slot::COUNT / 4)
}

/// A whole session as `b` would send it.
fn whole(net: &Net, key: SessionKey) -> SessionFragment {
    let created = Timestamp { hlc: HybridTime::at(net.now), incarnation: net.incarnation(1) };
    let hard_deadline = net.now.plus(LIFE_MS);
    SessionFragment {
        header: Some(SessionHeader { created, hard_deadline, idle_ms: 60_000, user: None }),
        base: VersionVector::new(),
        version: created.into(),
        attributes: net
            .session(0, key)
            .map(|session| session.attributes.clone())
            .unwrap_or_default(),
        last_access: net.now,
    }
}

fn change(key: SessionKey, change: SessionFragment) -> Delta {
    Delta { key, body: DeltaBody::Fragment(change) }
}

/// Tests rule peer-violation (V10).
#[test]
fn keys_of_another_shard_are_a_violation() {
    let mut net = pair();
    let deadline = net.now.plus(1_000);
    assert_violation(&mut net, batch(vec![end_delta(foreign(), deadline)]), Violation::WrongShard);
    let whole = change(foreign(), whole(&net, foreign()));
    assert_violation(&mut net, batch(vec![whole]), Violation::WrongShard);
    let refused = vec![(foreign(), DeltaRefusal::Ended(logout(deadline)))];
    assert_violation(&mut net, Message::Ack { batch: 1, refused }, Violation::WrongShard);
    let commit = Commit { level: Ack::One, ..bare_commit(foreign(), Lifecycle::Keep) };
    let message = Message::Forward { request: 1, deadline, commit };
    assert_violation(&mut net, message, Violation::WrongShard);
}

/// Tests rule peer-violation (V10): a request for another shard gets an empty answer.
#[test]
fn requests_for_another_shard_find_nothing() {
    let mut net = pair();
    let (key, slot) = (foreign(), foreign().slot());
    assert_ignored(&mut net, Message::Fetch { request: 7, key, have: VersionVector::new() });
    assert_ignored(
        &mut net,
        Message::Need { request: 7, wants: vec![(key, VersionVector::new())] },
    );
    assert_ignored(&mut net, Message::Compare { round: 7, slot, after: None });
    let answers: Vec<&Message> = net.log.iter().map(|e| &e.message).collect();
    let supply = Supply { absent: vec![key], ..Supply::default() };
    let expected = [
        Message::Fetched { request: 7, synced: false, delta: None },
        Message::Supplied { request: 7, supply },
        Message::List { round: 7, slot, after: None, entries: Vec::new(), more: false },
    ];
    assert!(expected.iter().all(|message| answers.contains(&message)), "{answers:?}");
}

/// Tests rule peer-violation (V10): merging such a delta would break the invariants of all copies.
#[test]
fn deltas_that_contradict_themselves_are_a_violation() {
    let mut net = pair();
    net.write(0, key(1), "x");
    let good = whole(&net, key(9));
    let with_attribute = whole(&net, key(1));
    let later = Timestamp { hlc: HybridTime::at(net.now.plus(1)), incarnation: net.incarnation(1) };
    let (header, now) = (good.header.clone().expect("a header"), net.now);
    let too_long = SessionHeader {
        hard_deadline: header.created.hlc.time().plus(ABSOLUTE_TIMEOUT_MS_MAX + 1),
        ..header.clone()
    };
    let wrong = [
        ("the version does not cover an attribute's stamp", with_attribute),
        ("the version is empty", SessionFragment { version: VersionVector::new(), ..good.clone() }),
        ("the lifetime is too long", SessionFragment { header: Some(too_long), ..good.clone() }),
        ("an empty base without a header", SessionFragment { header: None, ..good.clone() }),
        (
            "the version does not cover the creation stamp",
            SessionFragment { header: Some(SessionHeader { created: later, ..header }), ..good },
        ),
    ];
    for (label, wrong) in wrong {
        println!("{label}");
        assert_violation(&mut net, batch(vec![change(key(9), wrong)]), Violation::MalformedDelta);
    }
    let absurd = now.plus(ABSOLUTE_TIMEOUT_MS_MAX + 25 * 3_600_000);
    for deadline in [absurd, Time(u64::MAX)] {
        assert_violation(
            &mut net,
            batch(vec![end_delta(key(9), deadline)]),
            Violation::MalformedDelta,
        );
        let refused = vec![(key(1), DeltaRefusal::Ended(logout(deadline)))];
        assert_violation(&mut net, Message::Ack { batch: 99, refused }, Violation::MalformedDelta);
    }
}

/// Tests rule peer-violation (V10): no part of such a message takes effect, not even the correct
/// ones.
#[test]
fn a_violation_rejects_the_whole_message() {
    let mut net = pair();
    let ends = [(key(1), net.now.plus(1_000)), (key(9), Time(u64::MAX))];
    let deltas = ends.map(|(key, deadline)| end_delta(key, deadline));
    assert_violation(&mut net, batch(deltas.into()), Violation::MalformedDelta);
    let refused = ends.map(|(key, deadline)| (key, DeltaRefusal::Ended(logout(deadline))));
    let message = Message::Ack { batch: 3, refused: refused.into() };
    assert_violation(&mut net, message, Violation::MalformedDelta);
}

/// Tests rule refuse-future (H4): not even an absurd time moves the clock forward.
#[test]
fn deltas_from_the_far_future_are_refused_and_forgotten() {
    let mut net = pair();
    let good = whole(&net, key(9));
    let never = Timestamp { hlc: HybridTime(u64::MAX), incarnation: net.incarnation(1) };
    let mut version = good.version.clone();
    version.insert(never);
    for wrong in [
        SessionFragment { version, ..good.clone() },
        SessionFragment { last_access: Time(u64::MAX), ..good.clone() },
        SessionFragment { last_access: net.now.plus(SKEW_MS_MAX + 100), ..good },
    ] {
        assert_ignored(&mut net, batch(vec![change(key(9), wrong)]));
        let ack = &net.log.last().expect("an answer").message;
        assert!(
            matches!(ack, Message::Ack { refused, .. } if refused[0].1 == DeltaRefusal::FromFuture)
        );
    }
    let version = net.write(0, key(1), "x").version;
    assert!(version.newest().time() <= net.now);
}

/// Tests rule creator-sets-header (A5): headers that no correct node makes.
#[test]
fn invalid_headers_create_nothing() {
    let mut net = pair();
    let now = net.now;
    let stamp = |hlc| Timestamp { hlc, incarnation: Incarnation(5) };
    let good = SessionHeader {
        created: stamp(HybridTime::at(now)),
        hard_deadline: now.plus(LIFE_MS),
        idle_ms: u64::MAX,
        user: None,
    };
    let absurd = [
        SessionHeader {
            created: stamp(HybridTime(u64::MAX)),
            hard_deadline: Time(u64::MAX),
            ..good.clone()
        },
        SessionHeader { hard_deadline: Time(u64::MAX), ..good.clone() },
        SessionHeader { hard_deadline: Time(0), ..good.clone() },
        SessionHeader { created: stamp(HybridTime(0)), ..good.clone() },
    ];
    for (header, request) in absurd.into_iter().zip(1..) {
        let commit = Commit { level: Ack::All, ..bare_commit(key(9), Lifecycle::Create(header)) };
        net.inject(1, 0, Message::Forward { request, deadline: Time(u64::MAX), commit });
        assert!(net.session(0, key(9)).is_none());
        let answer = net.log.last().map(|envelope| envelope.message.clone());
        assert_eq!(answer, Some(Message::Forwarded { request, outcome: None }));
    }
    let version = net.write(0, key(1), "x").version;
    assert!(version.newest().time() <= net.now, "the clock did not jump ahead");
}

/// Tests rule peer-violation (V10).
#[test]
fn messages_beyond_their_bounds_are_a_violation() {
    let mut net = pair();
    let (now, slot) = (net.now, key(1).slot());
    let refused = vec![(key(1), DeltaRefusal::Expired); BATCH_DELTAS_MAX + 1];
    let commit = net.edits(0, key(1), vec![set("register", "x"); EDITS_MAX + 1]);
    let list = |entries| Message::List { round: 1, slot, after: None, entries, more: false };
    for message in [
        batch(vec![end_delta(key(9), now.plus(1_000)); BATCH_DELTAS_MAX + 1]),
        Message::Ack { batch: 1, refused },
        Message::Need {
            request: 1,
            wants: vec![(key(1), VersionVector::new()); NEED_KEYS_MAX + 1],
        },
        Message::Forward { request: 1, deadline: now.plus(1_000), commit },
        list(vec![(key(1), 0); LIST_KEYS_MAX + 1]),
        list(vec![(key(1), 0), (key(2), 0)]),
    ] {
        assert_violation(&mut net, message, Violation::LimitExceeded);
    }
    let digest = |number| (Slot::new(number).expect("a slot"), Digest::default());
    for (label, numbers) in [
        ("a slot twice", vec![3, 3]),
        ("slots out of order", vec![1, 3, 2]),
        ("a slot of another shard", vec![1, Slot::COUNT / 4]),
        ("the highest slot", vec![Slot::COUNT - 1]),
    ] {
        println!("{label}");
        let slots = numbers.into_iter().map(digest).collect();
        assert_violation(&mut net, Message::Digests { round: 1, slots }, Violation::LimitExceeded);
    }
}

/// Tests rule dirty-until-acked (B1): no session becomes clean, and no commit is acknowledged.
#[test]
fn acks_of_batches_that_were_never_sent_confirm_nothing() {
    let mut net = pair();
    for batch in [0, 2, 99, u64::MAX] {
        assert_ignored(&mut net, Message::Ack { batch, refused: Vec::new() });
        let gap = DeltaRefusal::MissingBase(VersionVector::new());
        for refusal in [DeltaRefusal::FromFuture, DeltaRefusal::Expired, gap] {
            assert_ignored(&mut net, Message::Ack { batch, refused: vec![(key(9), refusal)] });
        }
    }
}

/// Tests rules read-covers-token (K2) and pull-repair (R1): an answer counts only if there was a
/// request.
#[test]
fn unsolicited_answers_are_ignored() {
    let mut net = pair();
    let (slot, round) = (key(1).slot(), 99);
    let delta = change(key(9), whole(&net, key(9)));
    let answered = net.hosts[0].committed.len() + net.hosts[0].opened.len();
    for request in [0, 1, 99] {
        let delta = Some(delta.clone());
        assert_ignored(&mut net, Message::Fetched { request, synced: true, delta });
        let supply = Supply { deltas: vec![end_delta(key(1), net.now)], ..Supply::default() };
        assert_ignored(&mut net, Message::Supplied { request, supply });
        for outcome in [None, Some(CommitOutcome::Gone)] {
            assert_ignored(&mut net, Message::Forwarded { request, outcome });
        }
    }
    let entries = vec![(key(1), 1)];
    assert_ignored(&mut net, Message::List { round, slot, after: None, entries, more: true });
    assert_ignored(&mut net, Message::Same { round });
    assert_ignored(&mut net, Message::Digests { round, slots: vec![(slot, Digest::default())] });
    assert_ignored(&mut net, Message::Compared { round });
    assert_eq!(net.hosts[0].committed.len() + net.hosts[0].opened.len(), answered);
}

/// Tests rule peer-violation (V10): the sender and the receiver in a message must be correct.
#[test]
fn a_misaddressed_envelope_is_ignored() {
    let mut net = pair();
    let (a, b, now, before) = (net.incarnation(0), net.incarnation(1), net.now, state(&net));
    let end = batch(vec![end_delta(key(1), now.plus(1_000))]);
    let good = envelope(FIXED, b, a, end);
    let mut deliver = |envelope: Envelope, from: Incarnation| {
        let counted = net.node(0).counters().strangers;
        net.handle(0, from, envelope);
        let ignored = net.node(0).counters().strangers - counted;
        assert_eq!(state(&net), before);
        (ignored, std::mem::take(&mut net.hosts[0].violations))
    };
    let wrong_sender = vec![(b, Violation::WrongSender)];
    assert_eq!(deliver(Envelope { from: a, ..good.clone() }, b), (0, wrong_sender));
    assert_eq!(deliver(Envelope { to: Incarnation(1), ..good.clone() }, b), (1, Vec::new()));
    assert_eq!(deliver(Envelope { shard: 1, ..good.clone() }, b), (1, Vec::new()));
    assert_eq!(deliver(Envelope { from: Incarnation(3), ..good }, Incarnation(3)), (1, Vec::new()));
}

/// Tests rule pull-repair (R1): a peer cannot defer sessions that were not requested.
#[test]
fn a_supply_defers_only_what_was_asked_for() {
    let mut net = Net::synced(2);
    net.lose(|e| is_deltas(e) || matches!(e.message, Message::Supplied { .. }));
    net.create(1, key(3));
    let b = net.incarnation(1);
    let request = net.await_request(|e| match e.message {
        Message::Need { request, .. } if e.to == b => Some(request),
        _ => None,
    });
    net.log.clear();
    let keys = |count| (0..count).map(|number| key_in(9, number)).collect();
    let supply = |deferred: Vec<SessionKey>| Supply { deferred, ..Supply::default() };
    let too_many = u16::try_from(NEED_KEYS_MAX + 1).expect("a small number");
    assert_violation(
        &mut net,
        Message::Supplied { request, supply: supply(keys(too_many)) },
        Violation::LimitExceeded,
    );
    net.inject(1, 0, Message::Supplied { request, supply: supply(keys(too_many - 1)) });
    net.run_ms(1_000);
    let wanted: usize = net
        .log
        .iter()
        .map(|e| match &e.message {
            Message::Need { wants, .. } if e.to == b => wants.len(),
            _ => 0,
        })
        .sum();
    assert!(wanted < 20, "{wanted} keys were asked for");
}

/// Tests rule outbox-overflow (L1): a peer that starts comparisons but never ends them still counts
/// as behind.
#[test]
fn unfinished_comparisons_leave_slots_dirty() {
    let mut net = Net::synced_with(2, |options| options.outbox_sessions_max = 2);
    net.lose(is_replication);
    for number in 0..20 {
        net.create(0, key(number));
    }
    let slots = |net: &Net| net.node(0).lags().next().expect("a peer").slots;
    let behind = slots(&net);
    assert!(behind > 10);
    for round in 0..1_000 {
        net.inject(1, 0, Message::Root { round, root: Digest::default() });
        net.inject(1, 0, Message::Compared { round: round + 1 });
        assert_eq!(slots(&net), behind);
    }
}

/// Tests rule repair-budget (B4): an answer is not larger than a frame, however much was requested.
#[test]
fn bound_supply_bytes_max() {
    let mut net = Net::synced(2);
    for number in 0..40 {
        let edits = vec![session::Edit::SetRegister(name("large"), bytes(10_000))];
        net.create_with(0, key(number), edits);
    }
    net.run_until_converged();
    net.log.clear();
    let wants = (0..40).map(|number| (key(number), VersionVector::new())).collect();
    net.inject(1, 0, Message::Need { request: 1, wants });
    let supply = net.log.iter().find_map(|e| match &e.message {
        Message::Supplied { supply, .. } => Some(supply.clone()),
        _ => None,
    });
    let supply = supply.expect("an answer");
    let sent: usize = supply.deltas.iter().map(Delta::size_bytes).sum();
    assert!((SUPPLY_BYTES_MAX..SUPPLY_BYTES_MAX + 11_000).contains(&sent), "{sent} bytes");
    assert_eq!(supply.deltas.len() + supply.deferred.len(), 40);
    assert!(supply.absent.is_empty() && sent < FRAME_BYTES_MAX);
}

/// Tests rule I-ACK: an acknowledgement from a process that is no longer a member does not count.
#[test]
fn acks_of_a_removed_process_do_not_count() {
    let (mut net, ticket) = pair_and_commit();
    let (a, b) = (net.incarnation(0), net.incarnation(1));
    let ack = Message::Ack { batch: 3, refused: Vec::new() };
    net.restart(1);
    net.handle(0, b, envelope(FIXED, b, a, ack));
    assert_eq!(net.node(0).counters().strangers, 1);
    assert_eq!(net.done(0, ticket).report, AckReport { asked: 1, got: 0 });
}
