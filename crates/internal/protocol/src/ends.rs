//! Passes each end of a session to the driver, and decides which owner counts it.

use std::collections::VecDeque;

use session::reserved::ENDED_BY;
use session::{AttributeName, Delta, DeltaBody, Edit, EndReason, Session, SessionKey, Time};

use crate::cluster::Cluster;
use crate::message::Commit;
use crate::store::{Store, is_exempt};

/// Room that the queue keeps after many sessions have ended at once. A request ends fewer.
const QUEUE_CAPACITY: usize = 16;

/// A session has ended on this owner. For a key of the Redis port, this is its last record.
#[derive(Clone, Debug, Hash)]
pub struct SessionEnd {
    /// The key of the session.
    pub key: SessionKey,
    /// The last copy of this owner.
    pub session: Session,
    /// The cluster time at which this owner removed the copy.
    pub time: Time,
    /// `None` if the session has timed out.
    pub reason: Option<EndReason>,
    /// Who has asked for the end. Only the owner that executes the commit knows this.
    pub origin: Option<EndOrigin>,
    /// True on the one owner that counts this end.
    pub is_counted: bool,
}

/// Who asks for an end. A tombstone does not say that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EndOrigin {
    /// The code of the application.
    Application,
    /// An operator command.
    Operator,
    /// The library, because a refresh token was used twice.
    TokenReuse,
}

impl EndOrigin {
    /// The edit with which a commit that ends sessions names its origin.
    #[must_use]
    pub fn mark(self) -> Edit {
        Edit::SetRegister(AttributeName::from_static(ENDED_BY), [self.tag()].as_slice().into())
    }

    fn of(commit: &Commit) -> Option<Self> {
        let first = commit.edits.first()?;
        let origins = [Self::Application, Self::Operator, Self::TokenReuse];
        origins.into_iter().find(|origin| origin.mark() == *first)
    }

    /// It is sent to other nodes, so it must not change.
    const fn tag(self) -> u8 {
        match self {
            Self::Application => b'a',
            Self::Operator => b'o',
            Self::TokenReuse => b'r',
        }
    }
}

/// The ends that the driver has not taken yet.
// Rule one-owner-counts-ends (D17).
#[derive(Clone, Default, Hash)]
pub(crate) struct Ends {
    /// False until the driver asks for ends.
    pub(crate) is_enabled: bool,
    /// When a process last left the view, and took its knowledge of ends with it.
    pub(crate) last_departure: Option<Time>,
    queue: VecDeque<SessionEnd>,
}

impl Ends {
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    /// The live copy that this delta is about to end.
    pub(crate) fn copy_ended_by(&self, store: &Store, delta: &Delta) -> Option<Session> {
        if !self.is_enabled {
            return None;
        }
        match &delta.body {
            DeltaBody::End(_) => store.session(delta.key).cloned(),
            DeltaBody::Fragment(change) => {
                let header = change.header.as_ref()?;
                store.session(delta.key).filter(|copy| copy.header != *header).cloned()
            }
        }
    }

    /// The store has replaced `session` by a tombstone.
    pub(crate) fn note_end(
        &mut self,
        store: &Store,
        cluster: &Cluster,
        key: SessionKey,
        session: Session,
        time: Time,
    ) {
        let Some(tombstone) = store.tombstone(key) else { return };
        let is_counted = match tombstone.reason {
            // See `claim`.
            EndReason::Logout | EndReason::Forced | EndReason::Rotated | EndReason::Expired => {
                false
            }
            // Several owners may decide these at the same time.
            EndReason::MaxSessions | EndReason::Evicted | EndReason::Conflict => {
                is_first_owner(cluster, key)
            }
        };
        let reason = Some(tombstone.reason);
        self.push(store, SessionEnd { key, session, time, reason, origin: None, is_counted });
    }

    /// The store has forgotten `session`, because it has timed out.
    pub(crate) fn note_timeout(
        &mut self,
        store: &Store,
        cluster: &Cluster,
        key: SessionKey,
        session: Session,
        time: Time,
    ) {
        // The copy of a node that is catching up may lack the last uses.
        if self.is_enabled && cluster.is_authoritative_for(key) {
            let is_counted = is_first_owner(cluster, key);
            let end = SessionEnd { key, session, time, reason: None, origin: None, is_counted };
            self.push(store, end);
        }
    }

    /// This node has executed `commit`, which has caused the ends from the position `first` on.
    pub(crate) fn claim(&mut self, first: usize, commit: &Commit) {
        let origin = EndOrigin::of(commit);
        for end in self.queue.range_mut(first..) {
            end.origin = origin;
            end.is_counted = true;
        }
    }

    pub(crate) const fn note_departure(&mut self, time: Time) {
        if self.is_enabled {
            self.last_departure = Some(time);
        }
    }

    #[inline]
    pub(crate) fn poll(&mut self) -> Option<SessionEnd> {
        let end = self.queue.pop_front()?;
        if self.queue.is_empty() {
            self.queue.shrink_to(QUEUE_CAPACITY);
        }
        Some(end)
    }

    fn push(&mut self, store: &Store, end: SessionEnd) {
        if !end.session.header.is_record() || ends_its_key(store, end.key, &end.session) {
            self.queue.push_back(end);
        }
    }
}

/// True if this ended record was the last one with data of a client's key.
fn ends_its_key(store: &Store, key: SessionKey, record: &Session) -> bool {
    let mut others = store.sessions_in(key.prefix_range());
    !is_exempt(record)
        && !others.any(|(_, other)| other.header.user == record.header.user && !is_exempt(other))
}

/// True if this node is the first owner that answers. Owners in later layouts may lack the session.
fn is_first_owner(cluster: &Cluster, key: SessionKey) -> bool {
    let mut owners = cluster.placement.oldest_layout_owners(key.slot());
    owners.find(|owner| *owner == cluster.local || cluster.is_reachable(*owner))
        == Some(cluster.local)
}
