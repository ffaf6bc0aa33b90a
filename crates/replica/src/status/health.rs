//! Whether this node can serve every session, for balancers and operators.

use std::sync::atomic::Ordering;

use protocol::UnavailableReason;

use crate::cluster::clock::wrong_clock;
use crate::replica::Replica;
use crate::status::risks::{Risk, RiskKind, find_risks};

/// Health of a node.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, derive_more::Display)]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum Health {
    /// The node cannot serve every session yet.
    #[display("starting: {reason}")]
    Starting {
        /// Why not.
        reason: String,
    },
    /// Send requests to other nodes until an operator, or the network, has solved the problem.
    #[display("unhealthy: {reason}")]
    Unhealthy {
        /// The problem and its remedy.
        reason: String,
    },
    /// The node serves every session.
    #[display("ok")]
    Ready,
    /// The node serves, but an operator must act soon, or some sessions are unavailable.
    #[display("ok, but {reason}")]
    Degraded {
        /// The problem and its remedy.
        reason: String,
    },
    /// The node still serves, but will stop soon. Send no new requests.
    #[display("draining")]
    Draining,
}

impl Health {
    /// True if a balancer may send requests to the node: `/health` answers 200.
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        matches!(self, Self::Ready | Self::Degraded { .. })
    }

    /// The health of a node that is unavailable for this cause. `waits_for` is what keeps it from
    /// joining, and `lockout` a problem of its certificate that prevents links.
    fn unavailable(
        cause: UnavailableReason,
        waits_for: Option<String>,
        lockout: Option<String>,
        risks: &[Risk],
    ) -> Self {
        let with = |detail: Option<String>| detail.map(|detail| format!("{cause}: {detail}"));
        match cause {
            UnavailableReason::Draining => Self::Draining,
            UnavailableReason::Joining => {
                Self::Starting { reason: with(waits_for).unwrap_or_else(|| cause.to_string()) }
            }
            UnavailableReason::WrongClock { cluster_ahead_ms, members } => {
                Self::Unhealthy { reason: wrong_clock(cluster_ahead_ms, members) }
            }
            UnavailableReason::NoMajority { .. }
            | UnavailableReason::NoQuorum { .. }
            | UnavailableReason::Yielding
            | UnavailableReason::Withdrawn => {
                let risk = risks.iter().find(|risk| risk.kind == RiskKind::Withdrawn);
                let message = risk.map_or_else(|| cause.to_string(), |risk| risk.message.clone());
                Self::Unhealthy { reason: with(lockout).unwrap_or(message) }
            }
            UnavailableReason::Paused
            | UnavailableReason::CatchingUp { .. }
            | UnavailableReason::Logs
            | UnavailableReason::FirstMember
            | UnavailableReason::SilentMember
            | UnavailableReason::AbsentMember
            | UnavailableReason::OtherCluster
            | UnavailableReason::MergingMembers
            | UnavailableReason::NoAnswer
            | UnavailableReason::UncheckedClock
            | UnavailableReason::Overloaded
            | UnavailableReason::NoCoordinator
            | UnavailableReason::NoSecondOwner
            | UnavailableReason::SkewedTimestamps
            | UnavailableReason::UnprovenLogouts
            | UnavailableReason::FailingDisk => Self::Starting { reason: cause.to_string() },
        }
    }
}

impl Replica {
    /// Whether this node can serve every session.
    ///
    /// See the example of [`start`](Self::start).
    #[must_use]
    pub fn health(&self) -> Health {
        self.health_with(&find_risks(&self.shared.facts()))
    }

    pub(super) fn health_with(&self, risks: &[Risk]) -> Health {
        let driver = &self.shared.driver;
        if self.shared.is_draining.load(Ordering::Relaxed) {
            return Health::Draining;
        }
        if let Some(reason) = self.shared.fatal.borrow().clone() {
            return Health::Unhealthy { reason };
        }
        if let Some(reason) = driver.exclusion(&self.shared.config) {
            return Health::Unhealthy { reason };
        }
        if let Some(risk) = risks.iter().find(|risk| risk.kind == RiskKind::TooSmall) {
            return Health::Unhealthy { reason: risk.message.clone() };
        }
        if let Some(cause) = driver.unavailable_reason() {
            let certificate = driver.endpoint.certificate_problem();
            let lockout = certificate.filter(|it| it.prevents_links()).map(|it| it.to_string());
            return Health::unavailable(cause, self.shared.progress().waits_for, lockout, risks);
        }
        #[cfg(feature = "keyspace")]
        if let Some(risk) = self.shared.keyspace.risk()
            && risk.stops_port()
        {
            return Health::Unhealthy { reason: risk.to_string() };
        }
        let present = risks.iter().filter(|risk| !risk.kind.concerns_stop());
        let messages: Vec<&str> = present.map(|risk| risk.message.as_str()).collect();
        if messages.is_empty() {
            Health::Ready
        } else {
            Health::Degraded { reason: messages.join("; ") }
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
