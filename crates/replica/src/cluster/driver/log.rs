//! Connects the log on disk with the shards: it reads their stores, whether this process is a member
//! or not, and restores sessions into them.

use std::collections::BTreeMap;

use protocol::persistence::{LogReport, Observed};
use protocol::{ClockState, MemberName, Store};
use session::{Delta, Time};

use super::{Driver, MembershipEvent};
use crate::persistence::{LogControl, Stores};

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
        let trusted_time = self.time_for(log);
        let is_ready = has_view && self.is_member() && trusted_time.is_some();
        // Asked first: the answer of the shards must not be older than the last session.
        let has_spread =
            is_ready && log.is_spreading() && !self.any_shard(|node| !node.has_spread_sessions());
        let now = trusted_time.unwrap_or_else(|| self.clock.now());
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

    /// The cluster time, if the log may act on it. Of two clocks, the founder's counts as right, but
    /// that clock alone must not make this node delete its sessions.
    // Rule start-at-cluster-time (H5).
    fn time_for(&self, log: &LogControl) -> Option<Time> {
        let standing = self.standing();
        let clock = standing.liveness.clock();
        let offsets = Vec::from_iter(standing.liveness.offsets().map(|(_, ms)| ms));
        drop(standing);
        let own_time = self.clock.now();
        if let ClockState::Wrong { cluster_ahead_ms } = clock
            && log.expires_within(cluster_ahead_ms, own_time)
        {
            let agreeing = offsets.iter().filter(|ms| log.expires_within(**ms, own_time));
            if agreeing.count() < 2 {
                return None;
            }
        }
        (clock != ClockState::Unknown).then(|| self.clock.cluster_time())
    }
}

impl Stores for Driver {
    fn with_store<T>(&self, shard: usize, call: impl FnOnce(&mut Store) -> T) -> T {
        self.call_shard(shard, |node, _| call(node.store_mut()))
    }

    fn restore_sessions(&self, shard: usize, sessions: Vec<Delta>) -> bool {
        self.call_shard(shard, |node, now| {
            if node.is_member() {
                node.restore_sessions(sessions, now);
            }
            node.is_member()
        })
    }

    fn now(&self) -> Time {
        self.clock.cluster_time()
    }

    fn handle_log_progress(&self) {
        self.notify_membership(MembershipEvent::Changed);
    }
}
