//! Code that is wrong on purpose. It runs only in tests that switch a [`Rule`](crate::Rule) off.

use session::reserved::OVERFLOW;
use session::{
    Attribute, Delta, DeltaBody, Edit, Incarnation, Session, SessionHeader, SessionKey, Time,
    Timestamp, VersionVector,
};

use super::Node;
use crate::commit::Requester;
use crate::limits::BATCHES_REMEMBERED_MAX;
use crate::message::{Commit, Lane, Message};

impl Node {
    /// Does what rule F1 forbids: another owner gets the edits too.
    pub(super) fn forward_to_second_owner(&mut self, target: Incarnation, message: &Message) {
        let Message::Forward { commit, .. } = message else { return };
        let others =
            self.cluster.placement.owners(commit.key.slot()).filter(|owner| *owner != target);
        if let Some(other) = others.filter(|other| *other != self.cluster.local).last() {
            self.send(other, Lane::Live, message.clone());
        }
    }

    /// Does what rule B1 forbids: an acknowledgement confirms earlier batches too.
    pub(super) fn acknowledge_earlier(&mut self, (from, epoch): (Incarnation, u64), batch: u64) {
        for earlier in batch.saturating_sub(BATCHES_REMEMBERED_MAX as u64)..batch {
            for (key, version) in self.outbox.acknowledge(from, earlier, &[]) {
                self.count_ack((from, epoch), key, version.as_ref());
            }
        }
    }

    /// Does what rule R1 forbids: a comparison begins again while a wanted session is being written.
    pub(super) fn only_if_quiet(
        &mut self,
        from: Incarnation,
        wanted: Vec<(SessionKey, u64)>,
        now: Time,
    ) -> Vec<(SessionKey, u64)> {
        if wanted.iter().all(|(key, _)| now.since(self.store.version(*key).newest().time()) > 500) {
            return wanted;
        }
        self.repair.stop(from);
        self.repair.schedule_now(from, now.plus(1_000));
        Vec::new()
    }

    /// Does what rule D4 forbids: a write brings an ended session back.
    pub(super) fn resurrect(&mut self, requester: Requester, commit: &Commit, now: Time) {
        let created = self.clock.next_timestamp(now);
        let hard_deadline = now.plus(3_600_000);
        let header = SessionHeader { created, hard_deadline, idle_ms: 600_000, user: None };
        let delta = Session::new(header).extract(commit.key, &VersionVector::new());
        self.store.replace(delta);
        self.mark_owners(commit.key, &VersionVector::new());
        self.edit(requester, commit, now);
    }

    /// Does what rule V11 forbids: the process joins as if it had just started.
    pub(super) fn forget_everything(&mut self) {
        let earlier = std::mem::replace(self, Self::before_join(self.options.clone()));
        self.reporter.is_enabled = earlier.reporter.is_enabled;
        self.outside_holders.other_cluster_until = earlier.outside_holders.other_cluster_until;
        self.outside_holders.is_minority = earlier.outside_holders.is_minority;
        self.outside_holders.unrestored = earlier.outside_holders.unrestored;
    }
}

/// Does what rule A1 forbids: the first addition replaces.
pub(super) fn open_with_stamp(mut delta: Delta, session: &Session, stamp: Timestamp) -> Delta {
    if let DeltaBody::Fragment(change) = &mut delta.body {
        for (name, attribute) in change.attributes.clone().iter() {
            if attribute.since.is_none() && !session.attributes.contains_key(&name) {
                change.attributes.insert(&name, &Attribute { since: Some(stamp), ..attribute });
            }
        }
    }
    delta
}

/// Does what rule A6 forbids: a commit that removes an attribute leaves the overflow as it is.
pub(super) fn spare_overflow(mut delta: Delta, session: &Session, edits: &[Edit]) -> Delta {
    if let DeltaBody::Fragment(change) = &mut delta.body
        && edits.iter().any(|edit| matches!(edit, Edit::Remove(_)))
        && session.attributes.iter().any(|(name, _)| name.as_str() == OVERFLOW)
    {
        let others = change.attributes.iter().filter(|(name, _)| name.as_str() != OVERFLOW);
        change.attributes = others.collect();
    }
    delta
}
