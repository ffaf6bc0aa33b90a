//! How this node leaves the cluster: it announces that it leaves, hands over its sessions and its
//! vote, and is removed from the view.

use std::collections::BTreeSet;
use std::time::Duration;

use protocol::{Member, MemberName, MembershipCommand};
use session::Incarnation;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::MembershipTask;
use super::proposals::ProposalKind;
use super::restoring::has_two_owners;
use crate::cluster::peers::member_name;
use crate::limits::COMMIT_TIMEOUT;

/// A node that has handed over everything waits this long for a leader, in milliseconds. Then it
/// stops without leaving, and the others remove it.
const LEADER_WAIT_MS: u64 = 3_000;

/// When all members stop together, each waits this long for the others to finish their requests.
const FINISH_WAIT: Duration = Duration::from_secs(2);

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
    /// The epoch in which this node first had nothing left to hand over, and when that was.
    handed_over: Option<(u64, Instant)>,
    /// Since when this process is about to exit.
    finishing_since: Option<Instant>,
    /// The caller that waits until it may.
    finished: Option<oneshot::Sender<()>>,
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

    pub(super) fn finish(&mut self, done: oneshot::Sender<()>) {
        self.finishing_since = Some(Instant::now());
        self.finished = Some(done);
    }

    pub(super) const fn is_finishing(&self) -> bool {
        self.finishing_since.is_some()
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
            } else if !self.is_needed(incarnation) && !self.must_keep_vote() {
                self.propose(ProposalKind::Leave, MembershipCommand::Leave { incarnation });
            }
        }
    }

    /// The leaving members on which requests of this node still depend.
    pub(super) fn needed_leavers(&self) -> BTreeSet<Incarnation> {
        let members = self.known.view().into_iter().flat_map(|view| &view.members);
        let leaving = members.filter(|member| member.leaving).filter_map(|it| it.incarnation);
        leaving.filter(|member| self.driver.depends_on(*member)).collect()
    }

    /// True while edits may be on their way to this node, which has handed over its sessions, or its
    /// answers on the way back. No sender waits longer than a commit may take.
    // Rule drain-then-leave (V12).
    fn is_needed(&mut self, own: Incarnation) -> bool {
        let Some(known) = self.known.version() else { return false };
        let (epoch, since) =
            *self.departure.handed_over.get_or_insert_with(|| (known.epoch, Instant::now()));
        let may_need = |name: &MemberName| {
            let Some(peer) = self.peers.get(name) else { return false };
            let is_behind = peer.status.seen.is_some_and(|seen| seen.epoch < epoch);
            peer.report().is_some_and(|report| is_behind || report.needed.contains(&own))
        };
        since.elapsed() < COMMIT_TIMEOUT
            && self.reached_nodes().iter().any(|(name, node)| node.is_member && may_need(name))
    }

    /// Lets this process exit. If all members stop, its log first notes that each of them has the
    /// logouts of the others: the next start then survives the loss of a disk.
    // Rule spare-log (J9).
    pub(super) fn advance_finish(&mut self) {
        let Some(since) = self.departure.finishing_since else { return };
        let own = self.local.member_name();
        let connected = self.driver.connected_peers();
        let may_finish = |member: &Member| {
            let is_connected = connected.iter().any(|peer| member_name(peer) == member.name);
            let has_log = is_connected && self.peers.log_report(&member.name).is_some();
            member.leaving && (has_log || member.name == own)
        };
        let waits = self.driver.is_member()
            && self.driver.log.as_ref().is_some_and(|log| !log.is_redundant())
            && self.known.view().is_some_and(|view| {
                view.members.len() > 2
                    && has_two_owners(view)
                    && view.members.iter().all(may_finish)
            });
        if (!waits || since.elapsed() >= FINISH_WAIT)
            && let Some(done) = self.departure.finished.take()
        {
            // The caller may have given up.
            let _ = done.send(());
        }
    }

    /// True if a node outside the view can take the sessions once it has joined or merged.
    // Rule last-member-waits (G8).
    fn reaches_successor(&self) -> bool {
        // Without a leader, a cluster that needs a majority admits nobody.
        let may_grow = self.has_leader() || !self.needs_majority();
        let stays = |name| self.peers.details(name).is_some_and(|details| !details.is_stopping);
        may_grow && self.reached_nodes().iter().any(|(name, node)| !node.is_member && stays(name))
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
