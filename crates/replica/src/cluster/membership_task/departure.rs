//! How this node leaves the cluster: it announces that it leaves, hands over its sessions and its
//! vote, and is removed from the view.

use protocol::{Member, MembershipCommand};
use session::Incarnation;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::MembershipTask;
use super::proposals::ProposalKind;

/// A node that has handed over everything waits this long for a leader, in milliseconds. Then it
/// stops without leaving, and the others remove it.
const LEADER_WAIT_MS: u64 = 3_000;

#[derive(Default)]
pub(super) struct Departure {
    /// True from the signal to stop: the handover runs while this node still serves.
    has_begun: bool,
    /// True once this node serves no more and may leave.
    is_requested: bool,
    /// Callers that wait until this node has left.
    waiting: Vec<oneshot::Sender<()>>,
    /// True once the others were told, or could not be told.
    is_announced: bool,
}

impl Departure {
    pub(super) const fn begin(&mut self) {
        self.has_begun = true;
    }

    pub(super) const fn has_begun(&self) -> bool {
        self.has_begun
    }

    pub(super) fn request(&mut self, done: oneshot::Sender<()>) {
        self.has_begun = true;
        self.is_requested = true;
        self.waiting.push(done);
    }

    pub(super) const fn is_requested(&self) -> bool {
        self.is_requested
    }

    pub(super) const fn note_announced(&mut self) {
        self.is_announced = true;
    }

    pub(super) fn complete(&mut self) {
        for done in self.waiting.drain(..) {
            // The caller may have given up.
            let _ = done.send(());
        }
    }
}

impl MembershipTask {
    // Rule drain-then-leave (V12).
    pub(super) fn advance_departure(&mut self, incarnation: Incarnation) {
        let Some(view) = self.known.view() else { return };
        let is_leaving =
            view.members.iter().any(|it| it.incarnation == Some(incarnation) && it.leaving);
        // A member that has just joined is not suspected, although it has yet to answer.
        let unreachable = self.suspected.get();
        let can_take_over = |member: &Member| {
            let other = member.incarnation.filter(|other| *other != incarnation);
            !member.leaving && other.is_some_and(|other| !unreachable.contains(&other))
        };
        let is_last = !view.members.iter().any(can_take_over);
        // The announcement comes first, even if this node is the last one: nodes that leave at the
        // same time must not wait for each other.
        let may_stop = self.departure.is_requested;
        if !(is_leaving || may_stop && self.departure.is_announced && is_last) {
            self.propose(ProposalKind::Drain, MembershipCommand::Drain { incarnation });
        } else if may_stop && is_last {
            if !self.reaches_successor() {
                self.departure.complete();
            }
        } else if may_stop && self.driver.has_handed_over() {
            if !self.has_leader() && self.healing.stuck_ms() >= LEADER_WAIT_MS {
                self.departure.complete();
            } else if !self.must_keep_vote() {
                self.propose(ProposalKind::Leave, MembershipCommand::Leave { incarnation });
            }
        }
    }

    /// True if a node outside the view can take the sessions once it has joined or merged.
    // Rule last-member-waits (G8).
    fn reaches_successor(&self) -> bool {
        // Without a leader, a cluster that needs a majority admits nobody.
        let may_grow = self.has_leader() || !self.needs_majority();
        let stays = |name| self.peers.details(name).is_some_and(|details| !details.is_stopping);
        let may_join = |name| stays(name) && !self.awaits_full_stop(name);
        may_grow
            && self.reached_nodes().iter().any(|(name, node)| !node.is_member && may_join(name))
    }

    /// True while this node votes and another member could vote instead. Uses the known snapshot,
    /// because the local Raft is not told that it has lost its vote.
    fn must_keep_vote(&self) -> bool {
        let (Some(raft_id), Some(known)) = (self.raft.raft_id(), self.known.snapshot()) else {
            return false;
        };
        let can_vote = |member: &Member| {
            let peer = self.peers.get(&member.name);
            !member.leaving
                && peer.is_some_and(|peer| {
                    peer.status.directory.is_some() && !peer.is_silent(Instant::now())
                })
        };
        known.voters.contains_key(&raft_id) && known.view.members.iter().any(can_vote)
    }
}
