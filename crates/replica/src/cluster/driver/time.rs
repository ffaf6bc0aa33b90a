//! Keeps the clock of this process with those of the other members.

use std::sync::atomic::Ordering;

use protocol::Heartbeat;
use protocol::wire::Frame;
use session::Time;
use transport::NodeName;

use super::{Driver, millis};
use crate::cluster::clock::{ClockAdjustment, PeerClocks};

impl Driver {
    /// Sends the cluster time to a node that may be about to join.
    // Rule start-at-cluster-time (H5).
    pub(crate) fn tell_time(&self, peer: &NodeName) {
        if self.peers.incarnation_of(peer).is_none() {
            let beat = Heartbeat { sent: self.clock.cluster_time(), echo: None };
            self.send(peer, transport::Lane::Control, &Frame::Heartbeat(beat));
        }
    }

    /// Takes the time that a peer has sent, if this process has yet to serve. The caller has locked
    /// the cluster state, so it does not join meanwhile.
    // Rule start-at-cluster-time (H5).
    pub(super) fn take_time(&self, peer: &NodeName, sent: Time) {
        // Later heartbeats carry the clock of their sender, even if that is wrong.
        let is_first = !self.has_heard_time.swap(true, Ordering::Relaxed);
        if !is_first || self.has_joined() || self.is_member() {
            return;
        }
        if self.log.as_ref().is_some_and(|log| log.refuses_time(sent, self.clock.now())) {
            return;
        }
        let link = self.endpoint.status().into_iter().find(|status| status.name == *peer);
        let round_trip = link.and_then(|link| link.rtt).unwrap_or_default();
        if self.clock.set(sent.plus(millis(round_trip / 2)), round_trip) {
            // The next tick of the membership task renews it.
            self.call_all(|node, _| node.handle_other_cluster(Time(0)));
        }
    }

    #[cfg(feature = "testing")]
    pub(crate) fn advance_clock(&self, by: std::time::Duration) {
        self.has_skipped_time.store(true, Ordering::Relaxed);
        self.with_cluster(|_, _| {
            // Nothing may see the step before it is told, or it would take the step for a pause.
            let mut shards = Vec::from_iter(self.shards.iter().map(parking_lot::Mutex::lock));
            self.clock.advance(by);
            for shard in &mut shards {
                shard.node.handle_skipped_time(self.clock.now());
            }
            self.standing().handle_skipped_time(millis(by), self.clock.now());
        });
        self.hurry_touches();
    }

    /// Once a test moves the clocks, waits until the reachable peers know of all uses of sessions.
    /// After the next move, they would forget a session whose last use is still on its way.
    #[cfg(feature = "testing")]
    pub(crate) async fn settle_for_test(&self) {
        if !self.has_skipped_time.load(Ordering::Relaxed) {
            return;
        }
        let started = std::time::Instant::now();
        while started.elapsed() < crate::limits::COMMIT_TIMEOUT {
            let mut lags = false;
            self.for_each_shard(|node| {
                lags |= node.touches_in_flight() > 0;
                lags |= node.lags().any(|lag| lag.reachable && lag.sessions > 0);
            });
            if !lags {
                return;
            }
            Box::pin(tokio::time::sleep(std::time::Duration::from_millis(1))).await;
        }
    }

    // Rule monotonic-time (H2).
    pub(super) fn adjust_clock(&self) {
        let others = {
            let liveness = &self.standing().liveness;
            let now = self.clock.now();
            PeerClocks {
                most_ahead_ms: liveness.median_offset_ms(now).unwrap_or(0),
                cluster_ahead_ms: liveness.cluster_ahead_ms(now),
            }
        };
        let adjusted = self.clock.adjust(others);
        if adjusted == ClockAdjustment::Set {
            tracing::warn!("the clock was behind and was stepped forward");
            self.standing().liveness.forget_offsets();
        }
        let is_refused = adjusted == ClockAdjustment::Refused;
        if self.refuses_wall_clock.swap(is_refused, Ordering::Relaxed) != is_refused && is_refused {
            tracing::warn!(
                "this machine's wall clock is off by {} ms from the time by which sessions expire, \
                 which follows it only slowly; correct the wall clock if it is wrong",
                self.clock.wall_ahead_ms()
            );
        }
    }
}
