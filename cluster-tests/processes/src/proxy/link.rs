//! One direction between two nodes: decides what happens to each datagram. Pure: time is an
//! argument, and a seed decides the random faults.

use std::time::{Duration, Instant};

use serde::Serialize;

/// Longest wait for a slow link, as in the buffer of a router. Later datagrams are dropped.
const QUEUE_MAX: Duration = Duration::from_millis(500);

/// Delayed bytes in one direction: room for a QUIC window, and below 100 MiB for five nodes.
const DELAYED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Network conditions in one direction. The default is a perfect network.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Conditions {
    pub loss_percent: f64,
    /// Number of datagrams that are lost in a row; 0 means 1. The percentage stays the same.
    pub loss_burst: u32,
    pub delay: Duration,
    /// Additional random delay, up to this. Later datagrams can arrive first.
    pub jitter: Duration,
    pub bits_per_second: Option<u64>,
    pub duplication_percent: f64,
    /// Datagrams that get the additional delay `reordering_delay`, so that later ones arrive first.
    pub reordering_percent: f64,
    pub reordering_delay: Duration,
}

impl Conditions {
    pub const PERFECT: Self = Self {
        loss_percent: 0.0,
        loss_burst: 0,
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
        bits_per_second: None,
        duplication_percent: 0.0,
        reordering_percent: 0.0,
        reordering_delay: Duration::ZERO,
    };
}

/// Counts of datagrams. All but `cut_off`, `lost` and `overflowed` were delivered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct DatagramCounts {
    pub delivered: u64,
    /// Dropped by a partition.
    pub cut_off: u64,
    pub lost: u64,
    pub delayed: u64,
    pub duplicated: u64,
    pub reordered: u64,
    /// Dropped because too many datagrams waited for a slow link.
    pub overflowed: u64,
}

impl DatagramCounts {
    fn combine(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            delivered: combine(self.delivered, other.delivered),
            cut_off: combine(self.cut_off, other.cut_off),
            lost: combine(self.lost, other.lost),
            delayed: combine(self.delayed, other.delayed),
            duplicated: combine(self.duplicated, other.duplicated),
            reordered: combine(self.reordered, other.reordered),
            overflowed: combine(self.overflowed, other.overflowed),
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.combine(other, |a, b| a + b)
    }

    /// The difference to an earlier count.
    pub(crate) fn since(self, before: Self) -> Self {
        self.combine(before, |now, before| now - before)
    }

    /// Whether all faults of these conditions really occurred. A low rate need not drop anything.
    #[cfg(test)]
    pub(crate) fn prove(&self, conditions: &Conditions) -> bool {
        let has_delay = !(conditions.delay + conditions.jitter).is_zero();
        let required = [
            (conditions.loss_percent > 0.0, self.lost),
            (has_delay || conditions.bits_per_second.is_some(), self.delayed),
            (conditions.duplication_percent > 0.0, self.duplicated),
            (conditions.reordering_percent > 0.0, self.reordered),
        ];
        required.into_iter().all(|(is_required, count)| count > 0 || !is_required)
    }
}

impl std::fmt::Display for DatagramCounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} datagrams delivered", self.delivered)?;
        let others = [
            (self.cut_off, "cut off"),
            (self.lost, "lost"),
            (self.delayed, "delayed"),
            (self.duplicated, "duplicated"),
            (self.reordered, "reordered"),
            (self.overflowed, "dropped by a full queue"),
        ];
        let mut others = others.into_iter().filter(|(count, _)| *count > 0);
        others.try_for_each(|(count, what)| write!(f, ", {count} {what}"))
    }
}

/// When a datagram is delivered: never, once, or twice.
pub(super) type DeliveryTimes = [Option<Instant>; 2];

const DROPPED: DeliveryTimes = [None, None];

/// The state of one direction.
#[derive(Debug)]
pub(super) struct LinkState {
    pub(super) conditions: Conditions,
    /// Drops everything, whatever the conditions are.
    pub(super) is_cut_off: bool,
    pub(super) counts: DatagramCounts,
    random: fastrand::Rng,
    /// Datagrams that are still to be lost in the current burst.
    burst_left: u32,
    /// When a slow link has sent everything that it has accepted.
    busy_until: Option<Instant>,
    delayed_bytes: usize,
}

impl LinkState {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            conditions: Conditions::PERFECT,
            is_cut_off: false,
            counts: DatagramCounts::default(),
            random: fastrand::Rng::with_seed(seed),
            burst_left: 0,
            busy_until: None,
            delayed_bytes: 0,
        }
    }

    /// Handles a datagram of this length. Call [`Self::delivered`] for each delivery.
    pub(super) fn handle_datagram(&mut self, now: Instant, bytes: usize) -> DeliveryTimes {
        if self.is_cut_off {
            self.counts.cut_off += 1;
            return DROPPED;
        }
        if self.is_lost() {
            self.counts.lost += 1;
            return DROPPED;
        }
        let is_duplicated = self.draw(self.conditions.duplication_percent);
        let all_bytes = if is_duplicated { 2 * bytes } else { bytes };
        let sent = self.queue(now, bytes);
        let Some(sent) = sent.filter(|_| self.delayed_bytes + all_bytes <= DELAYED_BYTES_MAX)
        else {
            self.counts.overflowed += 1;
            return DROPPED;
        };
        let jitter = self.conditions.jitter.mul_f64(self.random.f64());
        let mut due = sent + self.conditions.delay + jitter;
        self.counts.delivered += 1;
        self.counts.delayed += u64::from(due > now);
        self.counts.duplicated += u64::from(is_duplicated);
        if self.draw(self.conditions.reordering_percent) {
            self.counts.reordered += 1;
            due += self.conditions.reordering_delay;
        }
        self.delayed_bytes += all_bytes;
        [Some(due), is_duplicated.then_some(due)]
    }

    pub(super) const fn delivered(&mut self, bytes: usize) {
        self.delayed_bytes -= bytes;
    }

    fn is_lost(&mut self) -> bool {
        if self.burst_left > 0 {
            self.burst_left -= 1;
            return true;
        }
        // With loss l and bursts of b, a burst begins with probability l / (l + b(1 - l)).
        let (loss, burst) = (self.conditions.loss_percent, self.conditions.loss_burst.max(1));
        let is_lost = self.draw(100.0 * loss / (loss + f64::from(burst) * (100.0 - loss)));
        self.burst_left = if is_lost { burst - 1 } else { 0 };
        is_lost
    }

    fn draw(&mut self, percent: f64) -> bool {
        percent > 0.0 && self.random.f64() * 100.0 < percent
    }

    /// When a slow link has sent the datagram; `None` if its queue is full.
    fn queue(&mut self, now: Instant, bytes: usize) -> Option<Instant> {
        let Some(rate) = self.conditions.bits_per_second else {
            self.busy_until = None;
            return Some(now);
        };
        let start = self.busy_until.map_or(now, |until| until.max(now));
        if start - now > QUEUE_MAX {
            return None;
        }
        self.busy_until = Some(start + Duration::from_secs_f64(bytes as f64 * 8.0 / rate as f64));
        self.busy_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COUNT: usize = 10_000;
    const BYTES: usize = 1_200;
    const MS: Duration = Duration::from_millis(1);

    /// Sends datagrams a millisecond apart, and returns the delay of each.
    fn send(conditions: Conditions, count: usize) -> (Vec<Option<Duration>>, DatagramCounts) {
        let mut link = LinkState { conditions, ..LinkState::new(7) };
        let start = Instant::now();
        let (mut pending, mut delays) = (Vec::<Instant>::new(), Vec::new());
        for number in 0..count {
            let now = start + MS * u32::try_from(number).unwrap();
            pending.extract_if(.., |due| *due <= now).for_each(|_| link.delivered(BYTES));
            let times = link.handle_datagram(now, BYTES);
            pending.extend(times.into_iter().flatten());
            delays.push(times[0].map(|due| due - now));
        }
        (delays, link.counts)
    }

    fn is_about(count: u64, percent: f64) -> bool {
        (count as f64 - COUNT as f64 * percent / 100.0).abs() < COUNT as f64 * 0.02
    }

    #[test]
    fn a_perfect_link_delivers_everything_at_once_and_a_cut_one_nothing() {
        let (delays, counts) = send(Conditions::PERFECT, COUNT);
        assert!(delays.iter().all(|delay| *delay == Some(Duration::ZERO)));
        let delivered = COUNT as u64;
        assert_eq!(counts, DatagramCounts { delivered, ..DatagramCounts::default() });
        let mut link = LinkState { is_cut_off: true, ..LinkState::new(7) };
        assert_eq!(link.handle_datagram(Instant::now(), BYTES), DROPPED);
    }

    #[test]
    fn the_configured_percentage_is_lost_in_bursts_of_the_configured_length() {
        for loss_percent in [1.0, 5.0, 20.0, 40.0] {
            for loss_burst in [0, 1, 5] {
                let conditions = Conditions { loss_percent, loss_burst, ..Conditions::PERFECT };
                let (delays, counts) = send(conditions, COUNT);
                assert!(is_about(counts.lost, loss_percent), "{conditions:?}: {counts}");
                let lost: Vec<bool> = delays.iter().map(Option::is_none).collect();
                let mut bursts: Vec<usize> =
                    lost.chunk_by(|a, b| a == b).filter(|run| run[0]).map(<[bool]>::len).collect();
                // The last one may be incomplete.
                bursts.pop();
                let length = loss_burst.max(1) as usize;
                assert!(bursts.iter().all(|burst| burst.is_multiple_of(length)), "{bursts:?}");
            }
        }
    }

    #[test]
    fn delay_is_constant_and_jitter_reorders() {
        let (delay, jitter) = (200 * MS, 50 * MS);
        let (delays, counts) = send(Conditions { delay, ..Conditions::PERFECT }, 100);
        assert!(delays.iter().all(|found| *found == Some(delay)));
        assert_eq!(counts.delayed, 100);
        let (delays, _) = send(Conditions { delay, jitter, ..Conditions::PERFECT }, 1_000);
        let delays: Vec<Duration> = delays.into_iter().map(Option::unwrap).collect();
        assert!(delays.iter().all(|found| (delay..=delay + jitter).contains(found)));
        assert!(delays.windows(2).any(|two| two[0] > two[1] + MS), "no datagram is reordered");
    }

    #[test]
    fn a_slow_link_delivers_its_rate_with_a_limited_queue() {
        // 1,200 bytes per millisecond are 9.6 Mbit/s.
        let conditions = Conditions { bits_per_second: Some(1_000_000), ..Conditions::PERFECT };
        let (delays, counts) = send(conditions, COUNT);
        let bits = counts.delivered as f64 * BYTES as f64 * 8.0;
        let seconds = COUNT as f64 / 1e3 + QUEUE_MAX.as_secs_f64();
        assert!((0.9..1.01).contains(&(bits / seconds / 1e6)), "{counts}");
        assert!(counts.overflowed > 0);
        let longest = delays.into_iter().flatten().max().unwrap();
        assert!(longest > QUEUE_MAX / 2 && longest <= QUEUE_MAX + 10 * MS, "{longest:?}");
    }

    #[test]
    fn the_configured_percentages_are_duplicated_and_reordered() {
        let conditions = Conditions {
            duplication_percent: 20.0,
            reordering_percent: 30.0,
            reordering_delay: 10 * MS,
            ..Conditions::PERFECT
        };
        let (delays, counts) = send(conditions, COUNT);
        assert!(is_about(counts.reordered, 30.0) && is_about(counts.duplicated, 20.0), "{counts}");
        assert!(delays.iter().all(|delay| [Some(Duration::ZERO), Some(10 * MS)].contains(delay)));
    }

    #[test]
    fn delayed_bytes_are_limited() {
        let conditions = Conditions { delay: 1_000_000 * MS, ..Conditions::PERFECT };
        let (_, counts) = send(conditions, COUNT);
        assert_eq!(counts.delivered, (DELAYED_BYTES_MAX / BYTES) as u64);
        assert_eq!(counts.delivered + counts.overflowed, COUNT as u64);
    }

    #[test]
    fn counts_prove_a_fault_only_if_it_occurred() {
        let conditions = Conditions {
            loss_percent: 1.0,
            delay: MS,
            duplication_percent: 1.0,
            reordering_percent: 1.0,
            ..Conditions::PERFECT
        };
        let none = DatagramCounts::default();
        let all = DatagramCounts { lost: 1, delayed: 1, duplicated: 1, reordered: 1, ..none };
        assert!(all.prove(&conditions) && none.prove(&Conditions::PERFECT));
        for missing in [
            DatagramCounts { lost: 0, ..all },
            DatagramCounts { delayed: 0, ..all },
            DatagramCounts { duplicated: 0, ..all },
            DatagramCounts { reordered: 0, ..all },
        ] {
            assert!(!missing.prove(&conditions), "{missing}");
        }
    }
}
