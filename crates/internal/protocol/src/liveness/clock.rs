//! Whether this process's clock is right, judged by the clocks of the other members.

use session::{Incarnation, Time};

use super::offset::{OFFSET_MS_MAX, Offset};

/// A wrong clock is right again below this difference from cluster time, in milliseconds. The gap
/// to `OFFSET_MS_MAX` prevents flapping.
const RECOVERED_OFFSET_MS: u64 = OFFSET_MS_MAX * 3 / 4;

/// A change of the measured difference is reported above this many milliseconds.
const OFFSET_CHANGE_MS_MIN: u64 = OFFSET_MS_MAX / 4;

/// State of this process's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClockState {
    /// It has not been compared with the clocks of other members yet.
    Unknown,
    /// It agrees with the other members, or there are none.
    Right,
    /// It is wrong.
    Wrong {
        /// How far cluster time is ahead of this clock, in milliseconds; negative if this clock is
        /// ahead.
        cluster_ahead_ms: i64,
    },
}

impl ClockState {
    /// Converts a reading of this clock to cluster time.
    // Rule wrong-clock (H3).
    #[must_use]
    pub const fn to_cluster(self, now: Time) -> Time {
        match self {
            Self::Wrong { cluster_ahead_ms } => Time(now.0.saturating_add_signed(cluster_ahead_ms)),
            Self::Unknown | Self::Right => now,
        }
    }

    /// Converts cluster time to a reading of this clock.
    // Rule wrong-clock (H3).
    #[must_use]
    pub const fn from_cluster(self, cluster: Time) -> Time {
        match self {
            Self::Wrong { cluster_ahead_ms } => {
                Time(cluster.0.saturating_add_signed(cluster_ahead_ms.saturating_neg()))
            }
            Self::Unknown | Self::Right => cluster,
        }
    }

    /// True if the shards must be told of the change to `next`.
    pub(super) fn is_outdated_by(self, next: Self) -> bool {
        match (self, next) {
            (Self::Wrong { cluster_ahead_ms: old }, Self::Wrong { cluster_ahead_ms: new }) => {
                old.abs_diff(new) > OFFSET_CHANGE_MS_MIN
            }
            _ => self != next,
        }
    }
}

/// How far cluster time is ahead of the clock of the process `own`. It is the median of all clocks,
/// including its own. With an even number of clocks, the clock of the process that started first
/// counts twice, so that of two members the one that started later is wrong.
pub(super) fn median(
    own: Incarnation,
    peers: impl Iterator<Item = (Incarnation, Offset)>,
) -> Offset {
    let own = (own, Offset::default());
    let mut clocks: Vec<(Incarnation, Offset)> = std::iter::once(own).chain(peers).collect();
    if clocks.len().is_multiple_of(2) {
        clocks.extend(clocks.iter().min_by_key(|(incarnation, _)| *incarnation).copied());
    }
    clocks.sort_unstable_by_key(|(_, offset)| (offset.proven_ms(), offset.ahead_ms));
    clocks[clocks.len() / 2].1
}

/// Judges the clock of the process `own` by the [`median`]. `previous` is the last result.
// Rule wrong-clock (H3).
pub(super) fn evaluate(
    own: Incarnation,
    peers: impl Iterator<Item = (Incarnation, Offset)>,
    previous: ClockState,
) -> ClockState {
    let median = median(own, peers);
    let bound = match previous {
        ClockState::Wrong { .. } => RECOVERED_OFFSET_MS,
        ClockState::Unknown | ClockState::Right => OFFSET_MS_MAX,
    };
    if median.proven_ms().unsigned_abs() > bound {
        ClockState::Wrong { cluster_ahead_ms: median.ahead_ms }
    } else {
        ClockState::Right
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn exact(ahead_ms: i64) -> Offset {
        Offset { ahead_ms, error_ms: 0 }
    }

    /// The results of all processes, which started in the order of `clocks`.
    fn clock_states(clocks: &[i64]) -> Vec<ClockState> {
        let incarnations = (1..).map(Incarnation);
        let all: Vec<(Incarnation, i64)> = incarnations.zip(clocks.iter().copied()).collect();
        let state_of = |(own, own_clock): &(Incarnation, i64)| {
            let others = all.iter().filter(|(incarnation, _)| incarnation != own);
            let offsets =
                others.map(|(incarnation, clock)| (*incarnation, exact(clock - own_clock)));
            evaluate(*own, offsets, ClockState::Unknown)
        };
        all.iter().map(state_of).collect()
    }

    fn wrong(cluster_ahead_ms: i64) -> ClockState {
        ClockState::Wrong { cluster_ahead_ms }
    }

    /// Tests rule wrong-clock (H3): some clock is always right, and all processes agree on cluster
    /// time.
    #[test]
    fn the_median_of_all_clocks_is_right() {
        const MINUTE: i64 = 60_000;
        use ClockState::Right;
        for (clocks, expected) in [
            (&[0][..], &[Right][..]),
            (&[0, MINUTE], &[Right, wrong(-MINUTE)]),
            (&[MINUTE, 0], &[Right, wrong(MINUTE)]),
            (&[MINUTE, 0, -MINUTE], &[wrong(-MINUTE), Right, wrong(MINUTE)]),
            (&[0, 30, 400], &[Right, Right, wrong(-370)]),
            (&[MINUTE, 0, 0], &[wrong(-MINUTE), Right, Right]),
            (&[MINUTE, 0, 0, MINUTE], &[Right, wrong(MINUTE), wrong(MINUTE), Right]),
            (
                &[0, 300, 600, 900, 1_200],
                &[wrong(600), wrong(300), Right, wrong(-300), wrong(-600)],
            ),
        ] {
            assert_eq!(clock_states(clocks), expected, "{clocks:?}");
        }
    }

    /// Tests rule wrong-clock (H3): measurements that vary around the limit change the state only
    /// once.
    #[test]
    fn a_clock_at_the_bound_does_not_flap() {
        let mut state = ClockState::Unknown;
        let mut states = Vec::new();
        for ahead_ms in [190, 201, 195, 205, 151, 210, 150, 190, 200] {
            let peers = [2, 3].map(|incarnation| (Incarnation(incarnation), exact(ahead_ms)));
            state = evaluate(Incarnation(1), peers.into_iter(), state);
            states.push(state == ClockState::Right);
        }
        assert_eq!(states, [true, false, false, false, false, false, true, true, true]);
    }

    /// Tests rule wrong-clock (H3): a difference is reported again when it has changed by more than
    /// 50 ms.
    #[test]
    fn bound_offset_change_ms_min() {
        let change_min = i64::try_from(OFFSET_CHANGE_MS_MIN).unwrap();
        assert!(!wrong(500).is_outdated_by(wrong(500 + change_min)));
        assert!(wrong(500).is_outdated_by(wrong(501 + change_min)));
        assert!(wrong(500).is_outdated_by(ClockState::Right));
        assert!(ClockState::Unknown.is_outdated_by(ClockState::Right));
        assert!(!ClockState::Right.is_outdated_by(ClockState::Right));
    }

    /// Tests rule wrong-clock (H3).
    #[test]
    fn times_are_translated_both_ways() {
        for (state, cluster) in
            [(wrong(60), 1_060), (wrong(-60), 940), (ClockState::Unknown, 1_000)]
        {
            assert_eq!(state.to_cluster(Time(1_000)), Time(cluster));
            assert_eq!(state.from_cluster(Time(cluster)), Time(1_000));
        }
        assert_eq!(wrong(i64::MIN).from_cluster(Time(5)).0, 5 + i64::MAX as u64);
    }
}
