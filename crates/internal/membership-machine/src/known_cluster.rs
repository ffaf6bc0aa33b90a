//! The latest snapshot of this node's cluster, and those of other clusters in sight: which ones
//! this node requests, and from whom it accepts them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use protocol::limits::index_max;
use protocol::{Member, MemberName, View};
use session::Time;

use crate::message::{ClusterSnapshot, SnapshotVersion};
use crate::peer_statuses::PeerStatuses;
use crate::raft::RaftGroup;

/// Delay between two rounds of requests for snapshots.
const REQUEST_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct KnownCluster {
    snapshot: Option<ClusterSnapshot>,
    /// The latest snapshot of each other generation that a reachable peer is in.
    others: BTreeMap<u64, ClusterSnapshot>,
    /// When snapshots were last requested.
    requested: Option<Duration>,
}

impl KnownCluster {
    pub(crate) const fn snapshot(&self) -> Option<&ClusterSnapshot> {
        self.snapshot.as_ref()
    }

    pub(crate) fn view(&self) -> Option<&View> {
        self.snapshot.as_ref().map(|snapshot| &snapshot.view)
    }

    pub(crate) fn members(&self) -> &[Member] {
        self.view().map_or(&[], |view| &view.members)
    }

    /// The entry of the process with that name and start number.
    pub(crate) fn entry_of(&self, name: &MemberName, start: u64) -> Option<&Member> {
        self.members().iter().find(|member| member.start == start && member.name == *name)
    }

    pub(crate) fn group(&self) -> Option<RaftGroup> {
        self.snapshot.as_ref().map(|snapshot| snapshot.group)
    }

    pub(crate) fn generation(&self) -> Option<u64> {
        self.group().map(|group| group.generation)
    }

    pub(crate) fn version(&self) -> Option<SnapshotVersion> {
        self.snapshot.as_ref().map(ClusterSnapshot::version)
    }

    pub(crate) fn other_views(&self) -> impl Iterator<Item = &View> {
        self.others.values().map(|snapshot| &snapshot.view)
    }

    /// True if this node has no snapshot of that generation, or an older one.
    pub(crate) fn lacks(&self, version: SnapshotVersion) -> bool {
        let generation = version.group.generation;
        let own = self.snapshot().filter(|own| own.group.generation == generation);
        own.or_else(|| self.others.get(&generation)).is_none_or(|known| known.version() < version)
    }

    /// True if this node takes snapshots of `group` from that peer: for its own group only from the
    /// leader, while there is one; for another only from a peer that says it is in it. `leads` is
    /// true if this node is the leader.
    // Rule voters-decide (V14).
    pub(crate) fn accepts(
        &self,
        sender: &MemberName,
        group: RaftGroup,
        peers: &PeerStatuses,
        leads: bool,
    ) -> bool {
        let Some(own) = self.snapshot().filter(|own| own.group.generation == group.generation)
        else {
            return peers.get(sender).is_some_and(|peer| peer.group() == Some(group));
        };
        let leader = peers.leaders(group).find(|name| own.is_voter(name));
        own.group == group && !leads && leader.is_none_or(|leader| leader == sender)
    }

    pub(crate) fn replace(&mut self, snapshot: ClusterSnapshot) {
        self.snapshot = Some(snapshot);
        self.requested = None;
    }

    pub(crate) fn insert_other(&mut self, snapshot: ClusterSnapshot) {
        self.others.insert(snapshot.group.generation, snapshot);
        self.requested = None;
    }

    pub(crate) fn take_other(&mut self, generation: u64) -> Option<ClusterSnapshot> {
        self.others.remove(&generation)
    }

    /// The peers to ask for a newer snapshot. For each generation in sight it is the peer whose
    /// status arrived last, so that one peer cannot keep this node from asking others.
    ///
    /// A snapshot can need a slow link for seconds, and later statuses wait behind it. So a peer is
    /// asked again only after another status.
    // Rule repeat-only-dropped (B7).
    pub(crate) fn poll_requests(
        &mut self,
        peers: &PeerStatuses,
        leads: bool,
        now: Duration,
    ) -> Vec<MemberName> {
        let due = self.requested.map_or(Duration::ZERO, |at| at + REQUEST_INTERVAL);
        if now < due {
            return Vec::new();
        }
        let reports = peers.reported_versions();
        let in_sight: BTreeSet<u64> = reports.iter().map(|(_, it)| it.group.generation).collect();
        self.others.retain(|generation, _| in_sight.contains(generation));
        let mut generations = BTreeSet::new();
        let mut asked = Vec::new();
        for (name, version) in reports {
            if self.lacks(version)
                && peers.get(name).is_some_and(|peer| peer.received >= due)
                && self.accepts(name, version.group, peers, leads)
                && generations.insert(version.group.generation)
            {
                asked.push(name.clone());
                self.requested = Some(now);
            }
        }
        asked
    }
}

/// False for a version so high that no later generation might exist.
// Rule generation-is-unique (G3).
pub(crate) fn is_plausible(version: SnapshotVersion, now: Time) -> bool {
    version.group.generation.max(version.epoch).max(version.voters_index) <= index_max(now)
}
