//! The store: merging, ending and forgetting sessions, and its counts.

use proptest::prelude::*;
use session::{EndReason, HybridClock, Incarnation, SKEW_MS_MAX, SessionState};

use super::*;
use crate::fixtures::{NOW, key, session, store, whole, written};
use crate::limits::{LIST_KEYS_MAX, SWEEP_PER_TICK_MAX};

fn end(deadline: Time) -> DeltaBody {
    DeltaBody::End(Tombstone { deadline, reason: EndReason::Logout })
}

/// Tests rules merge-needs-base (R3) and fragments-create-nothing (U): a delta is merged only onto
/// its base, and otherwise changes nothing.
#[test]
fn a_delta_is_merged_only_onto_its_base() {
    let (old, new) = (session(1, NOW), written(session(1, NOW), 1, NOW, 5));
    let newer = written(new.clone(), 2, NOW, 5);
    let (fragment, gap) =
        (new.extract(key(0, 0), &old.version), newer.extract(key(0, 0), &new.version));
    let mut store = store();
    assert_eq!(
        store.apply(fragment.clone(), NOW),
        ApplyOutcome::MissingBase(VersionVector::new()),
        "unknown"
    );
    assert_eq!(store.apply(whole(&old, key(0, 0)), NOW), ApplyOutcome::Merged(Effect::Created));
    let before = store.root();
    assert_eq!(store.apply(gap.clone(), NOW), ApplyOutcome::MissingBase(old.version.clone()));
    assert_eq!((store.root(), store.get(key(0, 0))), (before, Some(StateRef::Alive(&old))));
    assert_eq!(store.apply(fragment.clone(), NOW), ApplyOutcome::Merged(Effect::Updated));
    assert_eq!(store.apply(fragment, NOW), ApplyOutcome::Merged(Effect::None), "again");
    assert_eq!(store.apply(gap, NOW), ApplyOutcome::Merged(Effect::Updated));
    assert_eq!(store.session(key(0, 0)), Some(&newer));
}

/// Tests rules dead-on-arrival (T2) and refuse-future (H4).
#[test]
fn expired_and_future_sessions_are_not_merged() {
    let mut store = store();
    let old = session(1, NOW);
    let deadline = old.header.hard_deadline;
    assert_eq!(store.apply(whole(&old, key(0, 0)), deadline.plus(1)), ApplyOutcome::Expired);
    let idle = old.purge_after().plus(1);
    assert_eq!(
        store.apply(whole(&old, key(0, 0)), idle),
        ApplyOutcome::Expired,
        "idle for too long"
    );
    let over = Delta { key: key(0, 0), body: end(NOW) };
    assert_eq!(store.apply(over.clone(), NOW.plus(1)), ApplyOutcome::Expired);
    let early = whole(&session(1, NOW.plus(SKEW_MS_MAX + 1)), key(0, 0));
    assert_eq!(store.apply(early, NOW), ApplyOutcome::FromFuture);
    assert_eq!(store.iter().count(), 0);
    assert_eq!(store.apply(over, NOW), ApplyOutcome::Merged(Effect::Ended));
}

/// Tests rule creator-sets-header (A5), with the copies arriving in both orders.
#[test]
fn a_session_succeeds_another_under_its_key_only_if_that_has_expired() {
    let old = written(session(1, NOW), 1, NOW, 5);
    let idle = old.purge_after().minus(2 * SKEW_MS_MAX);
    for (created, succeeds) in [(NOW.plus(1), false), (idle.minus(1), false), (idle, true)] {
        let new = session(2, created);
        for copies in [[&old, &new], [&new, &old]] {
            let mut store = store();
            for copy in copies {
                store.apply(whole(copy, key(0, 0)), created);
            }
            let conflict = StateRef::Ended(old.conflict_with(&new.header));
            let expected = if succeeds { StateRef::Alive(&new) } else { conflict };
            assert_eq!(store.get(key(0, 0)), Some(expected), "{created:?}");
            assert_eq!(store.root(), store.recomputed_root());
            assert_eq!(store.sessions(), usize::from(succeeds));
        }
    }
}

/// Tests rule no-write-after-end (D4): no live session replaces a tombstone.
#[test]
fn a_tombstone_is_not_replaced() {
    let mut store = store();
    let alive = session(1, NOW);
    store.apply(whole(&alive, key(0, 0)), NOW);
    let tombstone = alive.end(EndReason::Logout);
    let ending = Delta { key: key(0, 0), body: DeltaBody::End(tombstone) };
    assert_eq!(store.apply(ending.clone(), NOW), ApplyOutcome::Merged(Effect::Ended));
    assert_eq!(store.apply(ending, NOW), ApplyOutcome::Merged(Effect::None), "again");
    let write = whole(&written(alive, 2, NOW, 5), key(0, 0));
    assert_eq!(store.apply(write, NOW), ApplyOutcome::Ended(tombstone));
    assert_eq!((store.sessions(), store.tombstones()), (0, 1));
}

/// Tests rule keep-tombstones (T3), to the millisecond.
#[test]
fn a_tombstone_outlives_its_session_by_twice_the_skew() {
    let mut store = store();
    store.apply(Delta { key: key(0, 0), body: end(NOW.plus(100)) }, NOW);
    let last = NOW.plus(100 + 2 * SKEW_MS_MAX);
    assert_eq!(store.sweep(last, 10), []);
    assert_eq!(store.tombstones(), 1);
    store.sweep(last.plus(1), 10);
    assert_eq!(store.tombstones(), 0);
    assert_eq!((store.bytes(), store.root()), (0, Digest::default()));
}

/// Tests rule keep-tombstones (T3): the clock was ten seconds ahead for a moment, so the tombstone
/// was removed too early.
#[test]
fn a_clock_that_ran_ahead_brings_no_session_back() {
    let mut store = store();
    let (ended, later) = (session(1, NOW), session(1, NOW.plus(1)));
    let deadline = ended.header.hard_deadline;
    store.apply(whole(&ended, key(0, 0)), NOW);
    store.apply(Delta { key: key(0, 0), body: end(deadline) }, NOW);
    assert_eq!(store.tombstones(), 1);
    store.sweep(deadline.plus(10_000), 10);
    assert_eq!(store.tombstones(), 0);
    let used = deadline.0 - 9_000;
    let copy = |session: &Session| Session { last_access: Time(used), ..session.clone() };
    assert_eq!(store.apply(whole(&copy(&ended), key(0, 0)), Time(used)), ApplyOutcome::Expired);
    let outcome = store.apply(whole(&copy(&later), key(0, 1)), Time(used));
    assert_eq!(outcome, ApplyOutcome::Merged(Effect::Created), "a later deadline");
    let outcome = store.apply(whole(&copy(&ended), key(1, 0)), Time(used));
    assert_eq!(outcome, ApplyOutcome::Merged(Effect::Created), "another slot");
}

/// Tests rule forget-idle (E2): a session that was used meanwhile stays.
#[test]
fn a_sweep_uses_the_last_access() {
    let mut store = store();
    let alive = session(1, NOW);
    store.apply(whole(&alive, key(0, 0)), NOW);
    store.apply(whole(&alive, key(0, 1)), NOW);
    store.apply(alive.touch(key(0, 1), NOW.plus(60_000)), NOW.plus(60_000));
    let idle = alive.purge_after();
    assert_eq!(store.sweep(idle, 10), []);
    let keys = |expired: Vec<_>| expired.into_iter().map(|(key, _)| key).collect::<Vec<_>>();
    assert_eq!(keys(store.sweep(idle.plus(1), 10)), [key(0, 0)]);
    assert_eq!(store.sweep(idle.plus(60_000), 10), []);
    assert_eq!(keys(store.sweep(idle.plus(60_001), 10)), [key(0, 1)]);
}

/// Tests rule forget-idle (E2): each tick removes a limited number, and later ticks remove the
/// rest.
#[test]
fn bound_sweep_per_tick_max() {
    let mut store = store();
    for number in 0..2_000 {
        store.apply(Delta { key: key(0, number), body: end(NOW) }, NOW);
    }
    let now = NOW.plus(60_000);
    let mut counts = Vec::new();
    while store.tombstones() > 0 {
        let before = store.tombstones();
        store.sweep(now, SWEEP_PER_TICK_MAX);
        counts.push(before - store.tombstones());
    }
    assert_eq!(counts, [512, 512, 512, 464]);
}

/// Tests rule keep-tombstones (T3): an end that is reported again with a later deadline is stored
/// only once.
#[test]
fn a_repeated_end_is_stored_once() {
    let mut store = store();
    for ms in 0..10_000 {
        store.apply(Delta { key: key(0, 0), body: end(NOW.plus(ms)) }, NOW);
    }
    assert_eq!((store.tombstones(), store.due.len()), (1, 0));
    let last = NOW.plus(9_999 + 2 * SKEW_MS_MAX);
    assert_eq!(store.sweep(last, 10), []);
    assert_eq!(store.tombstones(), 1);
    store.sweep(last.plus(1), 10);
    assert_eq!(store.tombstones(), 0);
}

/// Tests rule pull-repair (R1): a list comes in pages, and has each key once.
#[test]
fn bound_list_keys_max() {
    let mut store = store();
    let count = 2 * u32::try_from(LIST_KEYS_MAX).expect("a small number") + 7;
    for number in 0..count {
        store.apply(Delta { key: key(5, number), body: end(NOW) }, NOW);
    }
    let slot = key(5, 0).slot();
    let (mut keys, mut after, mut pages) = (Vec::new(), None, Vec::new());
    loop {
        let (page, more) = store.list(slot, after, LIST_KEYS_MAX);
        pages.push(page.len());
        keys.extend(page.iter().map(|(key, _)| *key));
        after = keys.last().copied();
        if !more {
            break;
        }
    }
    assert_eq!(pages, [LIST_KEYS_MAX, LIST_KEYS_MAX, 7]);
    assert!(keys.into_iter().eq((0..count).map(|number| key(5, number))));
}

#[test]
fn a_shard_holds_its_own_slots() {
    let mut store = Store::new(1_024, 1_024, 7);
    for (slot, held) in [(1_023, false), (1_024, true), (2_047, true), (2_048, false)] {
        assert_eq!(store.holds(key(slot, 0).slot()), held);
        let outcome = store.apply(whole(&session(1, NOW), key(slot, 0)), NOW);
        assert_eq!(outcome == ApplyOutcome::Merged(Effect::Created), held, "slot {slot}");
        assert_eq!(store.get(key(slot, 0)).is_some(), held);
    }
    let filled = |slot: &u16| !store.is_empty(key(*slot, 0).slot());
    assert_eq!((0..4_096).filter(filled).collect::<Vec<u16>>(), [1_024, 2_047]);
}

/// A copy of one session after some of the writes by three writers, or its tombstone.
fn state() -> impl Strategy<Value = SessionState> {
    let writes = prop::collection::vec((1_u64..4, 0_u64..50, 0_usize..9), 0..5);
    let reason = prop_oneof![Just(EndReason::Logout), Just(EndReason::Expired)];
    (writes, 0_u64..9, prop::option::weighted(0.2, reason)).prop_map(|(writes, used, ended)| {
        let mut copy = session(1, NOW);
        for (incarnation, ms, bytes) in writes {
            let mut clock = HybridClock::new(Incarnation(incarnation));
            clock.observe(&copy.version);
            copy = written(copy, incarnation, NOW.plus(ms), bytes);
        }
        copy.last_access = NOW.plus(used);
        match ended {
            Some(reason) => SessionState::Ended(copy.end(reason)),
            None => SessionState::Alive(copy.into()),
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// Tests rules merge-needs-base (R3) and version-determines-content (R4): applying whole states
    /// equals joining them, and derived values always equal those computed from scratch.
    #[test]
    fn applying_whole_states_is_joining_them(states in prop::collection::vec((0_u32..3, state()), 0..12)) {
        let mut store = store();
        let mut model: BTreeMap<SessionKey, SessionState> = BTreeMap::new();
        for (number, state) in states {
            let key = key(number as u16, number);
            let delta = match &state {
                SessionState::Alive(session) => session.extract(key, &VersionVector::new()),
                SessionState::Ended(end) => Delta { key, body: DeltaBody::End(*end) },
            };
            store.apply(delta, NOW.plus(10));
            let joined = match model.remove(&key) {
                Some(held) => held.join(state),
                None => state,
            };
            model.insert(key, joined);
            prop_assert_eq!(store.root(), store.recomputed_root());
            prop_assert_eq!(store.root(), store.root_of((0..Slot::COUNT).filter_map(Slot::new)));
        }
        let alive = model.values().filter(|state| matches!(state, SessionState::Alive(_))).count();
        prop_assert_eq!((store.sessions(), store.tombstones()), (alive, model.len() - alive));
        prop_assert!(store.iter().eq(model.iter().map(|(key, state)| (*key, state.into()))));
        prop_assert_eq!(store.due.len(), alive);
        store.sweep(NOW.plus(4_000_000), 100);
        prop_assert_eq!((store.iter().count(), store.bytes()), (0, 0));
        prop_assert_eq!(store.root(), Digest::default());
    }
}
