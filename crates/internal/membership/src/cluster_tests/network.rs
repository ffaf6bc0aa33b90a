//! An in-memory network with partitions. It carries requests to voters, and exchanges cluster
//! snapshots as `replica` does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use membership_machine::{ClusterSnapshot, RequestSender};
use parking_lot::Mutex;
use protocol::MemberName;

use crate::{RaftTransport, RaftTransportError, ResponseFuture, Voter, VoterResponse};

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
    /// Every node keeps the latest snapshot of its group among the nodes that it reaches, and passes
    /// it to its voter.
    pub(crate) fn gossip(&mut self) {
        let Self { voters, cuts, snapshots, blocked, .. } = self;
        snapshots
            .retain(|name, it| voters.get(name).is_some_and(|voter| voter.group() == it.group));
        for (name, voter) in &*voters {
            let is_heard = |sender: &MemberName| {
                !blocked.contains(name) && !cuts.contains(&(name.clone(), sender.clone()))
            };
            let received = snapshots.iter().filter(|(sender, _)| is_heard(sender));
            let received = received.map(|(_, it)| it.clone()).chain(voter.cluster_snapshot());
            let of_group = received.filter(|it| it.group == voter.group());
            if let Some(latest) = of_group.max_by_key(ClusterSnapshot::version)
                && is_newer(&latest, snapshots.get(name))
            {
                snapshots.insert(name.clone(), latest);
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
}
