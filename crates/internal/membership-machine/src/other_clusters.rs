//! Tells the shards for how long nodes outside of this cluster may hold sessions.

use std::collections::BTreeSet;
use std::time::Duration;

use protocol::MemberName;

use crate::clusters::ReachedNode;
use crate::knowledge::Knowledge;
use crate::output::{Action, Output};

/// After another cluster was last in sight, its members join within this time.
const OTHER_CLUSTER_WAIT: Duration = Duration::from_secs(3);

/// The nodes that may yet bring sessions.
#[derive(Default)]
pub(crate) struct OtherClusters {
    names: BTreeSet<MemberName>,
    /// True if there may be further ones, whose names this node does not know.
    are_incomplete: bool,
    last_seen: Option<Duration>,
}

impl OtherClusters {
    /// Begins or extends the wait while other clusters are in sight, or a founder has not seen all.
    // Rule unknown-is-not-absent (V16).
    pub(crate) fn extend_wait(
        &mut self,
        known: &Knowledge,
        has_founded_without_all_seeds: bool,
        output: &mut Output,
    ) {
        // Without a view, this node cannot tell its future cluster from another one.
        let Some(view) = known.cluster.view() else { return };
        if self.last_seen.is_some_and(|at| known.now() >= at + OTHER_CLUSTER_WAIT) {
            *self = Self::default();
        }
        let mut reached = known.reached_nodes();
        let lacked_seeds =
            |name| known.peers.status(name).is_some_and(|it| it.has_founded_without_all_seeds);
        let are_seeds_missing = has_founded_without_all_seeds || reached.keys().any(lacked_seeds);
        reached.retain(|name, node| may_bring_sessions(known, name, node));
        if reached.is_empty() && !are_seeds_missing {
            return;
        }
        let is_stranger = |name: &MemberName| {
            view.members.iter().all(|it| it.name != *name)
                && view.absent.iter().all(|it| it.name != *name)
        };
        let other_members = known.cluster.other_views().flat_map(|view| &view.members);
        self.are_incomplete |= are_seeds_missing || reached.keys().any(is_stranger);
        self.names.extend(reached.into_keys());
        self.names.extend(other_members.map(|member| member.name.clone()));
        self.last_seen = Some(known.now());
        output.push(Action::ExpectOtherCluster(OTHER_CLUSTER_WAIT));
    }

    /// Ends the wait early, once all their nodes have joined and handed their sessions over.
    // Rule unknown-is-not-absent (V16).
    pub(crate) fn end_wait(&mut self, known: &Knowledge, output: &mut Output) {
        if self.last_seen.is_none() || self.are_incomplete || !known.shard_view.is_current() {
            return;
        }
        let reached = known.reached_nodes();
        let has_joined = |name: &MemberName| {
            *name == known.local.name || reached.get(name).is_some_and(|it| it.is_member)
        };
        if known.is_member()
            && known.cluster.view().is_some_and(|view| view.next_layout().is_none())
            && self.names.iter().all(has_joined)
            && !reached.iter().any(|(name, node)| may_bring_sessions(known, name, node))
        {
            *self = Self::default();
            output.push(Action::ExpectOtherCluster(Duration::ZERO));
        }
    }
}

fn may_bring_sessions(known: &Knowledge, name: &MemberName, node: &ReachedNode) -> bool {
    let is_elsewhere = node.generation.is_some() && node.generation != known.cluster.generation();
    let Some(status) = known.peers.status(name) else { return false };
    // A peer that has just joined may know that before this node does.
    let is_outside = is_elsewhere || !node.is_member && !status.is_member;
    status.may_hold_sessions && is_outside && !is_removed_and_cut_off(known, name, node)
}

/// True if the node cannot join again while its link to the leader is cut. The shards wait for it as
/// for any absent member (rule V13), like those of the members that do not see it.
fn is_removed_and_cut_off(known: &Knowledge, name: &MemberName, node: &ReachedNode) -> bool {
    let Some(view) = known.cluster.view() else { return false };
    view.absent.iter().any(|member| member.name == *name)
        && node.generation == Some(view.generation)
        && !node.has_leader
        && known.has_leader()
}
