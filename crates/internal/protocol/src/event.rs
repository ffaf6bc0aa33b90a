//! Events for the application: answers to its requests, and changes in the cluster.

use serde::{Deserialize, Serialize};
use session::{
    EditError, EncodedValue, Incarnation, Session, SessionKey, Slot, Time, Timestamp, Tombstone,
    VersionVector,
};

use crate::ack::AckReport;
use crate::membership::MemberName;
use crate::range::RangePage;
use crate::session_events::SessionEvent;
use crate::unavailable::UnavailableReason;
use crate::violation::Violation;

/// Identifies a request of the application until it is answered. The caller chooses it, unique per
/// shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// A commit took effect.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CommitReceipt {
    /// Version of the session after the commit; empty if the commit ended the session.
    pub version: VersionVector,
    /// Its acknowledgements.
    pub report: AckReport,
}

/// Outcome of a commit.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CommitOutcome {
    /// The commit took effect.
    Done(CommitReceipt),
    /// The session has ended; the commit has no visible effect (rule D4).
    Gone,
    /// An edit was refused; nothing took effect.
    Refused(EditError),
    /// An owner lacks the memory for a new session or for the growth of this one; nothing took
    /// effect.
    Full,
    /// The commit cannot be executed now, for this reason; nothing took effect. The reason is never
    /// sent: after a refusal, the node of the request tries another owner.
    Unavailable(#[serde(skip, default = "cause_at_peer")] UnavailableReason),
    /// The commit was sent to an owner that did not answer, or it lacks required acknowledgements
    /// (rule C2): it may or may not take effect.
    Unknown,
    /// The user has as many sessions as allowed; nothing took effect (rule D9).
    TooManySessions,
    /// The sessions of a user, the latest first.
    Sessions(Vec<UserSession>),
    /// The number of live sessions in a [`Population`](session::Population) of a slot.
    /// See rule D16.
    Count(u64),
}

const fn cause_at_peer() -> UnavailableReason {
    UnavailableReason::NoCoordinator
}

/// A session in the list of its user.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UserSession {
    /// Its key.
    pub key: SessionKey,
    /// When its user signed in, if the session records that; otherwise when it began.
    pub created: Timestamp,
    /// When a request last used it, as far as the answering owner knows.
    pub last_access: Time,
    /// The value of the attribute [`LABEL`](session::reserved::LABEL).
    pub label: Option<EncodedValue>,
}

/// Outcome of a request to open a session.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum OpenOutcome {
    /// The session exists.
    Session {
        /// A copy that covers the token.
        session: Box<Session>,
        /// Writes named by the token that no owner has any more, because too few owners had them
        /// before a crash (rule K3). Otherwise empty.
        lost: VersionVector,
    },
    /// The session has ended.
    Ended(Tombstone),
    /// The session does not exist, and this node may say so (rule N1, invariant I-NF).
    NotFound,
    /// This node cannot tell now, for this reason; try again.
    Unavailable(UnavailableReason),
}

impl OpenOutcome {
    /// True if the request should be tried again.
    #[must_use]
    pub const fn is_unavailable(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }
}

/// An event for the application.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// The answer to `open`.
    Opened(Ticket, OpenOutcome),
    /// The answer to `commit`.
    Committed(Ticket, CommitOutcome),
    /// The answer to `read_range`; `None` if an owner that must answer did not.
    RangeRead(Ticket, Option<RangePage>),
    /// The answer to `lock`; false if the request has ended without the lock.
    Locked(Ticket, bool),
    /// A session began or ended, if [`report_sessions`](crate::Node::report_sessions) was called.
    /// Normally one node reports it (rule D11).
    Session(SessionEvent),
    /// This node has caught up in the layout of this epoch and serves as an owner from now on.
    /// Under a fixed view it has compared with every member that answers; under an agreed view with
    /// every earlier owner, and the application must report that to the membership log (rule V7).
    Synced(u64),
    /// A peer has a later view, of this generation and epoch: request it (rule V1).
    Behind(u64, u64),
    /// No authoritative owner of these slots is left. Their data is missing until a removed process
    /// returns with it (rules V8, V13).
    LossAccepted(Vec<Slot>),
    /// This process is no longer a member. It must join again under a new incarnation (rule V11).
    Removed,
    /// A peer broke the protocol: close its connection.
    Violation(Incarnation, Violation),
    /// This shard has stopped waiting for these members, which may have writes that it lacks (rule N7).
    GaveUp(Vec<MemberName>),
}

impl Event {
    /// The request that it answers.
    #[must_use]
    pub const fn ticket(&self) -> Option<Ticket> {
        match self {
            Self::Opened(ticket, _)
            | Self::Committed(ticket, _)
            | Self::RangeRead(ticket, _)
            | Self::Locked(ticket, _) => Some(*ticket),
            Self::Session(_)
            | Self::Synced(_)
            | Self::Behind(..)
            | Self::LossAccepted(_)
            | Self::Removed
            | Self::GaveUp(_)
            | Self::Violation(..) => None,
        }
    }
}
