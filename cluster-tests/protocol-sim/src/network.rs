//! Message delay, loss and duplication.

use fastrand::Rng;

use crate::coverage::{Coverage, CoveragePoint};
use crate::fault::FaultKind;

/// The connections between hosts.
#[derive(Debug)]
pub(crate) struct Network {
    nodes: usize,
    /// Number of faults that cut each direction.
    cuts: Vec<u8>,
    /// Extra delay of all messages from or to a host, in microseconds.
    slow_us: Vec<u64>,
    base_us: u64,
    jitter_us: u64,
    loss_percent: u8,
    duplicate_percent: u8,
    delay_percent: u8,
    /// False if messages may overtake each other.
    in_order: bool,
    last_arrival: Vec<u64>,
    /// Bandwidth of each direction, if it is limited, and until when each direction is busy.
    bytes_per_second: Option<u64>,
    busy_until: Vec<u64>,
}

/// Maximum queueing delay of a message, in microseconds: with more, backpressure would have stopped
/// the sender.
const BACKLOG_US_MAX: u64 = 4_000_000;

impl Network {
    pub(crate) fn new(rng: &mut Rng, kinds: &[FaultKind], nodes: usize) -> Self {
        let has = |kind| kinds.contains(&kind);
        let mut slow_us = vec![0; nodes];
        if has(FaultKind::Slow) {
            slow_us[rng.usize(0..nodes)] = rng.u64(20_000..200_000);
        }
        Self {
            nodes,
            cuts: vec![0; nodes * nodes],
            slow_us,
            base_us: rng.u64(100..3_000),
            jitter_us: rng.u64(100..5_000),
            loss_percent: if has(FaultKind::Loss) { rng.u8(1..30) } else { 0 },
            duplicate_percent: if has(FaultKind::Duplicate) { rng.u8(1..30) } else { 0 },
            delay_percent: if has(FaultKind::Delay) { rng.u8(1..5) } else { 0 },
            in_order: !has(FaultKind::Reorder),
            last_arrival: vec![0; nodes * nodes],
            bytes_per_second: has(FaultKind::LowBandwidth).then(|| 40_000 << rng.u8(0..6)),
            busy_until: vec![0; nodes * nodes],
        }
    }

    /// True if bandwidth is limited, so that the size of messages matters.
    pub(crate) const fn has_low_bandwidth(&self) -> bool {
        self.bytes_per_second.is_some()
    }

    /// When the last byte of a message sent now leaves the host, in microseconds.
    pub(crate) fn sent_by(&mut self, from: usize, to: usize, now_us: u64, bytes: usize) -> u64 {
        let Some(rate) = self.bytes_per_second else { return now_us };
        let busy_until = &mut self.busy_until[from * self.nodes + to];
        let sent = now_us.max(*busy_until) + bytes as u64 * 1_000_000 / rate;
        *busy_until = sent.min(now_us + BACKLOG_US_MAX);
        *busy_until
    }

    /// Arrival times of a message, in microseconds: none, one or two.
    pub(crate) fn arrivals(
        &mut self,
        rng: &mut Rng,
        coverage: &mut Coverage,
        from: usize,
        to: usize,
        now_us: u64,
    ) -> [Option<u64>; 2] {
        let path = from * self.nodes + to;
        if self.cuts[path] > 0 {
            coverage.hit(CoveragePoint::MessageCut);
            return [None, None];
        }
        if rng.u8(0..100) < self.loss_percent {
            coverage.hit(CoveragePoint::MessageLost);
            return [None, None];
        }
        let previous = self.last_arrival[path];
        let first = self.arrival(rng, from, to, now_us);
        coverage.hit_if(first < previous, CoveragePoint::MessageOvertakes);
        let again = rng.u8(0..100) < self.duplicate_percent;
        let second = again.then(|| self.arrival(rng, from, to, now_us));
        [Some(first), second]
    }

    fn arrival(&mut self, rng: &mut Rng, from: usize, to: usize, now_us: u64) -> u64 {
        let path = from * self.nodes + to;
        let mut at = now_us
            + self.base_us
            + rng.u64(0..self.jitter_us)
            + self.slow_us[from]
            + self.slow_us[to];
        if rng.u8(0..100) < self.delay_percent {
            return at + rng.u64(100_000..15_000_000);
        }
        if self.in_order {
            at = at.max(self.last_arrival[path] + 1);
        }
        self.last_arrival[path] = at;
        at
    }

    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.cuts[from * self.nodes + to] += 1;
    }

    pub(crate) fn heal(&mut self, from: usize, to: usize) {
        let cuts = &mut self.cuts[from * self.nodes + to];
        *cuts = cuts.saturating_sub(1);
    }

    pub(crate) fn is_cut(&self, a: usize, b: usize) -> bool {
        self.cuts[a * self.nodes + b] > 0 || self.cuts[b * self.nodes + a] > 0
    }

    /// Repairs everything except the latency: slow hosts must also meet the limits.
    pub(crate) fn heal_all(&mut self) {
        self.bytes_per_second = None;
        self.cuts.fill(0);
        self.loss_percent = 0;
        self.duplicate_percent = 0;
        self.delay_percent = 0;
    }
}
