//! Describes this node's progress in joining the cluster, for health, status and the log.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use protocol::persistence::LogReport;
use protocol::{Copies, MemberName};

use crate::backups::Backups;
use crate::debounced::Debounced;
use crate::founding::Obstacle;
use crate::inputs::Stage;
use crate::joining::Joining;
use crate::knowledge::Knowledge;
use crate::message::ClusterSnapshot;
use crate::missing_nodes::ROLLOUT_GRACE;
use crate::restore::Restore;
use crate::restore_progress::RestoreProgress;
use crate::seeds::joined;

/// The membership of this node, for its health and its status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// What this node waits for, while it is not a member.
    pub waits_for: Option<String>,
    /// The Raft group, as `generation.founder`.
    pub group: Option<String>,
    /// The names of the voters.
    pub voters: Vec<MemberName>,
    /// The leader of the voters, as far as this node knows.
    pub leader: Option<MemberName>,
    /// What has happened and what to do, if too few voters answer.
    pub stuck: Option<String>,
    /// Why this member has never reached another node, or what is wrong with its seeds.
    pub isolation: Option<String>,
    /// The names or addresses of nodes that should be members, and are not.
    pub missing: Vec<String>,
    /// The addresses of the nodes that are or may become `missing`, with their names if known.
    pub remembered: BTreeMap<String, Option<MemberName>>,
    /// True if a failure has made the cluster smaller.
    pub has_shrunk: bool,
    /// Why Raft is not running on this node.
    pub problem: Option<String>,
    /// How far the sessions are back from the logs.
    pub restore: RestoreProgress,
    /// What the members say about themselves.
    pub members: BTreeMap<MemberName, MemberSettings>,
}

/// `None` stands for what a member has not said.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberSettings {
    /// True if the member writes a log of its sessions.
    pub has_log: Option<bool>,
    /// The number of copies in its configuration.
    pub configured: Option<Copies>,
}

/// Makes the progress, and remembers what was logged of it.
#[derive(Default)]
pub(crate) struct ProgressReporter {
    /// True once this process has been connected with another node.
    has_met_peer: bool,
    /// When a node last answered at a seed without a load balancer, or else the start.
    seed_seen: Duration,
    /// When no seed last refused this node. DNS may list the address of an ended node for a while.
    without_refusal_at: Duration,
    waiting_since: Option<Duration>,
    waiting: Debounced,
    waiting_too_long: Debounced,
    few_backups: Debounced,
    isolation: Debounced,
    stuck: Debounced,
    restore: Debounced,
}

impl ProgressReporter {
    pub(crate) fn report(
        &mut self,
        known: &Knowledge,
        joining: &Joining,
        obstacle: Option<&Obstacle>,
        restore: &Restore,
        certificate_problem: impl Fn() -> Option<String>,
    ) -> Progress {
        self.has_met_peer |= !known.observed.connections.is_empty();
        let forwarding = known.seeds.forwarding_address(known.cluster.members());
        if known.seeds.is_any_running() && forwarding.is_none() {
            self.seed_seen = known.now();
        }
        if known.seeds.refusal().is_none() {
            self.without_refusal_at = known.now();
        }
        // If the others refuse this node, their silence is only a symptom, and a recovery is wrong.
        let cause = |symptom| certificate_problem().unwrap_or(symptom);
        let problem = known.voter.as_ref().and_then(|voter| voter.status.problem.as_ref());
        let settings = |name: &MemberName| (name.clone(), settings_of(known, restore, name));
        let progress = Progress {
            waits_for: waits_for(known, joining, obstacle).map(cause),
            group: known.cluster.group().map(|it| format!("{}.{}", it.generation, it.founder)),
            voters: known.cluster.snapshot().map(voter_names).unwrap_or_default(),
            leader: known.leader().cloned(),
            stuck: stuck(known).map(cause),
            isolation: self.isolation(known, forwarding),
            missing: known.missing.overdue(&known.seeds, known.now()),
            remembered: known.missing.remembered(),
            has_shrunk: known.missing.has_shrunk(),
            problem: problem.map(ToString::to_string),
            restore: restore.progress().clone(),
            members: known.cluster.members().iter().map(|it| settings(&it.name)).collect(),
        };
        // `Joining` logs its own reasons.
        let waits_for = progress.waits_for.clone().filter(|_| joining.blocker().is_none());
        self.log_waiting(waits_for, known.settings.first_join_timeout, known.now());
        self.log_problems(known, &progress);
        progress
    }

    /// The members, and the nodes that should be members.
    pub(crate) fn expected_nodes(&self, known: &Knowledge) -> usize {
        let nodes = known.cluster.members().len() + known.missing.count();
        // A mistyped seed has no address, or a closed one. It stands for one node at least.
        let may_have_wrong_seed = !self.has_met_peer && known.seeds.missing().is_some();
        if may_have_wrong_seed { nodes.max(2) } else { nodes }
    }

    fn isolation(&self, known: &Knowledge, forwarding: Option<SocketAddr>) -> Option<String> {
        // It is published before this node is a member, or `/health` would be `ok` for a moment.
        known.cluster.view()?;
        let is_lasting = known.now() >= self.seed_seen + ROLLOUT_GRACE;
        if is_lasting && let Some(address) = forwarding {
            return Some(format!(
                "the only seed is a load balancer or a NAT ({address}), so nodes may form separate \
                 clusters: set cluster.seeds to the nodes' own addresses, or to a name that lists \
                 them, such as a headless Service"
            ));
        }
        let problem = if !self.has_met_peer {
            "this node runs alone and shares no sessions"
        } else if is_lasting {
            "no seed runs, so a new node would not find this cluster: update cluster.seeds"
        } else if known.now() >= self.without_refusal_at + ROLLOUT_GRACE {
            let refusal = known.seeds.refusal()?;
            return Some(format!(
                "a foreign seed would hold back a restart of all nodes ({refusal})"
            ));
        } else {
            return None;
        };
        Some(format!("{problem} ({})", known.seeds.missing()?))
    }

    /// Nodes never start at the same moment, so waiting is normal until requests fail for it.
    fn log_waiting(&mut self, text: Option<String>, timeout: Duration, now: Duration) {
        self.waiting_since = text.as_ref().map(|_| self.waiting_since.unwrap_or(now));
        let is_long = self.waiting_since.is_some_and(|since| now >= since + timeout);
        if let Some(text) = self.waiting.update(text.clone().filter(|_| !is_long), now) {
            tracing::info!("{text}");
        }
        if let Some(text) = self.waiting_too_long.update(text.filter(|_| is_long), now) {
            tracing::warn!("{text}");
        }
    }

    fn log_problems(&mut self, known: &Knowledge, progress: &Progress) {
        let now = known.now();
        let shortage = match known.cluster.view().and_then(Backups::of) {
            // A rollout takes one node away. If that lasts, it is logged as a risk.
            Some(backups) if backups.possible + 1 < backups.wanted => backups.shortage(),
            Some(_) | None => None,
        };
        let warnings = [
            self.few_backups.update(shortage, now),
            self.isolation.update(progress.isolation.clone(), now),
            self.restore.update(progress.restore.problem(), now),
        ];
        warnings.into_iter().flatten().for_each(|text| tracing::warn!("{text}"));
        let was_stuck = self.stuck.is_logged();
        match self.stuck.update(progress.stuck.clone(), now) {
            Some(text) => tracing::error!("{text}"),
            None if was_stuck && progress.stuck.is_none() => {
                tracing::info!("the members can change again");
            }
            None => {}
        }
    }
}

fn settings_of(known: &Knowledge, restore: &Restore, member: &MemberName) -> MemberSettings {
    let is_written = |log: Option<&LogReport>| log.is_some_and(|log| log.is_written);
    if *member == known.local.name {
        return MemberSettings {
            has_log: Some(is_written(restore.report())),
            configured: Some(known.settings.configured),
        };
    }
    let Some(status) = known.peers.status(member) else { return MemberSettings::default() };
    MemberSettings {
        has_log: Some(is_written(status.log.as_ref())),
        configured: Some(status.configured),
    }
}

/// What has happened and what to do, if too few voters answer to change the membership.
fn stuck(known: &Knowledge) -> Option<String> {
    let snapshot = known.cluster.snapshot().filter(|_| known.is_member())?;
    let answers = |name: &MemberName| {
        let member = snapshot.view.members.iter().find(|member| member.name == *name);
        *name == known.local.name || member.is_some_and(|member| known.suspected.answers(member))
    };
    let voters = voter_names(snapshot);
    let silent: Vec<MemberName> = voters.iter().filter(|name| !answers(name)).cloned().collect();
    stuck_membership(&voters, &silent)
}

fn waits_for(known: &Knowledge, joining: &Joining, obstacle: Option<&Obstacle>) -> Option<String> {
    if known.is_member() || known.stage == Stage::Leaving {
        return None;
    }
    if let Some(why) = joining.blocker() {
        return Some(why.clone());
    }
    if known.cluster.snapshot().is_some() {
        let why = joining.denied().map(|why| format!(": {why}")).unwrap_or_default();
        return Some(format!("waiting for the voters to accept this node{why}"));
    }
    let missing = known.seeds.missing().map(|it| format!(" ({it})")).unwrap_or_default();
    let answered = 1 + known.reached_nodes().len();
    let expect = known.settings.expect;
    Some(match obstacle {
        Some(Obstacle::ClusterInReach) => {
            format!("waiting for the cluster to elect a leader{missing}")
        }
        Some(Obstacle::Evidence(evidence)) => {
            format!("looking for a cluster, and not bootstrapping one: {evidence}{missing}")
        }
        Some(Obstacle::TooFewNodes) => format!(
            "waiting for nodes: {answered} of {expect} are up{missing}; start more nodes, or lower \
             cluster.expect"
        ),
        Some(Obstacle::NotAtSeeds) => format!(
            "looking for a cluster, and not bootstrapping one: this node finds neither itself nor \
             another node at its seeds{missing}. {FOUND_BY_HAND}"
        ),
        Some(Obstacle::Outnumbered) => format!(
            "looking for a cluster, and not bootstrapping one: more seeds are unreachable than \
             nodes are up{missing}. {FOUND_BY_HAND}"
        ),
        Some(Obstacle::NoQuorum) => format!(
            "looking for a cluster, and not bootstrapping one: over a third of the seeds are \
             unreachable{missing}. {FOUND_BY_HAND}"
        ),
        Some(Obstacle::Silence) => format!(
            "looking for a cluster before bootstrapping one, for up to \
             cluster.return_within{missing}"
        ),
        Some(Obstacle::Stopping | Obstacle::Searching | Obstacle::LowerName) | None => {
            format!("looking for a cluster before bootstrapping one{missing}")
        }
    })
}

/// The two ways out for a node that may be cut off from a running cluster.
const FOUND_BY_HAND: &str = "If a cluster runs, correct cluster.seeds, DNS or the firewall. If \
                             none runs, bootstrap one with `replica-node members recover --yes`, \
                             or set cluster.expect = 1, which is required if the seeds list only \
                             ready nodes";

/// Returns a message if too few voters answer to change the membership.
fn stuck_membership(voters: &[MemberName], silent: &[MemberName]) -> Option<String> {
    if voters.len() > 2 * silent.len() || voters.is_empty() {
        return None;
    }
    let names = joined(silent);
    let what = match (voters.len(), silent.len()) {
        (1, _) => format!("{names}, the only voter, does not answer"),
        (of, 1) => format!("{names}, one of {of} voters, does not answer"),
        (of, count) => format!("{count} of {of} voters do not answer ({names})"),
    };
    Some(format!(
        "{what}, so no member can join, leave or be removed; the cluster recovers within seconds"
    ))
}

fn voter_names(snapshot: &ClusterSnapshot) -> Vec<MemberName> {
    snapshot.voters.values().map(|raft_node| raft_node.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_wait_is_a_warning() {
        let mut log = ProgressReporter::default();
        let mut warns = |text: Option<&str>, seconds| {
            log.log_waiting(
                text.map(Into::into),
                Duration::from_secs(15),
                Duration::from_secs(seconds),
            );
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
        let stuck = |voters, silent| stuck_membership(&names(voters), &names(silent));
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
    }
}
