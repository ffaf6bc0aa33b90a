//! Tells the shards for how long nodes outside of this cluster may hold sessions.

use std::collections::BTreeSet;
use std::time::Duration;

use protocol::MemberName;
use protocol::clusters::ReachedNode;
use tokio::time::Instant;

use super::MembershipTask;

/// After another cluster was last in sight, its members join within this time.
const OTHER_CLUSTER_DOUBT: Duration = Duration::from_secs(3);

/// The nodes that may yet bring sessions.
#[derive(Default)]
pub(super) struct Outsiders {
    names: BTreeSet<MemberName>,
    /// True if there may be further ones, whose names this node does not know.
    are_incomplete: bool,
    last_seen: Option<Instant>,
}

impl MembershipTask {
    // Rule unknown-is-not-absent (V16).
    pub(super) fn doubt_missing_sessions(&mut self) {
        // Without a view, this node cannot tell its future cluster from another one.
        let Some(view) = self.known.view() else { return };
        if self.outsiders.last_seen.is_some_and(|at| at.elapsed() >= OTHER_CLUSTER_DOUBT) {
            self.outsiders = Outsiders::default();
        }
        let mut reached = self.reached_nodes();
        let is_blind = |name| self.peers.details(name).is_some_and(|it| it.has_founded_blindly);
        let is_any_blind = self.healing.has_founded_blindly() || reached.keys().any(is_blind);
        reached.retain(|name, node| self.may_bring_sessions(name, node));
        if reached.is_empty() && !is_any_blind {
            return;
        }
        let is_stranger = |name: &MemberName| {
            view.members.iter().all(|it| it.name != *name)
                && view.absent.iter().all(|it| it.name != *name)
        };
        let other_members = self.known.other_views().flat_map(|view| &view.members);
        self.outsiders.are_incomplete |= is_any_blind || reached.keys().any(is_stranger);
        self.outsiders.names.extend(reached.into_keys());
        self.outsiders.names.extend(other_members.map(|member| member.name.clone()));
        self.outsiders.last_seen = Some(Instant::now());
        self.driver.expect_other_cluster(OTHER_CLUSTER_DOUBT);
    }

    /// Ends the doubt early, once all outsiders have joined and handed their sessions over.
    // Rule unknown-is-not-absent (V16).
    pub(super) fn end_doubt(&mut self) {
        let Outsiders { names, are_incomplete: false, last_seen: Some(_) } = &self.outsiders else {
            return;
        };
        let Some(view) = self.known.view().filter(|_| self.known.is_passed_on()) else { return };
        let reached = self.reached_nodes();
        let has_joined = |name: &MemberName| {
            *name == self.local.member_name() || reached.get(name).is_some_and(|it| it.is_member)
        };
        if self.driver.is_member()
            && view.next_layout().is_none()
            && names.iter().all(has_joined)
            && !reached.iter().any(|(name, node)| self.may_bring_sessions(name, node))
        {
            self.outsiders = Outsiders::default();
            self.driver.expect_other_cluster(Duration::ZERO);
        }
    }

    fn may_bring_sessions(&self, name: &MemberName, node: &ReachedNode) -> bool {
        let is_elsewhere = node.generation.is_some() && node.generation != self.known.generation();
        self.peers.details(name).map_or(is_elsewhere, |details| {
            // A peer that has just joined may know that before this node does.
            let is_outside = is_elsewhere || !node.is_member && !details.is_member;
            details.may_hold_sessions && is_outside
        })
    }
}
