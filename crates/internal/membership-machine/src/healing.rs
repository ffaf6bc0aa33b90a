//! When this node founds a cluster, recovers its own after the loss of its voters, or merges into
//! another one. The rules are in [`crate::clusters`]; this part measures what they need.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::clusters::{ClusterPolicy, ClusterStep, RECOVER_AFTER_MS, SeedAnswers, Surroundings};
use protocol::persistence::Unrestored;
use protocol::{Member, MemberName, View};

use crate::inputs::{Stage, TICK, millis};
use crate::knowledge::Knowledge;
use crate::new_group::{NewGroup, Origin};
use crate::seeds::FoundingObstacle;

/// After a founding for which not all seeds answered, another cluster may hold the sessions of
/// visitors. They get "unavailable" for this time, and are not signed out.
const BLIND_FOUNDING_DOUBT: Duration = Duration::from_secs(30);

/// Nodes that start together wait this long for the first answer of each seed, in milliseconds. A
/// refusal takes a few round trips.
const FIRST_ANSWER_WAIT_MS: u64 = 1_000;

/// The times in milliseconds are sums of ticks, so they stand still while this process is paused.
#[derive(Default)]
pub(crate) struct Healing {
    /// Time without a leader; for the leader, time with a peer that is ahead of its log.
    stuck_ms: u64,
    /// Time with a leader of a higher generation in reach.
    outranked_ms: u64,
    founded_blindly: Option<Duration>,
    obstacle: Option<FoundingObstacle>,
}

impl Healing {
    pub(crate) const fn stuck_ms(&self) -> u64 {
        self.stuck_ms
    }

    pub(crate) const fn obstacle(&self) -> Option<&FoundingObstacle> {
        self.obstacle.as_ref()
    }

    /// Notes what keeps this node from founding. The usual wait begins when the obstacle ends, so that
    /// the seeds have time to answer.
    // Rule no-blind-founding (G11).
    pub(crate) fn review_seeds(&mut self, known: &Knowledge, has_sessions: bool) {
        self.obstacle = None;
        if known.cluster.view().is_none() {
            let reached: BTreeSet<MemberName> = known.reached_nodes().into_keys().collect();
            self.obstacle = known.seeds.founding_obstacle(&reached, has_sessions);
            if known.seeds.have_wrong_port(&known.local.address) {
                self.obstacle = Some(FoundingObstacle::WrongPort);
            }
            if known.local.has_foreign_log && !do_peers_confirm_keys(known, &reached) {
                self.obstacle.get_or_insert(FoundingObstacle::ForeignLog);
            }
        }
        if self.obstacle.is_some() {
            self.stuck_ms = 0;
        }
    }

    pub(crate) fn has_founded_blindly(&self, now: Duration) -> bool {
        self.founded_blindly.is_some_and(|at| now < at + BLIND_FOUNDING_DOUBT)
    }

    pub(crate) fn handle_tick(&mut self, known: &Knowledge) {
        let own = known.cluster.generation();
        let is_stuck = if known.leads() { is_overtaken(known) } else { !known.has_leader() };
        let is_outranked = known.reached_nodes().values().any(|it| it.leads && it.generation > own);
        let count = |ms: u64, holds| if holds { ms + millis(TICK) } else { 0 };
        self.stuck_ms = count(self.stuck_ms, is_stuck);
        self.outranked_ms = count(self.outranked_ms, is_outranked);
    }

    pub(crate) const fn handle_new_group(&mut self) {
        self.stuck_ms = 0;
        self.outranked_ms = 0;
    }

    /// Only a leader can have removed this process. The link to it may be the next to come up.
    pub(crate) const fn handle_removal(&mut self) {
        self.stuck_ms = 0;
    }

    /// The step that is due. `blocked_ms` is how long this node, as the leader, has been unable to
    /// remove a failed member.
    pub(crate) fn decide(
        &mut self,
        known: &Knowledge,
        blocked_ms: u64,
        is_name_in_use: impl Fn() -> bool,
    ) -> ClusterStep {
        // A node can find its leader and join between two ticks.
        if !known.leads() && known.has_leader() {
            self.stuck_ms = 0;
        }
        let policy = ClusterPolicy {
            expect: known.settings.expect,
            silent_wait_ms: millis(known.settings.return_within),
            needs_majority: known.needs_majority(),
        };
        let has_nothing_to_hand_over =
            known.stage == Stage::Leaving && !known.shard_view.has_been_member();
        let step = self.surroundings(known, blocked_ms).decide(&policy);
        // If the others refuse this process for its name, it would only serve beside them.
        let refrains = match step {
            ClusterStep::Stay | ClusterStep::Follow(_) => false,
            ClusterStep::Recover => is_name_in_use(),
            ClusterStep::Found => {
                is_name_in_use()
                    || self.obstacle.is_some()
                    || self.stuck_ms < FIRST_ANSWER_WAIT_MS && known.seeds.has_open_question()
                    || has_nothing_to_hand_over
            }
        };
        if refrains { ClusterStep::Stay } else { step }
    }

    /// A cluster without members.
    // Rule lowest-name-founds (G1).
    pub(crate) fn found(&mut self, known: &Knowledge) -> NewGroup {
        let reached: BTreeSet<MemberName> = known.reached_nodes().into_keys().collect();
        // All of `expect` may be there before each address has been asked for its name.
        let has_timed_out = self.stuck_ms >= RECOVER_AFTER_MS;
        let answers = known.seeds.answers(&reached);
        if has_timed_out && matches!(answers, SeedAnswers::Silent | SeedAnswers::Some) {
            self.founded_blindly = Some(known.now());
        }
        tracing::info!("founding a cluster; {} other nodes are in reach", reached.len());
        let origin = Origin::Founding {
            copies: known.settings.configured,
            wire_version: known.founding_version(),
        };
        NewGroup { highest: highest_index(known), origin }
    }

    /// A group that continues the view with the members in reach, and their names.
    // Rules recover-without-leader (G2), larger-cluster-outbids (G5).
    pub(crate) fn recover(&self, known: &Knowledge, view: &View) -> (NewGroup, Vec<String>) {
        let surroundings = self.surroundings(known, 0);
        let staying: BTreeSet<&MemberName> =
            surroundings.companions().chain([&known.local.name]).collect();
        let members: Vec<&Member> =
            view.members.iter().filter(|member| staying.contains(&member.name)).collect();
        let names: Vec<String> = members.iter().map(|member| member.name.to_string()).collect();
        tracing::warn!("continuing the cluster with {}", names.join(", "));
        let survivors = members.iter().filter_map(|member| member.incarnation).collect();
        let origin = Origin::Recovery { view: view.clone(), survivors };
        (NewGroup { highest: highest_index(known), origin }, names)
    }

    fn surroundings<'a>(&self, known: &'a Knowledge, blocked_ms: u64) -> Surroundings<'a> {
        let reached = known.reached_nodes();
        // Another node may remember a later list of members than this one.
        let agrees = |name| known.peers.status(name).is_none_or(|it| it.has_founding_majority);
        let is_back = |it: &Member| it.name == known.local.name || reached.contains_key(&it.name);
        // `expect` may be less than half of the view. Without records, a majority of its names is
        // not enough either: the restarted ones have forgotten any later view.
        let needs_every_member = known.record.size().is_none() && known.can_continue_view();
        Surroundings {
            name: &known.local.name,
            view: known.cluster.view(),
            is_member: known.can_continue_view(),
            leads: known.leads(),
            stuck_ms: self.stuck_ms.max(blocked_ms),
            other_views: known.cluster.other_views().collect(),
            outranked_ms: self.outranked_ms,
            seeds: known.seeds.answers(&reached.keys().cloned().collect()),
            has_founding_majority: known.has_founding_majority()
                && (!needs_every_member || known.cluster.members().iter().all(is_back))
                && reached.keys().all(agrees),
            reached,
        }
    }
}

/// True if the keys of this node are no slip: a peer has read sessions with them, or at least half
/// of the nodes have no log with other keys. The log of this node is then the odd one.
fn do_peers_confirm_keys(known: &Knowledge, reached: &BTreeSet<MemberName>) -> bool {
    let mut written_logs = 0;
    for peer in reached {
        let log = known.peers.log_report(peer);
        if known.peers.status(peer).is_some_and(|status| status.may_hold_sessions)
            || log.is_some_and(|log| log.unrestored > Unrestored::Nothing)
        {
            return true;
        }
        written_logs += usize::from(log.is_some_and(|log| log.is_written));
    }
    2 * written_logs > reached.len()
}

/// True if this node or a peer knows a snapshot above this node's Raft log: one of a generation that
/// has lost its leader, or a forged one. Only a higher generation brings that node back.
fn is_overtaken(known: &Knowledge) -> bool {
    let Some(own) = known.voter.as_ref().and_then(|voter| voter.version) else { return false };
    let reported = known.peers.reported_versions().into_iter().map(|(_, version)| version);
    reported.chain(known.cluster.version()).any(|it| it > own && known.is_plausible(it))
}

/// The highest generation or epoch that this node has heard of.
// Rule generation-is-unique (G3).
fn highest_index(known: &Knowledge) -> u64 {
    let reported = known.peers.reported_versions().into_iter().map(|(_, version)| version);
    let versions = reported.filter(|it| known.is_plausible(*it)).chain(known.cluster.version());
    versions.map(|it| it.epoch.max(it.group.generation)).max().unwrap_or(0)
}
