//! Records uses of sessions, and sends the touches that have waited.

use session::{Incarnation, SessionKey, Time, VersionVector};

use super::Node;
use crate::ack::Ack;
use crate::commit::Requester;
use crate::event::{CommitOutcome, Ticket};
use crate::message::{Commit, DeltaRefusal, Lifecycle, Message};
use crate::touches::{Touch, TouchedCopy, WaitingCommit};

impl Node {
    /// Records that a request has used a session, which it read at the version `context`.
    /// [`Event::Committed`](crate::Event::Committed) answers: `Done` if an owner has stored the use,
    /// and `Unknown` if the touch is still to leave.
    // Rule touches-travel-together (E5).
    pub fn touch(
        &mut self,
        ticket: Ticket,
        key: SessionKey,
        context: VersionVector,
        copy: TouchedCopy,
        deadline: Time,
        now: Time,
    ) {
        // Rule wrong-clock (H3): the owners take the time of the touch as it is.
        let may_wait = self.store.holds(key.slot())
            && !self.cluster.owns(key)
            && !self.cluster.has_clock_fault()
            && self.touches.may_wait(copy, now);
        if !may_wait {
            return self.commit(ticket, touch_commit(key, context), deadline, now);
        }
        let answered = match copy.created {
            Some(created) => {
                self.touches.add(key, Touch { created, time: now, is_stored: false }, now);
                Some(ticket)
            }
            None => self.touches.add_commit(key, WaitingCommit { ticket, deadline }, now),
        };
        if let Some(ticket) = answered {
            self.answer(Requester::Local(ticket), CommitOutcome::Unknown);
        }
    }

    /// Sends the touches that wait, and lets no later touch wait. This is for a node that stops, and
    /// for tests that move its clock.
    pub fn hurry_touches(&mut self, now: Time) {
        self.touches.must_hurry = true;
        if self.is_member() {
            self.send_touches(now);
        }
    }

    /// Number of touches that are on their way to reachable owners, once for each owner.
    #[must_use]
    pub const fn touches_in_flight(&self) -> usize {
        self.touches.in_flight()
    }

    /// Stores a use in this node's copy, and has it sent to the other owners.
    pub(super) fn touch_copy(&mut self, requester: Requester, key: SessionKey, now: Time) {
        let Some(session) = self.store.session(key) else { return };
        let touch = Touch { created: session.header.created, time: now, is_stored: true };
        let before = session.version.clone();
        // A forwarded touch may have waited already.
        let may_wait = matches!(requester, Requester::Local(_))
            && self.touches.may_wait(TouchedCopy::of(session), now)
            && self.cluster.peers().next().is_some();
        self.apply_delta(session.touch(key, now), now);
        if may_wait {
            self.touches.add(key, touch, now);
        } else {
            self.mark_owners(key, &before);
        }
    }

    pub(super) fn tick_touches(&mut self, now: Time) {
        let is_lost = |peer, lane, sent| self.lanes.confirm_loss(peer, lane, sent);
        self.touches.handle_losses(&self.cluster, now, is_lost);
        if self.touches.is_due(now) {
            self.send_touches(now);
        }
    }

    pub(super) fn send_touches(&mut self, now: Time) {
        for (key, WaitingCommit { ticket, deadline }) in self.touches.take_commits() {
            self.commit(ticket, touch_commit(key, VersionVector::new()), deadline, now);
        }
        for (peer, batch) in self.touches.take_batches(&self.cluster, now) {
            self.counters.batches_sent += 1;
            self.counters.deltas_sent += batch.deltas.len() as u64;
            self.send(peer, self.touches.lane(), Message::Deltas(batch));
        }
    }

    /// The answer says nothing about the batches of the outbox, so the outbox does not see it.
    pub(super) fn handle_touch_ack(
        &mut self,
        from: Incarnation,
        batch: u64,
        refused: &[(SessionKey, DeltaRefusal)],
        now: Time,
    ) {
        self.touches.acknowledge(from, batch, refused, now);
        for (key, refusal) in refused {
            self.apply_refused_end(*key, refusal, now);
        }
        // A node that stops does not wait for the next tick.
        if self.touches.must_hurry {
            self.send_touches(now);
        }
    }
}

const fn touch_commit(key: SessionKey, context: VersionVector) -> Commit {
    Commit { key, lifecycle: Lifecycle::Keep, context, edits: Vec::new(), level: Ack::Local }
}
