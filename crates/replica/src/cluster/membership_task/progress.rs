//! Publishes this node's progress in joining the cluster, for health and status.

use membership::ClusterSnapshot;
use membership::bootstrap::{BootstrapStep, WaitReason};
use protocol::MemberName;
use tokio::time::Instant;

use super::MembershipTask;
use super::debounced::Debounced;
use crate::config::Backups;
use crate::status::health::stuck_membership;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// What this node waits for, while it is not a member.
    pub(crate) waits_for: Option<String>,
    /// The Raft group, as `generation.founder`.
    pub(crate) group: Option<String>,
    pub(crate) voters: Vec<MemberName>,
    /// The leader of the voters, as far as this node knows.
    pub(crate) leader: Option<MemberName>,
    /// What has happened and what to do, if too few voters answer.
    pub(crate) stuck: Option<String>,
    /// Why Raft is not running on this node.
    pub(crate) problem: Option<String>,
}

/// What was logged of the progress.
#[derive(Default)]
pub(super) struct ProgressLog {
    waiting: Debounced,
    few_backups: Debounced,
    recovery: Debounced,
    stuck: Debounced,
}

impl MembershipTask {
    pub(super) fn publish_progress(&mut self) {
        let known = self.known.snapshot();
        let status = self.raft.status();
        let leader = status.as_ref().and_then(|status| {
            let raft = status.raft.as_ref()?;
            raft.voters.get(&raft.leader?).map(|raft_node| raft_node.name.clone())
        });
        let reported_leader =
            || self.peers.leader(|name| known.is_some_and(|known| known.is_voter(name))).cloned();
        let progress = Progress {
            waits_for: self.waits_for(),
            group: known.map(|it| format!("{}.{}", it.group.generation, it.group.founder)),
            voters: known.map(voter_names).unwrap_or_default(),
            leader: leader.or_else(reported_leader),
            stuck: known.and_then(|known| self.stuck(known)),
            problem: status.and_then(|status| status.problem).map(|problem| problem.to_string()),
        };
        self.log_progress(&progress);
        self.progress.send_replace(progress);
    }

    fn log_progress(&mut self, progress: &Progress) {
        let now = Instant::now();
        // `may_join` logs its own reasons.
        let waits_for = progress.waits_for.clone().filter(|_| self.joining.blocker().is_none());
        let shortage = self.known.view().and_then(Backups::of).and_then(Backups::shortage);
        let unconfirmed = self.unconfirmed_recovery();
        let ProgressLog { waiting, few_backups, recovery, stuck } = &mut self.log;
        let warnings = [
            waiting.update(waits_for, now),
            few_backups.update(shortage, now),
            recovery.update(unconfirmed, now),
        ];
        warnings.into_iter().flatten().for_each(|text| tracing::warn!("{text}"));
        let was_stuck = stuck.is_logged();
        match stuck.update(progress.stuck.clone(), now) {
            Some(text) => tracing::error!("{text}"),
            None if was_stuck && progress.stuck.is_none() => {
                tracing::info!("a majority of the voters answers again");
            }
            None => {}
        }
    }

    /// What has happened and what to do, if too few voters answer to change the membership.
    fn stuck(&self, known: &ClusterSnapshot) -> Option<String> {
        self.driver.own_incarnation()?;
        let own = self.local.member_name();
        let answers = |name: &MemberName| {
            let member = known.view.members.iter().find(|member| member.name == *name);
            let incarnation = member.and_then(|member| member.incarnation);
            *name == own || incarnation.is_some_and(|it| !self.suspected.get().contains(&it))
        };
        let voters = voter_names(known);
        let silent: Vec<MemberName> =
            voters.iter().filter(|name| !answers(name)).cloned().collect();
        stuck_membership(&voters, &silent, self.raft.store().is_some())
    }

    fn waits_for(&self) -> Option<String> {
        if self.driver.is_member() || self.departure.is_requested() {
            return None;
        }
        if let Some(why) = self.joining.blocker() {
            return Some(why.clone());
        }
        if self.known.snapshot().is_some() {
            let why = self.joining.denied().map(|why| format!(": {why}")).unwrap_or_default();
            return Some(format!("waiting for the voters to accept this node{why}"));
        }
        let missing = || match &*self.discovery.silent_seeds(&self.driver) {
            [] => format!("seeds: {}", joined(&self.config.seeds)),
            silent => format!("no answer from {}", joined(silent)),
        };
        if let copies @ [_, ..] = &*self.discovery.duplicate_addresses(&self.local.name) {
            return Some(format!(
                "{} answers at {}: if these are several processes, issue each node its own \
                 certificate with `replica-node cert node` ({})",
                self.local.name,
                joined(copies),
                missing()
            ));
        }
        Some(match self.raft.bootstrap_step() {
            Some(BootstrapStep::Wait(WaitReason::MoreNodes { answered, expect })) => {
                format!("waiting for nodes: {answered} of {expect} are up ({})", missing())
            }
            Some(BootstrapStep::Wait(WaitReason::LowerName(name))) => {
                format!("waiting for {name}, which has the lowest name, to found the cluster")
            }
            Some(BootstrapStep::Wait(WaitReason::Founder(claimant))) => format!(
                "waiting for {} to found the cluster; if its disk is lost, move away the data \
                 directories of all nodes that have never been in a cluster",
                claimant.name
            ),
            Some(BootstrapStep::Wait(WaitReason::Votes { votes, expect })) => {
                format!("founding the cluster: {votes} of {expect} nodes agree")
            }
            Some(BootstrapStep::Wait(WaitReason::TwoClusters)) => {
                "two clusters of the same name answer; correct cluster.seeds".to_owned()
            }
            Some(BootstrapStep::Done { .. } | BootstrapStep::Persist(_)) => {
                format!("waiting for the voters of the cluster to answer ({})", missing())
            }
            None => format!(
                "waiting for a cluster to join ({}); this node cannot found one, because it has no \
                 node.data_dir",
                missing()
            ),
        })
    }
}

fn joined(addresses: &[impl ToString]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn voter_names(known: &ClusterSnapshot) -> Vec<MemberName> {
    known.voters.values().map(|raft_node| raft_node.name.clone()).collect()
}
