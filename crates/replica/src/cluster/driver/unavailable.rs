//! Why this node answers "unavailable". It tells the shards who else may have sessions, and finds
//! the [`UnavailableReason`]s that concern all of them. A 503, `/health` and `sessions explain` get
//! their cause here.

use std::time::Duration;

use protocol::persistence::Unrestored;
use protocol::{ClockState, MemberName, UnavailableReason};
use session::Incarnation;
use tokio::time::Instant;

use super::{Driver, millis};
use crate::config::shared;

/// `/health` names the cause of a 503 for this time at most: longer than the interval of a probe.
const REASON_SHOWN: Duration = Duration::from_secs(15);

/// Shards that give the same members up within this time share one line in the log.
const SAME_WAIT: Duration = Duration::from_secs(1);

/// A request that got 503 on a ready node.
#[derive(Clone, Copy)]
pub(super) struct FailedRequest {
    reason: UnavailableReason,
    at: Instant,
    /// The epoch of the view, if only the request's token shows the cause. A merge changes it.
    epoch: Option<u64>,
}

impl Driver {
    /// Why this node as a whole cannot serve every session; `None` if it is ready.
    pub(crate) fn unavailable_reason(&self) -> Option<UnavailableReason> {
        if self.is_closed() {
            return Some(UnavailableReason::Draining);
        }
        if !self.is_member() {
            return Some(UnavailableReason::Joining);
        }
        self.pause_reason()
            .or_else(|| self.clock_reason())
            .or_else(|| self.withdrawal_reason())
            .or_else(|| self.catch_up_reason())
            .or_else(|| self.hold_reason())
    }

    /// A request fails, and its shard gives this reason. Returns the cause to name: one of the
    /// whole node comes first, as in `/health`.
    pub(super) fn note_unavailable(&self, of_shard: UnavailableReason) -> UnavailableReason {
        let reason = self.unavailable_reason().unwrap_or_else(|| {
            self.note_failed_request(of_shard);
            of_shard
        });
        tracing::debug!("a session is unavailable: {reason}");
        reason
    }

    fn note_failed_request(&self, reason: UnavailableReason) {
        let is_shown_by_token =
            reason == UnavailableReason::OtherCluster && self.shard_unavailable_reason().is_none();
        if is_shown_by_token && self.recent_unavailable().is_none() {
            tracing::warn!(
                "some requests get 503: nodes outside of this cluster have just written their \
                 sessions, with the same secret. If those nodes should be members, correct \
                 cluster.seeds or open the UDP port"
            );
        }
        let epoch = is_shown_by_token.then(|| self.peers.cluster().view.epoch);
        *self.last_unavailable.lock() = Some(FailedRequest { reason, at: Instant::now(), epoch });
    }

    /// Why a recent request has failed on this ready node, if the next one may fail too.
    pub(crate) fn recent_unavailable(&self) -> Option<UnavailableReason> {
        let FailedRequest { reason, at, epoch } = (*self.last_unavailable.lock())?;
        let may_last = match epoch {
            Some(epoch) => epoch == self.peers.cluster().view.epoch,
            None => self.shard_unavailable_reason().is_some(),
        };
        (at.elapsed() < REASON_SHOWN && may_last).then_some(reason)
    }

    /// Who else may have sessions. All shards know the same of that.
    pub(crate) fn shard_unavailable_reason(&self) -> Option<UnavailableReason> {
        self.shards[0].lock().node.unavailable_reason(self.clock.now())
    }

    pub(super) fn pause_reason(&self) -> Option<UnavailableReason> {
        self.standing().is_recovering(self.clock.now()).then_some(UnavailableReason::Paused)
    }

    fn clock_reason(&self) -> Option<UnavailableReason> {
        let clock = self.standing().liveness.clock();
        let ClockState::Wrong { cluster_ahead_ms } = clock else { return None };
        let members = self.peers.cluster().view.members.len();
        Some(UnavailableReason::WrongClock { cluster_ahead_ms, members })
    }

    fn catch_up_reason(&self) -> Option<UnavailableReason> {
        let mut members = 0;
        let mut is_synced = true;
        self.for_each_shard(|node| {
            is_synced &= node.is_synced();
            members = members.max(node.sync_pending());
        });
        (!is_synced).then_some(UnavailableReason::CatchingUp { members })
    }

    fn hold_reason(&self) -> Option<UnavailableReason> {
        let awaits_logs = *self.unrestored.lock() >= Unrestored::Awaited;
        self.holds_requests().then_some(if awaits_logs {
            UnavailableReason::Logs
        } else {
            UnavailableReason::FirstMember
        })
    }

    // --- what the membership task and the ticks report ---

    pub(super) fn log_given_up(&self, members: Vec<MemberName>) {
        let mut last = self.last_given_up.lock();
        if last.as_ref().is_some_and(|(it, at)| *it == members && at.elapsed() < SAME_WAIT) {
            return;
        }
        let names = Vec::from_iter(members.iter().map(|it| it.0.escape_debug().to_string()));
        tracing::warn!(
            "this node has stopped waiting for {}, and serves its own copies: they lack any writes \
             that only those members have",
            names.join(", ")
        );
        *last = Some((members, Instant::now()));
    }

    /// For this time from now on, another cluster may hold sessions that this one lacks. Each call
    /// replaces the time.
    // Rule unknown-is-not-absent (V16).
    pub(crate) fn expect_other_cluster(&self, time: Duration) {
        // The clock of a starting process is set under the same lock.
        self.with_cluster(|_, now| {
            let until = now.plus(millis(time));
            self.call_all(|node, _| node.handle_other_cluster(until));
        });
    }

    /// Tells the shards what may yet return from logs.
    // Rule unrestored-is-not-absent (J7).
    pub(crate) fn expect_sessions(&self, unrestored: Unrestored) {
        let before = std::mem::replace(&mut *self.unrestored.lock(), unrestored);
        if before != unrestored {
            self.call_all(|node, _| node.handle_unrestored(unrestored));
        }
    }

    /// True if sessions that no member has may yet return from a log.
    pub(crate) fn may_restore_sessions(&self) -> bool {
        *self.unrestored.lock() > Unrestored::Nothing
    }

    /// An absent process whose entry the leader should drop.
    // Rule absent-entries-expire (V17).
    pub(crate) fn expired_absent(&self) -> Option<Incarnation> {
        // Each member ends its own wait. The leader must not cut a longer one short.
        if self.is_disputed(shared::RETURN_WITHIN) {
            return None;
        }
        let node = &self.shards[0].lock().node;
        node.expired_absent(self.clock.now()).next().filter(|_| node.is_member())
    }
}
