//! This node's part in Raft: its Raft directory, the bootstrap of a new cluster, and the voter that
//! runs on the directory.

use std::sync::Arc;
use std::time::Duration;

use membership::bootstrap::{
    Bootstrap, BootstrapError, BootstrapMessage, BootstrapStep, FoundingCandidate,
};
use membership::{
    MembershipMessage, RaftGroup, RaftId, RaftNode, RaftSettings, RaftStatus, RaftStore,
    RequestSender, Voter, VoterResponse, VoterStatus,
};
use protocol::View;
use tokio::sync::watch;
use tokio::time::Instant;
use transport::NodeName;

use super::LocalNode;
use super::raft_rpc::RaftRpc;
use crate::cluster::driver::Driver;
use crate::cluster::peer_quota::PeerQuota;
use crate::cluster::tasks::Fatal;
use crate::config::ClusterSection;
use crate::status::health::name_in_use;

/// Delay between two attempts to start the voter.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);

/// The voter waits this long for a first connection. Then it starts without one: the nodes that it
/// knows may all be down.
const FIRST_CONNECTION_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct LocalRaft {
    driver: Arc<Driver>,
    pub(super) rpc: Arc<RaftRpc>,
    raft_node: RaftNode,
    config: ClusterSection,
    /// Nodes that `cluster.seeds` lists, this one included.
    seeds: usize,
    /// `None` on a node without a Raft directory, and after the directory was retired.
    directory: Option<(RaftStore, Bootstrap)>,
    voter: Option<Arc<Voter>>,
    views: Option<watch::Receiver<Arc<View>>>,
    created: Instant,
    /// The voter does not start earlier.
    start_at: Instant,
    /// Separate from the quota of the queue: requests that wait for a slow disk must not keep the
    /// leader's status out.
    requests: PeerQuota,
}

impl LocalRaft {
    pub(super) fn new(
        store: Option<RaftStore>,
        driver: &Arc<Driver>,
        local: &LocalNode,
        config: &ClusterSection,
        fatal: &Fatal,
    ) -> Self {
        let is_seed = config.seeds.iter().any(|seed| seed.to_string() == local.address);
        let now = Instant::now();
        let mut raft = Self {
            driver: driver.clone(),
            rpc: Arc::new(RaftRpc::new(driver)),
            raft_node: local.raft_node(),
            config: config.clone(),
            seeds: config.seeds.len() + usize::from(!is_seed),
            directory: None,
            voter: None,
            views: None,
            created: now,
            start_at: now,
            requests: PeerQuota::default(),
        };
        if let Some(store) = store {
            match raft.bootstrap(&store) {
                Ok(bootstrap) => raft.directory = Some((store, bootstrap)),
                Err(error) => fatal.note(error.to_string()),
            }
        }
        raft
    }

    fn bootstrap(&self, store: &RaftStore) -> Result<Bootstrap, BootstrapError> {
        let identity = store.identity();
        let claimant =
            FoundingCandidate { name: self.raft_node.name.clone(), raft_id: identity.raft_id };
        let ClusterSection { expect, voters, .. } = self.config;
        Bootstrap::new(claimant, identity.bootstrap_state, self.seeds, expect, voters)
    }

    // --- getters ---

    pub(super) fn voter(&self) -> Option<Arc<Voter>> {
        self.voter.clone()
    }

    pub(super) fn store(&self) -> Option<RaftStore> {
        self.directory.as_ref().map(|(store, _)| store.clone())
    }

    pub(super) fn status(&self) -> Option<VoterStatus> {
        self.voter.as_ref().map(|voter| voter.status())
    }

    pub(super) fn raft_id(&self) -> Option<RaftId> {
        self.status().map(|status| status.raft_id)
    }

    /// The Raft status, if this node leads.
    pub(super) fn status_as_leader(&self) -> Option<RaftStatus> {
        self.status()?.raft.filter(is_leading)
    }

    pub(super) fn leads(&self) -> bool {
        self.status_as_leader().is_some()
    }

    /// The Raft group of the directory.
    pub(super) fn group(&self) -> Option<RaftGroup> {
        self.introduction()?.bootstrap_state.group()
    }

    /// What this node tells others during the bootstrap.
    pub(super) fn introduction(&self) -> Option<BootstrapMessage> {
        self.directory.as_ref().map(|(_, bootstrap)| bootstrap.introduction())
    }

    pub(super) fn bootstrap_step(&self) -> Option<BootstrapStep> {
        self.directory.as_ref().map(|(_, bootstrap)| bootstrap.step())
    }

    /// Completes when the voter applies a new view; never without a voter.
    pub(super) async fn view_changed(&mut self) {
        if let Some(views) = &mut self.views
            && views.changed().await.is_ok()
        {
            return;
        }
        self.views = None;
        std::future::pending::<()>().await;
    }

    // --- incoming events ---

    /// The seeds resolve to this number of nodes.
    pub(super) fn handle_seeds(&mut self, nodes: usize) {
        let Some((_, bootstrap)) = &mut self.directory else { return };
        let before = bootstrap.quorum();
        bootstrap.handle_seeds(nodes);
        let (expect, quorum) = (self.config.expect, bootstrap.quorum());
        if quorum > before
            && quorum > expect
            && bootstrap.introduction().bootstrap_state.group().is_none()
        {
            tracing::warn!(
                "cluster.expect = {expect} is not more than half of the {nodes} nodes that \
                 cluster.seeds resolves to, so {quorum} nodes are needed to found the cluster; set \
                 cluster.expect to {quorum} or more"
            );
        }
    }

    pub(super) fn handle_introduction(&mut self, introduction: BootstrapMessage) {
        if let Some((_, bootstrap)) = &mut self.directory {
            bootstrap.handle_introduction(introduction);
        }
    }

    /// Answers a request in a separate task. Drops it if too many of that peer are in flight: the
    /// sender times out.
    pub(super) fn handle_request(
        &self,
        peer: &NodeName,
        sender: RequestSender,
        number: u64,
        request: Vec<u8>,
    ) {
        let Some(voter) = self.voter.clone() else { return };
        let Some(permit) = self.requests.acquire(peer, request.len()) else {
            return self.driver.meters.messages_dropped.count();
        };
        let (driver, peer) = (self.driver.clone(), peer.clone());
        tokio::spawn(async move {
            let VoterResponse { answer, is_denied } = voter.handle_request(&sender, &request).await;
            if is_denied {
                driver.meters.requests_denied.count();
            }
            driver.send_message(&peer, &MembershipMessage::Response { number, answer });
            drop(permit);
        });
    }

    // --- voter lifecycle ---

    /// Takes part in the founding of a cluster, and starts the voter when the directory belongs to
    /// a Raft group.
    pub(super) async fn advance_bootstrap(&mut self) {
        while let Some((store, bootstrap)) = &mut self.directory {
            let bootstrap_state = match bootstrap.step() {
                BootstrapStep::Wait(_) => return,
                BootstrapStep::Done { .. } => return self.start_voter().await,
                BootstrapStep::Persist(bootstrap_state) => bootstrap_state,
            };
            let (to, written) = (store.clone(), bootstrap_state.clone());
            let written =
                tokio::task::spawn_blocking(move || to.write_bootstrap_state(written)).await;
            match written {
                Ok(Ok(())) => bootstrap.handle_persisted(bootstrap_state),
                Ok(Err(error)) => {
                    tracing::error!("cannot write to the Raft directory: {error}");
                    return;
                }
                Err(_) => return,
            }
        }
    }

    async fn start_voter(&mut self) {
        let Some((store, _)) = &self.directory else { return };
        if self.voter.is_some() || Instant::now() < self.start_at || self.may_be_a_copy() {
            return;
        }
        self.start_at = Instant::now() + RESTART_INTERVAL;
        let (store, raft_node, rpc) = (store.clone(), self.raft_node.clone(), self.rpc.clone());
        match Voter::start(store, raft_node, rpc, RaftSettings::default()).await {
            Ok(voter) => {
                self.views = Some(voter.views());
                self.voter = Some(Arc::new(voter));
            }
            Err(error) => tracing::error!("this node cannot vote: {error}"),
        }
    }

    /// True if the directory may be a copy of one that is in use: two voters with one Raft id could
    /// vote twice. Peers refuse the connection in that case, so the voter waits for a first one.
    fn may_be_a_copy(&self) -> bool {
        let peers = self.driver.endpoint.status();
        let is_alone = !peers.iter().any(|peer| peer.up);
        let may_connect =
            !self.config.seeds.is_empty() && self.created.elapsed() < FIRST_CONNECTION_TIMEOUT;
        name_in_use(&peers).is_some() || is_alone && may_connect
    }

    /// Stops the voter and closes the directory.
    pub(super) async fn stop(&mut self) {
        self.views = None;
        if let Some(voter) = self.voter.take() {
            voter.stop().await;
        }
    }

    /// Stops the voter permanently: the directory must not be used any more.
    pub(super) async fn retire(&mut self) {
        self.stop().await;
        self.directory = None;
    }

    /// Stops the voter, rewrites the directory, and lets the voter start on it again.
    pub(super) async fn rewrite<T: Send + 'static, E: std::fmt::Display + Send + 'static>(
        &mut self,
        store: RaftStore,
        rewrite: impl FnOnce(&RaftStore) -> Result<T, E> + Send + 'static,
    ) -> Result<T, String> {
        self.stop().await;
        let rewritten = tokio::task::spawn_blocking(move || {
            store.reopen().map_err(|error| error.to_string())?;
            let result = rewrite(&store).map_err(|error| error.to_string());
            Ok::<_, String>((store, result))
        });
        let (store, result) = rewritten.await.map_err(|error| error.to_string())??;
        self.directory = self.bootstrap(&store).ok().map(|bootstrap| (store, bootstrap));
        self.start_at = Instant::now();
        result
    }
}

/// True if a voter leads and others have confirmed it. A restarted leader considers itself the
/// leader until it learns otherwise, and a removed voter is never told.
fn is_leading(raft: &RaftStatus) -> bool {
    raft.is_leader && (raft.voters.len() == 1 || raft.quorum_ack_ms.is_some())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_restarted_leader_leads_when_a_majority_has_answered() {
        let raft_node = RaftNode { name: "n".into(), zone: "".into() };
        let voters = |count| (0..count).map(|id| (RaftId(id), raft_node.clone())).collect();
        let status = |is_leader, count, quorum_ack_ms| RaftStatus {
            leader: Some(RaftId(0)),
            is_leader,
            term: 1,
            applied: None,
            quorum_ack_ms,
            is_joint: false,
            voters: voters(count),
            learners: BTreeMap::new(),
            caught_up: [].into(),
        };
        assert!(!is_leading(&status(true, 3, None)));
        assert!(is_leading(&status(true, 3, Some(0))));
        assert!(is_leading(&status(true, 1, None)));
        assert!(!is_leading(&status(false, 1, None)));
    }
}
