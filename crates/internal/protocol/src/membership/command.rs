//! The commands of the membership log, and why one may be refused.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use session::{Incarnation, Slot};
use smol_str::SmolStr;

use crate::membership::{Copies, MemberName, Zone};

/// A command in the membership log. Its log index is unique and identifies its effects.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Display)]
#[display("{self:?}")] // Raft prints commands in its log.
pub enum MembershipCommand {
    /// Founds a cluster, still without members.
    Begin {
        /// Generation of the cluster, at least 1.
        generation: u64,
        /// Number of copies of each session.
        copies: Copies,
        /// Wire version that its members use.
        protocol: u8,
    },
    /// A process has started. It becomes the member of that name, and the index of this command
    /// becomes its incarnation. An earlier process of the same name is removed.
    Join {
        /// Its name.
        name: MemberName,
        /// Address for the other members.
        address: SmolStr,
        /// Its zone.
        zone: Zone,
        /// Random number of the process, by which a repeated command is recognised.
        start: u64,
        /// Latest wire version that it supports.
        version: u8,
    },
    /// A member has caught up with everything that it owns in the layout of this epoch (rule V7).
    Synced {
        /// The member.
        incarnation: Incarnation,
        /// The layout's epoch.
        epoch: u64,
    },
    /// A member should hand over its data and then leave.
    Drain {
        /// The member.
        incarnation: Incarnation,
    },
    /// A member does not answer. It may return with its data (rule V13).
    Remove {
        /// The member.
        incarnation: Incarnation,
        /// Remove it even if slots lose their last authoritative owner (rule V8).
        accept_loss: bool,
    },
    /// Changes the number of copies.
    Resize {
        /// New number of copies of each session.
        copies: Copies,
    },
    /// Recovers the cluster from what a survivor knows. All other members are removed.
    Recover {
        /// New generation, greater than before: a repeated command has no effect.
        generation: u64,
        /// Members that continue with their data; at least one.
        survivors: BTreeSet<Incarnation>,
    },
    /// All members use this wire version from now on. A process that does not support it cannot
    /// join any more (rule W2).
    SetProtocol {
        /// Greater than the current version.
        version: u8,
    },
    /// A member has handed over all its data and stops. No data is missing afterwards.
    Leave {
        /// The member.
        incarnation: Incarnation,
    },
    /// No request waits for this absent process any more (rule V17).
    ExpireAbsent {
        /// Its incarnation as a member.
        incarnation: Incarnation,
    },
}

/// Why a command changed nothing. Like changes, errors are the same on every node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CommandError {
    /// The cluster already exists, or does not exist yet.
    #[error("the cluster already exists, or does not exist yet")]
    WrongPhase,
    /// The index or the generation is not greater than the last one.
    #[error("a later change has already been made")]
    Stale,
    /// No member has this incarnation.
    #[error("it is not a member")]
    NotAMember,
    /// The cluster already has [`Incarnation::MEMBERS_MAX`] members.
    #[error("a cluster has at most {} members", Incarnation::MEMBERS_MAX)]
    ClusterFull,
    /// These slots would lose their last authoritative owner (rule V8).
    #[error("{} slots would lose the last member that holds them", .0.len())]
    WouldLoseData(Vec<Slot>),
    /// The command has been applied before, or names a layout that is not being synced.
    #[error("there is nothing to change")]
    NoChange,
    /// The members use this wire version, which the joining process does not support.
    #[error(
        "the cluster speaks wire version {0} since it was upgraded; start a release \
         that speaks it"
    )]
    VersionTooOld(u8),
    /// These members do not support the wire version.
    #[error("{} cannot use this wire version: upgrade first", joined(.0))]
    VersionUnsupported(Vec<MemberName>),
}

fn joined(members: &[MemberName]) -> String {
    let names: Vec<&str> = members.iter().map(|name| name.0.as_str()).collect();
    names.join(", ")
}
