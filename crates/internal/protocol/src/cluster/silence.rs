//! Notices that no peer's heartbeat has arrived for a while, or that this process has had no tick.

use session::Time;

use crate::limits::{STALLED_MS, SUSPECT_MS};
use crate::liveness::HEARTBEAT_LATE_MS;

/// The last time in which this process heard from no peer.
// Rule ask-after-silence (N6).
#[derive(Clone, Copy, Hash)]
pub(super) struct Silence {
    /// The last heartbeat of any peer.
    heard: Time,
    ticked: Time,
    ended: Option<Time>,
}

impl Silence {
    /// The first heartbeat has arrived.
    pub(super) const fn new(now: Time) -> Self {
        Self { heard: now, ticked: now, ended: None }
    }

    pub(super) const fn handle_heartbeat(&mut self, now: Time) {
        if now.since(self.heard) > HEARTBEAT_LATE_MS {
            self.ended = Some(now);
        }
        self.heard = now;
    }

    pub(super) const fn handle_tick(&mut self, now: Time) {
        self.ticked = now;
    }

    /// True if the process has paused. Even an idle process has a tick for each heartbeat.
    pub(super) const fn is_tick_late(&self, now: Time) -> bool {
        now.since(self.ticked) > HEARTBEAT_LATE_MS
    }

    /// True while all heartbeats are late, until the process has run for long enough to count as
    /// cut off.
    pub(super) const fn is_ongoing(&self, now: Time) -> bool {
        now.since(self.heard) > HEARTBEAT_LATE_MS && self.ticked.since(self.heard) <= SUSPECT_MS
    }

    /// True if the process has run for [`STALLED_MS`] since `began`. Unlike the clock, ticks do not
    /// count a pause.
    pub(super) const fn has_waited(&self, began: Time) -> bool {
        self.ticked.since(began) >= STALLED_MS
    }

    /// True while the missed sessions may still be on their way: heartbeats overtake them.
    pub(super) fn has_just_ended(&self, now: Time) -> bool {
        self.ended.is_some_and(|ended| now.since(ended) < SUSPECT_MS)
    }
}
