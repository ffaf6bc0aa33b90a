//! Handle of a running voter: propose commands, watch views, change the voters, read the status.
//! Proposals go to the leader.

pub(crate) mod access;
mod machine;
pub(crate) mod network;
pub(crate) mod requests;
#[cfg(test)]
mod suite_tests;
pub(crate) mod supervisor;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use membership_machine::voters::VoterChange;
use membership_machine::{
    ClusterSnapshot, ProposeError, RaftGroup, RaftId, RaftStatus, SnapshotVersion, VoterStatus,
    millis,
};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, Instant as _, ServerState};
use parking_lot::Mutex;
use protocol::{MembershipCommand, View};
use smol_str::ToSmolStr;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::BoxFuture;
use crate::link::RaftTransport;
use crate::raft_types::{CommandResult, LogId};
use crate::settings::RaftSettings;
use crate::store::RaftStore;
use crate::voter::network::VoterClient;
use crate::voter::supervisor::{Raft, VoterShared, VoterStartError};
use crate::wire::{ProposalResult, RaftRequest, RaftResponse};

/// A learner counts as caught up if it lacks at most this many entries.
const CAUGHT_UP_ENTRIES: u64 = 16;

/// A running voter. It stops with [`Self::stop`] or when it is dropped.
pub struct Voter {
    pub(crate) shared: Arc<VoterShared>,
    /// The supervisor also shuts Raft down cleanly when this is dropped.
    stop: watch::Sender<bool>,
    /// Taken by `stop`.
    supervisor: Mutex<Option<JoinHandle<()>>>,
}

impl Voter {
    /// Starts a voter. The founder of a group leads at once; any other hears from the leader.
    ///
    /// # Errors
    /// [`VoterStartError`].
    pub fn start(
        store: RaftStore,
        link: Arc<dyn RaftTransport>,
        settings: RaftSettings,
    ) -> BoxFuture<'static, Result<Self, VoterStartError>> {
        Box::pin(async move {
            let shared = Arc::new(VoterShared::launch(store, link, settings).await?);
            let (stop, stopped) = watch::channel(false);
            let supervisor = tokio::spawn(supervisor::run(Arc::clone(&shared), stopped));
            Ok(Self { shared, stop, supervisor: Mutex::new(Some(supervisor)) })
        })
    }

    /// Stops the voter.
    pub async fn stop(&self) {
        // Fails only if the supervisor has already ended.
        let _ = self.stop.send(true);
        let supervisor = self.supervisor.lock().take();
        if let Some(supervisor) = supervisor {
            let _ = supervisor.await;
        }
    }

    /// Its Raft group.
    #[must_use]
    pub fn group(&self) -> RaftGroup {
        self.shared.group
    }

    /// Each committed view. Generation 0 until the first one.
    #[must_use]
    pub fn views(&self) -> watch::Receiver<Arc<View>> {
        self.shared.views.subscribe()
    }

    /// The current cluster snapshot. `None` until the first view is committed, while Raft is not
    /// running, and while the latest voter change may still be undone: other nodes act on this
    /// snapshot.
    #[must_use]
    pub fn cluster_snapshot(&self) -> Option<ClusterSnapshot> {
        let metrics = self.shared.raft()?.metrics().borrow_watched().clone();
        let view = View::clone(&self.shared.views.borrow());
        let membership = metrics.membership_config.membership();
        let raft_node = |id: RaftId| Some((id, membership.get_node(&id)?.clone()));
        let voters = membership.voter_ids().filter_map(raft_node).collect();
        let voters_index = metrics.membership_config.log_id().map_or(0, |log| log.index);
        if metrics.last_applied.is_none_or(|applied| applied.index < voters_index) {
            return None;
        }
        let cluster_snapshot = ClusterSnapshot { group: self.group(), view, voters, voters_index };
        cluster_snapshot.is_well_formed().then_some(cluster_snapshot)
    }

    /// The version that [`cluster_snapshot`](Self::cluster_snapshot) would have, without its cost.
    #[must_use]
    pub fn snapshot_version(&self) -> Option<SnapshotVersion> {
        let metrics = self.shared.raft()?.metrics();
        let voters_index =
            metrics.borrow_watched().membership_config.log_id().map_or(0, |log| log.index);
        let epoch = self.shared.views.borrow().epoch;
        Some(SnapshotVersion { group: self.group(), epoch, voters_index })
    }

    /// Takes an accepted cluster snapshot. It tells this voter whose requests to accept and
    /// whether it still votes: Raft itself sends nothing to a replaced voter.
    pub fn observe(&self, cluster_snapshot: &ClusterSnapshot) {
        if cluster_snapshot.group == self.shared.group {
            self.shared.note_announced_voters(cluster_snapshot);
        }
    }

    /// Current status.
    #[must_use]
    pub fn status(&self) -> VoterStatus {
        VoterStatus {
            raft_id: self.shared.raft_id,
            raft: self.shared.raft().map(|raft| raft_status(&raft, &self.shared.settings)),
            problem: self.shared.fatal_error().map(|error| error.to_smolstr()),
        }
    }

    /// Proposes a command to the leader. Returns its log index if it changed the view.
    ///
    /// # Errors
    /// [`ProposeError`] says what is known after `time_limit`.
    pub fn propose(
        &self,
        command: MembershipCommand,
        time_limit: Duration,
    ) -> BoxFuture<'_, Result<u64, ProposeError>> {
        Box::pin(async move {
            let deadline = Instant::now() + time_limit;
            let mut proposed = self.propose_once(&command, deadline).await;
            while proposed == ProposalResult::NotLeader && Instant::now() < deadline {
                self.pause(deadline).await;
                proposed = self.propose_once(&command, deadline).await;
            }
            result_of(proposed)
        })
    }

    async fn propose_once(&self, command: &MembershipCommand, deadline: Instant) -> ProposalResult {
        let Some(raft) = self.shared.raft() else { return ProposalResult::NotLeader };
        let status = raft_status(&raft, &self.shared.settings);
        let Some(leader) = status.leader else { return ProposalResult::NotLeader };
        if status.is_leader {
            return self.shared.propose_locally(command.clone(), deadline).await;
        }
        let raft_node = status.voters.get(&leader).or_else(|| status.learners.get(&leader));
        let Some(raft_node) = raft_node else { return ProposalResult::NotLeader };
        let voter_client = self.shared.network.client_for(leader, raft_node.name.clone());
        forward_proposal(&voter_client, command, deadline).await
    }

    /// Waits for one heartbeat interval, or until the deadline.
    async fn pause(&self, deadline: Instant) {
        let heartbeat = Duration::from_millis(self.shared.settings.heartbeat_ms);
        let until = deadline.min(Instant::now() + heartbeat);
        tokio::time::sleep_until(until).await;
    }

    /// Changes the voters; only the leader can. Returns once the change is committed.
    ///
    /// # Errors
    /// The reason, for the log. The change may still be committed later.
    pub fn change_voters(
        &self,
        change: VoterChange,
        time_limit: Duration,
    ) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let raft = self.shared.raft().ok_or("Raft is not running")?;
            let status = raft_status(&raft, &self.shared.settings);
            if !status.is_leader {
                return Err("this voter is not the leader".to_owned());
            }
            let members = match change {
                VoterChange::AddLearner { id, raft_node } => {
                    ChangeMembers::AddNodes(BTreeMap::from([(id, raft_node)]))
                }
                VoterChange::Promote { add, instead_of } => {
                    let voters = status.voters.into_keys().filter(|id| Some(*id) != instead_of);
                    ChangeMembers::ReplaceAllVoters(voters.chain([add]).collect())
                }
                VoterChange::PromoteTwo(pair) => {
                    let voters = status.voters.into_keys().chain(pair);
                    ChangeMembers::ReplaceAllVoters(voters.collect())
                }
                VoterChange::LeaveJointConfig(voters) => ChangeMembers::ReplaceAllVoters(voters),
                VoterChange::RemoveVoter(id) => ChangeMembers::RemoveVoters([id].into()),
                VoterChange::RemoveLearner(id) => ChangeMembers::RemoveNodes([id].into()),
            };
            let change = self.shared.muting.during(raft.change_membership(members, false));
            match tokio::time::timeout(time_limit, change).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err("the change was not committed in time".to_owned()),
            }
        })
    }
}

/// Asks this voter to propose the command, if it leads.
pub(crate) async fn forward_proposal(
    voter_client: &VoterClient,
    command: &MembershipCommand,
    deadline: Instant,
) -> ProposalResult {
    let time_limit = deadline.saturating_duration_since(Instant::now());
    let wait_ms = millis(time_limit);
    let request = RaftRequest::Propose { command: command.clone(), wait_ms };
    match voter_client.send(&request, time_limit).await {
        Ok(RaftResponse::Proposed(proposed)) => proposed,
        Err(error) if !error.may_have_arrived() => ProposalResult::NotLeader,
        Ok(_) | Err(_) => ProposalResult::Unknown,
    }
}

pub(crate) fn result_of(proposed: ProposalResult) -> Result<u64, ProposeError> {
    match proposed {
        ProposalResult::Applied(CommandResult { index, refused: None }) => Ok(index),
        ProposalResult::Applied(CommandResult { index, refused: Some(why) }) => {
            Err(ProposeError::Refused { index, why })
        }
        ProposalResult::NotLeader => Err(ProposeError::NoLeader),
        ProposalResult::Unknown => Err(ProposeError::Unknown),
        ProposalResult::Denied(why) => Err(ProposeError::Denied(why)),
    }
}

fn raft_status(raft: &Raft, settings: &RaftSettings) -> RaftStatus {
    let metrics = raft.metrics().borrow_watched().clone();
    let membership = metrics.membership_config.membership();
    let raft_node = |id: RaftId| Some((id, membership.get_node(&id)?.clone()));
    let matched = metrics.replication.iter().flatten();
    let is_caught_up = |log: &LogId| {
        metrics.last_log_index.unwrap_or(0).saturating_sub(log.index) <= CAUGHT_UP_ENTRIES
    };
    let caught_up = matched.filter(|(_, log)| log.as_ref().is_some_and(is_caught_up));
    let mut lagging = BTreeSet::new();
    for (id, log) in metrics.replication.iter().flatten() {
        if *id != metrics.id && log.map(|log| log.index) < metrics.last_log_index {
            lagging.insert(*id);
        }
    }
    // openraft calls a voter the leader until it hears of its successor, which may be never.
    let quorum_ack_ms = metrics.last_quorum_acked.map(|acked| millis(acked.elapsed()));
    let has_quorum = membership.voter_ids().count() == 1
        || quorum_ack_ms.is_some_and(|ms| ms <= 2 * settings.election_ms_max);
    let is_leader = metrics.state == ServerState::Leader && has_quorum;
    RaftStatus {
        leader: metrics.current_leader.filter(|leader| is_leader || *leader != metrics.id),
        is_leader,
        term: metrics.current_term,
        applied: metrics.last_applied.map(|log| log.index),
        is_joint: membership.get_joint_config().len() > 1,
        voters: membership.voter_ids().filter_map(raft_node).collect(),
        learners: membership.non_write_voter_ids().filter_map(raft_node).collect(),
        caught_up: caught_up.map(|(id, _)| *id).collect(),
        lagging,
    }
}

impl VoterShared {
    /// Proposes the command here if this voter leads and has a quorum.
    pub(crate) async fn propose_locally(
        &self,
        command: MembershipCommand,
        deadline: Instant,
    ) -> ProposalResult {
        let write = self.muting.during(self.raft.client_write(command));
        match tokio::time::timeout_at(deadline, write).await {
            Ok(Ok(response)) => ProposalResult::Applied(response.data),
            // Raft has not taken the command. It also says this while no majority answers a leader.
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                ProposalResult::NotLeader
            }
            // Another leader may still commit the entry.
            Ok(Err(_)) | Err(_) => ProposalResult::Unknown,
        }
    }
}
