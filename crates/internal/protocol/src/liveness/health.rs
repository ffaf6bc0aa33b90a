//! Local health of this process, judged by its own ticks and by the number of silent peers.

use session::Time;

use super::Liveness;
use crate::limits::{HEARTBEAT_MS, SUSPECT_MS, TICK_MS};

/// If at least this many peers, and more than half of them, fall silent at once, the cause is
/// probably this process. Fewer may well have crashed together.
pub(super) const QUIET_PEERS_MIN: usize = 3;

/// Local health of a process that works well.
pub(super) const HEALTH_MIN: u64 = 1;

/// Worst local health. Even with this value, a process suspects a crashed peer after 16 s.
pub(super) const HEALTH_MAX: u64 = 8;

/// Milliseconds without trouble after which the local health improves by one.
pub(super) const HEALTHY_MS: u64 = 10_000;

/// A tick that is late by more than this many milliseconds counts as trouble: the heartbeats of
/// this process are late too.
pub(super) const TICK_LATE_MS: u64 = HEARTBEAT_MS;

/// Local health of this process.
#[derive(Debug)]
pub(super) struct Health {
    /// From [`HEALTH_MIN`] to [`HEALTH_MAX`].
    pub(super) factor: u64,
    /// When the last trouble ended or the factor last changed.
    healthy_since: Time,
    /// Time of the last tick, or of the last one that an idle period leaves out.
    ticked: Option<Time>,
    /// True while too many peers are silent at once. This counts as trouble only once; otherwise an
    /// isolated node would wait longer and longer for all others.
    pub(super) quiet: bool,
}

impl Health {
    pub(super) const fn new() -> Self {
        Self { factor: HEALTH_MIN, healthy_since: Time(0), ticked: None, quiet: false }
    }

    pub(super) const fn worsen(&mut self, now: Time) {
        if self.factor < HEALTH_MAX {
            self.factor += 1;
        }
        self.healthy_since = now;
    }

    pub(super) const fn improve(&mut self, now: Time) {
        if self.factor > HEALTH_MIN && now.since(self.healthy_since) >= HEALTHY_MS {
            self.factor -= 1;
            self.healthy_since = now;
        }
    }

    /// The process idles until this time.
    pub(super) const fn expect_tick(&mut self, at: Time) {
        self.ticked = Some(at.minus(TICK_MS));
    }

    fn tick(&mut self, now: Time) {
        let ticked = self.ticked.replace(now).unwrap_or(now);
        if now.since(ticked) > TICK_MS + TICK_LATE_MS {
            self.worsen(now);
        }
    }
}

impl Liveness {
    /// Judges this process by its own ticks and by the number of silent peers.
    pub(super) fn check_own_health(&mut self, now: Time) {
        self.health.tick(now);
        let near = || self.peers.values().filter(|peer| peer.is_neighbour);
        let unsuspected = near().filter(|peer| peer.suspected.is_none()).count();
        let silent = near().filter(|peer| peer.is_silent(SUSPECT_MS, now)).count();
        let quiet = silent >= QUIET_PEERS_MIN && silent * 2 > unsuspected;
        if quiet && !self.health.quiet {
            self.health.worsen(now);
        }
        self.health.quiet = quiet;
        self.health.improve(now);
    }
}
