//! Storms: runs with random faults; no promise may break. `cargo x ci long` has many more.

use protocol_sim::{CoveragePoint, FaultKind, Scenario, Views};

/// Nodes repeat a request only after a barrier, so every other seed does.
// Tests rule repeat-only-dropped (B7), on a network that also loses and reorders the barriers.
fn storm(scenario: &Scenario, seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let scenario = Scenario { barriers: seed % 2 == 1, ..scenario.clone() };
        if let Err(violation) = protocol_sim::run(&scenario, seed) {
            panic!("{violation}\nreproduce: {}", scenario.command(seed));
        }
    }
}

#[test]
fn no_promise_breaks_in_the_first_storms_of_each_kind() {
    for views in [Views::Fixed, Views::AgreedAll, Views::AgreedBackups] {
        storm(&Scenario::of(views), 0..2);
    }
}

/// The only holder of a new session crashes. Its last batch arrives at one owner while another
/// waits for the answer that this owner has no such session.
#[test]
fn a_session_that_a_crash_has_taken_may_be_denied_while_a_late_batch_brings_it_back() {
    let scenario = Scenario { nodes: 3, ..Scenario::of(Views::Fixed) };
    protocol_sim::run(&scenario, 10_270_346).expect("no violation");
}

/// A host that is cut off keeps a copy and an old view. Meanwhile its peer hands the slot over, and
/// gets it back empty, because the next owner is removed.
#[test]
fn an_outbox_need_not_list_a_slot_that_was_lost_in_a_later_view() {
    let scenario = Scenario { nodes: 7, ..Scenario::of(Views::AgreedBackups) };
    protocol_sim::run(&scenario, 10_280_055).expect("no violation");
}

#[test]
#[ignore = "long; `cargo x ci campaigns` runs it"]
fn no_promise_breaks_in_800_storms_over_three_nodes() {
    storm(&Scenario::default(), 0..800);
}

#[test]
#[ignore = "long; `cargo x ci campaigns` runs it"]
fn no_promise_breaks_in_150_storms_over_five_nodes() {
    storm(&Scenario { nodes: 5, ..Scenario::default() }, 1_000..1_150);
}

#[test]
#[ignore = "long; `cargo x ci campaigns` runs it"]
fn no_promise_breaks_in_50_storms_over_one_or_two_nodes() {
    storm(&Scenario { nodes: 2, ..Scenario::default() }, 2_000..2_040);
    storm(&Scenario { nodes: 1, ..Scenario::default() }, 3_000..3_010);
}

#[test]
#[ignore = "long; `cargo x ci campaigns` runs it"]
fn no_promise_breaks_in_500_storms_that_begin_with_a_copy_at_every_member() {
    storm(&Scenario::of(Views::AgreedAll), 0..500);
}

#[test]
#[ignore = "long; `cargo x ci campaigns` runs it"]
fn no_promise_breaks_in_500_storms_that_begin_with_a_copy_at_some_members() {
    storm(&Scenario::of(Views::AgreedBackups), 0..500);
}

#[test]
#[ignore = "long; `cargo x ci campaigns` runs it"]
fn the_same_seed_gives_an_identical_run() {
    let views = [Views::Fixed, Views::AgreedAll, Views::AgreedBackups];
    for (seed, views) in (7..).zip(views) {
        let scenario = Scenario { trace: true, storm_ms: 20_000, ..Scenario::of(views) };
        let trace = |_| protocol_sim::run(&scenario, seed).map(|report| report.trace);
        let [first, second] = [0, 1].map(trace);
        let (first, second) = (first.expect("no violation"), second.expect("no violation"));
        assert!(first.len() > 1_000, "{} lines", first.len());
        assert!(first == second, "seed {seed} is not deterministic");
    }
}

/// The situation that shows that a fault has taken effect.
const fn effect_of(kind: FaultKind) -> CoveragePoint {
    match kind {
        FaultKind::Loss => CoveragePoint::MessageLost,
        FaultKind::Duplicate => CoveragePoint::MessageDuplicated,
        FaultKind::Reorder => CoveragePoint::MessageOvertakes,
        FaultKind::Delay | FaultKind::Slow => CoveragePoint::MessageSlow,
        FaultKind::LowBandwidth => CoveragePoint::MessageQueued,
        FaultKind::OneWay
        | FaultKind::Partition
        | FaultKind::EvenSplit
        | FaultKind::Isolated
        | FaultKind::Partial
        | FaultKind::Bridge
        | FaultKind::Ring => CoveragePoint::MessageCut,
        FaultKind::Pause => CoveragePoint::Paused,
        FaultKind::Crash => CoveragePoint::Crashed,
        FaultKind::Skew | FaultKind::Drift => CoveragePoint::ClockOff,
        FaultKind::EdgeClocks => CoveragePoint::ClockAtEdge,
        FaultKind::WrongClock => CoveragePoint::ClockWrong,
        FaultKind::SmallOutbox => CoveragePoint::SlotDegraded,
        FaultKind::SmallMemory => CoveragePoint::Evicted,
        FaultKind::Hot => CoveragePoint::HotBrowser,
        FaultKind::ShortLifetimes => CoveragePoint::Expired,
        FaultKind::LargeValues => CoveragePoint::LargeSession,
        FaultKind::Join => CoveragePoint::LateJoin,
        FaultKind::Drain => CoveragePoint::Drained,
        FaultKind::Flap => CoveragePoint::CrashedAgain,
        FaultKind::Resize => CoveragePoint::Resized,
        FaultKind::TotalLoss => CoveragePoint::LossNoticed,
        FaultKind::LateViews => CoveragePoint::ViewSlow,
        FaultKind::NoLeader => CoveragePoint::Leaderless,
        FaultKind::LostDecisions => CoveragePoint::ProposalLost,
        FaultKind::WrongRemoval => CoveragePoint::RunningRemoved,
        FaultKind::Recover => CoveragePoint::GenerationChange,
        FaultKind::Zones => CoveragePoint::SeveralZones,
        FaultKind::SmallBudget => CoveragePoint::BudgetSpent,
        FaultKind::ShortReturnWindow => CoveragePoint::PresumedDead,
    }
}

/// Without effective faults, the storms would prove nothing.
#[test]
#[ignore = "long; `cargo x ci campaigns` runs it"]
fn every_kind_of_fault_is_injected() {
    use FaultKind::{Crash, NoLeader, ShortReturnWindow, SmallBudget, SmallOutbox};
    let mut failures = Vec::new();
    for views in [Views::Fixed, Views::AgreedBackups] {
        let run = |faults: &[FaultKind], seed| {
            let scenario =
                Scenario { faults: faults.to_vec(), storm_ms: 20_000, ..Scenario::of(views) };
            protocol_sim::run(&scenario, seed).expect("no violation")
        };
        let quiet: Vec<_> = (1..4).map(|seed| run(&[], seed)).collect();
        assert!(quiet[0].commits > 200);
        let crashing: Vec<_> = (1..10).map(|seed| run(&[Crash], seed)).collect();
        assert!(crashing.iter().any(|report| report.coverage.has(CoveragePoint::Crashed)));
        for kind in FaultKind::possible(views) {
            let effect = effect_of(kind);
            let needs_crash =
                matches!(kind, NoLeader | ShortReturnWindow | SmallBudget | SmallOutbox);
            let faults = if needs_crash { vec![kind, Crash] } else { vec![kind] };
            let controls = if needs_crash { &crashing } else { &quiet };
            if controls.iter().any(|report| report.coverage.has(effect)) {
                failures.push(format!("{views:?}: even without {kind:?}, {}", effect.text()));
            }
            // A seed draws each kind with a probability of 35%.
            if !(1..100).any(|seed| run(&faults, seed).coverage.has(effect)) {
                failures.push(format!("{views:?}: {kind:?} never causes: {}", effect.text()));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

/// Faults that are meant to cause a situation do cause it.
#[test]
#[ignore = "long; `cargo x ci campaigns` runs it"]
fn membership_faults_cause_their_situations() {
    let pairs = [
        (FaultKind::Drain, CoveragePoint::Drained),
        (FaultKind::Resize, CoveragePoint::Resized),
        (FaultKind::WrongRemoval, CoveragePoint::RunningRemoved),
        (FaultKind::Recover, CoveragePoint::GenerationChange),
        (FaultKind::Recover, CoveragePoint::SurvivorsTogether),
        (FaultKind::TotalLoss, CoveragePoint::LossNoticed),
        (FaultKind::SmallBudget, CoveragePoint::BudgetSpent),
    ];
    for (kind, point) in pairs {
        let faults = vec![kind, FaultKind::Crash];
        let scenario = Scenario { faults, ..Scenario::of(Views::AgreedBackups) };
        let meets =
            |seed| protocol_sim::run(&scenario, seed).expect("no violation").coverage.has(point);
        assert!((0..60).any(meets), "{kind:?} never causes: {}", point.text());
    }
}
