//! Connects the log on disk with the shards: it reads their stores, whether this process is a member
//! or not, and restores sessions into them.

use std::collections::BTreeMap;

use protocol::persistence::{LogReport, Observed, Unrestored};
use protocol::{ClockState, MemberName, Store};
use session::{Delta, Time};

use super::{Driver, MembershipEvent};
use crate::persistence::Stores;

impl Driver {
    /// Lets the log take its next steps, and returns its report. `has_view` is true if the shards
    /// have the view that the log has.
    pub(crate) fn review_log(
        &self,
        peers: BTreeMap<MemberName, Option<&LogReport>>,
        has_view: bool,
        has_copies: bool,
    ) -> Option<LogReport> {
        let log = self.log.as_ref()?;
        let knows_time = self.peers.cluster().liveness.clock() != ClockState::Unknown;
        let is_ready = has_view && self.is_member() && knows_time;
        // Asked first: the answer of the shards must not be older than the last session.
        let mut has_spread = is_ready && log.is_spreading();
        if has_spread {
            self.for_each_shard(|node| has_spread &= node.has_spread_sessions());
        }
        let now = self.clock.cluster_time();
        Some(log.review(&Observed { peers, is_ready, has_spread, has_copies, now }))
    }

    /// The same for a fixed member, which is alone if it has a log.
    pub(super) fn review_fixed_log(&self) {
        if self.peers.is_fixed()
            && let Some(report) = self.review_log(BTreeMap::new(), true, false)
        {
            self.expect_sessions(report.unrestored);
            self.hold_requests(report.holds_requests());
        }
    }

    /// Tells the shards what may yet return from logs.
    // Rule unrestored-is-not-absent (J7).
    pub(crate) fn expect_sessions(&self, unrestored: Unrestored) {
        if *self.unrestored.lock() != unrestored {
            // Shards start under the same lock, so none misses the change.
            self.with_cluster(|_, _| {
                *self.unrestored.lock() = unrestored;
                self.call_all(|node, _| node.handle_unrestored(unrestored));
            });
        }
    }

    /// True if sessions that no member has may yet return from a log.
    pub(crate) fn may_restore_sessions(&self) -> bool {
        *self.unrestored.lock() > Unrestored::Nothing
    }

    /// Calls the store of a running shard. Returns `call` if there is none.
    fn call_store<T, F: FnOnce(&mut Store) -> T>(&self, shard: usize, call: F) -> Result<T, F> {
        let (result, output) = {
            let shards = self.shards.read();
            let Some(shard) = shards.get(shard) else { return Err(call) };
            let mut shard = shard.lock();
            (call(shard.node.store_mut()), shard.drain(self.clock.now()))
        };
        self.dispatch(output);
        Ok(result)
    }
}

impl Stores for Driver {
    fn with_store<T>(&self, shard: usize, mut call: impl FnOnce(&mut Store) -> T) -> T {
        loop {
            call = match self.call_store(shard, call) {
                Ok(result) => return result,
                Err(call) => call,
            };
            // Stores move between shards and snapshots only under this lock.
            let _cluster = self.peers.cluster();
            if let Some(suspended) = self.snapshots.lock().get_mut(shard) {
                return call(suspended.store_mut());
            }
            assert!(self.is_member(), "a store is in a shard or in a snapshot");
        }
    }

    fn restore_sessions(&self, shard: usize, sessions: Vec<Delta>) -> bool {
        let mut is_taken = false;
        self.call_shard(shard, |node, now| {
            node.restore_sessions(sessions, now);
            is_taken = true;
        });
        is_taken
    }

    fn now(&self) -> Time {
        self.clock.cluster_time()
    }

    fn handle_log_progress(&self) {
        self.notify_membership(MembershipEvent::Changed);
    }
}
