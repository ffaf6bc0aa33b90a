//! The outbox: marking, sending, acknowledging, and replacing sessions by slots.

use super::*;
use crate::fixtures::{NOW, key, session, store, whole, written};
use crate::limits::OUTBOX_SESSIONS_MAX;

const PEER: Incarnation = Incarnation(2);

struct Fixture {
    outbox: Outbox,
    store: Store,
    counters: Counters,
}

/// An outbox with one reachable peer that lacks nothing.
fn fixture(sessions_max: usize) -> Fixture {
    let mut outbox = Outbox::new(sessions_max);
    outbox.add(PEER, std::iter::empty(), NOW);
    outbox.peer_mut(PEER).expect("a peer").set_reachable(true, NOW);
    Fixture { outbox, store: store(), counters: Counters::default() }
}

impl Fixture {
    fn peer(&mut self) -> &mut PeerOutbox {
        self.outbox.peer_mut(PEER).expect("a peer")
    }

    /// Creates sessions of this size that are dirty for the peer.
    fn create(&mut self, slot: u16, numbers: std::ops::Range<u32>, bytes: usize) {
        let session = written(session(1, NOW), 1, NOW, bytes);
        for number in numbers {
            let key = key(slot, number);
            self.store.apply(whole(&session, key), NOW);
            self.mark(key, &VersionVector::new());
        }
    }

    fn mark(&mut self, key: SessionKey, before: &VersionVector) {
        self.outbox.mark(PEER, key, before, &mut self.counters);
    }

    fn batch(&mut self, now: Time) -> Option<Batch> {
        self.outbox.next_batch(&self.store, now, &mut self.counters).map(|(_, batch)| batch)
    }

    fn tick(&mut self, now: Time) {
        let counters = &mut self.counters;
        self.outbox.peer_mut(PEER).expect("a peer").handle_tick(now, counters, |_| true);
    }
}

/// Tests rule dirty-until-acked (B1).
#[test]
fn bound_batch_deltas_max() {
    let mut fixture = fixture(1_000);
    let many = u32::try_from(BATCH_DELTAS_MAX).expect("a small number") + 1;
    fixture.create(0, 0..many, 10);
    assert_eq!(fixture.batch(NOW).map(|batch| batch.deltas.len()), Some(BATCH_DELTAS_MAX));
    assert_eq!(fixture.batch(NOW).map(|batch| batch.deltas.len()), Some(1));
    assert_eq!(fixture.batch(NOW), None);
}

/// Tests rule dirty-until-acked (B1): a delta that does not fit goes into the next batch. A larger
/// one goes alone.
#[test]
fn bound_batch_bytes_max() {
    let mut fixture = fixture(1_000);
    fixture.create(0, 0..20, 10_000);
    fixture.create(0, 20..21, 3 * BATCH_BYTES_MAX);
    let mut counts = Vec::new();
    while let Some(batch) = fixture.batch(NOW) {
        let bytes: usize = batch.deltas.iter().map(session::Delta::size_bytes).sum();
        assert!(bytes <= BATCH_BYTES_MAX || batch.deltas.len() == 1, "{bytes} bytes");
        counts.push(batch.deltas.len());
        fixture.outbox.acknowledge(PEER, batch.number, &[]);
    }
    assert_eq!(counts, [6, 6, 6, 2, 1]);
    assert!(fixture.peer().is_clean());
}

/// Tests rule dirty-until-acked (B1): a peer that acknowledges nothing gets only four batches.
#[test]
fn bound_batches_in_flight_max() {
    let mut fixture = fixture(1_000);
    for number in 0..10 {
        fixture.create(0, number..number + 1, 10);
        assert_eq!(fixture.batch(NOW).is_some(), (number as usize) < BATCHES_IN_FLIGHT_MAX);
    }
    assert_eq!(fixture.peer().in_flight.len(), BATCHES_IN_FLIGHT_MAX);
    fixture.outbox.acknowledge(PEER, 1, &[]);
    assert_eq!(fixture.batch(NOW).map(|batch| batch.deltas.len()), Some(6), "the rest");
}

/// Tests rule dirty-until-acked (B1): a late acknowledgement still counts, but not for ever.
#[test]
fn bound_batches_remembered_max() {
    let mut fixture = fixture(1_000);
    fixture.create(0, 0..1, 10);
    let mut now = NOW;
    let mut sent = 0;
    while sent < BATCHES_REMEMBERED_MAX + 3 {
        fixture.tick(now);
        sent += usize::from(fixture.batch(now).is_some());
        now = now.plus(RETRANSMIT_MS_MAX + 1);
    }
    assert!(fixture.peer().in_flight.len() <= BATCHES_REMEMBERED_MAX + 1);
    assert!(fixture.outbox.acknowledge(PEER, 1, &[]).is_empty(), "forgotten");
    assert!(!fixture.peer().is_clean());
    let last = sent as u64;
    assert_eq!(fixture.outbox.acknowledge(PEER, last, &[]).len(), 1);
    assert!(fixture.peer().is_clean());
}

/// Tests rule dirty-until-acked (B1): the longer a peer is silent, the longer the resend delay.
#[test]
fn bound_retransmit_ms() {
    let mut fixture = fixture(1_000);
    fixture.create(0, 0..1, 10);
    let (mut sent, mut waits) = (NOW, Vec::new());
    for ms in 0..60_000 {
        fixture.tick(NOW.plus(ms));
        if fixture.batch(NOW.plus(ms)).is_some() {
            waits.push(NOW.plus(ms).since(sent));
            sent = NOW.plus(ms);
        }
    }
    let (min, max) = (RETRANSMIT_MS_MIN + 1, RETRANSMIT_MS_MAX + 1);
    assert_eq!(waits[..6], [0, min, 2 * min - 1, 4 * min - 3, max, max]);
    assert_eq!(fixture.counters.batches_resent, waits.len() as u64 - 1);
}

/// Tests rules refuse-future (H4) and ack-after-adopting (V2): a session that comes from the future
/// for the peer, or that the peer does not know it owns, is kept back for the largest tolerated
/// skew.
#[test]
fn bound_skew_retry_ms() {
    let mut fixture = fixture(1_000);
    fixture.create(0, 0..1, 10);
    let batch = fixture.batch(NOW).expect("a batch");
    fixture.outbox.acknowledge(PEER, batch.number, &[key(0, 0)]);
    fixture.peer().postpone(key(0, 0), NOW);
    assert!(!fixture.outbox.is_slot_clean(key(0, 0).slot()));
    fixture.tick(NOW.plus(SKEW_RETRY_MS - 1));
    assert_eq!(fixture.batch(NOW), None);
    fixture.tick(NOW.plus(SKEW_RETRY_MS));
    assert!(fixture.batch(NOW).is_some());
}

/// Tests rule outbox-holds-keys (L0).
#[test]
fn bound_outbox_sessions_max() {
    let mut fixture = fixture(OUTBOX_SESSIONS_MAX);
    let many = u32::try_from(OUTBOX_SESSIONS_MAX).expect("it fits") + 500;
    for number in 0..many {
        let slot = u16::try_from(number % 1_000).expect("a slot");
        fixture.mark(key(slot, number), &VersionVector::new());
    }
    assert!(fixture.peer().dirty_count() <= OUTBOX_SESSIONS_MAX);
    assert!((1..=500).contains(&fixture.peer().slot_count()));
    assert_eq!(fixture.counters.slots_degraded as usize, fixture.peer().slot_count());
}

/// Tests rule outbox-overflow (L1).
#[test]
fn bound_unreachable_ms() {
    let mut fixture = fixture(1_000);
    fixture.create(3, 0..5, 10);
    fixture.peer().set_reachable(false, NOW);
    fixture.tick(NOW.plus(UNREACHABLE_MS));
    assert_eq!((fixture.peer().dirty_count(), fixture.peer().slot_count()), (5, 0));
    fixture.tick(NOW.plus(UNREACHABLE_MS + 1));
    assert_eq!((fixture.peer().dirty_count(), fixture.peer().slot_count()), (0, 1));
    assert!(!fixture.peer().can_acknowledge(key(3, 0)));
}

/// Tests rule outbox-overflow (L1): during a comparison, writes are tracked as single sessions. If
/// it fails, the slots are dirty again.
#[test]
fn a_slot_is_clean_when_its_comparison_is_complete() {
    let mut fixture = fixture(1_000);
    fixture.peer().slots.extend([key(3, 0).slot(), key(4, 0).slot()]);
    fixture.create(3, 0..1, 10);
    assert_eq!(fixture.peer().dirty_count(), 1, "the session is tracked too");
    fixture.peer().begin_comparison(1, Time(0));
    fixture.create(3, 1..2, 10);
    assert_eq!((fixture.peer().dirty_count(), fixture.peer().slot_count()), (2, 2));
    assert_eq!(fixture.peer().end_comparison(7), 0, "unknown round");
    fixture.peer().begin_comparison(2, Time(0));
    assert_eq!(fixture.peer().slot_count(), 2, "the first round has failed");
    assert_eq!(fixture.peer().end_comparison(2), 2);
    assert_eq!(fixture.peer().slot_count(), 0);
    assert!(!fixture.peer().is_clean(), "the concurrent write is still dirty");
}

/// Tests rule outbox-overflow (L1): if a comparison must not make slots clean, neither may a
/// repetition of its start, because the peer may use the answer to the first.
#[test]
fn a_skipped_comparison_does_not_begin_later() {
    let mut fixture = fixture(1_000);
    fixture.peer().skip_comparison(4);
    fixture.peer().slots.insert(key(3, 0).slot());
    fixture.peer().begin_comparison(4, NOW);
    fixture.peer().skip_comparison(3);
    fixture.peer().begin_comparison(4, NOW);
    assert_eq!((fixture.peer().end_comparison(4), fixture.peer().slot_count()), (0, 1));
    fixture.peer().begin_comparison(5, NOW);
    assert_eq!((fixture.peer().end_comparison(5), fixture.peer().slot_count()), (1, 0));
}

/// Tests rule outbox-overflow (L1): a lost connection ends the comparison.
#[test]
fn an_interrupted_comparison_leaves_its_slots_dirty() {
    let mut fixture = fixture(1_000);
    fixture.peer().slots.insert(key(3, 0).slot());
    fixture.peer().begin_comparison(1, Time(0));
    fixture.peer().set_reachable(false, NOW);
    fixture.peer().set_reachable(true, NOW);
    assert_eq!(fixture.peer().end_comparison(1), 0);
    assert_eq!(fixture.peer().slot_count(), 1);
    assert!(fixture.peer().wants_pull(NOW, |_| true));
    assert!(!fixture.peer().wants_pull(NOW.plus(999), |_| true), "at most one pull per second");
    assert!(fixture.peer().wants_pull(NOW.plus(1_000), |_| true));
}

/// Tests rule delta-base (B3): if a session is written while its batch is in flight, only the new
/// changes are sent after the acknowledgement.
#[test]
fn an_ack_advances_the_base_to_the_version_of_its_batch() {
    let mut fixture = fixture(1_000);
    fixture.create(0, 0..1, 10);
    let batch = fixture.batch(NOW).expect("a batch");
    let before = fixture.store.version(key(0, 0));
    let session = fixture.store.session(key(0, 0)).expect("the session is alive").clone();
    fixture.store.apply(whole(&written(session, 3, NOW, 9), key(0, 0)), NOW);
    fixture.mark(key(0, 0), &before);
    fixture.outbox.acknowledge(PEER, batch.number, &[]);
    let DeltaBody::Fragment(change) = fixture.batch(NOW).expect("the rest").deltas.remove(0).body
    else {
        panic!("expected a live session");
    };
    assert_eq!((change.base, change.header, change.attributes.len()), (before, None, 1));
}

/// Tests rule dirty-until-acked (B1): a late acknowledgement of an old batch does not confirm a
/// newer one.
#[test]
fn a_late_ack_leaves_a_resent_session_dirty() {
    let mut fixture = fixture(1_000);
    fixture.create(0, 0..1, 10);
    let first = fixture.batch(NOW).expect("a batch");
    let later = NOW.plus(RETRANSMIT_MS_MIN + 1);
    fixture.tick(later);
    let second = fixture.batch(later).expect("a resent batch");
    assert_eq!(fixture.outbox.acknowledge(PEER, first.number, &[]).len(), 1, "a late ack counts");
    assert!(!fixture.peer().is_clean());
    fixture.outbox.acknowledge(PEER, second.number, &[]);
    assert!(fixture.peer().is_clean());
}

/// Tests rule outbox-holds-keys (L0): the queue does not grow beyond the sessions that wait,
/// whatever the peer answers.
#[test]
fn the_queue_does_not_grow_with_refusals() {
    let mut fixture = fixture(1_000);
    for number in 0..4 {
        fixture.create(0, number..number + 1, 10);
        fixture.batch(NOW);
    }
    for _ in 0..10_000 {
        fixture.mark(key(0, 0), &VersionVector::new());
        fixture.peer().clear(key(0, 0));
    }
    assert!(fixture.peer().queue.len() < 100, "{} keys queued", fixture.peer().queue.len());
    fixture.mark(key(0, 0), &VersionVector::new());
    fixture.outbox.acknowledge(PEER, 4, &[]);
    assert_eq!(fixture.batch(NOW).map(|batch| batch.deltas.len()), Some(1));
}

/// Tests rule dirty-until-acked (B1): after a lost connection, everything in flight is sent again,
/// once.
#[test]
fn a_reconnection_makes_everything_in_flight_dirty_again() {
    let mut fixture = fixture(1_000);
    fixture.create(0, 0..3, 10);
    let batch = fixture.batch(NOW).expect("a batch");
    fixture.peer().set_reachable(false, NOW);
    assert_eq!(fixture.batch(NOW), None);
    fixture.peer().set_reachable(true, NOW);
    assert!(fixture.outbox.acknowledge(PEER, batch.number, &[]).is_empty());
    let again = fixture.batch(NOW).expect("a resent batch");
    assert_eq!(again.deltas, batch.deltas);
    assert!(again.number > batch.number);
    assert_eq!(fixture.batch(NOW), None);
}

/// Tests rule write-to-each-layout (V5): a peer may lack all of a slot that it has gained, and
/// needs nothing of one that it has lost.
#[test]
fn a_gained_slot_is_dirty_and_a_lost_slot_is_clean() {
    let mut fixture = fixture(1_000);
    let (three, four) = (key(3, 0).slot(), key(4, 0).slot());
    assert!(fixture.outbox.is_slot_clean(three));
    fixture.outbox.gained(PEER, three);
    assert!(!fixture.outbox.is_slot_clean(three) && fixture.outbox.is_slot_clean(four));
    assert!(fixture.peer().may_lack(key(3, 7)) && fixture.peer().wants_pull(NOW, |_| true));
    fixture.create(3, 0..2, 10);
    fixture.create(4, 0..1, 10);
    assert!(!fixture.outbox.is_slot_clean(four), "one dirty session makes its slot dirty");
    fixture.outbox.lost(PEER, three);
    assert!(fixture.outbox.is_slot_clean(three), "the slot and its sessions are cleared");
    assert_eq!((fixture.peer().dirty_count(), fixture.peer().slot_count()), (1, 0));
    assert_eq!(fixture.batch(NOW).map(|batch| batch.deltas.len()), Some(1), "only slot 4");
    fixture.outbox.gained(Incarnation(9), three);
    fixture.outbox.lost(Incarnation(9), three);
}

/// Tests rule drop-after-handoff (V9): slots are not clean while they are being compared. If the
/// comparison fails they are noted again, except those that the peer has lost.
#[test]
fn a_slot_that_is_being_compared_is_not_clean() {
    let mut fixture = fixture(1_000);
    let (three, four) = (key(3, 0).slot(), key(4, 0).slot());
    fixture.outbox.gained(PEER, three);
    fixture.outbox.gained(PEER, four);
    fixture.peer().begin_comparison(1, NOW);
    assert!(!fixture.outbox.is_slot_clean(three));
    fixture.outbox.lost(PEER, three);
    assert!(fixture.outbox.is_slot_clean(three) && !fixture.outbox.is_slot_clean(four));
    fixture.peer().begin_comparison(2, NOW);
    assert_eq!(fixture.peer().slot_count(), 1);
    fixture.outbox.gained(PEER, three);
    assert_eq!(fixture.peer().end_comparison(2), 1);
    assert!(fixture.outbox.is_slot_clean(four));
    assert!(!fixture.outbox.is_slot_clean(three), "it was gained after the comparison began");
}

/// Tests rules ack-level (C1) and outbox-overflow (L1): a write to a slot that waits for a
/// comparison is also sent separately, so that it can be acknowledged, unless the peer is
/// unreachable or the outbox is full.
#[test]
fn a_write_is_sent_while_its_slot_waits_for_a_comparison() {
    let mut fixture = fixture(3);
    fixture.outbox.gained(PEER, key(3, 0).slot());
    fixture.create(3, 0..3, 10);
    assert!(fixture.peer().can_acknowledge(key(3, 2)));
    assert!(!fixture.peer().can_acknowledge(key(3, 9)), "this session was never sent");
    fixture.create(3, 3..4, 10);
    assert_eq!(fixture.peer().dirty_count(), 3, "the dirty slot covers the fourth session");
    assert!(!fixture.peer().can_acknowledge(key(3, 3)));
    let batch = fixture.batch(NOW).expect("a batch");
    fixture.outbox.acknowledge(PEER, batch.number, &[]);
    assert_eq!((fixture.peer().dirty_count(), fixture.peer().slot_count()), (0, 1));
    fixture.peer().set_reachable(false, NOW);
    fixture.create(3, 4..5, 10);
    assert_eq!(fixture.peer().dirty_count(), 0, "no commit waits for a silent peer");
}

/// Tests rule extract-on-send (R2): the delta of a write is sent only while it is exactly what the
/// peer lacks.
#[test]
fn the_delta_of_a_write_never_stands_for_more_or_less() {
    let (key, other_key) = (key(0, 0), key(0, 1));
    let first = written(session(1, NOW), 1, NOW, 10);
    let second = written(first.clone(), 2, NOW, 10);
    let third = written(second.clone(), 3, NOW, 10);
    let touched = session::Session { last_access: NOW.plus(1), ..second.clone() };
    let nothing = VersionVector::new();
    for (write_key, base, held) in [
        (key, &first.version, &second),
        (other_key, &first.version, &second),
        (key, &nothing, &second),
        (key, &first.version, &third),
        (key, &first.version, &touched),
    ] {
        let mut fixture = fixture(1_000);
        fixture.store.apply(whole(held, key), NOW);
        fixture.outbox.note_write(second.extract(write_key, &first.version));
        fixture.mark(key, base);
        let sent = fixture.batch(NOW).map(|batch| batch.deltas);
        assert_eq!(sent, Some(vec![held.extract(key, base)]));
        assert_eq!((fixture.batch(NOW), fixture.outbox.written.as_ref()), (None, None));
    }
}
