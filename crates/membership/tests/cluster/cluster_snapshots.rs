//! Exchange of cluster snapshots between the nodes of a test, as `replica` does over the network.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use membership::{ClusterSnapshot, Voter};
use protocol::MemberName;

/// The latest cluster snapshot of each node.
pub(crate) type Snapshots = BTreeMap<MemberName, ClusterSnapshot>;

/// Every node receives the snapshots of the nodes that it reaches, keeps the latest one that it
/// accepts, and passes it to its voter. `blocked` nodes receive nothing.
pub(crate) fn gossip(
    voters: &BTreeMap<MemberName, Arc<Voter>>,
    cluster_snapshots: &mut Snapshots,
    blocked: &BTreeSet<MemberName>,
    is_cut: impl Fn(&MemberName, &MemberName) -> bool,
) {
    cluster_snapshots.retain(|name, _| voters.contains_key(name));
    for (name, voter) in voters {
        if let Some(cluster_snapshot) = voter.cluster_snapshot() {
            keep_latest(cluster_snapshots, name, cluster_snapshot);
        }
    }
    let leads = |voter: &Voter| voter.status().raft.is_some_and(|raft| raft.is_leader);
    let leaders = voters.iter().filter(|(_, voter)| leads(voter));
    let leaders: BTreeSet<&MemberName> = leaders.map(|(name, _)| name).collect();
    for (name, voter) in voters.iter().filter(|(name, _)| !blocked.contains(*name)) {
        let reaches = |other: &MemberName| voters.contains_key(other) && !is_cut(name, other);
        for (sent_by, received) in
            cluster_snapshots.clone().into_iter().filter(|(sent_by, _)| reaches(sent_by))
        {
            let is_accepted = cluster_snapshots.get(name).is_none_or(|known| {
                let reachability =
                    known.reachability(|it| reaches(it) && leaders.contains(it), reaches);
                known.accepts_snapshot(&sent_by, received.group, reachability)
            });
            if is_accepted {
                keep_latest(cluster_snapshots, name, received);
            }
        }
        if let Some(cluster_snapshot) = cluster_snapshots.get(name) {
            voter.observe(cluster_snapshot);
        }
    }
}

fn keep_latest(
    cluster_snapshots: &mut Snapshots,
    name: &MemberName,
    cluster_snapshot: ClusterSnapshot,
) {
    if cluster_snapshots.get(name).is_none_or(|known| known.version() < cluster_snapshot.version())
    {
        cluster_snapshots.insert(name.clone(), cluster_snapshot);
    }
}
