//! What endangers the sessions although this node serves. `/health`, the status, the metric
//! `replica_risk` and `replica-node drain` all read one list.
//!
//! ```text
//!  gather ─► Facts ─► find_risks ─► Vec<Risk>
//! ```

mod find;
mod gather;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod troubleshooting_tests;

use serde::Serialize;
use strum::{IntoStaticStr, VariantArray};

pub(crate) use find::{differing_settings, find_risks};
pub(crate) use gather::watch_risks;

/// A risk that the [`Status`](crate::Status) of a node reports. `docs/operate/troubleshooting.md`
/// in the repository explains each kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Risk {
    /// Its kind, which is also the label of the metric.
    pub kind: RiskKind,
    /// What has happened, and what to do.
    pub message: String,
}

/// The kind of a [`Risk`]. Its JSON is its [`label`](Self::label).
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, IntoStaticStr, VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum RiskKind {
    /// The certificate of this node has a problem.
    Certificate,
    /// The log cannot be written, or sessions are not back from the logs.
    Persistence,
    /// Too few voters answer to change the members.
    NoQuorum,
    /// The seeds lead to no other node.
    Seeds,
    /// Memory for sessions is full.
    MemoryFull,
    /// Sessions of signed-in users were evicted, and memory is still short.
    UsersEvicted,
    /// The members lack the memory for the replication that this node is configured for.
    CopiesWithoutRoom,
    /// This fixed member has too little memory for the sessions of the others. It is not ready.
    TooSmall,
    /// Sessions have fewer copies than they should.
    FewCopies,
    /// Nodes have failed, or run beyond a partition.
    MissingNodes,
    /// The zones give some members far more than their share.
    UnevenZones,
    /// The members differ in a setting that should be equal.
    SettingsDiffer,
    /// `resp.move_from` is missing, wrong or left over.
    RedisMove,
    /// A request has just got 503.
    Unavailable,
    /// A stop would lose data that no other node can take.
    LastCopy,
    /// The other members lack the memory for the sessions of this node.
    NoRoom,
    /// A stop should wait: sessions are moving, or a node does not answer.
    Unsettled,
    /// This node has stopped serving and is not ready, because it has no quorum, or because a
    /// larger side of a network partition serves the visitors.
    Withdrawn,
}

impl RiskKind {
    /// Its name in the status and in the metric.
    #[must_use]
    pub fn label(self) -> &'static str {
        self.into()
    }

    pub(crate) fn concerns_stop(self) -> bool {
        matches!(self, Self::LastCopy | Self::NoRoom | Self::Unsettled)
    }
}
