//! Messages between shards with the same number on two nodes.
//!
//! ```text
//! coordinator ── Deltas ──► owner      at once, after a commit
//! coordinator ◄─── Ack ──── owner
//!
//! node ──── Fetch ────► owner          a copy is missing or too old for a token
//! node ◄── Fetched ──── owner
//! node ─ FetchRange ──► owner          the sessions of a user or of a slot
//! node ◄ FetchedRange ─ owner
//! node ─── Forward ───► owner          edits of a node that may not stamp them
//! node ◄─ Forwarded ─── owner
//! owner ─── Confirm ──► backup         behind the batch with these edits, if the node is distant
//! node ◄─ Confirmed ─── backup
//! node ──── Lock ─────► owner          for the atomic commands of the Redis port
//! node ◄─── Locked ──── owner
//! node ─── Unlock ────► owner
//!
//! owner ──── Root ────► owner          repair: the left side catches up with the right
//! owner ◄ Same|Digests─ owner
//! owner ─── Compare ──► owner          once per slot that differs
//! owner ◄─── List ───── owner
//! owner ──── Need ────► owner          for the sessions that differ
//! owner ◄── Supplied ── owner
//! owner ── Compared ──► owner          all listed sessions have arrived
//! owner ◄─── Pull ───── owner          "compare with me, my outbox overflowed"
//! ```

use serde::{Deserialize, Serialize};
use session::{
    Delta, DeltaBody, Edit, EndReason, Incarnation, SessionHeader, SessionKey, Slot, Time,
    Tombstone, VersionVector,
};

use crate::ack::Ack;
use crate::event::{CommitOutcome, CommitReceipt};
use crate::numbers::Number;
use crate::range::KeyRange;
use crate::store::Digest;

/// The queue of a connection that a message takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Messages that a request waits for.
    Live,
    /// Repair. It never delays the live lane, whatever its volume.
    Bulk,
}

/// An outgoing message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Transmit {
    /// The receiving process.
    pub to: Incarnation,
    /// The lane of the connection.
    pub lane: Lane,
    /// The message with its addresses.
    pub envelope: Envelope,
}

/// Passes each message to `send`, which returns false if it has dropped the message. An answer whose
/// notice was dropped is dropped too, or its reader would take it for current.
// Rule catch-up-after-silence (N7).
pub fn send_in_order(
    transmits: impl IntoIterator<Item = Transmit>,
    mut send: impl FnMut(Transmit) -> bool,
) {
    let mut unannounced = None;
    for transmit in transmits {
        let to = transmit.to;
        let (Message::Fetched { request, .. } | Message::FetchedRange { request, .. }) =
            transmit.envelope.message
        else {
            send(transmit);
            continue;
        };
        if unannounced == Some((to, request)) {
            continue;
        }
        if !send(transmit)
            && let Number::StaleNotice(read) = Number::of_request(request)
        {
            unannounced = Some((to, read));
        }
    }
}

/// A message with its address.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Envelope {
    /// Generation of the sender's view.
    pub generation: u64,
    /// Epoch of the sender's view.
    pub epoch: u64,
    /// The sending process.
    pub from: Incarnation,
    /// The receiving process. A restarted peer ignores messages to its predecessor.
    pub to: Incarnation,
    /// The shard of both sides.
    pub shard: u16,
    /// Memory pressure of the sender in this shard.
    pub memory_pressure: MemoryPressure,
    /// The content.
    pub message: Message,
}

/// How close one shard of a process is to its memory limit (rule M1).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum MemoryPressure {
    /// Enough memory is left.
    #[default]
    Low,
    /// Little memory is left: the node's anonymous sessions are evicted.
    High,
    /// The rest is reserved for users who sign in: other sessions are neither created nor grow.
    Reserved,
    /// No memory is left: sign-ins fail too.
    Full,
}

/// Content of a message. Add new variants at the end, with a new wire version.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Deltas from the coordinator to each other owner, as soon as the lane takes them. Answered by
    /// `Ack`.
    Deltas(Batch),
    /// All deltas of the batch are merged, except the refused ones.
    Ack {
        /// Number of the batch.
        batch: u64,
        /// Sessions whose deltas were not merged, and why.
        refused: Vec<(SessionKey, DeltaRefusal)>,
    },
    /// Requests a copy. Answered by `Fetched`.
    Fetch {
        /// Echoed in the answer.
        request: u64,
        /// The session.
        key: SessionKey,
        /// Version of the sender's copy.
        have: VersionVector,
    },
    /// The part of an owner's copy that the receiver lacks. Some numbers have another meaning; see
    /// `numbers.rs`.
    Fetched {
        /// Number of the request.
        request: u64,
        /// True if the sender is synced. Only then does a missing copy prove anything.
        synced: bool,
        /// Changes since the version in the request; `None` if the sender has no copy.
        delta: Option<Delta>,
    },
    /// Edits for the receiver to stamp. Answered by `Forwarded`; repetitions are executed only
    /// once.
    Forward {
        /// Number of the request, unique per sender.
        request: u64,
        /// When the sender stops waiting.
        deadline: Time,
        /// The edits.
        commit: Commit,
    },
    /// Outcome of forwarded edits. `None`: nothing was executed, because the receiver may not stamp
    /// them.
    Forwarded {
        /// Number of the request.
        request: u64,
        /// The outcome.
        outcome: Option<CommitOutcome>,
    },
    /// Starts a comparison; answered by `Same` or `Digests`.
    Root {
        /// Number of the comparison, unique per sender.
        round: u64,
        /// Digest of all slots of the shard that both sides own.
        root: Digest,
    },
    /// The digests are equal.
    Same {
        /// Number of the comparison.
        round: u64,
    },
    /// The digests differ.
    Digests {
        /// Number of the comparison.
        round: u64,
        /// Digest of each slot of the shard that the receiver owns and that is not empty, in order.
        slots: Vec<(Slot, Digest)>,
    },
    /// Requests keys of a slot. Answered by `List`.
    Compare {
        /// Number of the comparison.
        round: u64,
        /// The slot.
        slot: Slot,
        /// Only keys after this one.
        after: Option<SessionKey>,
    },
    /// Keys of a slot, each with a hash of its content.
    List {
        /// Number of the comparison.
        round: u64,
        /// The slot.
        slot: Slot,
        /// `after` of the request.
        after: Option<SessionKey>,
        /// Keys in order, with hashes from [`Digest::short`].
        entries: Vec<(SessionKey, u64)>,
        /// True if more keys follow.
        more: bool,
    },
    /// Requests sessions. Answered by `Supplied`.
    Need {
        /// Number of the request, unique per sender.
        request: u64,
        /// The sessions, each with the version that the sender has.
        wants: Vec<(SessionKey, VersionVector)>,
    },
    /// The requested sessions.
    Supplied {
        /// Number of the request.
        request: u64,
        /// The sessions.
        supply: Supply,
    },
    /// The sender has received everything that the comparison listed.
    Compared {
        /// Number of the comparison.
        round: u64,
    },
    /// The sender has changes that did not fit into its outbox: compare with it soon.
    Pull,
    /// Requests the first page of a range. Answered by `FetchedRange`.
    FetchRange {
        /// Echoed in the answer.
        request: u64,
        /// The sessions.
        range: KeyRange,
    },
    /// The first live sessions of a range.
    FetchedRange {
        /// Number of the request.
        request: u64,
        /// True if the sender is synced. Only then does a missing copy prove anything.
        synced: bool,
        /// Whole sessions, in key order.
        deltas: Vec<Delta>,
        /// The first session that did not fit.
        next: Option<SessionKey>,
    },
    /// Asks an owner that has a forwarded commit to send `Confirmed` to the node that forwarded it.
    Confirm {
        /// The node that forwarded the commit.
        requester: Incarnation,
        /// Number of its request.
        request: u64,
        /// The session.
        key: SessionKey,
        /// The outcome of the commit once enough owners have it.
        receipt: CommitReceipt,
    },
    /// The sender has a commit that the receiver has forwarded.
    Confirmed {
        /// The node that has executed the commit.
        coordinator: Incarnation,
        /// Number of the request.
        request: u64,
        /// The outcome, once as many owners have sent it as its report says.
        receipt: CommitReceipt,
    },
    /// Asks for the lock of a key. Answered by `Locked`.
    Lock(LockRequest),
    /// As far as the sender is concerned, the receiver has the lock.
    Locked(LockRequest),
    /// The sender has ended its lock, or its wait.
    Unlock(LockRequest),
}

/// A request for the lock of a key of the Redis port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LockRequest {
    /// The key of the user whose sessions are the records.
    pub key: SessionKey,
    /// Number of the request, unique per asker.
    pub number: u64,
    /// The owner that orders the requests, as the asker sees it.
    pub decider: Incarnation,
    /// True if the owners must refuse plain writes meanwhile.
    pub stops_writes: bool,
}

impl Message {
    /// True if only the latest wire version has this message.
    pub(crate) const fn needs_latest_wire(&self) -> bool {
        matches!(
            self,
            Self::Lock(_)
                | Self::Locked(_)
                | Self::Unlock(_)
                | Self::Forward { commit: Commit { lifecycle: Lifecycle::Group(_), .. }, .. }
        )
    }

    /// True if a running receiver answers this message.
    // Rule suspect-silent-peers (D1).
    #[must_use]
    pub const fn wants_answer(&self) -> bool {
        match self {
            Self::Deltas(_)
            | Self::Fetch { .. }
            | Self::FetchRange { .. }
            | Self::Forward { .. }
            | Self::Root { .. }
            | Self::Compare { .. }
            | Self::Need { .. }
            | Self::Lock(_) => true,
            Self::Ack { .. }
            | Self::Fetched { .. }
            | Self::FetchedRange { .. }
            | Self::Forwarded { .. }
            | Self::Confirm { .. }
            | Self::Confirmed { .. }
            | Self::Same { .. }
            | Self::Digests { .. }
            | Self::List { .. }
            | Self::Supplied { .. }
            | Self::Compared { .. }
            | Self::Pull
            | Self::Locked(_)
            | Self::Unlock(_) => false,
        }
    }
}

/// Deltas of sessions that were dirty when the lane could take more.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Batch {
    /// Number of the batch, unique per sender; echoed in the acknowledgement.
    pub number: u64,
    /// Each session at most once.
    pub deltas: Vec<Delta>,
}

/// Why a delta was not merged.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DeltaRefusal {
    /// The receiver lacks the version that the delta builds on; it has this one (rule R3).
    MissingBase(VersionVector),
    /// The session has ended (rule T5).
    Ended(Tombstone),
    /// Its stamp is in the future: try again later (rule H4).
    FromFuture,
    /// The session is past its hard deadline (rule T2).
    Expired,
    /// The receiver does not own the session in its current view (rule V2).
    NotOwner,
}

impl DeltaRefusal {
    /// The tombstone, if the session has ended.
    pub(crate) fn end_delta(&self, key: SessionKey) -> Option<Delta> {
        match self {
            Self::Ended(tombstone) => Some(Delta { key, body: DeltaBody::End(*tombstone) }),
            Self::MissingBase(_) | Self::FromFuture | Self::Expired | Self::NotOwner => None,
        }
    }
}

/// Answer to a repair request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Supply {
    /// The requested sessions that the sender has.
    pub deltas: Vec<Delta>,
    /// Requested sessions that the sender no longer has.
    pub absent: Vec<SessionKey>,
    /// Sessions that the sender has but cannot send now: ask again.
    pub deferred: Vec<SessionKey>,
}

/// Changes by one request to one session. They become one delta with one stamp (rule A4).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Commit {
    /// The session.
    pub key: SessionKey,
    /// Whether this commit creates or ends the session.
    pub lifecycle: Lifecycle,
    /// Causal context: the version that the request saw when it opened the session (rule A3).
    pub context: VersionVector,
    /// The edits, in order.
    pub edits: Vec<Edit>,
    /// How many owners must acknowledge.
    pub level: Ack,
}

/// Effect of a commit on the lifetime of its session, or on all sessions of a user.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Lifecycle {
    /// The session continues.
    Keep,
    /// The session begins. The node that generated its id made the header.
    Create(SessionHeader),
    /// The session ends.
    End(EndReason),
    /// The session begins in place of a session or device of the same user, which the client ends next.
    Replace(SessionHeader, SessionKey),
    /// All sessions of a user that began before this time end. The commit has the user's key, or
    /// that of a [`Population`](session::Population).
    EndAll(Time),
    /// Nothing changes; the outcome lists the sessions of the user with that key, or counts those of
    /// the population.
    List,
    /// These writes to sessions of the user with that key take effect in one step.
    Group(Vec<GroupedWrite>),
}

/// The write to one record in a [`Lifecycle::Group`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupedWrite {
    /// The record.
    pub key: SessionKey,
    /// Its header, if it begins.
    pub header: Option<SessionHeader>,
    /// The reason, if it ends.
    pub end: Option<EndReason>,
    /// The version that the executor must have.
    pub context: VersionVector,
    /// The edits, in order.
    pub edits: Vec<Edit>,
}

impl From<GroupedWrite> for Commit {
    fn from(GroupedWrite { key, header, end, context, edits }: GroupedWrite) -> Self {
        let lifecycle = match (end, header) {
            (Some(reason), _) => Lifecycle::End(reason),
            (None, Some(header)) => Lifecycle::Create(header),
            (None, None) => Lifecycle::Keep,
        };
        Self { key, lifecycle, context, edits, level: Ack::All }
    }
}

impl Lifecycle {
    /// True if the commit concerns all sessions of a user, and its key is the user's key.
    #[must_use]
    pub const fn is_for_user(&self) -> bool {
        matches!(self, Self::EndAll(_) | Self::List | Self::Group(_))
    }

    /// The header of a session that begins.
    #[must_use]
    pub const fn header(&self) -> Option<&SessionHeader> {
        match self {
            Self::Create(header) | Self::Replace(header, _) => Some(header),
            Self::Keep | Self::End(_) | Self::EndAll(_) | Self::List | Self::Group(_) => None,
        }
    }
}
