//! The fault schedule with agreed views, including membership changes.

use std::num::NonZeroU16;

use fastrand::Rng;
use protocol::Copies;

use super::FaultKind;

/// The beginning or the end of a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FaultEvent {
    /// Cuts these directions.
    Cut(Vec<(usize, usize)>),
    /// Reconnects these directions.
    Heal(Vec<(usize, usize)>),
    /// The host stops.
    Pause(usize),
    /// The host continues.
    Resume(usize),
    /// The process crashes; with `true`, its peers notice at once.
    Crash(usize, bool),
    /// A new process starts on the host.
    Start(usize),
    /// The process drains.
    Drain(usize),
    /// The number of copies changes.
    Resize(Copies),
    /// All processes crash.
    LoseAll,
    /// New processes start on all hosts without one.
    StartAll,
    /// The leader is lost.
    NoLeader,
    /// There is a leader again.
    Leader,
    /// The process is removed although it runs.
    Remove(usize),
    /// These hosts seem lost permanently: their processes crash or, with `true`, keep running in
    /// isolation. The cluster is recovered from the survivors.
    LoseMajority(Vec<usize>, bool),
    /// The lost hosts come back.
    Return(Vec<usize>),
}

/// Faults with a beginning and an end. The others last for the whole run.
const TRANSIENT: [FaultKind; 16] = [
    FaultKind::OneWay,
    FaultKind::Partition,
    FaultKind::Pause,
    FaultKind::Crash,
    FaultKind::EvenSplit,
    FaultKind::Isolated,
    FaultKind::Partial,
    FaultKind::Bridge,
    FaultKind::Ring,
    FaultKind::Drain,
    FaultKind::Flap,
    FaultKind::Resize,
    FaultKind::TotalLoss,
    FaultKind::NoLeader,
    FaultKind::WrongRemoval,
    FaultKind::Recover,
];

/// Draws faults and their times, in milliseconds from the start. The first `begin` hosts run from
/// the start.
pub(crate) fn schedule(
    rng: &mut Rng,
    kinds: &[FaultKind],
    nodes: usize,
    begin: usize,
    storm_ms: u64,
) -> Vec<(u64, FaultEvent)> {
    let mut fault_events = Vec::new();
    for host in begin..nodes {
        fault_events.push((rng.u64(3_000..storm_ms), FaultEvent::Start(host)));
    }
    let striking: Vec<FaultKind> =
        kinds.iter().copied().filter(|kind| TRANSIENT.contains(kind)).collect();
    if striking.is_empty() {
        return fault_events;
    }
    let mut at = rng.u64(1_500..5_000);
    while at + 1_000 < storm_ms {
        let length = length_ms(rng).min(storm_ms - at);
        let kind = striking[rng.usize(0..striking.len())];
        schedule_fault(rng, kind, nodes, (at, length), &mut fault_events);
        at += if rng.u8(0..2) == 0 { rng.u64(1..length.max(2)) } else { length };
        at += rng.u64(100..4_000);
    }
    fault_events.sort_by_key(|(at, _)| *at);
    fault_events
}

/// A moment, several heartbeats, or long enough to be removed.
fn length_ms(rng: &mut Rng) -> u64 {
    match rng.u8(0..4) {
        0 => rng.u64(20..500),
        1 => rng.u64(500..3_000),
        _ => rng.u64(3_000..11_000),
    }
}

fn schedule_fault(
    rng: &mut Rng,
    kind: FaultKind,
    nodes: usize,
    (at, length): (u64, u64),
    fault_events: &mut Vec<(u64, FaultEvent)>,
) {
    let host = rng.usize(0..nodes);
    let end = at + length;
    match kind {
        FaultKind::Crash => {
            fault_events.push((at, FaultEvent::Crash(host, rng.bool())));
            fault_events.push((end, FaultEvent::Start(host)));
        }
        FaultKind::Flap => flap(rng, host, at, fault_events),
        FaultKind::Pause => {
            fault_events.push((at, FaultEvent::Pause(host)));
            fault_events.push((end, FaultEvent::Resume(host)));
        }
        FaultKind::Drain => {
            fault_events.push((at, FaultEvent::Drain(host)));
            if rng.u8(0..3) == 0 {
                fault_events.push((at + rng.u64(0..800), FaultEvent::Drain((host + 1) % nodes)));
            }
        }
        FaultKind::Resize => resize(rng, at, fault_events),
        FaultKind::TotalLoss => {
            fault_events.push((at, FaultEvent::LoseAll));
            fault_events.push((at + length.min(3_000), FaultEvent::StartAll));
        }
        FaultKind::NoLeader => {
            fault_events.push((at, FaultEvent::NoLeader));
            fault_events.push((end, FaultEvent::Leader));
        }
        FaultKind::WrongRemoval => fault_events.push((at, FaultEvent::Remove(host))),
        FaultKind::Recover => {
            let doomed: Vec<usize> = (0..=nodes / 2).map(|i| (host + i) % nodes).collect();
            fault_events.push((at, FaultEvent::LoseMajority(doomed.clone(), rng.bool())));
            fault_events.push((at + length.max(2_000), FaultEvent::Return(doomed)));
        }
        FaultKind::OneWay
        | FaultKind::Partition
        | FaultKind::EvenSplit
        | FaultKind::Isolated
        | FaultKind::Partial
        | FaultKind::Bridge
        | FaultKind::Ring => {
            let cut = cut(rng, kind, nodes, host);
            fault_events.push((at, FaultEvent::Cut(cut.clone())));
            fault_events.push((end, FaultEvent::Heal(cut)));
        }
        // These last for the whole run.
        FaultKind::Loss
        | FaultKind::Duplicate
        | FaultKind::Reorder
        | FaultKind::Delay
        | FaultKind::Slow
        | FaultKind::Skew
        | FaultKind::WrongClock
        | FaultKind::Drift
        | FaultKind::SmallOutbox
        | FaultKind::SmallMemory
        | FaultKind::Hot
        | FaultKind::ShortLifetimes
        | FaultKind::LargeValues
        | FaultKind::EdgeClocks
        | FaultKind::LowBandwidth
        | FaultKind::Join
        | FaultKind::LateViews
        | FaultKind::LostDecisions
        | FaultKind::Zones
        | FaultKind::SmallBudget
        | FaultKind::ShortReturnWindow => {}
    }
}

/// A process that crashes soon after each start.
fn flap(rng: &mut Rng, host: usize, mut at: u64, fault_events: &mut Vec<(u64, FaultEvent)>) {
    for _ in 0..rng.u8(2..6) {
        fault_events.push((at, FaultEvent::Crash(host, rng.bool())));
        at += rng.u64(20..600);
        fault_events.push((at, FaultEvent::Start(host)));
        at += rng.u64(20..1_500);
    }
}

/// One change of the number of copies, or several in a row.
fn resize(rng: &mut Rng, mut at: u64, fault_events: &mut Vec<(u64, FaultEvent)>) {
    for _ in 0..rng.u8(1..4) {
        fault_events.push((at, FaultEvent::Resize(draw_copies(rng))));
        at += rng.u64(50..3_000);
    }
}

/// One to four copies, or a copy on every member.
pub(crate) fn draw_copies(rng: &mut Rng) -> Copies {
    match rng.u8(0..4) {
        0 => Copies::All,
        _ => NonZeroU16::new(rng.u16(1..=4)).map_or(Copies::All, Copies::Count),
    }
}

/// The directions that this kind of partition cuts.
fn cut(rng: &mut Rng, kind: FaultKind, nodes: usize, host: usize) -> Vec<(usize, usize)> {
    let place = |h: usize| (h + nodes - host) % nodes;
    let other = (host + rng.usize(1..nodes)) % nodes;
    let side = rng.usize(1..nodes);
    let half = nodes / 2;
    let between = |a: usize, b: usize, deep: usize| (place(a) < deep) != (place(b) < deep);
    let apart = |a: usize, b: usize| {
        let apart = place(a).abs_diff(place(b));
        apart.min(nodes - apart)
    };
    let is_cut = |a: usize, b: usize| {
        if kind == FaultKind::OneWay {
            a == host && b == other
        } else if kind == FaultKind::EvenSplit {
            between(a, b, half)
        } else if kind == FaultKind::Isolated {
            a == host || b == host
        } else if kind == FaultKind::Partial {
            (a == host && b == other) || (a == other && b == host)
        } else if kind == FaultKind::Bridge {
            // Position 0 is the bridge.
            place(a) > 0 && place(b) > 0 && between(a, b, half + 1)
        } else if kind == FaultKind::Ring {
            // Each node reaches just enough neighbours on both sides to form a majority with
            // itself.
            apart(a, b) > half.div_ceil(2)
        } else {
            between(a, b, side)
        }
    };
    let steps_of = (0..nodes).flat_map(|a| (0..nodes).map(move |b| (a, b)));
    steps_of.filter(|(a, b)| a != b && is_cut(*a, *b)).collect()
}
