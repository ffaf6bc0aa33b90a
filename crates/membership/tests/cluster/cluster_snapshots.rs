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
            take_later(cluster_snapshots, name, cluster_snapshot);
        }
    }
    let leads = |voter: &Voter| voter.status().raft.is_some_and(|raft| raft.is_leader);
    let leaders = voters.iter().filter(|(_, voter)| leads(voter));
    let leaders: BTreeSet<&MemberName> = leaders.map(|(name, _)| name).collect();
    for (name, voter) in voters.iter().filter(|(name, _)| !blocked.contains(*name)) {
        let hears = |other: &MemberName| voters.contains_key(other) && !is_cut(name, other);
        for (sent_by, told) in
            cluster_snapshots.clone().into_iter().filter(|(sent_by, _)| hears(sent_by))
        {
            let is_accepted = cluster_snapshots.get(name).is_none_or(|known| {
                let contact = known.contact(|it| hears(it) && leaders.contains(it), hears);
                known.accepts_snapshot(&sent_by, told.group, contact)
            });
            if is_accepted {
                take_later(cluster_snapshots, name, told);
            }
        }
        if let Some(cluster_snapshot) = cluster_snapshots.get(name) {
            voter.observe(cluster_snapshot);
        }
    }
}

fn take_later(
    cluster_snapshots: &mut Snapshots,
    name: &MemberName,
    cluster_snapshot: ClusterSnapshot,
) {
    if cluster_snapshots.get(name).is_none_or(|known| known.seen() < cluster_snapshot.seen()) {
        cluster_snapshots.insert(name.clone(), cluster_snapshot);
    }
}
