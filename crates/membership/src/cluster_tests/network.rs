//! An in-memory network with partitions. It carries requests to voters, and exchanges cluster
//! snapshots as `replica` does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::MemberName;
use protocol::wire::WIRE_VERSION;

use crate::trust::{ReachableNode, SnapshotTrust};
use crate::{
    ClusterSnapshot, RaftTransport, RaftTransportError, RequestSender, ResponseFuture, Voter,
    VoterResponse,
};

#[derive(Default)]
pub(crate) struct Network {
    /// The running nodes.
    pub(crate) voters: BTreeMap<MemberName, Arc<Voter>>,
    /// Disconnected pairs, in both orders.
    pub(crate) cuts: BTreeSet<(MemberName, MemberName)>,
    /// Delay of every response.
    pub(crate) delay: Duration,
    /// The latest cluster snapshot of each running node.
    pub(crate) snapshots: BTreeMap<MemberName, ClusterSnapshot>,
    /// Nodes that receive no cluster snapshots; their own Raft messages still arrive.
    pub(crate) blocked: BTreeSet<MemberName>,
    /// Number of denied requests.
    pub(crate) denied: u64,
}

impl Network {
    /// Every node receives the snapshots of the nodes that it reaches, keeps the latest one that it
    /// accepts, and passes it to its voter.
    pub(crate) fn gossip(&mut self) {
        let Self { voters, cuts, snapshots, blocked, .. } = self;
        snapshots.retain(|name, _| voters.contains_key(name));
        let mut running = BTreeMap::new();
        for (name, voter) in &*voters {
            if let Some(own) =
                voter.cluster_snapshot().filter(|it| is_newer(it, snapshots.get(name)))
            {
                snapshots.insert(name.clone(), own);
            }
            let status = voter.status();
            let node = ReachableNode {
                raft_id: Some(status.raft_id),
                group: snapshots.get(name).map(|known| known.group),
                leads: status.raft.is_some_and(|raft| raft.is_leader),
            };
            running.insert(name.clone(), node);
        }
        for (name, voter) in voters.iter().filter(|(name, _)| !blocked.contains(*name)) {
            let mut reachable = running.clone();
            reachable.retain(|other, _| !cuts.contains(&(name.clone(), other.clone())));
            for sender in reachable.keys() {
                let known = snapshots.get(name);
                let Some(received) = snapshots.get(sender).filter(|it| is_newer(it, known)) else {
                    continue;
                };
                let trust = SnapshotTrust {
                    local: name.clone(),
                    known,
                    logged: voter.logged_voters(),
                    reachable: reachable.clone(),
                    is_cut_off_for_long: true,
                };
                if trust.accepts(sender, received.group) {
                    snapshots.insert(name.clone(), received.clone());
                }
            }
            if let Some(snapshot) = snapshots.get(name) {
                voter.observe(snapshot);
            }
        }
    }
}

fn is_newer(snapshot: &ClusterSnapshot, known: Option<&ClusterSnapshot>) -> bool {
    known.is_none_or(|known| known.version() < snapshot.version())
}

/// The access of one process to the network.
pub(crate) struct MemoryLink {
    pub(crate) network: Arc<Mutex<Network>>,
    pub(crate) local: MemberName,
    /// Start number of the process.
    pub(crate) process: u64,
}

impl RaftTransport for MemoryLink {
    fn request<'a>(&'a self, to: &'a MemberName, request: Vec<u8>) -> ResponseFuture<'a> {
        Box::pin(async move {
            let is_cut = || self.network.lock().cuts.contains(&(self.local.clone(), to.clone()));
            let voter = self.network.lock().voters.get(to).cloned();
            let voter = voter.filter(|_| !is_cut());
            let voter = voter.ok_or_else(|| RaftTransportError::Unreachable(to.clone()))?;
            let sender = RequestSender { name: self.local.clone(), process: Ok(self.process) };
            let VoterResponse { answer, is_denied } = voter.handle_request(&sender, &request).await;
            self.network.lock().denied += u64::from(is_denied);
            let delay = self.network.lock().delay;
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            if is_cut() { Err(RaftTransportError::ConnectionLost(to.clone())) } else { Ok(answer) }
        })
    }

    fn wire_version_for(&self, _: &MemberName) -> u8 {
        WIRE_VERSION
    }
}
