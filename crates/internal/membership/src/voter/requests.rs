//! Checks and answers requests from other nodes to this voter.

use std::time::Duration;

use membership_machine::{AccessDenied, RaftId, RequestSender};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest};
use protocol::{CommandError, MembershipCommand};
use tokio::time::Instant;

use crate::BoxFuture;
use crate::raft_types::{CommandResult, RaftSnapshot, Vote};
use crate::voter::Voter;
use crate::voter::access::{self};
use crate::voter::supervisor::VoterShared;
use crate::wire::{
    self, AppendResponse, ProposalResult, RaftRequest, RaftResponse, RequestHeader,
    RequestRejection,
};

/// Longest wait for a forwarded proposal, in milliseconds, whatever the sender asks for.
const TIME_LIMIT_MS_MAX: u64 = 60_000;

/// Longest address of a member, in bytes: a DNS name, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 253 + 1 + 5;

/// Longest name of a zone, in bytes, as in the configuration.
const ZONE_BYTES_MAX: usize = 63;

/// Logged when a node proposes a change that only voters may propose.
const NOT_A_VOTER: &str = "asked for a cluster change that only voters may make. If its \
    certificate was stolen, revoke it: replica-node cert revoke";

/// Logged when a node keeps sending Raft messages without being a known voter.
const UNKNOWN_VOTER: &str = "sends Raft messages but is not a known voter. If its certificate was \
                               stolen, revoke it: replica-node cert revoke";

/// When the voters change, some learn of it later than others.
const NEW_VOTERS_GRACE: Duration = Duration::from_secs(10);

/// The response to a request.
#[derive(Debug)]
pub struct VoterResponse {
    /// Encoded response for the sender.
    pub answer: Vec<u8>,
    /// True if the sender was not allowed to make the request.
    pub is_denied: bool,
}

impl Voter {
    /// Handles a request from another node. Any bytes get a response.
    pub fn handle_request<'a>(
        &'a self,
        sender: &'a RequestSender,
        request: &'a [u8],
    ) -> BoxFuture<'a, VoterResponse> {
        Box::pin(async move {
            let answer = match self.admit(sender, request) {
                Ok(request) => self.serve(sender, request).await,
                Err(rejection) => RaftResponse::Rejected(rejection),
            };
            let is_denied = matches!(
                answer,
                RaftResponse::Rejected(
                    RequestRejection::UnknownVoter | RequestRejection::SenderMismatch
                ) | RaftResponse::Proposed(ProposalResult::Denied(AccessDenied::NotAVoter))
            );
            VoterResponse { answer: wire::encode(&answer), is_denied }
        })
    }

    fn admit(
        &self,
        sender: &RequestSender,
        request: &[u8],
    ) -> Result<RaftRequest, RequestRejection> {
        let (header, request) = wire::decode::<(RequestHeader, RaftRequest)>(request)?;
        let ours = self.shared.group;
        if header.group != ours {
            let is_earlier = header.group.generation < ours.generation;
            return Err(if is_earlier {
                RequestRejection::OutdatedGroup
            } else {
                RequestRejection::OtherGroup
            });
        }
        if header.to != self.shared.raft_id {
            return Err(RequestRejection::OtherVoter);
        }
        self.shared.raft().ok_or(RequestRejection::NotRunning)?;
        self.check_voter(header.from, sender, &request)?;
        if is_well_formed(header.from, &request) {
            Ok(request)
        } else {
            Err(RequestRejection::Undecodable)
        }
    }

    /// Accepts Raft messages only from known voters: from the Raft log, or from a cluster snapshot.
    // Rule voters-decide (V14).
    fn check_voter(
        &self,
        from: RaftId,
        sender: &RequestSender,
        request: &RaftRequest,
    ) -> Result<(), RequestRejection> {
        let metrics = self.shared.raft.metrics().borrow_watched().clone();
        let known = metrics.membership_config.membership().get_node(&from);
        let known = known
            .map(|raft_node| raft_node.name.clone())
            .or_else(|| self.shared.announced_name_of(from));
        let rejection = match (known, request) {
            (Some(name), _) if name == sender.name => return Ok(()),
            (None, RaftRequest::Propose { .. }) => return Ok(()),
            (Some(_), _) => RequestRejection::SenderMismatch,
            (
                None,
                RaftRequest::Append(_) | RaftRequest::Vote { .. } | RaftRequest::Snapshot { .. },
            ) => RequestRejection::UnknownVoter,
        };
        // A leader that has handed its vote over may miss the last acknowledgement. It then repeats
        // that entry, in its old term, until it stops.
        let is_former_leader = matches!(request, RaftRequest::Append(append)
            if append.vote.leader_id().term < metrics.current_term);
        if rejection == RequestRejection::SenderMismatch || !is_former_leader {
            self.log_denied(sender, UNKNOWN_VOTER, NEW_VOTERS_GRACE);
        }
        Err(rejection)
    }

    /// Logs a denial that lasts longer than `grace`, rate limited.
    fn log_denied(&self, sender: &RequestSender, reason: &'static str, grace: Duration) {
        if self.shared.denials.lock().note(&sender.name, reason, grace, Instant::now()) {
            tracing::warn!("refused: {} {reason}", sender.name);
        }
    }

    async fn serve(&self, sender: &RequestSender, request: RaftRequest) -> RaftResponse {
        let stopped = RaftResponse::Rejected(RequestRejection::NotRunning);
        let VoterShared { raft, muting, .. } = &*self.shared;
        match request {
            RaftRequest::Append(rpc) => {
                let Ok(appended) = muting.during(raft.append_entries(rpc)).await else {
                    return stopped;
                };
                RaftResponse::Append(match appended {
                    Ok(_) => AppendResponse::Success,
                    Err(AppendError::Conflict { .. }) => AppendResponse::Conflict,
                    Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
                })
            }
            RaftRequest::Vote { vote, last_log_id } => {
                let rpc = VoteRequest::new(vote, last_log_id);
                muting.during(raft.vote(rpc)).await.map_or(stopped, RaftResponse::Vote)
            }
            RaftRequest::Snapshot { vote, meta, membership_state } => {
                let snapshot = RaftSnapshot { meta, snapshot: membership_state };
                let installed = muting.during(raft.install_full_snapshot(vote, snapshot)).await;
                installed.map_or(stopped, |response| RaftResponse::Snapshot { vote: response.vote })
            }
            RaftRequest::Propose { command, wait_ms } => {
                let time_limit = Duration::from_millis(wait_ms.min(TIME_LIMIT_MS_MAX));
                let deadline = Instant::now() + time_limit;
                match self.check_sender(sender, &command) {
                    Some(proposed) => RaftResponse::Proposed(proposed),
                    None => {
                        RaftResponse::Proposed(self.shared.propose_locally(command, deadline).await)
                    }
                }
            }
        }
    }

    /// Returns the result if the command must not be proposed here: the sender is not allowed to,
    /// or this voter does not lead.
    fn check_sender(
        &self,
        sender: &RequestSender,
        command: &MembershipCommand,
    ) -> Option<ProposalResult> {
        let metrics = self.shared.raft.metrics().borrow_watched().clone();
        if metrics.state != ServerState::Leader {
            return Some(ProposalResult::NotLeader);
        }
        let membership = metrics.membership_config.membership();
        let mut voters = membership.voter_ids().filter_map(|id| membership.get_node(&id));
        let is_voter = voters.any(|raft_node| raft_node.name == sender.name);
        let why = access::check(command, sender, &self.shared.views.borrow(), is_voter).err()?;
        if why == AccessDenied::NotAVoter {
            let applied = metrics.last_applied.map(|log| log.index);
            if applied < metrics.last_log_index {
                // An entry that is not applied yet may have made the sender a member.
                return Some(ProposalResult::NotLeader);
            }
            if access::concerns_former_member(command, &self.shared.views.borrow()) {
                let refused = Some(CommandError::NotAMember);
                let index = applied.unwrap_or_default();
                return Some(ProposalResult::Applied(CommandResult { index, refused }));
            }
            self.log_denied(sender, NOT_A_VOTER, Duration::ZERO);
        }
        Some(ProposalResult::Denied(why))
    }
}

/// Checks what openraft assumes about requests, and the size of what every voter would store.
pub(crate) fn is_well_formed(from: RaftId, request: &RaftRequest) -> bool {
    let is_own = |vote: &Vote| vote.leader_id().node_id == from;
    match request {
        RaftRequest::Append(AppendEntriesRequest { vote, prev_log_id, entries, .. }) => {
            let first = prev_log_id.map_or(Some(0), |id| id.index.checked_add(1));
            let indexes = entries.iter().zip(0_u64..);
            is_own(vote)
                && first.is_some_and(|first| {
                    indexes
                        .into_iter()
                        .all(|(entry, n)| first.checked_add(n) == Some(entry.log_id.index))
                })
        }
        RaftRequest::Snapshot { vote, meta, membership_state } => {
            let last = meta.last_log_id.map_or(0, |id| id.index);
            is_own(vote)
                && meta.last_log_id.is_none_or(|id| id.leader_id <= *vote.leader_id())
                && (membership_state.view().is_fixed() || membership_state.view().epoch <= last)
        }
        RaftRequest::Vote { vote, .. } => is_own(vote),
        RaftRequest::Propose { command: MembershipCommand::Join { address, zone, .. }, .. } => {
            address.len() <= ADDRESS_BYTES_MAX && zone.0.len() <= ZONE_BYTES_MAX
        }
        RaftRequest::Propose { .. } => true,
    }
}
