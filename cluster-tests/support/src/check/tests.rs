//! Histories with planted violations: every kind is found, and allowed results are accepted.

use super::ViolationKind::*;
use super::*;
use crate::history::{FaultPeriod, Outage};

type Step = (Op, Outcome);

/// A write that all copies acknowledged.
fn written(value: impl Into<Option<u64>>) -> Outcome {
    Outcome::Done { value: value.into(), ack: Some((1, 1)) }
}

fn partially_written(value: impl Into<Option<u64>>) -> Outcome {
    Outcome::Done { value: value.into(), ack: Some((0, 1)) }
}

fn returned(value: impl Into<Option<u64>>) -> Outcome {
    Outcome::Done { value: value.into(), ack: None }
}

fn refused(status: u16) -> Outcome {
    Outcome::Refused { status, reason: String::new() }
}

fn unknown() -> Outcome {
    Outcome::Unknown { reason: String::new() }
}

fn login(value: u64) -> Step {
    (Op::Login { value }, written(None))
}

fn get(value: impl Into<Option<u64>>) -> Step {
    (GET, returned(value))
}

fn set(value: u64) -> Step {
    (Op::Set { key: 0, value }, written(None))
}

fn increment(value: u64) -> Step {
    (Op::Increment, written(value))
}

fn count(value: u64) -> Step {
    (Op::Count, returned(value))
}

fn final_count(value: u64) -> Step {
    (Op::FinalCount, returned(value))
}

const GET: Op = Op::Get { key: 0 };
const LOGOUT: Step = (Op::Logout, Outcome::Done { value: None, ack: Some((1, 1)) });
const STAYS_ENDED: Step = (Op::CountEnded, Outcome::NoSession);

/// One client whose calls take a millisecond each, all on node 0.
fn history(steps: &[Step]) -> History {
    let at = Duration::from_millis;
    let calls = (0..).zip(steps).map(|(index, (op, outcome))| Call {
        op: *op,
        node: 0,
        sent: at(index),
        answered: at(index + 1),
        outcome: outcome.clone(),
    });
    History { clients: vec![calls.collect()], ..History::default() }
}

fn fault(nodes: &[usize], from_ms: u64, until_ms: u64) -> Vec<FaultPeriod> {
    let [from, until] = [from_ms, until_ms].map(Duration::from_millis);
    vec![FaultPeriod { nodes: nodes.to_vec(), from, until }]
}

fn check_while_disrupted(steps: &[Step], nodes: &[usize]) -> Findings {
    check(&History { disruptions: fault(nodes, 0, 1_000), ..history(steps) })
}

fn kinds(findings: &Findings) -> Vec<(ViolationKind, u64)> {
    findings.violations.iter().map(|found| (found.kind, found.amount)).collect()
}

fn found(steps: &[Step]) -> Vec<(ViolationKind, u64)> {
    kinds(&check(&history(steps)))
}

#[test]
fn correct_results_are_accepted() {
    let steps = [
        login(1),
        get(1),
        (Op::Get { key: 1 }, returned(None)),
        set(2),
        get(2),
        increment(1),
        login(3),
        STAYS_ENDED,
        get(3),
        increment(2),
        count(2),
        final_count(2),
        final_count(2),
        LOGOUT,
        STAYS_ENDED,
        login(4),
        count(0),
    ];
    assert_eq!(check(&history(&steps)), Findings::default());
}

#[test]
fn stale_and_phantom_values_are_found() {
    let after_set = |step| found(&[login(1), set(2), step]);
    assert_eq!(after_set(get(1)), [(StaleRead, 1)]);
    assert_eq!(after_set(get(None)), [(StaleRead, 1)]);
    assert_eq!(after_set(get(9)), [(PhantomValue, 1)]);
    let after_increments = |step| found(&[login(1), increment(1), increment(2), step]);
    assert_eq!(after_increments(count(1)), [(StaleRead, 1)]);
    assert_eq!(after_increments(increment(2)), [(StaleRead, 1)]);
    assert_eq!(after_increments(count(3)), [(PhantomValue, 1)]);
    assert_eq!(after_increments(increment(4)), [(PhantomValue, 1)]);
}

#[test]
fn increments_that_are_missing_at_the_end_are_lost() {
    let steps =
        [login(1), increment(1), increment(2), increment(3), final_count(1), final_count(3)];
    assert_eq!(found(&steps), [(LostIncrements, 2), (Disagreement, 1)]);
}

#[test]
fn writes_with_unknown_outcome_may_take_effect_or_not_but_stay_once_seen() {
    for end in [1, 2] {
        let steps = [login(1), increment(1), (Op::Increment, unknown()), final_count(end)];
        let findings = check(&History { downtimes: fault(&[0], 0, 1_000), ..history(&steps) });
        assert_eq!((kinds(&findings), findings.failed_in_flight), (vec![], 1));
    }
    let seen_then_gone = [login(1), (Op::Increment, unknown()), count(1), count(0)];
    assert_eq!(found(&seen_then_gone), [(UnexpectedError, 1), (StaleRead, 1)]);
    let unknown_set = (Op::Set { key: 0, value: 2 }, unknown());
    let steps = [login(1), unknown_set, get(1), get(1), get(2), get(2)];
    assert_eq!(found(&steps), [(UnexpectedError, 1)]);
    assert_eq!(found(&[&steps[..], &[get(1)]].concat()), [(UnexpectedError, 1), (StaleRead, 1)]);
}

#[test]
fn a_write_without_acknowledgement_may_be_lost_and_is_counted() {
    let steps = [login(1), (Op::Increment, partially_written(1)), final_count(0)];
    let findings = check(&history(&steps));
    assert_eq!((kinds(&findings), findings.partially_acknowledged), (vec![], 1));
}

#[test]
fn lost_and_resurrected_sessions_are_found() {
    assert_eq!(found(&[login(1), (Op::Count, Outcome::NoSession)]), [(LostSession, 1)]);
    assert_eq!(found(&[login(1), LOGOUT, (Op::CountEnded, returned(0))]), [(Resurrection, 1)]);
    assert_eq!(found(&[login(1), LOGOUT, increment(1)]), [(Resurrection, 1)]);
}

#[test]
fn after_a_login_or_logout_with_unknown_outcome_nothing_is_expected_of_the_session() {
    for op in [Op::Logout, Op::Login { value: 2 }] {
        let steps = [login(1), (op, unknown()), login(3), count(0), get(3)];
        assert_eq!(found(&steps), [(UnexpectedError, 1)]);
    }
}

#[test]
fn a_failed_request_is_an_error_unless_its_node_was_down() {
    assert_eq!(found(&[login(1), (GET, refused(503))]), [(UnexpectedError, 1)]);
    let violations = |downtimes| {
        check(&History { downtimes, ..history(&[login(1), (GET, unknown())]) }).violations.len()
    };
    assert_eq!(violations(fault(&[0], 0, 10)), 0);
    assert_eq!(violations(fault(&[1], 0, 10)), 1);
    assert_eq!(violations(fault(&[0], 5, 10)), 1);
}

#[test]
fn only_a_disrupted_node_may_refuse_or_serve_an_ended_session() {
    let steps = [login(1), (GET, refused(503)), get(1)];
    let findings = check_while_disrupted(&steps, &[0, 1]);
    assert_eq!((kinds(&findings), findings.refused_while_disrupted), (vec![], 1));
    assert_eq!(kinds(&check_while_disrupted(&steps, &[1, 2])), [(UnexpectedError, 1)]);
    let steps = [login(1), LOGOUT, (Op::CountEnded, returned(0))];
    let findings = check_while_disrupted(&steps, &[0]);
    assert_eq!((kinds(&findings), findings.ended_served_while_disrupted), (vec![], 1));
    assert_eq!(kinds(&check_while_disrupted(&steps, &[1])), [(Resurrection, 1)]);
    // A disruption excuses nothing else.
    for (outcome, kind) in [
        (unknown(), UnexpectedError),
        (refused(500), UnexpectedError),
        (Outcome::NoSession, LostSession),
    ] {
        let findings = check_while_disrupted(&[login(1), (GET, outcome)], &[0]);
        assert_eq!(kinds(&findings), [(kind, 1)]);
    }
}

#[test]
fn a_login_begins_without_the_data_only_if_it_says_so_on_a_disrupted_node() {
    let after = |second: Step| [login(1), increment(1), second, increment(1)];
    let says_so = after((Op::Login { value: 2 }, written(0)));
    assert_eq!(kinds(&check_while_disrupted(&says_so, &[0])), []);
    assert_eq!(kinds(&check_while_disrupted(&says_so, &[1])), [(LostSession, 1)]);
    assert_eq!(kinds(&check_while_disrupted(&after(login(2)), &[0])), [(StaleRead, 1)]);
}

#[test]
fn a_partially_acknowledged_write_may_return_with_its_node() {
    let partial_set = (Op::Set { key: 0, value: 2 }, partially_written(None));
    let mut steps = vec![login(1), partial_set, get(2), get(1), get(2)];
    assert_eq!(kinds(&check_while_disrupted(&steps, &[1])), []);
    steps.push(get(3));
    assert_eq!(kinds(&check_while_disrupted(&steps, &[1])), [(PhantomValue, 1)]);
}

#[test]
fn partially_acknowledged_writes_may_be_lost_only_with_their_node() {
    let begin = [login(1), increment(1), set(2)];
    let partial = [
        (Op::Increment, partially_written(2)),
        (Op::Set { key: 0, value: 3 }, partially_written(None)),
        count(2),
        get(3),
    ];
    let older = [count(1), get(2), increment(2)];
    let stale = |findings: &Findings| {
        findings.violations.iter().filter(|found| found.kind == StaleRead).count()
    };
    let steps = [&begin[..], &partial, &older].concat();
    let findings = check_while_disrupted(&steps, &[0]);
    assert_eq!((kinds(&findings), findings.partially_acknowledged_lost), (vec![], 2));
    assert_eq!(stale(&check(&history(&steps))), 3, "no node was removed");
    for too_old in [count(0), get(1)] {
        let steps = [&begin[..], &partial, &[too_old]].concat();
        assert_eq!(stale(&check_while_disrupted(&steps, &[0])), 1);
    }
    // An acknowledged write includes all writes before it.
    let acknowledged = [increment(3), set(4)];
    let steps = [&begin[..], &partial, &acknowledged, &older].concat();
    assert_eq!(stale(&check_while_disrupted(&steps, &[0])), 3);
}

/// A long history without violations.
fn long_history() -> Vec<Step> {
    let (mut steps, mut total, mut value) = (Vec::new(), 0, 0);
    for round in 0..100_u64 {
        value += 1;
        steps.extend([login(value), get(value)]);
        for _ in 0..round % 7 {
            (total, value) = (total + 1, value + 1);
            steps.extend([increment(total), set(value), get(value), count(total)]);
        }
        if round % 5 == 4 {
            steps.extend([LOGOUT, STAYS_ENDED]);
            total = 0;
        }
    }
    steps.extend([login(value + 1), increment(1), final_count(1), final_count(1)]);
    steps
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn a_violation_is_found_anywhere_in_a_long_history() {
    let steps = long_history();
    assert_eq!(found(&steps), []);
    let less = |outcome: &Outcome| {
        let Outcome::Done { value: Some(value @ 1..), .. } = outcome else {
            return outcome.clone();
        };
        returned(value - 1)
    };
    type Violation = (ViolationKind, Op, fn(&Outcome) -> Outcome);
    let violations: [Violation; 8] = [
        (StaleRead, Op::Count, less),
        (StaleRead, GET, |_| returned(None)),
        (PhantomValue, GET, |_| returned(u64::MAX)),
        (PhantomValue, Op::Count, |_| returned(u64::MAX)),
        (LostSession, Op::Count, |_| Outcome::NoSession),
        (LostIncrements, Op::FinalCount, less),
        (Resurrection, Op::CountEnded, |_| returned(0)),
        (UnexpectedError, GET, |_| unknown()),
    ];
    for (kind, op, falsify) in violations {
        let positions: Vec<usize> =
            (0..steps.len()).filter(|position| steps[*position].0 == op).collect();
        assert!(!positions.is_empty(), "{kind:?}");
        for position in positions {
            let mut falsified = steps.clone();
            falsified[position].1 = falsify(&steps[position].1);
            let is_changed = falsified[position] != steps[position];
            let is_found = found(&falsified).iter().any(|(found, _)| *found == kind);
            assert_eq!(is_found, is_changed, "{kind:?} {position}");
        }
    }
}

/// The violations if the sessions of `client` lose all copies before the second step, and the
/// cluster has healed before the third.
fn found_after_outage(client: usize, steps: &[Step]) -> Vec<(ViolationKind, u64)> {
    let at = Duration::from_millis(1);
    let outages = vec![Outage { clients: vec![client], from: at, until: at }];
    kinds(&check(&History { outages, ..history(steps) }))
}

#[test]
fn an_outage_ends_only_the_sessions_that_it_took() {
    let signed_out = (GET, Outcome::NoSession);
    assert_eq!(found_after_outage(0, &[login(1), signed_out.clone()]), []);
    assert_eq!(found_after_outage(1, &[login(1), signed_out.clone()]), [(LostSession, 1)]);
    assert_eq!(found_after_outage(0, &[login(1), login(2), signed_out]), [(LostSession, 1)]);
    assert_eq!(found_after_outage(0, &[login(1), get(1)]), [(Resurrection, 1)]);
}

#[test]
fn after_an_outage_only_requests_for_lost_sessions_may_fail() {
    let unavailable = (GET, refused(503));
    let lost = [login(1), (GET, refused(0)), unavailable.clone()];
    assert_eq!(found_after_outage(0, &lost), []);
    assert_eq!(found_after_outage(1, &lost), [(UnexpectedError, 1); 2]);
    assert_eq!(found_after_outage(0, &[login(1), login(2), unavailable]), [(UnexpectedError, 1)]);
    let no_login = (Op::Login { value: 2 }, refused(503));
    let steps = [login(1), no_login.clone(), no_login];
    assert_eq!(found_after_outage(0, &steps), [(UnexpectedError, 1)]);
}

/// Whether these faults excuse a step that follows a login after so many seconds.
fn excuses(faults: &History, step: &Step, seconds: u64) -> bool {
    let mut clients = history(&[login(1), step.clone()]).clients;
    clients[0][1].sent = Duration::from_secs(seconds);
    clients[0][1].answered = Duration::from_secs(seconds);
    check(&History { clients, ..faults.clone() }).violations.is_empty()
}

fn refused_as(reason: &str) -> Outcome {
    Outcome::Refused { status: 503, reason: reason.to_owned() }
}

fn awaits_holder(op: Op) -> Step {
    (op, refused_as("a removed member may return with its sessions"))
}

fn long_cut() -> History {
    History { disruptions: fault(&[0], 1, 1_000_000), ..History::default() }
}

#[test]
fn each_excuse_for_a_503_ends_at_the_limit_of_its_cause() {
    let from = Duration::from_millis(1);
    let outage = |until| {
        let outages = vec![Outage { clients: vec![0], from, until }];
        History { outages, ..History::default() }
    };
    let brief_wait = History { return_within: Some(Duration::from_secs(10)), ..long_cut() };
    let unanswered = (Op::Increment, Outcome::ForwardUnanswered { reason: String::new() });
    for (faults, step, seconds) in [
        (long_cut(), awaits_holder(GET), 136),
        (brief_wait, awaits_holder(GET), 26),
        (long_cut(), (GET, refused_as("nodes outside of this cluster may hold sessions")), 46),
        (long_cut(), (GET, refused_as("joining the cluster")), 16),
        (long_cut(), unanswered.clone(), 16),
        (outage(Duration::MAX), (Op::Login { value: 2 }, refused(503)), 136),
        (outage(Duration::MAX), unanswered, 136),
        (outage(from), awaits_holder(GET), 136),
        (outage(from), awaits_holder(Op::CountEnded), 136),
    ] {
        assert!(excuses(&faults, &step, seconds), "{step:?} {faults:?}");
        assert!(!excuses(&faults, &step, seconds + 1), "{step:?} {faults:?}");
    }
}

#[test]
fn a_long_disruption_excuses_a_503_again_after_another_fault_and_while_it_heals() {
    let excused =
        |faults| [400, 600, 900, 990, 1_001].map(|at| excuses(&faults, &awaits_holder(GET), at));
    let crash = History { downtimes: fault(&[1], 500_000, 510_000), ..long_cut() };
    assert_eq!(excused(crash), [false, true, false, true, false]);
    let repaired = History { repairs: vec![Duration::from_secs(800)], ..long_cut() };
    assert_eq!(excused(repaired), [false, false, true, false, false]);
    let loss = History { disruptions_recur: true, ..long_cut() };
    assert_eq!(excused(loss), [true, true, true, true, false]);
}

#[test]
fn a_full_memory_excuses_only_its_own_503_and_only_while_sessions_move() {
    let stop = History { repairs: vec![Duration::from_secs(100)], ..History::default() };
    let full = History { is_memory_full: true, ..stop.clone() };
    let no_room = (Op::Login { value: 2 }, refused_as("memory for sessions is full"));
    assert_eq!([99, 130, 131].map(|at| excuses(&full, &no_room, at)), [false, true, false]);
    assert!(!excuses(&stop, &no_room, 110));
    assert!(!excuses(&full, &awaits_holder(GET), 110));
}

#[test]
fn a_login_keeps_a_partially_acknowledged_write_unless_its_node_is_away() {
    let get = |value| (Op::Get { key: 1 }, returned(value));
    let partial_set = (Op::Set { key: 1, value: 2 }, partially_written(None));
    let steps = [login(1), partial_set, get(Some(2)), login(3), count(0), get(None)];
    for (healed_ms, expected) in [(2, vec![(StaleRead, 1)]), (3, vec![])] {
        let disruptions = fault(&[1], 0, healed_ms);
        let history = History { disruptions, removed_nodes_keep_writes: true, ..history(&steps) };
        assert_eq!(kinds(&check(&history)), expected);
    }
}

#[test]
fn a_slow_increment_stays_but_may_lack_a_partially_acknowledged_one() {
    for (last, is_right) in [(1, true), (0, false)] {
        let steps = [login(1), (Op::Increment, partially_written(1)), increment(2), count(last)];
        let mut history = History { disruptions: fault(&[1], 0, 1_000), ..history(&steps) };
        history.clients[0][2].answered += SLOW_REQUEST;
        assert_eq!(check(&history).violations.is_empty(), is_right);
    }
}
