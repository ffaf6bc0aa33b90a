//! How the time of a process follows the wall clock and the other members.

use std::time::{SystemTime, UNIX_EPOCH};

use super::micros;
use crate::system::uptime;

/// A wall clock that is off by more than this has jumped, in microseconds. Equal to the offset at
/// which a clock counts as wrong (rule H3).
pub(super) const JUMP_US: i64 = 200_000;

/// A difference from the wall clock is slewed away over this many seconds, as far as the rate allows.
const WALL_HORIZON_S: i64 = 10;

/// Largest rate towards the wall clock, in parts per million.
const WALL_PPM_MAX: i64 = 5_000;

/// The same after a jump, as in ntpd. The two sides of a cut then stay close for minutes.
const JUMPED_WALL_PPM_MAX: i64 = 500;

/// The same pair for a difference from cluster time. It is measured twice a second, so a shorter
/// horizon would overshoot. All timeouts of the node are off by the rate.
const CLUSTER_HORIZON_S: i64 = 2;
const CLUSTER_PPM_MAX: i64 = 100_000;

/// Each tick chooses a new slew rate. A rate applies for at most this time, in microseconds. If the
/// next tick is late, because the process or the machine was paused, the rest of the time passes at
/// the speed of the monotonic clock.
const SLEWED_US_MAX: u64 = 1_000_000;

/// Both clocks of the machine, read together, in microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// The [`uptime`].
    pub(super) monotonic: u64,
    /// Since the Unix epoch.
    pub(super) wall: u64,
}

impl Reading {
    pub(super) fn now() -> Self {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { monotonic: micros(uptime()), wall: micros(wall) }
    }
}

/// The clocks of the other members, compared with this one. All 0 if none was measured recently.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerClocks {
    /// More than half of them are ahead by at least this many milliseconds.
    pub(crate) most_ahead_ms: i64,
    /// How far cluster time is ahead (rule H3).
    pub(crate) cluster_ahead_ms: i64,
}

/// Result of an adjustment to the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClockAdjustment {
    /// The clock is slewed towards the wall clock.
    Slewing,
    /// The clock was behind and was stepped forward.
    Set,
    /// The wall clock has jumped, and this clock has not.
    Refused,
}

/// A clock that follows the monotonic clock, a little faster or slower.
// Rule monotonic-time (H2).
#[derive(Clone, Copy, Debug)]
pub(super) struct SlewedClock {
    /// Monotonic time of the last adjustment, in microseconds.
    monotonic: u64,
    /// This clock's time at that adjustment, in microseconds since the Unix epoch.
    time: u64,
    /// Slew rate since then, relative to the monotonic clock, in parts per million.
    rate_ppm: i64,
}

impl SlewedClock {
    pub(super) const fn new(reading: Reading) -> Self {
        Self { monotonic: reading.monotonic, time: reading.wall, rate_ppm: 0 }
    }

    pub(super) fn at(&self, monotonic: u64) -> u64 {
        let elapsed = monotonic.saturating_sub(self.monotonic);
        let slewed = i64::try_from(elapsed.min(SLEWED_US_MAX)).unwrap_or(i64::MAX);
        let slewed = slewed.saturating_mul(self.rate_ppm);
        self.time.saturating_add(elapsed).saturating_add_signed(slewed / 1_000_000)
    }

    pub(super) const fn step(&mut self, us: i64) {
        self.time = self.time.saturating_add_signed(us);
    }

    pub(super) fn wall_ahead_us(&self, reading: Reading) -> i64 {
        reading.wall.wrapping_sub(self.at(reading.monotonic)).cast_signed()
    }

    /// Slews the time towards cluster time, or else towards the wall clock. A step needs both as
    /// witnesses: setting a machine's clock wrong must not expire its sessions.
    pub(super) fn adjust(&mut self, reading: Reading, others: PeerClocks) -> ClockAdjustment {
        let wall_ahead = self.wall_ahead_us(reading);
        let time = self.at(reading.monotonic);
        *self = Self { monotonic: reading.monotonic, time, rate_ppm: 0 };

        let confirmed = wall_ahead.min(others.most_ahead_ms.saturating_mul(1_000));
        if confirmed > JUMP_US {
            self.step(confirmed);
            return ClockAdjustment::Set;
        }
        let cluster_ahead = others.cluster_ahead_ms.saturating_mul(1_000);
        let has_jumped = wall_ahead.saturating_abs() > JUMP_US;
        let (rate_ppm, ppm_max) = if cluster_ahead.saturating_abs() >= JUMP_US / 2 {
            (cluster_ahead / CLUSTER_HORIZON_S, CLUSTER_PPM_MAX)
        } else if has_jumped {
            (wall_ahead / WALL_HORIZON_S, JUMPED_WALL_PPM_MAX)
        } else {
            (wall_ahead / WALL_HORIZON_S, WALL_PPM_MAX)
        };
        self.rate_ppm = rate_ppm.clamp(-ppm_max, ppm_max);
        if has_jumped { ClockAdjustment::Refused } else { ClockAdjustment::Slewing }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const START: u64 = 1_800_000_000 * SECOND;

    fn all_ahead(ms: i64) -> PeerClocks {
        PeerClocks { most_ahead_ms: ms, cluster_ahead_ms: ms }
    }

    /// Tests rule monotonic-time (H2).
    #[test]
    fn a_clock_meets_cluster_time_whatever_its_wall_clock_says() {
        for offset in [10_000_000, -10_000_000] {
            let mut slewed = started();
            let mut cluster_ahead = offset;
            for monotonic in (0..110 * SECOND).step_by(500_000) {
                let reading = Reading { monotonic, wall: START + monotonic };
                cluster_ahead = slewed.wall_ahead_us(reading) + offset;
                slewed.adjust(reading, all_ahead(cluster_ahead / 1_000));
                assert!(slewed.rate_ppm.abs() <= CLUSTER_PPM_MAX);
            }
            assert!(cluster_ahead.abs() <= JUMP_US / 2, "{cluster_ahead} us of {offset} are left");
        }
    }

    fn started() -> SlewedClock {
        SlewedClock::new(Reading { monotonic: 0, wall: START })
    }

    /// Adjusts every 50 ms for `seconds`, with the wall clock off by `offset_us`. Returns the
    /// smallest and the largest step of the time between two adjustments.
    fn run(slewed: &mut SlewedClock, from: u64, seconds: u64, offset_us: i64) -> (u64, u64) {
        let (mut least, mut greatest) = (u64::MAX, 0);
        let mut last = slewed.at(from);
        for tick in 1..=seconds * 20 {
            let monotonic = from + tick * 50_000;
            let wall = (START + monotonic).saturating_add_signed(offset_us);
            slewed.adjust(Reading { monotonic, wall }, PeerClocks::default());
            let time = slewed.at(monotonic);
            (least, greatest) = (least.min(time - last), greatest.max(time - last));
            last = time;
        }
        (least, greatest)
    }

    /// Tests rule monotonic-time (H2).
    #[test]
    fn a_small_error_is_slewed_at_half_a_percent_at_most() {
        for offset in [150_000, -150_000, -3_600 * SECOND as i64] {
            let mut slewed = started();
            let (least, greatest) = run(&mut slewed, 0, 60, offset);
            assert!((49_750..=50_000).contains(&least.min(50_000)), "{offset}: {least}");
            assert!(greatest <= 50_250, "{offset}: {greatest}");
        }
        let mut slewed = started();
        run(&mut slewed, 0, 120, 150_000);
        let error = slewed.at(120 * SECOND).abs_diff(START + 120 * SECOND + 150_000);
        assert!(error < 1_000, "{error} us");
    }

    /// Tests rule monotonic-time (H2): a slew rate does not apply to the hours in which a machine
    /// sleeps.
    #[test]
    fn bound_slewed_us() {
        let mut slewed = started();
        slewed.adjust(Reading { monotonic: 0, wall: START + 150_000 }, PeerClocks::default());
        assert!(slewed.at(SLEWED_US_MAX) > START + SLEWED_US_MAX);
        let hour = 3_600 * SECOND;
        let ahead = slewed.at(hour) - (START + hour);
        assert_eq!(ahead, slewed.at(SLEWED_US_MAX) - (START + SLEWED_US_MAX));
    }

    /// Tests rule monotonic-time (H2): the time does not go back when the wall clock does.
    #[test]
    fn time_never_goes_back() {
        let mut slewed = started();
        let mut last = slewed.at(0);
        for (monotonic, wall) in [(1, START + 1), (2, 0), (3, START - SECOND), (4, START + 4)] {
            slewed.adjust(Reading { monotonic: monotonic * SECOND, wall }, PeerClocks::default());
            let time = slewed.at(monotonic * SECOND);
            assert!(time >= last, "after {monotonic} s");
            last = time;
        }
    }

    /// Tests rule monotonic-time (H2): the monotonic clock may stand still while a host pauses
    /// its virtual machine.
    #[test]
    fn a_jump_is_followed_only_if_the_others_confirm_it() {
        let mut slewed = started();
        let wall = START + 3_600 * SECOND;
        let reading = Reading { monotonic: SECOND, wall };
        assert_eq!(slewed.adjust(reading, PeerClocks::default()), ClockAdjustment::Refused);
        assert_eq!(slewed.at(SECOND), START + SECOND);
        let mut slewed = started();
        assert_eq!(slewed.adjust(reading, all_ahead(3_600_000)), ClockAdjustment::Set);
        assert_eq!(slewed.at(SECOND), START + SECOND + 3_599 * SECOND, "the smaller offset wins");
    }

    /// Tests rule monotonic-time (H2): without confirmation by the others, a wall clock that is off
    /// by an hour is not followed, neither by a step nor by slewing. The others' clocks alone do
    /// not step this clock either.
    #[test]
    fn a_wall_clock_that_is_set_wrong_is_not_followed() {
        let hour = 3_600 * SECOND;
        for wall in [START + hour, START - hour] {
            let mut slewed = started();
            // The others have the true time.
            let ahead = |slewed: &SlewedClock, at: u64| {
                let off =
                    i64::try_from(START + at).unwrap() - i64::try_from(slewed.at(at)).unwrap();
                all_ahead(off / 1_000)
            };
            for tick in 1..=72_000 {
                let monotonic = tick * 50_000;
                let others = ahead(&slewed, monotonic);
                let reading = Reading { monotonic, wall: wall + monotonic };
                assert_ne!(slewed.adjust(reading, others), ClockAdjustment::Set);
            }
            let error = slewed.at(hour).abs_diff(START + hour);
            assert!(error <= JUMP_US.unsigned_abs() / 2 + 1_000, "{error} us off after an hour");
        }
        let mut slewed = started();
        for others in [all_ahead(0), all_ahead(150), all_ahead(-9)] {
            let ahead = Reading { monotonic: SECOND, wall: START + hour };
            assert_ne!(slewed.adjust(ahead, others), ClockAdjustment::Set, "{others:?}");
        }
        let right = Reading { monotonic: SECOND, wall: START + SECOND };
        assert_eq!(slewed.adjust(right, all_ahead(3_600_000)), ClockAdjustment::Slewing);
        assert_eq!(slewed.at(SECOND), START + SECOND);
    }
}
