//! Founds a cluster, recovers it after the loss of its voters, and moves to other clusters. The
//! decision is [`protocol::clusters`]; this part measures what it needs and carries it out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use membership::{RaftSettings, RaftStore};
use protocol::clusters::{
    ClusterPolicy, ClusterStep, RECOVER_AFTER_MS, ReachedNode, SeedAnswers, Surroundings,
    index_max, next_generation,
};
use protocol::wire::{WIRE_VERSION, WIRE_VERSION_MIN};
use protocol::{MemberName, MembershipCommand, MembershipState, Rule, Rules};
use session::Incarnation;
use tokio::time::Instant;

use super::{MembershipTask, TICK};
use crate::cluster::driver::millis;
use crate::cluster::peers::{member_incarnation, member_name, name_in_use};
use crate::config::WithoutMajority;

/// After a founding for which not all seeds answered, another cluster may hold the sessions of
/// visitors. They get "unavailable" for this time, and are not signed out.
const BLIND_FOUNDING_DOUBT: Duration = Duration::from_secs(30);

/// The times are sums of ticks, so they stand still while this process is paused.
#[derive(Default)]
pub(super) struct Healing {
    /// Time without a leader; for the leader, time with a peer that is ahead of its log.
    stuck_ms: u64,
    /// Time with a leader of a higher generation in reach.
    outranked_ms: u64,
    founded_blindly: Option<Instant>,
}

impl Healing {
    pub(super) const fn stuck_ms(&self) -> u64 {
        self.stuck_ms
    }

    pub(super) const fn handle_new_generation(&mut self) {
        self.stuck_ms = 0;
        self.outranked_ms = 0;
    }

    /// Only a leader can have removed this process. The link to it may be the next to come up.
    pub(super) const fn handle_removal(&mut self) {
        self.stuck_ms = 0;
    }

    pub(super) fn has_founded_blindly(&self) -> bool {
        self.founded_blindly.is_some_and(|at| at.elapsed() < BLIND_FOUNDING_DOUBT)
    }
}

impl MembershipTask {
    pub(super) fn tick_healing(&mut self) {
        let reached = self.reached_nodes();
        let own = self.known.generation();
        let is_stuck = if self.raft.leads() { self.is_overtaken() } else { !self.has_leader() };
        let is_outranked = reached.values().any(|node| node.leads && node.generation > own);
        let count = |ms: u64, holds| if holds { ms + millis(TICK) } else { 0 };
        self.healing.stuck_ms = count(self.healing.stuck_ms, is_stuck);
        self.healing.outranked_ms = count(self.healing.outranked_ms, is_outranked);
        self.doubt_missing_sessions();
    }

    /// True if this node leads its group, or reaches the leader.
    pub(super) fn has_leader(&self) -> bool {
        let is_led = |group| self.peers.leaders(group).next().is_some();
        self.raft.leads() || self.known.group().is_some_and(is_led)
    }

    /// True if this node or a peer knows a snapshot above this node's log: one of a generation that
    /// has lost its leader, or a forged one. Only a higher generation brings that node back.
    fn is_overtaken(&self) -> bool {
        let Some(logged) = self.raft.voter().and_then(|voter| voter.snapshot_version()) else {
            return false;
        };
        let reported = self.peers.reported_versions(Instant::now());
        let mut versions = reported.into_iter().map(|(_, it)| it).chain(self.known.version());
        versions.any(|version| version > logged && self.is_plausible(version))
    }

    /// The connected nodes that send their status. While there is a leader, distant members send
    /// it rarely; they count unless they are suspected.
    pub(super) fn reached_nodes(&self) -> BTreeMap<MemberName, ReachedNode> {
        let (now, has_leader) = (Instant::now(), self.has_leader());
        let reached = self.driver.connected_peers().into_iter().filter_map(|peer| {
            let name = member_name(&peer);
            let status = self.peers.get(&name)?;
            let start = Incarnation(self.driver.start_number_of(&peer)?);
            let listed = self.known.view().and_then(|view| member_incarnation(view, &name, start));
            let is_trusted = listed.is_some_and(|it| !self.suspected.get().contains(&it));
            let node = ReachedNode {
                generation: status.generation(),
                leads: status.leads(),
                has_leader: status.details.is_some_and(|details| details.has_leader),
                is_member: is_trusted && status.details.is_none_or(|details| details.is_member),
                // It would wait for the log of this node, which takes part in no such restore.
                takes_part: status.details.is_some()
                    && self.peers.released_log(&name).is_none_or(|log| !log.waits()),
            };
            (!status.is_silent(now) || has_leader && is_trusted).then_some((name, node))
        });
        reached.collect()
    }

    /// True if the nodes in reach are a majority of this node's last cluster, or else all that are
    /// expected.
    pub(super) fn has_founding_majority(&self) -> bool {
        let mut names: BTreeSet<MemberName> = self.reached_nodes().into_keys().collect();
        names.insert(self.local.member_name());
        self.record.is_majority(&names, self.config.expect)
    }

    pub(super) fn needs_majority(&self) -> bool {
        self.config.without_majority == WithoutMajority::Refuse
    }

    fn surroundings<'a>(&'a self, name: &'a MemberName) -> Surroundings<'a> {
        let reached = self.reached_nodes();
        let leads = self.raft.leads();
        let blocked_ms =
            if leads { self.suspected.reports.blocked_ms(self.suspected.get()) } else { 0 };
        // Another node may remember a later list of members than this one.
        let agrees = |name| self.peers.details(name).is_none_or(|it| it.has_founding_majority);
        Surroundings {
            name,
            view: self.known.view(),
            is_member: self.can_continue_view(),
            leads,
            stuck_ms: self.healing.stuck_ms.max(blocked_ms),
            other_views: self.known.other_views().filter(|view| !view.is_restoring()).collect(),
            outranked_ms: self.healing.outranked_ms,
            seeds: self.discovery.answers(&reached.keys().cloned().collect()),
            has_founding_majority: self.needs_majority()
                && self.has_founding_majority()
                // `expect` may be less than half of a cluster that has grown.
                && (self.record.size().is_some() || !self.can_continue_view())
                && reached.keys().all(agrees),
            reached,
        }
    }

    /// True if this process is a member of the known view, and speaks its wire version.
    pub(super) fn can_continue_view(&self) -> bool {
        let versions = WIRE_VERSION_MIN..=WIRE_VERSION;
        self.listed_incarnation().is_some()
            && self.retired_incarnation().is_none()
            && self.known.view().is_some_and(|view| versions.contains(&view.protocol))
    }

    /// Founds, recovers or follows, if one of them is due.
    pub(super) async fn heal(&mut self) {
        // A node can find its leader and join between two ticks.
        if !self.raft.leads() && self.has_leader() {
            self.healing.stuck_ms = 0;
        }
        let policy = ClusterPolicy {
            expect: self.config.expect,
            silent_wait_ms: millis(self.config.return_within),
            needs_majority: self.needs_majority(),
        };
        let name = self.local.member_name();
        match self.surroundings(&name).decide(&policy) {
            ClusterStep::Stay => {}
            ClusterStep::Follow(generation) => self.follow(generation).await,
            // The others refuse this process, so it would only serve beside them.
            _ if name_in_use(&self.driver.endpoint.status()).is_some() => {}
            ClusterStep::Found if self.departure.is_requested() && !self.joining.was_member() => {}
            ClusterStep::Found if self.awaits_released_founder() => {}
            ClusterStep::Found => {
                self.require_majority_of(self.record.size().unwrap_or(self.config.expect));
                self.found().await;
            }
            ClusterStep::Recover => {
                self.require_majority_of(self.known.view().map_or(0, |view| view.members.len()));
                self.recover().await;
            }
        }
        let has_stopped = self.raft.status().is_none_or(|status| status.raft.is_none());
        if let Some(group) = self.known.group()
            && (has_stopped || self.raft.group() < Some(group))
        {
            self.raft.start(RaftStore::empty(group)).await;
        }
    }

    /// Refuses writes until most of this number of nodes are members, if a minority must.
    fn require_majority_of(&self, members: usize) {
        let former = self.driver.majority.former_members();
        self.driver.majority.replace_cluster(if self.needs_majority() {
            members.max(former)
        } else {
            0
        });
    }

    // Rule follow-higher-generation (G4).
    async fn follow(&mut self, generation: u64) {
        let Some(snapshot) = self.known.take_other(generation) else { return };
        if self.joining.was_member() {
            tracing::info!("the cluster has formed anew; this node follows with its sessions");
        }
        let leader = self.peers.leaders(snapshot.group).find_map(|name| self.peers.details(name));
        self.driver.majority.replace_cluster(0);
        self.require_majority_of(leader.map_or(0, |details| details.former_members));
        self.raft.start(RaftStore::empty(snapshot.group)).await;
        self.adopt_snapshot(snapshot);
    }

    /// The wire version for a new cluster with these peers.
    pub(super) fn founding_version<'a>(&self, peers: impl Iterator<Item = &'a MemberName>) -> u8 {
        let version_of = |name| self.peers.details(name).map(|it| it.founding_version);
        let versions = peers.map(|name| version_of(name).unwrap_or(WIRE_VERSION_MIN));
        versions.fold(self.record.founding_version(), u8::min).max(WIRE_VERSION_MIN)
    }

    // Rule lowest-name-founds (G1).
    async fn found(&mut self) {
        let reached: BTreeSet<MemberName> = self.reached_nodes().into_keys().collect();
        let generation = self.next_generation();
        let begin = self.local.replication.begin(generation, self.founding_version(reached.iter()));
        let mut state = MembershipState::new(RaftSettings::default().slots, Rules::default());
        state.apply(generation, &begin).expect("the state is new and the generation is not 0");
        // All of `expect` may be there before each address has been asked for its name.
        let has_timed_out = self.healing.stuck_ms >= RECOVER_AFTER_MS;
        let answers = self.discovery.answers(&reached);
        if has_timed_out && matches!(answers, SeedAnswers::Silent | SeedAnswers::Some) {
            self.healing.founded_blindly = Some(Instant::now());
        }
        tracing::info!("founding a cluster; {} other nodes are in reach", reached.len());
        self.last_unanimous = Some(self.local.replication.configured());
        self.lead_new_group(state).await;
    }

    /// Recovers for an operator, even with a minority.
    pub(super) async fn recover_by_hand(&mut self) -> Result<Vec<String>, String> {
        if let Some(refusal) = self.refuse_recovery() {
            return Err(refusal);
        }
        self.driver.majority.replace_cluster(0);
        Ok(self.recover().await)
    }

    /// Continues the view in a new Raft group, with the members that this node reaches. Returns
    /// their names. A node that is not a member founds a cluster.
    // Rules recover-without-leader (G2), larger-cluster-outbids (G5).
    async fn recover(&mut self) -> Vec<String> {
        let name = self.local.member_name();
        let Some(view) = self.known.view().filter(|_| self.can_continue_view()) else {
            self.found().await;
            return vec![name.to_string()];
        };
        let surroundings = self.surroundings(&name);
        let companions: BTreeSet<&MemberName> = surroundings.companions().collect();
        let (mut survivors, mut names) = (BTreeSet::new(), Vec::new());
        for member in &view.members {
            let Some(incarnation) = member.incarnation else { continue };
            if companions.contains(&member.name) || member.name == name {
                survivors.insert(incarnation);
                names.push(member.name.to_string());
            }
        }
        let generation = self.next_generation();
        let slots = RaftSettings::default().slots;
        let mut state = MembershipState::of_view(view.clone(), slots, Rules::default());
        let recover = MembershipCommand::Recover { generation, survivors };
        state.apply(generation, &recover).expect("the survivors are members, the index is higher");
        tracing::warn!("continuing the cluster with {}", names.join(", "));
        self.lead_new_group(state).await;
        names
    }

    // Rule generation-is-unique (G3).
    fn next_generation(&self) -> u64 {
        let reported = self.peers.reported_versions(Instant::now()).into_iter().map(|(_, it)| it);
        let versions = reported.filter(|it| self.is_plausible(*it)).chain(self.known.version());
        let highest = versions.map(|it| it.epoch.max(it.group.generation)).max().unwrap_or(0);
        // The members are new writers of the sessions that their logs restore.
        let logged = self.driver.log.as_ref().and_then(|log| log.epoch());
        let logged = logged.filter(|epoch| *epoch <= index_max(self.driver.clock.now()));
        let highest = highest.max(logged.unwrap_or(0));
        // The start number is random too, and differs between nodes.
        let random = getrandom::u64().unwrap_or(self.local.start);
        let random = if Rules::default().off(Rule::RandomGeneration) { 0 } else { random };
        next_generation(highest, random, self.driver.clock.now())
    }

    async fn lead_new_group(&mut self, state: MembershipState) {
        self.raft.start(RaftStore::founding(self.local.raft_node(), state)).await;
        if let Some(snapshot) = self.raft.voter().and_then(|voter| voter.cluster_snapshot()) {
            self.adopt_snapshot(snapshot);
        }
    }
}
