//! Requests while this process is not a member, or another cluster is near.

use std::sync::atomic::Ordering;
use std::time::Duration;

use session::{Incarnation, Time};

use super::{Driver, millis};
use crate::limits::FIRST_JOIN_TIMEOUT;

impl Driver {
    /// For this time from now on, another cluster may hold sessions that this one lacks. Each call
    /// replaces the time.
    // Rule unknown-is-not-absent (V16).
    pub(crate) fn expect_other_cluster(&self, time: Duration) {
        // Shards start under the same lock, so none misses the time.
        self.with_cluster(|_, now| {
            let until = now.plus(millis(time));
            *self.other_cluster_until.lock() = until;
            self.call_all(|node, _| node.handle_other_cluster(until));
        });
    }

    /// Lets requests wait as if this process were no member yet, or lets them in. Without effect
    /// once it has served.
    // Rules first-member-waits (G10), unrestored-is-not-absent (J7).
    pub(crate) fn hold_requests(&self, holds: bool) {
        if self.has_joined() || self.holds_requests() == holds {
            return;
        }
        // Shards start under the same lock.
        self.with_cluster(|_, _| {
            self.holds_requests.store(holds, Ordering::Relaxed);
            if !holds && self.is_member() {
                self.starts.send_modify(|starts| *starts += 1);
            }
        });
        self.update_synced();
    }

    pub(crate) fn holds_requests(&self) -> bool {
        self.holds_requests.load(Ordering::Relaxed)
    }

    /// An absent process whose entry the leader should drop.
    // Rule absent-entries-expire (V17).
    pub(crate) fn expired_absent(&self) -> Option<Incarnation> {
        let shards = self.shards.read();
        shards.first()?.lock().node.expired_absent(self.clock.now()).next()
    }

    /// Waits until this process is a member. One that has been a member before is about to return,
    /// so its requests wait until their deadline. Returns false if it is no member by then.
    ///
    /// A starting process gets requests from balancers that only check its port. They wait for its
    /// first membership, and that time moves their deadline.
    // Rule requests-outlast-removal (V15).
    pub(super) async fn wait_until_member(&self, deadline: &mut Time) -> bool {
        // The clock of a starting process may be set meanwhile.
        let remaining_ms = deadline.since(self.clock.now());
        let is_starting = !self.has_joined();
        while !self.wait_for_rejoin().await {
            let is_late = match is_starting {
                true => self.started.elapsed() >= FIRST_JOIN_TIMEOUT,
                false => self.clock.now() >= *deadline,
            };
            if self.is_closed() || is_late {
                return false;
            }
        }
        if is_starting {
            *deadline = self.clock.now().plus(remaining_ms);
        }
        true
    }

    /// Fails the requests that have waited in vain for this process to be a member again.
    pub(super) fn expire_suspended_requests(&self) {
        let now = if self.is_closed() { Time(u64::MAX) } else { self.clock.now() };
        for shard in &mut *self.snapshots.lock() {
            shard.expire_requests(now);
        }
    }
}
