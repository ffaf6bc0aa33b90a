//! When this node recovers its cluster after the loss of its voters, or merges into another one.
//! The rules are in [`crate::clusters`]; this part measures what they need, and makes the new group.

use std::collections::BTreeSet;

use protocol::wire::WIRE_VERSION_MIN;
use protocol::{Member, MemberName, View};

use crate::clusters::{ClusterStep, Surroundings};
use crate::inputs::{Stage, TICK, millis};
use crate::knowledge::{Knowledge, speaks_version_of};
use crate::new_group::{NewGroup, Origin};

/// The times in milliseconds are sums of ticks, so they stand still while this process is paused.
#[derive(Default)]
pub(crate) struct Healing {
    /// Time without a leader; for the leader, time with a peer that is ahead of its log.
    stuck_ms: u64,
    /// Time with a leader of a higher generation in reach.
    outranked_ms: u64,
}

impl Healing {
    pub(crate) const fn stuck_ms(&self) -> u64 {
        self.stuck_ms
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
        let has_nothing_to_hand_over =
            known.stage == Stage::Leaving && !known.shard_view.has_been_member();
        let step = self.surroundings(known, blocked_ms).decide();
        // If the others refuse this process for its name, it would only serve beside them.
        let refrains = match step {
            ClusterStep::Stay | ClusterStep::Follow(_) => false,
            ClusterStep::Recover => is_name_in_use(),
            ClusterStep::Found => is_name_in_use() || has_nothing_to_hand_over,
        };
        if refrains { ClusterStep::Stay } else { step }
    }

    /// A group that continues the view with the members in reach or awaited, and their names.
    // Rules recover-without-leader (G2), larger-cluster-supersedes (G5).
    pub(crate) fn recover(&self, known: &Knowledge, view: &View) -> (NewGroup, Vec<String>) {
        let surroundings = self.surroundings(known, 0);
        let staying: BTreeSet<&MemberName> =
            surroundings.reachable_members().chain([&known.local.name]).collect();
        // Rule keep-share-without-room (M4).
        let is_awaited = |member: &Member| {
            member.incarnation.is_some_and(|it| known.kept_shares.awaited().contains(&it))
        };
        let members: Vec<&Member> =
            view.members.iter().filter(|it| staying.contains(&it.name) || is_awaited(it)).collect();
        let names: Vec<String> = members.iter().map(|member| member.name.to_string()).collect();
        tracing::warn!("continuing the cluster with {}", names.join(", "));
        let survivors = members.iter().filter_map(|member| member.incarnation).collect();
        let origin = Origin::Recovery { view: view.clone(), survivors };
        (NewGroup { highest: highest_index(known), origin }, names)
    }

    fn surroundings<'a>(&self, known: &'a Knowledge, blocked_ms: u64) -> Surroundings<'a> {
        let reached = known.reached_nodes();
        let mut other_views: Vec<&View> = known.cluster.other_views().collect();
        if known.is_member() {
            // A member that followed such a view could not join, and would stop serving.
            other_views.retain(|view| speaks_version_of(view));
        }
        Surroundings {
            name: &known.local.name,
            view: known.cluster.view(),
            is_member: known.can_continue_view(),
            leads: known.leads(),
            stuck_ms: self.stuck_ms.max(blocked_ms),
            other_views,
            outranked_ms: self.outranked_ms,
            quorums: known.observed.quorums.clone(),
            reached,
        }
    }
}

/// The group of a new cluster.
pub(crate) fn without_members(known: &Knowledge) -> NewGroup {
    tracing::info!(
        "bootstrapping a cluster; {} other nodes are reachable",
        known.reached_nodes().len()
    );
    let origin =
        Origin::Founding { copies: known.settings.configured, wire_version: WIRE_VERSION_MIN };
    NewGroup { highest: highest_index(known), origin }
}

/// A group that continues the view of a single member, with another address. No command changes an
/// address, and a member that left and joined again would count as a loss of all slots.
pub(crate) fn with_new_address(known: &Knowledge, view: &View, address: &str) -> NewGroup {
    let mut view = view.clone();
    let owners = view.layouts.iter_mut().flat_map(|layout| &mut layout.members);
    for member in view.members.iter_mut().chain(owners) {
        if member.name == known.local.name {
            member.address = address.into();
        }
    }
    let survivors = known.listed_incarnation().into_iter().collect();
    NewGroup { highest: highest_index(known), origin: Origin::Recovery { view, survivors } }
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
