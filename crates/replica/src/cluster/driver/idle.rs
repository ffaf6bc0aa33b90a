//! Leaves out the ticks between two heartbeats while nothing waits for one.

use std::sync::atomic::{AtomicBool, Ordering};

use session::Time;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Driver;

/// A heartbeat whose time is further from ours ends an idle period, in milliseconds: one of the two
/// clocks may be wrong. This is half of the offset at which a clock counts as wrong (rule H3).
const HEARTBEAT_OFFSET_MS_MAX: u64 = 100;

/// Tells the task that ticks when its idle period is over. Every call into a shard ends the idle
/// period, so no part has to announce a new deadline.
// Rule idle-nodes-skip-ticks (D18).
#[derive(Debug, Default)]
pub(crate) struct IdlePeriod {
    is_idling: AtomicBool,
    ended: Notify,
}

impl IdlePeriod {
    /// Completes when something may need a tick before the planned end of the idle period. Cancel
    /// safe.
    pub(crate) async fn ended(&self) {
        self.ended.notified().await;
    }

    /// Something has changed, so a tick must follow as soon as usual.
    pub(crate) fn end(&self) {
        // The load comes first, because all requests share this cache line.
        if self.is_idling.load(Ordering::Relaxed) && self.is_idling.swap(false, Ordering::Relaxed) {
            self.ended.notify_one();
        }
    }

    pub(super) fn handle_tick(&self) {
        self.is_idling.store(false, Ordering::Relaxed);
    }

    pub(super) fn handle_heartbeat(&self, sent: Time, now: Time) {
        if sent.0.abs_diff(now.0) > HEARTBEAT_OFFSET_MS_MAX {
            self.end();
        }
    }
}

impl Driver {
    /// Call it after a tick. Returns when the next one is due, or `None` if that is as usual.
    // Rule idle-nodes-skip-ticks (D18).
    pub(crate) fn begin_idle(&self) -> Option<Instant> {
        if self.is_closed() || self.holds_requests() || self.may_restore_sessions() {
            return None;
        }
        // A call that gets a lock after the checks below finds this flag, and ends the idle period.
        self.idle_period.is_idling.store(true, Ordering::Relaxed);
        let now = self.clock.now();
        let mut end = None;
        if self.shards.iter().all(|shard| shard.lock().node.may_idle(now)) {
            end = self.standing().begin_idle(now);
        }
        if end.is_none() {
            self.idle_period.is_idling.store(false, Ordering::Relaxed);
        }
        end.map(|end| self.clock.instant_of(end))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// Tests rule idle-nodes-skip-ticks (D18).
    #[test]
    fn bound_heartbeat_offset_ms_max() {
        let now = Time(10_000);
        let ends_period = |sent| {
            let idle_period = IdlePeriod { is_idling: AtomicBool::new(true), ended: Notify::new() };
            idle_period.handle_heartbeat(sent, now);
            idle_period.ended().now_or_never().is_some()
        };
        for (ms, ends) in [(HEARTBEAT_OFFSET_MS_MAX, false), (HEARTBEAT_OFFSET_MS_MAX + 1, true)] {
            assert_eq!([now.minus(ms), now.plus(ms)].map(ends_period), [ends; 2], "{ms} ms");
        }
    }
}
