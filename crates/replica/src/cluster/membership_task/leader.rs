//! What the leader does for the cluster: it removes members that have failed, chooses the voters,
//! and follows the configured number of copies.

use std::collections::BTreeMap;
use std::time::Duration;

use membership::voters::{
    Liveness, VoterCandidate, VoterChange, VoterPolicy, VoterSelectionInput, next_change,
};
use membership::{RaftId, RaftNode, RaftStatus};
use protocol::{Member, MemberName, MembershipCommand};
use tokio::time::Instant;

use super::MembershipTask;
use super::proposals::{ANSWER_TIMEOUT, ProposalKind};
use crate::cluster::driver::millis;

/// A node that missed two of its statuses counts as silent when voters are chosen. If the leader
/// removed another voter instead of a crashed one, the rest might have no majority.
const QUIET_AFTER: Duration = Duration::from_secs(1);

/// The first wire version with `ExpireAbsent`.
const EXPIRE_ABSENT_VERSION: u8 = 5;

impl MembershipTask {
    /// Does nothing unless this node leads.
    pub(super) fn lead(&mut self) {
        if let Some(raft) = self.raft.status_as_leader().cloned() {
            self.remove_failed_members(raft.term);
            self.change_voters(&raft);
            self.follow_configurations();
            self.expire_absent();
        }
    }

    /// Changes the number of copies when all members have come to be configured for another one. So
    /// a change by an operator stands until the configurations change.
    // Rule copies-follow-configuration (G9).
    fn follow_configurations(&mut self) {
        let Some(view) = self.known.view() else { return };
        let (own_name, replication) = (self.local.member_name(), &self.local.replication);
        let copies = replication.configured();
        let agrees = |member: &Member| {
            member.name == own_name
                || self.peers.details(&member.name).is_some_and(|it| it.configured == copies)
        };
        if self.last_unanimous == Some(copies) || !view.members.iter().all(agrees) {
            return;
        }
        if replication.is_in_force(view) {
            self.last_unanimous = Some(copies);
        } else if view.next_layout().is_none()
            && self.propose(ProposalKind::Resize, MembershipCommand::Resize { copies })
        {
            tracing::info!("all members have a new [replication]; changing the cluster");
        }
    }

    // Rule absent-entries-expire (V17).
    fn expire_absent(&mut self) {
        if self.driver.peers.protocol() >= EXPIRE_ABSENT_VERSION
            && let Some(incarnation) = self.driver.expired_absent()
        {
            let command = MembershipCommand::ExpireAbsent { incarnation };
            self.propose(ProposalKind::ExpireAbsent, command);
        }
    }

    fn remove_failed_members(&mut self, term: u64) {
        let (Some(own), Some(view)) = (self.driver.own_incarnation(), self.known.view()) else {
            return;
        };
        let now_ms = self.now_ms();
        let removed = self.suspected.decide_removals(view, own, term, now_ms);
        // The leader probes distant suspects before it removes them.
        self.driver.probe(&self.suspected.reports.reported_suspects());
        for (incarnation, accept_loss) in removed {
            let name = self.known.view().and_then(|view| view.name_of(incarnation).cloned());
            let command = MembershipCommand::Remove { incarnation, accept_loss };
            if self.propose(ProposalKind::Remove(incarnation), command)
                && let Some(name) = name
            {
                tracing::warn!("removing {name}: it does not answer");
            }
        }
    }

    /// Starts the next change of the voters, if one is due.
    fn change_voters(&mut self, raft: &RaftStatus) {
        // A founder that has yet to join would replace itself.
        let is_joining = !self.driver.is_member() && !self.departure.has_begun();
        if is_joining || !self.proposals.may_start(ProposalKind::ChangeVoters) {
            return;
        }
        let (Some(input), Some(voter)) = (self.selection_input(raft), self.raft.voter()) else {
            return;
        };
        let policy = VoterPolicy {
            voters_max: self.config.voters,
            replace_after_ms: millis(self.config.voter_replace_after),
        };
        let Some(change) = next_change(&input, &policy) else { return };
        tracing::debug!("changing the voters: {}", describe(&change, raft));
        let changed = async move {
            if let Err(error) = voter.change_voters(change, ANSWER_TIMEOUT).await {
                tracing::debug!("the voters were not changed: {error}");
            }
            // The next tick looks at the voters again, whatever the result.
            Ok(())
        };
        self.proposals.start(ProposalKind::ChangeVoters, changed);
    }

    /// Describes the members and voters for the choice of the voters.
    fn selection_input(&self, raft: &RaftStatus) -> Option<VoterSelectionInput> {
        let now = Instant::now();
        let at = |moment: Instant| millis(moment.saturating_duration_since(self.started));
        let own_id = self.raft.raft_id()?;
        let own_name = self.local.member_name();
        let candidate = |member: &Member| {
            let (raft_id, liveness) = if member.name == own_name {
                (own_id, Liveness::AliveSince(0))
            } else if let Some(peer) = self.peers.get(&member.name) {
                let (raft_id, _) = peer.status.directory.clone()?;
                if peer.group() != self.raft.group() {
                    return None;
                }
                // A node cannot claim the Raft id of another node's voter.
                if raft.voters.get(&raft_id).is_some_and(|raft_node| raft_node.name != member.name)
                {
                    return None;
                }
                let liveness = if now.saturating_duration_since(peer.received) > QUIET_AFTER {
                    Liveness::SilentSince(at(peer.received))
                } else {
                    Liveness::AliveSince(at(peer.alive_since))
                };
                (raft_id, liveness)
            } else {
                voter_without_status(&member.name, &raft.voters)?
            };
            let candidate = VoterCandidate {
                name: member.name.clone(),
                zone: member.zone.clone(),
                liveness,
                leaving: member.leaving,
                caught_up: raft.caught_up.contains(&raft_id),
            };
            Some((raft_id, candidate))
        };
        Some(VoterSelectionInput {
            candidates: self.known.view()?.members.iter().filter_map(candidate).collect(),
            voters: raft.voters.keys().copied().collect(),
            is_joint: raft.is_joint,
            learners: raft.learners.keys().copied().collect(),
            leader: own_id,
            now_ms: at(now),
        })
    }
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
            leader: ids[0],
            now_ms: 1_000,
        };
        let policy = VoterPolicy::default();
        assert_eq!(next_change(&input, &policy), None);
        input.now_ms = policy.replace_after_ms;
        assert!(next_change(&input, &policy).is_some(), "it is replaced in the end");
    }
}
