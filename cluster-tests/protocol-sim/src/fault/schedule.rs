//! The fault schedule with a fixed view, drawn from the seed before the run.

use fastrand::Rng;

use super::FaultKind;
use super::injection::FaultEvent;

/// Draws faults and their times, in milliseconds from the start.
pub(crate) fn schedule(
    rng: &mut Rng,
    kinds: &[FaultKind],
    nodes: usize,
    storm_ms: u64,
) -> Vec<(u64, FaultEvent)> {
    let transient: Vec<FaultKind> = kinds
        .iter()
        .copied()
        .filter(|kind| {
            use FaultKind::{Crash, OneWay, Partition, Pause};
            matches!(kind, OneWay | Partition | Pause | Crash)
        })
        .collect();
    let mut faults = Vec::new();
    if transient.is_empty() || nodes < 2 {
        return faults;
    }
    let mut at = rng.u64(1_000..8_000);
    while at + 1_000 < storm_ms {
        let length = length_ms(rng).min(storm_ms - at);
        let kind = transient[rng.usize(0..transient.len())];
        let (begin, end) = draw_fault(rng, kind, nodes);
        faults.push((at, begin));
        faults.push((at + length, end));
        at += if rng.u8(0..4) == 0 { rng.u64(1..length.max(2)) } else { length }
            + rng.u64(500..12_000);
    }
    faults.sort_by_key(|(at, _)| *at);
    faults
}

/// Short, medium or long: a moment, several heartbeats, several repair intervals.
fn length_ms(rng: &mut Rng) -> u64 {
    match rng.u8(0..4) {
        0 => rng.u64(20..500),
        1 | 2 => rng.u64(500..6_000),
        _ => rng.u64(6_000..40_000),
    }
}

fn draw_fault(rng: &mut Rng, kind: FaultKind, nodes: usize) -> (FaultEvent, FaultEvent) {
    let host = rng.usize(0..nodes);
    if kind == FaultKind::Crash {
        return (FaultEvent::Crash(host, rng.bool()), FaultEvent::Start(host));
    }
    if kind == FaultKind::Pause {
        return (FaultEvent::Pause(host), FaultEvent::Resume(host));
    }
    let cut: Vec<(usize, usize)> = if kind == FaultKind::OneWay {
        vec![(host, (host + rng.usize(1..nodes)) % nodes)]
    } else {
        let side = rng.usize(1..nodes);
        let inside = |h: usize| (h + nodes - host) % nodes < side;
        let directions = (0..nodes).flat_map(|a| (0..nodes).map(move |b| (a, b)));
        directions.filter(|(a, b)| inside(*a) != inside(*b)).collect()
    };
    (FaultEvent::Cut(cut.clone()), FaultEvent::Heal(cut))
}
