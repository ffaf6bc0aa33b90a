//! Code that is wrong on purpose. It runs only in tests that switch a [`Rule`](crate::Rule) off.

use session::{
    Attribute, Delta, DeltaBody, Session, SessionHeader, Time, Timestamp, VersionVector,
};

use crate::commit::Requester;
use crate::message::Commit;
use crate::node::Node;

impl Node {
    /// Does what rule D4 forbids: a write brings an ended session back.
    pub(crate) fn resurrect(&mut self, requester: Requester, commit: &Commit, now: Time) {
        let created = self.clock.next_timestamp(now);
        let hard_deadline = now.plus(3_600_000);
        let header = SessionHeader { created, hard_deadline, idle_ms: 600_000, user: None };
        let delta = Session::new(header).extract(commit.key, &VersionVector::new());
        self.store.replace(delta);
        self.mark_owners(commit.key, &VersionVector::new());
        self.edit(requester, commit, now);
    }
}

/// Does what rule A1 forbids: the first addition replaces.
pub(crate) fn open_with_stamp(mut delta: Delta, session: &Session, stamp: Timestamp) -> Delta {
    if let DeltaBody::Fragment(change) = &mut delta.body {
        for (name, attribute) in change.attributes.clone().iter() {
            if attribute.since.is_none() && !session.attributes.contains_key(&name) {
                change.attributes.insert(&name, &Attribute { since: Some(stamp), ..attribute });
            }
        }
    }
    delta
}
