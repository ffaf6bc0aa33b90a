//! Whether this node can serve every session, for balancers and operators.

use std::fmt;
use std::sync::atomic::Ordering;

use protocol::ClockState;

use crate::cluster::clock::wrong_clock;
use crate::cluster::driver::FULL;
use crate::cluster::peers::name_in_use;
use crate::replica::Replica;

/// Health of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Health {
    /// The node cannot serve every session yet.
    Starting {
        /// Why not.
        reason: String,
    },
    /// Send requests to other nodes until an operator, or the network, has solved the problem.
    Unhealthy {
        /// The problem and its remedy.
        reason: String,
    },
    /// The node serves every session.
    Ready,
    /// The node serves every session, but an operator must act soon.
    Degraded {
        /// The problem and its remedy.
        reason: String,
    },
    /// The node still serves, but will stop soon. Send no new requests.
    Draining,
}

impl Health {
    /// True if a balancer may send requests to the node: `/health` answers 200.
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        matches!(self, Self::Ready | Self::Degraded { .. })
    }

    /// The state without its reason.
    pub(crate) const fn state(&self) -> &'static str {
        match self {
            Self::Starting { .. } => "starting",
            Self::Unhealthy { .. } => "unhealthy",
            Self::Ready => "ready",
            Self::Degraded { .. } => "degraded",
            Self::Draining => "draining",
        }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Starting { reason } => write!(f, "starting: {reason}"),
            Self::Unhealthy { reason } => write!(f, "unhealthy: {reason}"),
            Self::Ready => f.write_str("ok"),
            Self::Degraded { reason } => write!(f, "ok, but {reason}"),
            Self::Draining => f.write_str("draining"),
        }
    }
}

impl Replica {
    /// Whether this node can serve every session.
    #[must_use]
    pub fn health(&self) -> Health {
        let driver = &self.shared.driver;
        if self.shared.is_draining.load(Ordering::Relaxed) {
            return Health::Draining;
        }
        if let Some(reason) = self.shared.fatal.borrow().clone() {
            return Health::Unhealthy { reason };
        }
        if let Some(reason) = name_in_use(&driver.endpoint.status()) {
            return Health::Unhealthy { reason };
        }
        let progress = self.shared.progress();
        if !driver.is_member() {
            let reason = progress.waits_for.unwrap_or_else(|| "joining the cluster".to_owned());
            return Health::Starting { reason };
        }
        if driver.is_recovering() {
            let reason = "resumed after a pause; waiting for the other members".to_owned();
            return Health::Starting { reason };
        }
        let (clock, members) = {
            let cluster = driver.peers.cluster();
            (cluster.liveness.clock(), cluster.view.members.len())
        };
        if let ClockState::Wrong { cluster_ahead_ms } = clock {
            return Health::Unhealthy { reason: wrong_clock(cluster_ahead_ms, members) };
        }
        let certificate = driver.endpoint.certificate_problem();
        let lockout = certificate.filter(|it| it.prevents_links()).map(|it| it.to_string());
        if let Some(reason) = driver.majority.refusal() {
            return Health::Unhealthy { reason: lockout.unwrap_or(reason) };
        }
        let mut behind = 0;
        let mut is_synced = true;
        driver.for_each_shard(|node| {
            is_synced &= node.is_synced();
            behind = behind.max(node.sync_pending());
        });
        if !is_synced {
            let members = if behind == 1 { "member" } else { "members" };
            return Health::Starting { reason: format!("catching up with {behind} {members}") };
        }
        if driver.holds_requests() {
            let reason = match progress.restore.is_running {
                true => "restoring the sessions from the logs",
                false => "waiting for a second member",
            };
            return Health::Starting { reason: reason.to_owned() };
        }
        let full = driver.is_full().then(|| FULL.to_owned());
        let log = driver.log.as_ref().and_then(|log| log.status().problem);
        let log = progress.restore.problem().or(log);
        let worst = lockout.or(log).or(progress.stuck).or(progress.isolation).or(full);
        match worst.or_else(|| certificate.map(|problem| problem.to_string())) {
            Some(reason) => Health::Degraded { reason },
            None => Health::Ready,
        }
    }
}

#[cfg(feature = "local")]
#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_whose_endpoint_has_failed_is_unhealthy() {
        let replica = Replica::local().await.unwrap();
        replica.shared.driver.endpoint.shutdown(std::time::Duration::ZERO).await;
        let reason = replica.failed().await;
        assert_eq!(replica.health(), Health::Unhealthy { reason });
    }
}
