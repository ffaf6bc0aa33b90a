//! The clock of a process: it never goes back, and is slewed towards wall time.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use protocol::ClockState;
use session::Time;

use crate::limits::{SLEW_HORIZON_S, SLEW_PPM_MAX, STEP_US};
use crate::read_mostly::ReadMostly;
use crate::system::uptime;

/// Each tick chooses a new slew rate. A rate applies for at most this time, in microseconds. If the
/// next tick is late, because the process or the machine was paused, the rest of the time passes at
/// the speed of the monotonic clock.
const SLEWED_US_MAX: u64 = 1_000_000;

/// Both clocks of the machine, read together, in microseconds.
#[derive(Clone, Copy, Debug)]
struct Reading {
    /// The [`uptime`].
    monotonic: u64,
    /// Since the Unix epoch.
    wall: u64,
}

impl Reading {
    fn now() -> Self {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { monotonic: micros(uptime()), wall: micros(wall) }
    }
}

/// The clocks of the other members, compared with this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerClocks {
    /// There are no other members.
    Absent,
    /// No recent measurement exists.
    Silent,
    /// More than half of them are ahead by at least this many milliseconds.
    Ahead(i64),
}

/// Result of an adjustment to the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClockAdjustment {
    /// The clock is slewed towards the wall clock.
    Slewing,
    /// The clock was behind and was stepped forward.
    Set,
    /// The wall clock is far off and is ignored.
    Refused,
}

/// A clock that follows the monotonic clock, up to half a percent faster or slower.
// Rule monotonic-time (H2).
#[derive(Clone, Copy, Debug)]
struct SlewedClock {
    /// Monotonic time of the last adjustment, in microseconds.
    monotonic: u64,
    /// This clock's time at that adjustment, in microseconds since the Unix epoch.
    time: u64,
    /// Slew rate since then, relative to the monotonic clock, in parts per million.
    rate_ppm: i64,
}

impl SlewedClock {
    const fn new(reading: Reading) -> Self {
        Self { monotonic: reading.monotonic, time: reading.wall, rate_ppm: 0 }
    }

    fn at(&self, monotonic: u64) -> u64 {
        let elapsed = monotonic.saturating_sub(self.monotonic);
        let slewed = i64::try_from(elapsed.min(SLEWED_US_MAX)).unwrap_or(i64::MAX);
        let slewed = slewed.saturating_mul(self.rate_ppm);
        self.time.saturating_add(elapsed).saturating_add_signed(slewed / 1_000_000)
    }

    /// Slews the time towards the wall clock, or steps it forward, for example after a suspend. A
    /// wall clock that is far off is followed only as far as the other members confirm it: setting
    /// a machine's clock wrong must not expire all sessions.
    fn adjust(&mut self, reading: Reading, others: PeerClocks) -> ClockAdjustment {
        let time = self.at(reading.monotonic);
        let behind = i64::try_from(reading.wall).unwrap_or(i64::MAX)
            - i64::try_from(time).unwrap_or(i64::MAX);
        let confirmed = match others {
            PeerClocks::Absent => behind,
            PeerClocks::Silent => 0,
            PeerClocks::Ahead(ms) => behind.min(ms.saturating_mul(1_000)),
        };
        if behind > STEP_US && confirmed > STEP_US {
            let time = time.saturating_add_signed(confirmed);
            *self = Self { monotonic: reading.monotonic, time, rate_ppm: 0 };
            return ClockAdjustment::Set;
        }
        let slew = (behind / SLEW_HORIZON_S).clamp(-SLEW_PPM_MAX, SLEW_PPM_MAX);
        let is_far = behind.abs() > STEP_US;
        let diverges = match others {
            PeerClocks::Absent => false,
            PeerClocks::Silent => is_far,
            // Half the offset at which this clock would count as wrong (rule H3).
            PeerClocks::Ahead(ms) if behind > 0 => {
                is_far && ms.saturating_mul(1_000) <= -STEP_US / 2
            }
            PeerClocks::Ahead(ms) => is_far && ms.saturating_mul(1_000) >= STEP_US / 2,
        };
        let rate_ppm = if diverges { 0 } else { slew };
        *self = Self { monotonic: reading.monotonic, time, rate_ppm };
        if diverges { ClockAdjustment::Refused } else { ClockAdjustment::Slewing }
    }
}

/// The clock that all shards of a process share.
#[derive(Debug)]
pub(crate) struct Clock {
    slewed: ReadMostly<SlewedClock>,
    /// Offset of the cluster time from this clock, in milliseconds; 0 unless this clock is wrong.
    cluster_ahead_ms: AtomicI64,
}

impl Clock {
    pub(crate) fn new() -> Self {
        let slewed = ReadMostly::new(SlewedClock::new(Reading::now()));
        Self { slewed, cluster_ahead_ms: AtomicI64::new(0) }
    }

    /// The current time; never goes back.
    pub(crate) fn now(&self) -> Time {
        let slewed = self.slewed.read();
        Time(slewed.at(micros(uptime())) / 1_000)
    }

    /// Offset of this machine's wall clock from this clock, in milliseconds.
    pub(crate) fn wall_ahead_ms(&self) -> i64 {
        let reading = Reading::now();
        let time = self.slewed.read().at(reading.monotonic);
        let signed = |us: u64| i64::try_from(us / 1_000).unwrap_or(i64::MAX);
        signed(reading.wall).saturating_sub(signed(time))
    }

    /// The current cluster time. It may go back when this clock turns out to be wrong.
    // Rule wrong-clock (H3).
    pub(crate) fn cluster_time(&self) -> Time {
        let ahead_ms = self.cluster_ahead_ms.load(Ordering::Relaxed);
        Time(self.now().0.saturating_add_signed(ahead_ms))
    }

    /// Applies the result of the comparison with the other members' clocks. Logs a change.
    // Rule wrong-clock (H3).
    pub(crate) fn note(&self, state: ClockState, members: usize) {
        let ahead_ms = match state {
            ClockState::Wrong { cluster_ahead_ms } => cluster_ahead_ms,
            ClockState::Right | ClockState::Unknown => 0,
        };
        let was_wrong = self.cluster_ahead_ms.swap(ahead_ms, Ordering::Relaxed) != 0;
        match (state, was_wrong) {
            (ClockState::Wrong { cluster_ahead_ms }, false) => {
                let reason = wrong_clock(cluster_ahead_ms, members);
                tracing::error!("{reason}; until then other members execute its writes");
            }
            (ClockState::Right | ClockState::Unknown, true) => {
                tracing::warn!("this machine's clock agrees with the others again");
            }
            _ => {}
        }
    }

    /// Slews the clock towards wall time. Called at every tick.
    pub(crate) fn adjust(&self, others: PeerClocks) -> ClockAdjustment {
        let mut slewed = self.slewed.write();
        slewed.adjust(Reading::now(), others)
    }

    /// Moves this clock forward, for tests. The wall clock stays behind. This clock follows it by
    /// running slightly slower, and never goes back.
    #[cfg(feature = "testing")]
    pub(crate) fn advance(&self, by: Duration) {
        let mut slewed = self.slewed.write();
        slewed.time = slewed.time.saturating_add(micros(by));
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Message about a wrong clock of this machine.
// Rule wrong-clock (H3).
pub(crate) fn wrong_clock(cluster_ahead_ms: i64, members: usize) -> String {
    let whose = if members == 2 { "the other member's" } else { "most members' clocks" };
    let seconds = cluster_ahead_ms.unsigned_abs() / 1_000;
    let tenths = cluster_ahead_ms.unsigned_abs() % 1_000 / 100;
    let (how, remedy) = if cluster_ahead_ms < 0 {
        // Within a process, time never goes back (rule H2).
        ("ahead of", "correct it (run NTP or chrony), then restart this node")
    } else {
        ("behind", "correct it (run NTP or chrony); this node then resumes automatically")
    };
    // With two members, either clock may be the wrong one.
    let doubt = if members == 2 { "; if it is right, correct the other clock" } else { "" };
    format!("this machine's clock is {seconds}.{tenths} s {how} {whose}: {remedy}{doubt}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const START: u64 = 1_800_000_000 * SECOND;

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
            slewed.adjust(Reading { monotonic, wall }, PeerClocks::Absent);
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
        slewed.adjust(Reading { monotonic: 0, wall: START + 150_000 }, PeerClocks::Absent);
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
            slewed.adjust(Reading { monotonic: monotonic * SECOND, wall }, PeerClocks::Absent);
            let time = slewed.at(monotonic * SECOND);
            assert!(time >= last, "after {monotonic} s");
            last = time;
        }
    }

    /// Tests rule monotonic-time (H2): the monotonic clock may stand still while the machine sleeps
    /// or its host pauses it.
    #[test]
    fn after_a_suspend_the_wall_clock_is_followed_at_once() {
        let mut slewed = started();
        let wall = START + 3_600 * SECOND;
        let reading = Reading { monotonic: SECOND, wall };
        assert_eq!(slewed.adjust(reading, PeerClocks::Absent), ClockAdjustment::Set);
        assert_eq!(slewed.at(SECOND), wall);
        let mut slewed = started();
        assert_eq!(slewed.adjust(reading, PeerClocks::Ahead(3_600_000)), ClockAdjustment::Set);
        assert_eq!(slewed.at(SECOND), START + SECOND + 3_599 * SECOND, "the smaller offset wins");
    }

    /// Tests rule monotonic-time (H2): without confirmation by the others, a wall clock that is off
    /// by an hour is not followed, neither by a step nor by slewing. The others' clocks alone do
    /// not move this clock either.
    #[test]
    fn a_wall_clock_that_is_set_wrong_is_not_followed() {
        let hour = 3_600 * SECOND;
        for wall in [START + hour, START - hour] {
            let mut slewed = started();
            // The others have the true time.
            let ahead = |slewed: &SlewedClock, at: u64| {
                let off =
                    i64::try_from(START + at).unwrap() - i64::try_from(slewed.at(at)).unwrap();
                PeerClocks::Ahead(off / 1_000)
            };
            for tick in 1..=72_000 {
                let monotonic = tick * 50_000;
                let others = ahead(&slewed, monotonic);
                let reading = Reading { monotonic, wall: wall + monotonic };
                assert_ne!(slewed.adjust(reading, others), ClockAdjustment::Set);
            }
            let error = slewed.at(hour).abs_diff(START + hour);
            assert!(error <= STEP_US.unsigned_abs() / 2 + 1_000, "{error} us off after an hour");
        }
        let mut slewed = started();
        for others in [
            PeerClocks::Silent,
            PeerClocks::Ahead(0),
            PeerClocks::Ahead(150),
            PeerClocks::Ahead(-9),
        ] {
            let ahead = Reading { monotonic: SECOND, wall: START + hour };
            assert_ne!(slewed.adjust(ahead, others), ClockAdjustment::Set, "{others:?}");
        }
        let right = Reading { monotonic: SECOND, wall: START + SECOND };
        assert_eq!(slewed.adjust(right, PeerClocks::Ahead(3_600_000)), ClockAdjustment::Slewing);
        assert_eq!(slewed.at(SECOND), START + SECOND);
    }

    /// Tests rule wrong-clock (H3): the message names the problem, the offset and the remedy.
    #[test]
    fn a_wrong_clock_is_explained() {
        for (ahead_ms, members, expected) in [
            (
                -60_040,
                3,
                "this machine's clock is 60.0 s ahead of most members' clocks: correct it (run NTP \
                 or chrony), then restart this node",
            ),
            (
                250,
                5,
                "this machine's clock is 0.2 s behind most members' clocks: correct it (run NTP \
                 or chrony); this node then resumes automatically",
            ),
            (
                3_600_000,
                2,
                "this machine's clock is 3600.0 s behind the other member's: correct it (run NTP \
                 or chrony); this node then resumes automatically; if it is right, correct the \
                 other clock",
            ),
        ] {
            assert_eq!(wrong_clock(ahead_ms, members), expected);
        }
    }
}
