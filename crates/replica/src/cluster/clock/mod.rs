//! The clock of a process. It starts at the time of its cluster, never goes back while the process
//! serves, and does not jump with the wall clock.

mod record;
mod slewed;

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use protocol::{ClockState, UnavailableReason};
use session::{SKEW_MS_MAX, Time};
use tokio::time::Instant;

pub(crate) use self::record::ClockRecord;
pub(crate) use self::slewed::{ClockAdjustment, PeerClocks};
use self::slewed::{JUMP_US, Reading, SlewedClock};
use crate::read_mostly::ReadMostly;
use crate::system::uptime;

/// No clock is set beyond the year 2109: log indexes follow from it (rule G3).
const TIME_MAX: Time = Time(1 << 42);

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

    /// When this clock will show `time`, for a timer. Timers for the same time fire together.
    pub(crate) fn instant_of(&self, time: Time) -> Instant {
        let now_us = self.slewed.read().at(micros(uptime()));
        Instant::now() + Duration::from_micros(time.0.saturating_mul(1_000).saturating_sub(now_us))
    }

    /// The next time that is a multiple of `interval`. Periodic tasks that sleep until then share a
    /// wake-up with the heartbeats.
    pub(crate) fn next_multiple_of(&self, interval: Duration) -> Instant {
        let interval_ms = micros(interval) / 1_000;
        self.instant_of(Time((self.now().0 + 1).next_multiple_of(interval_ms)))
    }

    /// Offset of this machine's wall clock from this clock, in milliseconds.
    pub(crate) fn wall_ahead_ms(&self) -> i64 {
        self.slewed.read().wall_ahead_us(Reading::now()) / 1_000
    }

    /// The same, but 0 unless the wall clock has jumped. It converts the dates of applications.
    #[cfg(any(feature = "keyspace", test))]
    pub(crate) fn wall_jump_ms(&self) -> i64 {
        let ahead_ms = self.wall_ahead_ms() - self.cluster_ahead_ms.load(Ordering::Relaxed);
        if ahead_ms.abs() > JUMP_US / 1_000 { ahead_ms } else { 0 }
    }

    /// Sets the time, also backwards, unless it is within the tolerance and `error` of the present
    /// one. Only for a process that has never served. Returns whether the time has changed.
    // Rule start-at-cluster-time (H5).
    pub(crate) fn set(&self, time: Time, error: Duration) -> bool {
        let ahead_ms = time.0.wrapping_sub(self.now().0).cast_signed();
        let differs = ahead_ms.unsigned_abs() > SKEW_MS_MAX + micros(error) / 1_000;
        let is_set = differs && time < TIME_MAX;
        if is_set {
            self.slewed.write().step(ahead_ms * 1_000);
        }
        is_set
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
        self.slewed.write().step(i64::try_from(micros(by)).unwrap_or(i64::MAX));
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Message about a wrong clock of this machine.
// Rule wrong-clock (H3).
pub(crate) fn wrong_clock(cluster_ahead_ms: i64, members: usize) -> String {
    let reason = UnavailableReason::WrongClock { cluster_ahead_ms, members };
    let remedy = if cluster_ahead_ms < 0 {
        // Within a process, time never goes back (rule H2).
        "correct it (run NTP or chrony), then restart this node"
    } else {
        "correct it (run NTP or chrony); this node then resumes automatically"
    };
    // With two members, either clock may be the wrong one.
    let other = if members == 2 { "; if it is right, correct the other clock" } else { "" };
    format!("{reason}: {remedy}{other}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_set_only_to_a_possible_time_that_clearly_differs() {
        let clock = Clock::new();
        let hour = Duration::from_secs(3_600);
        let earlier = clock.now().minus(3_000_000);
        assert!(!clock.set(earlier, hour) && !clock.set(TIME_MAX, Duration::ZERO));
        assert!(clock.set(earlier, Duration::ZERO));
        assert!(clock.wall_jump_ms() >= 2_999_000);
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
