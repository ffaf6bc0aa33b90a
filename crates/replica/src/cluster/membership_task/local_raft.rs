//! This node's part in Raft: a voter in the group of its cluster. It only listens until the leader
//! gives it a vote.

use std::sync::Arc;
use std::time::Duration;

use membership::{ProposalClient, RaftSettings, RaftStore, Voter, VoterResponse};
use membership_machine::voters::VoterChange;
use membership_machine::{
    ClusterSnapshot, LocalVoter, MembershipMessage, ProposeError, RequestSender, Route,
    SnapshotVersion,
};
use protocol::{MembershipCommand, View};
use tokio::sync::watch;
use transport::NodeName;

use super::raft_rpc::RaftRpc;
use crate::cluster::driver::Driver;
use crate::cluster::peer_quota::PeerQuota;

/// A proposal without an answer fails after this time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct LocalRaft {
    driver: Arc<Driver>,
    pub(super) rpc: Arc<RaftRpc>,
    voter: Option<Arc<Voter>>,
    views: Option<watch::Receiver<Arc<View>>>,
    /// Separate from the quota of the queue: proposals that wait for a quorum must not keep the
    /// leader's status out.
    requests: PeerQuota,
}

impl LocalRaft {
    pub(super) fn new(driver: &Arc<Driver>) -> Self {
        Self {
            driver: driver.clone(),
            rpc: Arc::new(RaftRpc::new(driver)),
            voter: None,
            views: None,
            requests: PeerQuota::default(),
        }
    }

    pub(super) fn state(&self) -> Option<LocalVoter> {
        let voter = self.voter.as_ref()?;
        let version = voter.snapshot_version();
        Some(LocalVoter { group: voter.group(), status: voter.status(), version })
    }

    /// The snapshot that the voter's log yields, if it is newer than `known`.
    pub(super) fn snapshot_after(&self, known: Option<SnapshotVersion>) -> Option<ClusterSnapshot> {
        self.voter.as_ref().filter(|voter| voter.snapshot_version() > known)?.cluster_snapshot()
    }

    /// Shows the voter the known snapshot. If it was replaced while it was away, it learns of that
    /// in no other way.
    pub(super) fn observe(&self, known: &ClusterSnapshot) {
        if let Some(voter) = &self.voter {
            voter.observe(known);
        }
    }

    pub(super) fn propose(
        &self,
        route: Option<Route>,
        command: MembershipCommand,
    ) -> impl Future<Output = Result<u64, ProposeError>> + Send + use<> {
        let voter = self.voter.clone().filter(|_| route == Some(Route::OwnVoter));
        let rpc = self.rpc.clone();
        async move {
            match (voter, route) {
                (Some(voter), _) => voter.propose(command, ANSWER_TIMEOUT).await,
                (None, Some(Route::Voters(group, voters))) => {
                    ProposalClient::new(rpc, group).propose(&voters, &command, ANSWER_TIMEOUT).await
                }
                (None, Some(Route::OwnVoter) | None) => Err(ProposeError::NoLeader),
            }
        }
    }

    /// It never fails: the next tick looks at the voters again, whatever the result.
    pub(super) fn change_voters(
        &self,
        change: VoterChange,
    ) -> impl Future<Output = Result<(), ProposeError>> + Send + use<> {
        let voter = self.voter.clone();
        async move {
            if let Some(voter) = voter
                && let Err(error) = voter.change_voters(change, ANSWER_TIMEOUT).await
            {
                tracing::debug!("the voters were not changed: {error}");
            }
            Ok(())
        }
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
        let driver = self.driver.clone();
        let peer = peer.clone();
        tokio::spawn(async move {
            let VoterResponse { answer, is_denied } = voter.handle_request(&sender, &request).await;
            if is_denied {
                driver.meters.requests_denied.count();
            }
            driver.send_message(&peer, &MembershipMessage::Response { number, answer });
            drop(permit);
        });
    }

    /// Replaces the voter by a new one on this store.
    pub(super) async fn start(&mut self, store: RaftStore) {
        self.stop().await;
        match Voter::start(store, self.rpc.clone(), RaftSettings::default()).await {
            Ok(voter) => {
                self.views = Some(voter.views());
                self.voter = Some(Arc::new(voter));
            }
            Err(error) => tracing::error!("this node cannot vote: {error}"),
        }
    }

    pub(super) async fn stop(&mut self) {
        self.views = None;
        if let Some(voter) = self.voter.take() {
            voter.stop().await;
        }
    }
}
