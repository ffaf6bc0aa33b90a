//! How this node leaves the cluster: it announces that it leaves, hands over its sessions and its
//! vote, and is removed from the view. If it keeps its share, it hands over only its vote.

use std::time::Duration;

use protocol::{Member, MemberName, MembershipCommand};
use session::Incarnation;

use crate::inputs::{LocalLog, ShardStatus, Stage, Stop};
use crate::knowledge::Knowledge;
use crate::output::{Action, Output};
use crate::proposals::ProposalKind;
use crate::restore::has_two_owners;
use crate::share::{self, Share};

/// A node that has handed over everything waits this long for a leader, in milliseconds. Then it
/// stops without leaving, and the others remove it.
const LEADER_WAIT_MS: u64 = 3_000;

/// When all members stop together, each waits this long for the others to finish their requests.
const FINISH_WAIT: Duration = Duration::from_secs(2);

/// A member that keeps its share waits this long until all members in reach know that.
pub(crate) const ECHO_WAIT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Departure {
    stop: Stop,
    /// Since when this process is a member that stops.
    stopping_since: Option<Duration>,
    /// What becomes of its sessions, and when it chose that.
    share: Option<(Share, Duration)>,
    /// True once the others were told, or could not be told.
    is_announced: bool,
    /// The epoch in which this node first had nothing left to hand over, and when that was.
    handed_over: Option<(u64, Duration)>,
    /// Since when this process is about to exit.
    finishing_since: Option<Duration>,
}

impl Departure {
    pub(crate) const fn is_finishing(&self) -> bool {
        self.finishing_since.is_some()
    }

    pub(crate) const fn handle_stop(&mut self, stop: Stop) {
        self.stop = stop;
    }

    /// What becomes of the sessions of this process, once it stops and has chosen.
    pub(crate) fn choose_share(&mut self, known: &Knowledge) -> Option<Share> {
        if self.share.is_none() && known.is_stopping() && known.is_member() {
            let now = known.now();
            let waited = now.saturating_sub(*self.stopping_since.get_or_insert(now));
            let share = share::choose(known, self.stop, waited)?;
            if share == Share::Keep {
                tracing::info!(
                    "the other nodes have no room for the sessions of this node: it keeps them in \
                     its session log"
                );
            }
            self.share = Some((share, now));
        }
        // A successor has joined, and the transition to it needs the sessions of this member.
        if let Some((share @ Share::Keep, _)) = &mut self.share
            && known.listed_incarnation().is_some_and(|own| known.kept_shares.is_given_up(own))
        {
            *share = Share::HandOver;
        }
        self.share.map(|(share, _)| share)
    }

    pub(crate) const fn handle_drain_result(&mut self) {
        self.is_announced = true;
    }

    pub(crate) const fn finish(&mut self, now: Duration) {
        self.finishing_since = Some(now);
    }

    /// Takes the next step of a member that stops. `stuck_ms` is the time without a leader.
    // Rule drain-then-leave (V12).
    pub(crate) fn advance(
        &mut self,
        known: &Knowledge,
        shards: &ShardStatus,
        stuck_ms: u64,
        output: &mut Output,
    ) {
        let Some(incarnation) = known.shard_view.incarnation() else { return };
        if !known.is_stopping() || known.retired_incarnation().is_some() {
            return;
        }
        let Some((share, chosen_at)) = self.share else { return };
        let members = known.cluster.members();
        let is_own = |member: &Member| member.incarnation == Some(incarnation);
        let is_draining = members.iter().any(|member| is_own(member) && member.leaving);
        // A member that has just joined is not suspected, although it has yet to answer.
        let can_take_over =
            |it: &Member| !is_own(it) && !known.is_departing(it) && known.suspected.answers(it);
        let is_last = !members.iter().any(can_take_over);
        let may_leave = known.stage == Stage::Leaving;
        let lacks_leader = !known.has_leader() && stuck_ms >= LEADER_WAIT_MS;
        // Rule keep-share-without-room (M4).
        if share == Share::Keep {
            let is_known =
                is_awaited_by_all(known, incarnation) || known.now() >= chosen_at + ECHO_WAIT;
            let has_duty = must_keep_vote(known) || can_finish_handover(known);
            if may_leave && is_known && (is_last || lacks_leader || !has_duty) {
                output.push(Action::ReportLeft);
            }
            return;
        }
        // The announcement comes first, even if this node is the last one: nodes that leave at the
        // same time must not wait for each other.
        if !(is_draining || may_leave && self.is_announced && is_last) {
            output.propose(ProposalKind::Drain, MembershipCommand::Drain { incarnation });
        } else if may_leave && is_last {
            if !reaches_successor(known) {
                output.push(Action::ReportLeft);
            }
        } else if may_leave && shards.has_handed_over {
            if lacks_leader {
                output.push(Action::ReportLeft);
            } else if !self.is_needed(known, incarnation) && !must_keep_vote(known) {
                output.propose(ProposalKind::Leave, MembershipCommand::Leave { incarnation });
            }
        }
    }

    /// True once this process may exit. If all members stop, its log first notes that each of them
    /// has the logouts of the others: the next start then survives the loss of a disk.
    // Rule spare-log (J9).
    pub(crate) fn may_exit(&self, known: &Knowledge, log: Option<LocalLog>) -> bool {
        let Some(since) = self.finishing_since else { return false };
        let may_finish = |member: &Member| {
            let name = &member.name;
            let is_connected = known.observed.connections.contains_key(name);
            let has_log = is_connected && known.peers.log_report(name).is_some();
            known.is_departing(member) && (has_log || *name == known.local.name)
        };
        let waits = known.is_member()
            && log.is_some_and(|log| !log.is_redundant)
            && known.cluster.view().is_some_and(|view| {
                view.members.len() > 2
                    && has_two_owners(view)
                    && view.members.iter().all(may_finish)
            });
        !waits || known.now() >= since + FINISH_WAIT
    }

    /// True while edits may be on their way to this node, which has handed over its sessions, or its
    /// answers on the way back. No sender waits longer than a commit may take.
    // Rule drain-then-leave (V12).
    fn is_needed(&mut self, known: &Knowledge, own: Incarnation) -> bool {
        let Some(view) = known.cluster.view() else { return false };
        let (epoch, since) = *self.handed_over.get_or_insert((view.epoch, known.observed.now));
        let may_need = |name: &MemberName| {
            let Some(peer) = known.peers.get(name) else { return false };
            let is_behind = peer.status.seen.is_some_and(|seen| seen.epoch < epoch);
            is_behind || peer.status.needed.contains(&own)
        };
        known.now() < since + known.settings.commit_timeout
            && known.reached_nodes().iter().any(|(name, node)| node.is_member && may_need(name))
    }
}

/// True if this node is asked to leave, and has no membership that it could end.
pub(crate) fn has_nothing_to_leave(known: &Knowledge, shards: &ShardStatus) -> bool {
    if known.stage != Stage::Leaving {
        return false;
    }
    // A node that was removed before it had handed over its sessions joins again to do so.
    let can_return = shards.has_data_to_return && !known.reached_nodes().is_empty();
    let is_out = !known.is_member() && known.retired_incarnation().is_none() && !can_return;
    is_out || known.cluster.view().is_none()
}

/// True if a node outside the view can take the sessions once it has joined or merged.
// Rule last-member-waits (G8).
fn reaches_successor(known: &Knowledge) -> bool {
    let stays = |name| known.peers.status(name).is_some_and(|status| !status.is_stopping);
    known.reached_nodes().iter().any(|(name, node)| !node.is_member && stays(name))
}

/// True once each member in reach repeats that this one keeps its share.
fn is_awaited_by_all(known: &Knowledge, own: Incarnation) -> bool {
    let awaits = |name| known.peers.status(name).is_some_and(|it| it.needed.contains(&own));
    known.reached_nodes().iter().all(|(name, node)| !node.is_member || awaits(name))
}

/// True while sessions move, and that can end if this member stays. A leaving member drops its slots
/// only when their owners have compared them, which may be after the transition.
fn can_finish_handover(known: &Knowledge) -> bool {
    let Some(view) = known.cluster.view() else { return false };
    let hands_over = |member: &Member| member.leaving && known.suspected.answers(member);
    (view.next_layout().is_some() || view.members.iter().any(hands_over))
        && known.kept_shares.awaited().is_disjoint(known.suspected.get())
}

/// True while this node votes and another member could vote instead. Uses the known snapshot,
/// because the local Raft is not told that it has lost its vote.
fn must_keep_vote(known: &Knowledge) -> bool {
    let (Some(voter), Some(snapshot)) = (&known.voter, known.cluster.snapshot()) else {
        return false;
    };
    let can_vote = |member: &Member| {
        let peer = known.peers.get(&member.name);
        !known.is_departing(member)
            && peer.is_some_and(|it| it.status.voter.is_some() && !it.is_silent)
    };
    snapshot.voters.contains_key(&voter.status.raft_id)
        && snapshot.view.members.iter().any(can_vote)
}
