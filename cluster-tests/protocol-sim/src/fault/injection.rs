//! The fault schedule with agreed views, including membership changes.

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
    let mut faults = Vec::new();
    for host in begin..nodes {
        faults.push((rng.u64(3_000..storm_ms), FaultEvent::Start(host)));
    }
    let transient: Vec<FaultKind> =
        kinds.iter().copied().filter(|kind| TRANSIENT.contains(kind)).collect();
    if transient.is_empty() {
        return faults;
    }
    let mut at = rng.u64(1_500..5_000);
    while at + 1_000 < storm_ms {
        let length = length_ms(rng).min(storm_ms - at);
        let kind = transient[rng.usize(0..transient.len())];
        schedule_fault(rng, kind, nodes, (at, length), &mut faults);
        at += if rng.u8(0..2) == 0 { rng.u64(1..length.max(2)) } else { length };
        at += rng.u64(100..4_000);
    }
    faults.sort_by_key(|(at, _)| *at);
    faults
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
    faults: &mut Vec<(u64, FaultEvent)>,
) {
    let host = rng.usize(0..nodes);
    let end = at + length;
    match kind {
        FaultKind::Crash => {
            faults.push((at, FaultEvent::Crash(host, rng.bool())));
            faults.push((end, FaultEvent::Start(host)));
        }
        FaultKind::Flap => flap(rng, host, at, faults),
        FaultKind::Pause => {
            faults.push((at, FaultEvent::Pause(host)));
            faults.push((end, FaultEvent::Resume(host)));
        }
        FaultKind::Drain => {
            faults.push((at, FaultEvent::Drain(host)));
            if rng.u8(0..3) == 0 {
                faults.push((at + rng.u64(0..800), FaultEvent::Drain((host + 1) % nodes)));
            }
        }
        FaultKind::Resize => resize(rng, at, faults),
        FaultKind::TotalLoss => {
            faults.push((at, FaultEvent::LoseAll));
            faults.push((at + length.min(3_000), FaultEvent::StartAll));
        }
        FaultKind::NoLeader => {
            faults.push((at, FaultEvent::NoLeader));
            faults.push((end, FaultEvent::Leader));
        }
        FaultKind::WrongRemoval => faults.push((at, FaultEvent::Remove(host))),
        FaultKind::Recover => {
            let lost_hosts: Vec<usize> = (0..=nodes / 2).map(|i| (host + i) % nodes).collect();
            faults.push((at, FaultEvent::LoseMajority(lost_hosts.clone(), rng.bool())));
            faults.push((at + length.max(2_000), FaultEvent::Return(lost_hosts)));
        }
        FaultKind::OneWay
        | FaultKind::Partition
        | FaultKind::EvenSplit
        | FaultKind::Isolated
        | FaultKind::Partial
        | FaultKind::Bridge
        | FaultKind::Ring => {
            let cut = cut(rng, kind, nodes, host);
            faults.push((at, FaultEvent::Cut(cut.clone())));
            faults.push((end, FaultEvent::Heal(cut)));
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
fn flap(rng: &mut Rng, host: usize, mut at: u64, faults: &mut Vec<(u64, FaultEvent)>) {
    for _ in 0..rng.u8(2..6) {
        faults.push((at, FaultEvent::Crash(host, rng.bool())));
        at += rng.u64(20..600);
        faults.push((at, FaultEvent::Start(host)));
        at += rng.u64(20..1_500);
    }
}

/// One change of the number of copies, or several in a row.
fn resize(rng: &mut Rng, mut at: u64, faults: &mut Vec<(u64, FaultEvent)>) {
    for _ in 0..rng.u8(1..4) {
        faults.push((at, FaultEvent::Resize(draw_copies(rng))));
        at += rng.u64(50..3_000);
    }
}

/// One to four copies, or a copy on every member.
fn draw_copies(rng: &mut Rng) -> Copies {
    match rng.u8(0..4) {
        0 => Copies::All,
        _ => crate::copies(rng.u16(1..=4)),
    }
}

/// The directions that this kind of partition cuts.
fn cut(rng: &mut Rng, kind: FaultKind, nodes: usize, host: usize) -> Vec<(usize, usize)> {
    let position = |h: usize| (h + nodes - host) % nodes;
    let other = (host + rng.usize(1..nodes)) % nodes;
    let side = rng.usize(1..nodes);
    let half = nodes / 2;
    let between = |a: usize, b: usize, split: usize| (position(a) < split) != (position(b) < split);
    let distance = |a: usize, b: usize| {
        let distance = position(a).abs_diff(position(b));
        distance.min(nodes - distance)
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
            position(a) > 0 && position(b) > 0 && between(a, b, half + 1)
        } else if kind == FaultKind::Ring {
            // Each node reaches just enough neighbours on both sides to form a majority with
            // itself.
            distance(a, b) > half.div_ceil(2)
        } else {
            between(a, b, side)
        }
    };
    let directions = (0..nodes).flat_map(|a| (0..nodes).map(move |b| (a, b)));
    directions.filter(|(a, b)| a != b && is_cut(*a, *b)).collect()
}
