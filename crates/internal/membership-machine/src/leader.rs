//! What the leader does for the cluster: it removes members that have failed, chooses the voters,
//! and follows the configured number of copies. Every node keeps the state for it, because it may
//! be the next leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use protocol::{CommandError, Copies, Member, MemberName, MembershipCommand, View};
use session::Incarnation;

use crate::inputs::millis;
use crate::knowledge::Knowledge;
use crate::message::NodeStatus;
use crate::output::{Action, Output};
use crate::proposals::ProposalKind;
use crate::raft::{
    AccessDenied, LocalVoter, ProposeError, RaftId, RaftNode, RaftStatus, RequestSender,
};
use crate::suspects::SuspectTracker;
use crate::voters::{
    Liveness, VoterCandidate, VoterChange, VoterPolicy, VoterSelectionInput, next_change,
};

/// A node that missed two of its statuses counts as silent when voters are chosen. If the leader
/// removed another voter instead of a crashed one, the rest might have no majority.
const QUIET_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Leader {
    /// Combines what all members suspect.
    reports: SuspectTracker,
    /// Members whose removal loses sessions. An operator is told, and they are removed anyway.
    accepted_losses: BTreeSet<Incarnation>,
    /// The number of copies that all members last had in their configurations.
    last_unanimous: Option<Copies>,
}

impl Leader {
    pub(crate) const fn last_unanimous(&self) -> Option<Copies> {
        self.last_unanimous
    }

    /// How long this node has led and been unable to remove a failed member, in milliseconds.
    pub(crate) fn blocked_ms(&self, known: &Knowledge) -> u64 {
        if known.leads() { self.reports.blocked_ms(known.suspected.get()) } else { 0 }
    }

    /// The process of that name, and whether it may join. It may not if its member has just failed,
    /// unless it returns with its sessions, or with a log of them.
    // Rules flapping-quarantine (D6), return-with-data (V11).
    pub(crate) fn request_sender(
        &self,
        known: &Knowledge,
        name: MemberName,
    ) -> Option<RequestSender> {
        // The connection belongs to one process of that name: while the member answers, no other
        // process gets here.
        let start = known.observed.connections.get(&name)?.start;
        let mut absent = known.cluster.view().into_iter().flat_map(|view| &view.absent);
        let returns = absent.any(|absent| absent.name == name && absent.start == start)
            || known.peers.status(&name).is_some_and(|status| status.may_hold_sessions)
            || known.peers.log_report(&name).is_some_and(|log| log.restoring.is_some());
        let must_wait = !returns && self.reports.wait_to_join(&name, millis(known.now())).is_some();
        let process = if must_wait { Err(AccessDenied::Quarantined) } else { Ok(start) };
        Some(RequestSender { name, process })
    }

    pub(crate) const fn handle_founding(&mut self, known: &Knowledge) {
        self.last_unanimous = Some(known.settings.configured);
    }

    pub(crate) fn handle_view(&mut self, view: &View, now: Duration) {
        self.reports.handle_view(view, millis(now));
    }

    pub(crate) fn handle_status(
        &mut self,
        known: &Knowledge,
        sender: Option<Incarnation>,
        status: &NodeStatus,
    ) {
        if status.leads && status.seen.map(|seen| seen.group) == known.cluster.group() {
            self.last_unanimous = status.last_unanimous.or(self.last_unanimous);
        }
        if let Some(sender) = sender {
            let suspects = &status.suspects - known.kept_shares.awaited();
            self.reports.handle_report(sender, suspects, millis(known.now()));
        }
    }

    pub(crate) fn handle_remove_result(
        &mut self,
        known: &Knowledge,
        member: Incarnation,
        result: &Result<(), ProposeError>,
    ) {
        if let Err(ProposeError::Refused { why: CommandError::WouldLoseData(slots), .. }) = result {
            let name = known.cluster.view().and_then(|view| view.name_of(member));
            tracing::error!(
                "removing {} loses the sessions in {} of 4096 slots: no other member has them",
                name.map_or("a member", |name| &*name.0),
                slots.len()
            );
            self.accepted_losses.insert(member);
        }
    }

    /// Does nothing unless this node leads.
    pub(crate) fn handle_tick(
        &mut self,
        known: &Knowledge,
        expired_absent: Option<Incarnation>,
        output: &mut Output,
    ) {
        let (Some(voter), Some(view)) = (&known.voter, known.cluster.view()) else { return };
        let Some(raft) = voter.as_leader() else { return };
        self.remove_failed_members(known, view, raft.term, output);
        change_voters(known, voter, raft, output);
        self.follow_configurations(known, view, output);
        // Rule absent-entries-expire (V17).
        if let Some(incarnation) = expired_absent {
            let command = MembershipCommand::ExpireAbsent { incarnation };
            output.propose(ProposalKind::ExpireAbsent, command);
        }
    }

    fn remove_failed_members(
        &mut self,
        known: &Knowledge,
        view: &View,
        term: u64,
        output: &mut Output,
    ) {
        let Some(own) = known.shard_view.incarnation() else { return };
        let now_ms = millis(known.now());
        self.reports.handle_report(own, known.removable_suspects(), now_ms);
        self.accepted_losses.retain(|incarnation| view.contains(*incarnation));
        let removed = self.reports.decide(view, own, term, now_ms);
        // The leader probes distant suspects before it removes them.
        output.push(Action::Probe(self.reports.reported_suspects()));
        for incarnation in removed {
            let accept_loss = self.accepted_losses.contains(&incarnation);
            let command = MembershipCommand::Remove { incarnation, accept_loss };
            if output.propose(ProposalKind::Remove(incarnation), command)
                && let Some(Member { name, address, .. }) =
                    view.members.iter().find(|member| member.incarnation == Some(incarnation))
            {
                tracing::warn!("removing {name} at {}: it does not answer", address.escape_debug());
            }
        }
    }

    /// Changes the number of copies when all members have come to be configured for another one. So
    /// a change by an operator stands until the configurations change.
    // Rule copies-follow-configuration (G9).
    fn follow_configurations(&mut self, known: &Knowledge, view: &View, output: &mut Output) {
        let copies = known.settings.configured;
        let agrees = |member: &Member| {
            member.name == known.local.name
                || known.peers.status(&member.name).is_some_and(|it| it.configured == copies)
        };
        if self.last_unanimous == Some(copies) || !view.members.iter().all(agrees) {
            return;
        }
        if view.layouts.last().is_some_and(|layout| layout.copies == copies) {
            self.last_unanimous = Some(copies);
        } else if view.next_layout().is_none()
            && have_room_for(copies, known, view)
            && output.propose(ProposalKind::Resize, MembershipCommand::Resize { copies })
        {
            tracing::info!("all members have a new [replication]; changing the cluster");
        }
    }
}

/// True if no member would run short of memory with this number of copies.
// Rule join-with-room (M3).
fn have_room_for(copies: Copies, known: &Knowledge, view: &View) -> bool {
    let Some(layout) = view.layouts.last() else { return true };
    let members = known.observed.connections.values().filter(|peer| peer.is_member);
    let mut reported = members.filter_map(|peer| peer.memory).chain([known.observed.memory]);
    reported.all(|memory| memory.has_room_for(copies, layout))
}

/// Starts the next change of the voters, if one is due.
fn change_voters(known: &Knowledge, own: &LocalVoter, raft: &RaftStatus, output: &mut Output) {
    // A founder that has yet to join would replace itself.
    if !known.is_member() && !known.is_stopping() {
        return;
    }
    let candidate = |member| voter_candidate(known, own, raft, member);
    let input = VoterSelectionInput {
        candidates: known.cluster.members().iter().filter_map(candidate).collect(),
        voters: raft.voters.keys().copied().collect(),
        is_joint: raft.is_joint,
        learners: raft.learners.keys().copied().collect(),
        lagging: raft.lagging.clone(),
        leader: own.status.raft_id,
        now_ms: millis(known.now()),
    };
    let mut voters_max = known.settings.voters;
    if known.observed.are_voters_disputed {
        // An even number is a step between two odd ones.
        voters_max = voters_max.max(raft.voters.len() | 1).min(VoterPolicy::default().voters_max);
    }
    let policy =
        VoterPolicy { voters_max, replace_after_ms: millis(known.settings.voter_replace_after) };
    if let Some(change) = next_change(&input, &policy)
        && output.proposals.start(ProposalKind::ChangeVoters)
    {
        tracing::debug!("changing the voters: {}", describe(&change, raft));
        output.push(Action::ChangeVoters(change));
    }
}

/// Describes a member for the choice of the voters; `None` if it cannot vote in this group.
fn voter_candidate(
    known: &Knowledge,
    own: &LocalVoter,
    raft: &RaftStatus,
    member: &Member,
) -> Option<(RaftId, VoterCandidate)> {
    let (raft_id, liveness) = if member.name == known.local.name {
        (own.status.raft_id, Liveness::AliveSince(0))
    } else if let Some(peer) = known.peers.get(&member.name) {
        let (raft_id, _) = peer.status.voter?;
        // A node cannot claim the Raft id of another node's voter.
        let is_taken = raft.voters.get(&raft_id).is_some_and(|voter| voter.name != member.name);
        if is_taken || peer.group() != Some(own.group) {
            return None;
        }
        let liveness = if known.now() > peer.received + QUIET_AFTER {
            Liveness::SilentSince(millis(peer.received))
        } else {
            Liveness::AliveSince(millis(peer.alive_since))
        };
        (raft_id, liveness)
    } else {
        voter_without_status(&member.name, &raft.voters)?
    };
    let candidate = VoterCandidate {
        name: member.name.clone(),
        zone: member.zone.clone(),
        liveness,
        leaving: known.is_departing(member),
        caught_up: raft.caught_up.contains(&raft_id),
    };
    Some((raft_id, candidate))
}

/// A change of the voters in words, for the log.
fn describe(change: &VoterChange, raft: &RaftStatus) -> String {
    let name = |id: &RaftId| {
        let raft_node = raft.voters.get(id).or_else(|| raft.learners.get(id));
        raft_node.map_or_else(|| id.to_string(), |raft_node| raft_node.name.to_string())
    };
    match change {
        VoterChange::AddLearner { raft_node, .. } => format!("{} prepares to vote", raft_node.name),
        VoterChange::Promote { add, instead_of: None } => format!("{} votes", name(add)),
        VoterChange::Promote { add, instead_of: Some(old) } => {
            format!("{} votes instead of {}", name(add), name(old))
        }
        VoterChange::PromoteTwo([one, two]) => format!("{} and {} vote", name(one), name(two)),
        VoterChange::RemoveVoter(id) => format!("{} no longer votes", name(id)),
        VoterChange::RemoveLearner(id) => format!("{} no longer prepares to vote", name(id)),
        VoterChange::LeaveJointConfig(_) => "completing an interrupted change".to_owned(),
    }
}

/// A voter that has sent no status since this process started counts as silent since the start. So
/// a new leader gives the other voters time to answer before it replaces them.
fn voter_without_status(
    name: &MemberName,
    voters: &BTreeMap<RaftId, RaftNode>,
) -> Option<(RaftId, Liveness)> {
    let (raft_id, _) = voters.iter().find(|(_, raft_node)| raft_node.name == *name)?;
    Some((*raft_id, Liveness::SilentSince(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_without_a_status_yet_stays_a_voter() {
        let ids = [1, 2, 3].map(RaftId);
        let raft_node =
            |id: RaftId| RaftNode { name: format!("n{}", id.0).as_str().into(), zone: "".into() };
        let voters: BTreeMap<_, _> = ids.map(|id| (id, raft_node(id))).into();
        let candidate = |name: MemberName| {
            let (id, liveness) = if name.0 == "n1" {
                (ids[0], Liveness::AliveSince(0))
            } else {
                voter_without_status(&name, &voters)?
            };
            let zone = "".into();
            Some((id, VoterCandidate { name, zone, liveness, leaving: false, caught_up: false }))
        };
        let names = ["n1", "n2", "n3", "n4"].map(MemberName::from);
        let mut input = VoterSelectionInput {
            candidates: names.into_iter().filter_map(candidate).collect(),
            voters: ids.into(),
            is_joint: false,
            learners: [].into(),
            lagging: [].into(),
            leader: ids[0],
            now_ms: 1_000,
        };
        let policy = VoterPolicy::default();
        assert_eq!(next_change(&input, &policy), None);
        input.now_ms = policy.replace_after_ms;
        assert!(next_change(&input, &policy).is_some(), "it is replaced in the end");
    }
}
