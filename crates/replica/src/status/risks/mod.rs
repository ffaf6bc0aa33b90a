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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
    /// The network is split, and a larger side serves the visitors. This node is not ready.
    Withdrawn,
}

impl RiskKind {
    /// The kinds that hold while the node runs. The others concern only its stop.
    pub(crate) const WHILE_RUNNING: &[Self] = &[
        Self::Certificate,
        Self::Persistence,
        Self::NoQuorum,
        Self::Seeds,
        Self::MemoryFull,
        Self::UsersEvicted,
        Self::CopiesWithoutRoom,
        Self::TooSmall,
        Self::FewCopies,
        Self::MissingNodes,
        Self::UnevenZones,
        Self::SettingsDiffer,
        Self::RedisMove,
        Self::Unavailable,
        Self::Withdrawn,
    ];

    /// Its name in the status and in the metric.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Certificate => "certificate",
            Self::Persistence => "persistence",
            Self::NoQuorum => "no_quorum",
            Self::Seeds => "seeds",
            Self::MemoryFull => "memory_full",
            Self::UsersEvicted => "users_evicted",
            Self::CopiesWithoutRoom => "copies_without_room",
            Self::TooSmall => "too_small",
            Self::FewCopies => "few_copies",
            Self::MissingNodes => "missing_nodes",
            Self::UnevenZones => "uneven_zones",
            Self::SettingsDiffer => "settings_differ",
            Self::RedisMove => "redis_move",
            Self::Unavailable => "unavailable",
            Self::LastCopy => "last_copy",
            Self::NoRoom => "no_room",
            Self::Unsettled => "unsettled",
            Self::Withdrawn => "withdrawn",
        }
    }

    pub(crate) fn concerns_stop(self) -> bool {
        !Self::WHILE_RUNNING.contains(&self)
    }
}

impl Serialize for RiskKind {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.label())
    }
}
