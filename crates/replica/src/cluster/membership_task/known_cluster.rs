//! The latest snapshot of this node's cluster, and those of other clusters in sight.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use membership::{ClusterSnapshot, MembershipMessage, RaftGroup, SnapshotVersion};
use protocol::clusters::{RECOVER_AFTER_MS, index_max};
use protocol::{Member, MemberName, Rule, Rules, View};
use session::Incarnation;
use tokio::time::Instant;
use transport::NodeName;

use super::MembershipTask;
use crate::cluster::peers::{member_incarnation, member_name};
use crate::persistence::LogControl;

/// Delay between two rounds of requests for snapshots.
const REQUEST_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct KnownCluster {
    snapshot: Option<ClusterSnapshot>,
    /// True if the shards have its view.
    is_passed_on: bool,
    /// The latest snapshot of each other generation that a reachable peer is in.
    others: BTreeMap<u64, ClusterSnapshot>,
    /// When snapshots were last requested.
    requested: Option<Instant>,
    /// The incarnations that this process has had and given up.
    retired: BTreeSet<Incarnation>,
}

impl KnownCluster {
    pub(super) const fn snapshot(&self) -> Option<&ClusterSnapshot> {
        self.snapshot.as_ref()
    }

    pub(super) fn view(&self) -> Option<&View> {
        self.snapshot.as_ref().map(|snapshot| &snapshot.view)
    }

    /// True if the shards have the view.
    pub(super) const fn is_passed_on(&self) -> bool {
        self.is_passed_on
    }

    pub(super) fn group(&self) -> Option<RaftGroup> {
        self.snapshot.as_ref().map(|snapshot| snapshot.group)
    }

    pub(super) fn generation(&self) -> Option<u64> {
        self.group().map(|group| group.generation)
    }

    pub(super) fn version(&self) -> Option<SnapshotVersion> {
        self.snapshot.as_ref().map(ClusterSnapshot::version)
    }

    pub(super) fn other_views(&self) -> impl Iterator<Item = &View> {
        self.others.values().map(|snapshot| &snapshot.view)
    }

    pub(super) fn take_other(&mut self, generation: u64) -> Option<ClusterSnapshot> {
        self.others.remove(&generation)
    }

    /// True if this process may run as that member: the entry is its own, and not one of before.
    fn is_usable(&self, entry: &Member, address: &str, is_stopping: bool) -> bool {
        entry.address == address
            && (is_stopping || !entry.leaving)
            && entry.incarnation.is_some_and(|it| !self.retired.contains(&it))
    }

    /// The version of the snapshot that this node has of a generation.
    fn version_of(&self, generation: u64) -> Option<SnapshotVersion> {
        if self.generation() == Some(generation) {
            return self.version();
        }
        self.others.get(&generation).map(ClusterSnapshot::version)
    }
}

impl MembershipTask {
    /// False for a version so high that no later generation might exist.
    // Rule generation-is-unique (G3).
    pub(super) fn is_plausible(&self, version: SnapshotVersion) -> bool {
        highest_index(version) <= index_max(self.driver.clock.now())
    }

    /// For each generation in sight, requests a newer snapshot from the peer whose status arrived
    /// last, so that one peer cannot keep this node from asking others.
    pub(super) fn request_newer_snapshots(&mut self) {
        let now = Instant::now();
        if self.known.requested.is_some_and(|at| now.duration_since(at) < REQUEST_INTERVAL) {
            return;
        }
        let reports = self.peers.reported_versions(now);
        let in_sight: BTreeSet<u64> = reports.iter().map(|(_, it)| it.group.generation).collect();
        self.known.others.retain(|generation, _| in_sight.contains(generation));
        let mut asked = BTreeSet::new();
        for (name, version) in reports {
            let generation = version.group.generation;
            if Some(version) > self.known.version_of(generation)
                && self.accepts(name, version.group)
                && let Ok(peer) = name.0.parse()
                && asked.insert(generation)
            {
                self.driver.send_message(&peer, &MembershipMessage::SnapshotRequest);
                self.known.requested = Some(now);
            }
        }
    }

    /// True if this node takes snapshots of `group` from that peer: for its own group only from the
    /// leader, while there is one; for another only from a peer that says it is in it.
    // Rule voters-decide (V14).
    fn accepts(&self, sender: &MemberName, group: RaftGroup) -> bool {
        if self.known.generation() != Some(group.generation) {
            return self.peers.get(sender).is_some_and(|peer| peer.group() == Some(group));
        }
        let is_from_leader = |leader| leader == sender;
        self.known.group() == Some(group)
            && !self.raft.leads()
            && self.leading_voter().is_none_or(is_from_leader)
    }

    /// A known voter that says that it leads this node's group.
    fn leading_voter(&self) -> Option<&MemberName> {
        let known = self.known.snapshot()?;
        self.peers.leaders(known.group).find(|name| known.is_voter(name))
    }

    pub(super) fn handle_snapshot(&mut self, peer: &NodeName, snapshot: ClusterSnapshot) {
        let generation = snapshot.group.generation;
        if self.known.version_of(generation) >= Some(snapshot.version()) {
            return;
        }
        if !snapshot.is_well_formed()
            || !self.is_plausible(snapshot.version())
            || !self.accepts(&member_name(peer), snapshot.group)
        {
            return self.driver.meters.cluster_snapshots_refused.count();
        }
        if self.known.generation() == Some(generation) {
            self.adopt_snapshot(snapshot);
        } else {
            self.known.others.insert(generation, snapshot);
        }
    }

    /// Adopts the snapshot of this node's voter. A forged log may go beyond every generation that
    /// other nodes accept; the voter is then replaced by an empty one.
    pub(super) async fn adopt_logged_snapshot(&mut self) {
        let voter = self.raft.voter().filter(|it| it.snapshot_version() > self.known.version());
        let Some(snapshot) = voter.and_then(|voter| voter.cluster_snapshot()) else { return };
        // This node's own generation may be a little ahead of the bound.
        let later = self.driver.clock.now().plus(RECOVER_AFTER_MS);
        if highest_index(snapshot.version()) <= index_max(later) {
            self.adopt_snapshot(snapshot);
        } else {
            self.driver.meters.cluster_snapshots_refused.count();
            self.raft.stop().await;
        }
    }

    /// Passes a snapshot to all parts, if it is newer than the known one.
    pub(super) fn adopt_snapshot(&mut self, snapshot: ClusterSnapshot) {
        if self.known.version() >= Some(snapshot.version()) {
            return;
        }
        if self.known.group() != Some(snapshot.group) {
            self.forget_group();
        }
        let now_ms = self.now_ms();
        self.suspected.handle_view(&snapshot.view, now_ms);
        self.discovery.handle_view(&snapshot.view, &snapshot.voters);
        self.known.requested = None;
        let was_listed = self.listed_incarnation().is_some();
        self.known.snapshot = Some(snapshot);
        if was_listed && self.listed_incarnation().is_none() {
            self.healing.handle_removal();
        }
        self.known.is_passed_on = false;
        self.pass_view_on();
    }

    /// What was proposed to the previous group says nothing about the next one.
    fn forget_group(&mut self) {
        self.proposals = Default::default();
        self.joining.forget_reports();
        self.healing.handle_new_generation();
    }

    /// Passes the known view to the shards, once it is in the log.
    // Rule views-synced-first (J3).
    pub(super) fn pass_view_on(&mut self) {
        let (Some(view), None) = (self.known.view(), self.retired_incarnation()) else { return };
        let is_logged =
            |log: &Arc<LogControl>| log.prepare_for(view, self.driver.clock.cluster_time());
        if self.known.is_passed_on || !self.driver.log.as_ref().is_none_or(is_logged) {
            return;
        }
        let view = &view.clone();
        self.doubt_missing_sessions();
        // The first requests wait until `admit_requests` has looked at this view.
        self.driver.hold_requests(true);
        let before = self.driver.own_incarnation();
        self.driver.handle_view(view);
        if self.driver.is_member() {
            self.joining.note_member();
            if self.driver.majority.is_complete(view.members.len()) {
                self.record.write(view);
            }
        }
        let after = self.driver.own_incarnation();
        self.known.retired.extend(before.filter(|_| before != after));
        self.known.is_passed_on = true;
    }

    /// The incarnation under which the view lists this process, if the process must not use it. A
    /// generation may continue an old view, with an incarnation that the process has given up; or a
    /// forged one, with a wrong entry.
    // Rule no-incarnation-reuse (G6).
    pub(super) fn retired_incarnation(&self) -> Option<Incarnation> {
        let listed = self.listed_incarnation()?;
        let own = self.known.view()?.members.iter().find(|it| it.incarnation == Some(listed))?;
        let is_usable = self.known.is_usable(own, &self.local.address, self.departure.has_begun());
        (!is_usable && !Rules::default().off(Rule::IncarnationGivenUp)).then_some(listed)
    }

    /// The incarnation under which the view lists this process.
    pub(super) fn listed_incarnation(&self) -> Option<Incarnation> {
        let start = Incarnation(self.local.start);
        member_incarnation(self.known.view()?, &self.local.member_name(), start)
    }
}

fn highest_index(version: SnapshotVersion) -> u64 {
    version.group.generation.max(version.epoch).max(version.voters_index)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests rule no-incarnation-reuse (G6).
    #[test]
    fn a_process_does_not_run_under_an_old_or_wrong_entry() {
        let known = KnownCluster { retired: [Incarnation(2)].into(), ..KnownCluster::default() };
        let entry = |incarnation, leaving| Member {
            incarnation: Some(Incarnation(incarnation)),
            address: "a:1".into(),
            leaving,
            ..Member::without_process("a".into())
        };
        assert!(known.is_usable(&entry(3, false), "a:1", false));
        assert!(!known.is_usable(&entry(2, false), "a:1", false));
        assert!(!known.is_usable(&entry(3, false), "a:2", false));
        assert!(!known.is_usable(&entry(3, true), "a:1", false));
        assert!(known.is_usable(&entry(3, true), "a:1", true));
    }
}
