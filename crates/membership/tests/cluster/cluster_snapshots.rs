//! Exchange of cluster snapshots between the nodes of a test, as `replica` does over the network.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use membership::trust::{ReachableNode, SnapshotTrust};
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
    let report = |(name, voter): (&MemberName, &Arc<Voter>)| {
        let status = voter.status();
        let node = ReachableNode {
            raft_id: Some(status.raft_id),
            group: cluster_snapshots.get(name).map(|known| known.group),
            leads: status.raft.is_some_and(|raft| raft.is_leader),
        };
        (name.clone(), node)
    };
    let running: BTreeMap<_, _> = voters.iter().map(report).collect();
    for (name, voter) in voters.iter().filter(|(name, _)| !blocked.contains(*name)) {
        let mut reachable = running.clone();
        reachable.retain(|other, _| !is_cut(name, other));
        for sender in reachable.keys() {
            let known = cluster_snapshots.get(name);
            let is_newer =
                |it: &&ClusterSnapshot| known.is_none_or(|known| known.version() < it.version());
            let Some(received) = cluster_snapshots.get(sender).filter(is_newer).cloned() else {
                continue;
            };
            let trust = SnapshotTrust {
                local: name.clone(),
                known,
                logged: voter.logged_voters(),
                reachable: reachable.clone(),
                is_starting: false,
            };
            if trust.accepts(sender, received.group) {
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
