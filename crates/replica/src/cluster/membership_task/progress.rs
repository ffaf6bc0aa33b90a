//! Publishes this node's progress in joining the cluster, for health and status.

use std::collections::BTreeMap;
use std::time::Duration;

use membership::ClusterSnapshot;
use protocol::{Copies, Member, MemberName};
use tokio::time::Instant;

use super::MembershipTask;
use super::debounced::Debounced;
use super::discovery::joined;
use crate::config::Backups;
use crate::limits::FIRST_JOIN_TIMEOUT;
use crate::persistence::RestoreProgress;

/// A member reports that no seed runs after this time. A restart of the seed, or a DNS name that
/// lags behind a rollout, takes less.
const NO_SEED_GRACE: Duration = Duration::from_secs(45);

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
    /// Why this member has never reached another node, or no longer reaches a seed.
    pub(crate) isolation: Option<String>,
    /// Why Raft is not running on this node.
    pub(crate) problem: Option<String>,
    pub(crate) restore: RestoreProgress,
    /// What the members say about themselves.
    pub(crate) members: BTreeMap<MemberName, MemberSettings>,
}

/// `None` stands for what a member has not said.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberSettings {
    pub(crate) has_log: Option<bool>,
    /// The number of copies in its configuration.
    pub(crate) configured: Option<Copies>,
}

/// What was logged of the progress.
#[derive(Default)]
pub(super) struct ProgressLog {
    waiting: Debounced,
    waiting_since: Option<Instant>,
    waiting_too_long: Debounced,
    few_backups: Debounced,
    isolation: Debounced,
    /// True once this process has been connected with another node.
    has_met_peer: bool,
    /// When a node last answered at a seed.
    seed_seen: Option<Instant>,
    stuck: Debounced,
    restore: Debounced,
}

impl ProgressLog {
    /// Nodes never start at the same moment, so waiting is normal until requests fail for it.
    fn note_waiting(&mut self, text: Option<String>, now: Instant) {
        self.waiting_since = text.as_ref().map(|_| self.waiting_since.unwrap_or(now));
        let is_long = self.waiting_since.is_some_and(|since| now >= since + FIRST_JOIN_TIMEOUT);
        if let Some(text) = self.waiting.update(text.clone().filter(|_| !is_long), now) {
            tracing::info!("{text}");
        }
        if let Some(text) = self.waiting_too_long.update(text.filter(|_| is_long), now) {
            tracing::warn!("{text}");
        }
    }
}

impl MembershipTask {
    pub(super) fn publish_progress(&mut self) {
        let known = self.known.snapshot();
        let status = self.raft.status();
        // A Raft that has lost its vote hears of no later leader, so it speaks only for itself.
        let leader = self.raft.leads().then(|| self.local.member_name());
        let reported_leader = || self.peers.leaders(known?.group).next().cloned();
        self.log.has_met_peer |= !self.driver.connected_peers().is_empty();
        if self.discovery.has_running_seed() {
            self.log.seed_seen = Some(Instant::now());
        }
        // If the others refuse this node, their silence is only a symptom, and a recovery is wrong.
        let cause = |symptom: String| {
            let problem = self.driver.endpoint.certificate_problem();
            problem.filter(|it| it.prevents_links()).map_or(symptom, |it| it.to_string())
        };
        let members = known.into_iter().flat_map(|known| &known.view.members);
        let progress = Progress {
            waits_for: self.waits_for().map(cause),
            group: known.map(|it| format!("{}.{}", it.group.generation, it.group.founder)),
            voters: known.map(voter_names).unwrap_or_default(),
            leader: leader.or_else(reported_leader),
            stuck: known.and_then(|known| self.stuck(known)).map(cause),
            isolation: self.isolation(),
            problem: status.and_then(|status| status.problem.as_ref()).map(ToString::to_string),
            restore: self.restoring.progress.clone(),
            members: members.map(|it| (it.name.clone(), self.settings_of(it))).collect(),
        };
        self.log_progress(&progress);
        self.progress.send_replace(progress);
    }

    fn settings_of(&self, member: &Member) -> MemberSettings {
        let configured = match member.name == self.local.member_name() {
            true => Some(self.local.replication.configured()),
            false => self.peers.details(&member.name).map(|details| details.configured),
        };
        MemberSettings { has_log: self.has_log(&member.name), configured }
    }

    fn log_progress(&mut self, progress: &Progress) {
        let now = Instant::now();
        // `may_join` logs its own reasons.
        let waits_for = progress.waits_for.clone().filter(|_| self.joining.blocker().is_none());
        let shortage = self.known.view().and_then(Backups::of).and_then(Backups::shortage);
        self.log.note_waiting(waits_for, now);
        let ProgressLog { few_backups, isolation, stuck, restore, .. } = &mut self.log;
        let warnings = [
            few_backups.update(shortage, now),
            isolation.update(progress.isolation.clone(), now),
            restore.update(progress.restore.problem(), now),
        ];
        warnings.into_iter().flatten().for_each(|text| tracing::warn!("{text}"));
        let was_stuck = stuck.is_logged();
        match stuck.update(progress.stuck.clone(), now) {
            Some(text) => tracing::error!("{text}"),
            None if was_stuck && progress.stuck.is_none() => {
                tracing::info!("the members can change again");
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
        stuck_membership(&voters, &silent, self.needs_majority())
    }

    fn isolation(&self) -> Option<String> {
        // It is published before this node is a member, or `/health` would be `ok` for a moment.
        self.known.view()?;
        let problem = if !self.log.has_met_peer {
            "this node runs alone and shares no sessions"
        } else if self.log.seed_seen.unwrap_or(self.started).elapsed() >= NO_SEED_GRACE {
            "no seed runs, so a new node would found a second cluster: update cluster.seeds"
        } else {
            return None;
        };
        Some(format!("{problem} ({})", self.discovery.missing()?))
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
        let missing = self.discovery.missing().map(|it| format!(" ({it})")).unwrap_or_default();
        if let copies @ [_, ..] = &*self.discovery.duplicate_addresses() {
            return Some(format!(
                "{} answers at {}: if these are several processes, issue each node its own \
                 certificate with `replica-node cert node`{missing}",
                self.local.name,
                joined(copies),
            ));
        }
        let reached = self.reached_nodes();
        let (answered, expect) = (1 + reached.len(), self.config.expect);
        Some(if reached.values().any(|node| node.generation.is_some()) {
            let remedy = if self.needs_majority() { RECOVER_BY_HAND } else { "" };
            format!("waiting for the cluster to elect a leader{missing}{remedy}")
        } else if self.needs_majority() && !self.has_founding_majority() {
            format!(
                "waiting for nodes: {answered} are up, which is not known to be a \
                 majority{missing}{RECOVER_BY_HAND}"
            )
        } else if answered < expect {
            format!("waiting for nodes: {answered} of {expect} are up{missing}")
        } else {
            format!("looking for a cluster before founding one{missing}")
        })
    }
}

/// The remedy for a cluster that needs a majority and has lost it.
const RECOVER_BY_HAND: &str = "; only if the other nodes are lost permanently, run `replica-node \
                               members recover --yes` on one node";

/// Returns a message if too few voters answer to change the membership.
fn stuck_membership(
    voters: &[MemberName],
    silent: &[MemberName],
    needs_majority: bool,
) -> Option<String> {
    if voters.len() > 2 * silent.len() || voters.is_empty() {
        return None;
    }
    let names = joined(silent);
    let what = match (voters.len(), silent.len()) {
        (1, _) => format!("{names}, the only voter, does not answer"),
        (of, 1) => format!("{names}, one of {of} voters, does not answer"),
        (of, count) => format!("{count} of {of} voters do not answer ({names})"),
    };
    let remedy =
        if needs_majority { RECOVER_BY_HAND } else { "; the cluster recovers within seconds" };
    Some(format!("{what}, so no member can join, leave or be removed{remedy}"))
}

fn voter_names(known: &ClusterSnapshot) -> Vec<MemberName> {
    known.voters.values().map(|raft_node| raft_node.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_wait_is_a_warning() {
        let start = Instant::now();
        let mut log = ProgressLog::default();
        let mut warns = |text: Option<&str>, seconds| {
            log.note_waiting(text.map(Into::into), start + std::time::Duration::from_secs(seconds));
            log.waiting_too_long.is_logged()
        };
        assert_eq!([0, 14, 15, 16].map(|at| warns(Some("n2"), at)), [false, false, false, true]);
        assert!(!warns(None, 17));
        assert_eq!([18, 20].map(|at| warns(Some("n2"), at)), [false, false]);
    }

    #[test]
    fn a_lost_majority_of_the_voters_is_explained() {
        let names = |count: usize| -> Vec<MemberName> {
            ["n1", "n2", "n3", "n4", "n5"][..count].iter().map(|name| (*name).into()).collect()
        };
        let stuck = |voters, silent| stuck_membership(&names(voters), &names(silent), false);
        for (voters, silent) in [(0, 0), (1, 0), (3, 1), (5, 2)] {
            assert_eq!(stuck(voters, silent), None, "{silent} of {voters}");
        }
        assert_eq!(
            stuck(1, 1).unwrap(),
            "n1, the only voter, does not answer, so no member can join, leave or be removed; the \
             cluster recovers within seconds"
        );
        assert!(stuck(2, 1).unwrap().starts_with("n1, one of 2 voters, does not answer"));
        assert!(stuck(3, 2).unwrap().starts_with("2 of 3 voters do not answer (n1, n2)"));
        let by_hand = stuck_membership(&names(1), &names(1), true).unwrap();
        assert!(by_hand.contains("`replica-node members recover --yes`"), "{by_hand}");
    }
}
