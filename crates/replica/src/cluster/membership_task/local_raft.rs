//! This node's part in Raft: a voter in the group of its cluster. It only listens until the leader
//! gives it a vote.

use std::sync::Arc;

use membership::{
    MembershipMessage, RaftGroup, RaftId, RaftSettings, RaftStatus, RaftStore, RequestSender,
    Voter, VoterResponse, VoterStatus,
};
use protocol::View;
use tokio::sync::watch;
use transport::NodeName;

use super::raft_rpc::RaftRpc;
use crate::cluster::driver::Driver;
use crate::cluster::peer_quota::PeerQuota;

pub(super) struct LocalRaft {
    driver: Arc<Driver>,
    pub(super) rpc: Arc<RaftRpc>,
    voter: Option<Arc<Voter>>,
    /// That of the voter at the last [`refresh`](Self::refresh). One step reads it many times.
    status: Option<VoterStatus>,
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
            status: None,
            views: None,
            requests: PeerQuota::default(),
        }
    }

    pub(super) fn voter(&self) -> Option<Arc<Voter>> {
        self.voter.clone()
    }

    pub(super) fn refresh(&mut self) {
        self.status = self.voter.as_ref().map(|voter| voter.status());
    }

    pub(super) const fn status(&self) -> Option<&VoterStatus> {
        self.status.as_ref()
    }

    pub(super) fn raft_id(&self) -> Option<RaftId> {
        self.status().map(|status| status.raft_id)
    }

    /// The Raft status, if this node leads.
    pub(super) fn status_as_leader(&self) -> Option<&RaftStatus> {
        self.status()?.raft.as_ref().filter(|raft| is_leading(raft))
    }

    pub(super) fn leads(&self) -> bool {
        self.status_as_leader().is_some()
    }

    pub(super) fn group(&self) -> Option<RaftGroup> {
        self.voter.as_ref().map(|voter| voter.group())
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

    /// Replaces the voter by a new one on this store.
    pub(super) async fn start(&mut self, store: RaftStore) {
        self.stop().await;
        match Voter::start(store, self.rpc.clone(), RaftSettings::default()).await {
            Ok(voter) => {
                self.views = Some(voter.views());
                self.voter = Some(Arc::new(voter));
                self.refresh();
            }
            Err(error) => tracing::error!("this node cannot vote: {error}"),
        }
    }

    pub(super) async fn stop(&mut self) {
        self.views = None;
        self.status = None;
        if let Some(voter) = self.voter.take() {
            voter.stop().await;
        }
    }
}

/// True if a voter leads and others have confirmed it. A leader that has given its vote away only
/// finishes that change: if it added itself as a learner, it would never step down.
fn is_leading(raft: &RaftStatus) -> bool {
    let votes = raft.leader.is_some_and(|leader| raft.voters.contains_key(&leader));
    raft.is_leader && votes && (raft.voters.len() == 1 || raft.quorum_ack_ms.is_some())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use membership::RaftNode;

    use super::*;

    #[test]
    fn a_leader_leads_when_a_majority_has_answered() {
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
        assert!(!is_leading(&RaftStatus { leader: Some(RaftId(9)), ..status(true, 3, Some(0)) }));
    }
}
