//! Comparisons: when they start, what they request, and their limits.

use super::*;
use crate::fixtures::{NOW, key, session, whole};
use crate::store::Store;

const PEER: Incarnation = Incarnation(2);
const INTERVAL_MS: u64 = 10_000;

/// A store without sessions, and one with a session in the first slot.
fn stores() -> [Store; 2] {
    let mut stores = [0, 0].map(|seed| Store::new(0, 64, seed));
    stores[1].apply(whole(&session(1, NOW), key(0, 1)), NOW);
    stores
}

/// This many slots in which only the peer has sessions.
fn slots(count: usize) -> Vec<(Slot, Digest)> {
    let digest = stores()[1].digest(key(0, 1).slot());
    (0..Slot::COUNT).filter_map(Slot::new).take(count).map(|slot| (slot, digest)).collect()
}

/// A comparison that has just started, and its number.
fn started() -> (Repair, u64) {
    let mut repair = Repair::new(INTERVAL_MS, 1);
    repair.schedule_now(PEER, NOW);
    let due = tick(&mut repair, NOW);
    let [(PEER, RepairAction::Start(round))] = due[..] else {
        panic!("{due:?}");
    };
    (repair, round)
}

/// A tick at which every overdue request counts as lost.
fn tick(repair: &mut Repair, now: Time) -> Vec<(Incarnation, RepairAction)> {
    repair.handle_tick(now, &mut Lanes::new(false))
}

fn running(repair: &mut Repair, number: u64) -> &mut Round {
    repair.round_mut(PEER, number).expect("a running comparison")
}

/// A comparison in which this many slots differ, its number and its first requests.
fn differing(count: usize) -> (Repair, u64, Vec<RoundStep>) {
    let (mut repair, number) = started();
    running(&mut repair, number).note_differing(slots(count), NOW);
    let asked = steps(&mut repair);
    (repair, number, asked)
}

/// Answers a list at this interval in milliseconds, until a lost request is repeated. Returns what
/// is repeated.
fn answer_lists(
    repair: &mut Repair,
    number: u64,
    mut asked: Vec<RoundStep>,
    every_ms: usize,
) -> Vec<(Incarnation, RepairAction)> {
    let mut repeated = Vec::new();
    for ms in (0..=ROUND_REPEAT_MS).step_by(every_ms).skip(1) {
        let now = NOW.plus(ms);
        let RoundStep::Compare(slot, after) = asked.remove(0) else {
            panic!("expected a list request")
        };
        running(repair, number).note_list(slot, after, [], None, now);
        asked.extend(steps_at(repair, now));
        repeated.extend(tick(repair, now));
    }
    repeated
}

fn steps(repair: &mut Repair) -> Vec<RoundStep> {
    steps_at(repair, NOW)
}

fn steps_at(repair: &mut Repair, now: Time) -> Vec<RoundStep> {
    let [empty, _] = stores();
    std::iter::from_fn(|| repair.next_step(PEER, &empty, now)).map(|(_, step)| step).collect()
}

/// Tests rule pull-repair (R1): listed differences are requested, and then the comparison is
/// complete.
#[test]
fn a_comparison_ends_when_everything_listed_has_arrived() {
    let (mut repair, number) = started();
    assert!(steps(&mut repair).is_empty(), "the peer has not sent its digests");
    running(&mut repair, number).note_differing(slots(1), NOW);
    let slot = key(0, 0).slot();
    assert_eq!(steps(&mut repair), [RoundStep::Compare(slot, None)]);
    let round = running(&mut repair, number);
    assert!(round.awaits(slot, None) && !round.awaits(slot, Some(key(0, 1))));
    round.note_list(slot, None, [(key(0, 1), 9)], Some(key(0, 1)), NOW);
    let expected = [RoundStep::Need(1, vec![key(0, 1)]), RoundStep::Compare(slot, Some(key(0, 1)))];
    assert_eq!(steps(&mut repair), expected);
    running(&mut repair, number).note_list(slot, Some(key(0, 1)), [], None, NOW);
    assert!(steps(&mut repair).is_empty(), "a session is still awaited");
    assert!(repair.round_needing(PEER, 7).is_none());
    let round = repair.round_needing(PEER, 1).expect("a pending request");
    assert!(round.note_supply(1, Vec::new(), NOW));
    assert_eq!(steps(&mut repair), [RoundStep::Complete(u64::MAX)]);
    assert!(repair.round_mut(PEER, number).is_none());
}

/// Tests rule pull-repair (R1): between equal copies, nothing is requested.
#[test]
fn equal_sides_are_done_at_once() {
    let (mut repair, number) = started();
    running(&mut repair, number).note_differing(Vec::new(), NOW);
    assert_eq!(steps(&mut repair), [RoundStep::Complete(u64::MAX)]);
}

/// Tests rule pull-repair (R1): what another peer has sent meanwhile is not requested.
#[test]
fn data_received_from_another_peer_is_not_requested() {
    let (mut repair, number) = started();
    let ([empty, full], slots) = (stores(), slots(2));
    running(&mut repair, number).note_differing(slots.clone(), NOW);
    let next = repair.next_step(PEER, &full, NOW);
    assert_eq!(next, Some((number, RoundStep::Compare(slots[1].0, None))));
    let hash = full.short_hash(key(0, 1)).expect("the session is stored");
    running(&mut repair, number).note_list(
        slots[1].0,
        None,
        [(key(0, 1), hash), (key(0, 2), hash)],
        None,
        NOW,
    );
    let next = repair.next_step(PEER, &full, NOW);
    assert_eq!(next, Some((number, RoundStep::Need(1, vec![key(0, 2)]))));
    assert_eq!(repair.next_step(PEER, &empty, NOW), None);
}

/// Tests rule pull-repair (R1): each peer starts with different slots.
#[test]
fn a_node_that_lacks_everything_gets_a_part_from_each_peer() {
    let mut repair = Repair::new(INTERVAL_MS, 1);
    let peers = [3, 5, 9].map(Incarnation);
    peers.iter().for_each(|peer| repair.schedule_now(*peer, NOW));
    let arranged = |peer| {
        let mut slots = [0, 1, 2, 3, 4, 5, 6];
        repair.order_slots(peer, &mut slots);
        slots
    };
    let expected = [[0, 1, 6, 5, 4, 3, 2], [2, 3, 1, 0, 6, 5, 4], [4, 5, 6, 3, 2, 1, 0]];
    assert_eq!(peers.map(arranged), expected);
}

/// Tests rule repair-budget (B4): the requesting side sets the pace.
#[test]
fn bound_need_keys_max_and_needs_in_flight_max() {
    let (mut repair, number, _) = differing(1);
    let wanted = (0..1_000).map(|number| (key(0, number), 9));
    running(&mut repair, number).note_list(key(0, 0).slot(), None, wanted, None, NOW);
    let needs: Vec<usize> = steps(&mut repair)
        .iter()
        .map(|step| if let RoundStep::Need(_, keys) = step { keys.len() } else { 0 })
        .collect();
    assert_eq!(needs, [NEED_KEYS_MAX; NEEDS_IN_FLIGHT_MAX]);
    let round = repair.round_needing(PEER, 1).expect("a pending request");
    round.note_supply(1, Vec::new(), NOW);
    assert_eq!(steps(&mut repair).len(), 1, "each answer allows one more request");
}

/// Tests rule repair-budget (B4): no further lists are requested while many differences are known.
#[test]
fn bound_list_keys_max_and_lists_in_flight_max() {
    let (mut repair, number, asked) = differing(2 * LISTS_IN_FLIGHT_MAX);
    assert_eq!(asked.len(), LISTS_IN_FLIGHT_MAX);
    let count = 2 * u32::try_from(LIST_KEYS_MAX).expect("a small number");
    running(&mut repair, number).note_list(
        key(0, 0).slot(),
        None,
        (0..count).map(|n| (key(0, n), 9)),
        None,
        NOW,
    );
    let compares = steps(&mut repair);
    assert!(compares.iter().all(|step| matches!(step, RoundStep::Need(..))), "{compares:?}");
}

/// Tests rule repair-budget (B4): deferred sessions are requested again at the next tick.
#[test]
fn only_deferred_sessions_are_requested_again() {
    let (mut repair, number, _) = differing(1);
    running(&mut repair, number).note_list(
        key(0, 0).slot(),
        None,
        [key(0, 1), key(0, 2)].map(|key| (key, 9)),
        None,
        NOW,
    );
    steps(&mut repair);
    let round = repair.round_needing(PEER, 1).expect("a pending request");
    round.note_supply(1, vec![key(0, 2), key(9, 9)], NOW);
    assert!(steps(&mut repair).is_empty(), "deferred sessions wait for the next tick");
    tick(&mut repair, NOW.plus(50));
    assert_eq!(steps(&mut repair), [RoundStep::Need(2, vec![key(0, 2)])]);
}

/// Tests rule pull-repair (R1): a lost request is repeated.
#[test]
fn bound_round_repeat_ms() {
    let (mut repair, number) = started();
    assert!(tick(&mut repair, NOW.plus(ROUND_REPEAT_MS - 1)).is_empty());
    let root = [(PEER, RepairAction::Repeat(number, RoundStep::Root))];
    assert_eq!(tick(&mut repair, NOW.plus(ROUND_REPEAT_MS)), root);
    assert!(tick(&mut repair, NOW.plus(2 * ROUND_REPEAT_MS - 1)).is_empty());
    assert_eq!(tick(&mut repair, NOW.plus(2 * ROUND_REPEAT_MS)), root);
}

/// Tests rule pull-repair (R1): a lost request is repeated even if many others are answered
/// meanwhile.
#[test]
fn a_lost_request_is_repeated_while_others_are_answered() {
    let (mut repair, number, mut asked) = differing(4 * LISTS_IN_FLIGHT_MAX);
    let lost = asked.remove(1);
    let repeated = answer_lists(&mut repair, number, asked, 50);
    assert_eq!(repeated, [(PEER, RepairAction::Repeat(number, lost))]);
}

/// Tests rule pull-repair (R1): a lost request for sessions is repeated while only lists are
/// answered.
#[test]
fn a_lost_need_is_repeated_while_lists_are_answered() {
    let (mut repair, number, mut asked) = differing(4 * LISTS_IN_FLIGHT_MAX);
    running(&mut repair, number).note_list(slots(1)[0].0, None, [(key(0, 1), 9)], None, NOW);
    let mut later = steps(&mut repair);
    let lost = later.remove(0);
    assert_eq!(lost, RoundStep::Need(1, vec![key(0, 1)]));
    asked.remove(0);
    asked.extend(later);
    let repeated = answer_lists(&mut repair, number, asked, 5);
    assert_eq!(repeated, [(PEER, RepairAction::Repeat(number, lost))]);
}

/// Tests rule pull-repair (R1): on a slow line, nothing is requested twice.
#[test]
fn a_slow_answer_is_not_requested_twice() {
    let (mut repair, number, asked) = differing(LISTS_IN_FLIGHT_MAX);
    for (index, step) in (1..).zip(asked) {
        let now = NOW.plus(index * (ROUND_REPEAT_MS - 1));
        assert_eq!(tick(&mut repair, now), [], "{index} of {LISTS_IN_FLIGHT_MAX}");
        let RoundStep::Compare(slot, after) = step else { panic!("expected a list request") };
        running(&mut repair, number).note_list(slot, after, [], None, now);
    }
}

/// Tests rule pull-repair (R1): a comparison that stalls is abandoned, and another starts soon.
#[test]
fn bound_round_stall_ms() {
    let (mut repair, number) = started();
    tick(&mut repair, NOW.plus(ROUND_STALL_MS));
    assert!(repair.round_mut(PEER, number).is_some());
    let failed = NOW.plus(ROUND_STALL_MS + 1);
    assert_eq!(tick(&mut repair, failed), [(PEER, RepairAction::Failed(1))]);
    let due = tick(&mut repair, failed.plus(INTERVAL_MS / 20));
    assert_eq!(due, [(PEER, RepairAction::Start(number + 1))]);
    assert!(repair.round_mut(PEER, number).is_none(), "late answers are ignored");
}

/// Tests rule pull-repair (R1).
#[test]
fn shards_fall_into_step_with_each_other_but_not_for_all_peers() {
    let fourth_start = |peer, first: Time| {
        let mut start = first;
        for _ in 0..3 {
            start = start.plus(wait_ms(INTERVAL_MS, 1, peer, start));
        }
        start.0 % INTERVAL_MS
    };
    for ms in (0..INTERVAL_MS).step_by(50) {
        assert_eq!(fourth_start(PEER, NOW.plus(ms)), fourth_start(PEER, NOW), "{ms} ms later");
    }
    assert_ne!(fourth_start(Incarnation(3), NOW), fourth_start(PEER, NOW));
}

/// Tests rule pull-repair (R1): the interval varies by a fifth at most.
#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn bound_repair_interval_ms() {
    let (mut repair, mut number) = started();
    let mut started = NOW;
    for ms in 1..300_000 {
        repair.round_mut(PEER, number).into_iter().for_each(|r| r.note_differing(vec![], NOW));
        steps(&mut repair);
        let now = NOW.plus(ms);
        if let [(_, RepairAction::Start(next))] = tick(&mut repair, now)[..] {
            let waited = now.since(started);
            assert!((8_000..12_000).contains(&waited), "{waited} ms");
            (number, started) = (next, now);
        }
    }
    assert!((25..=37).contains(&number), "{number} in five minutes");
}

/// Tests rule suspect-silent-peers (D1): there are no comparisons with a suspected peer.
#[test]
fn a_peer_that_is_stopped_has_no_comparison() {
    let (mut repair, number) = started();
    repair.stop(PEER);
    assert!(repair.round_mut(PEER, number).is_none() && repair.peers().is_empty());
    assert!(tick(&mut repair, NOW.plus(60_000)).is_empty());
}
