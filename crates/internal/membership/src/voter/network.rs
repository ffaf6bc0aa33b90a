//! Sends Raft requests to other voters over a [`RaftTransport`].

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use membership_machine::{RaftGroup, RaftId, RaftNode};
use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use protocol::{MemberName, MembershipState};

use crate::link::{RaftTransport, RaftTransportError};
use crate::raft_types::{RaftSnapshot, TypeConfig, Vote};
use crate::wire::{
    self, AppendResponse, MESSAGE_BYTES_MAX, RaftRequest, RaftResponse, RequestHeader,
    RequestRejection,
};

/// Why a request to another voter failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VoterRequestError {
    #[error(transparent)]
    Transport(#[from] RaftTransportError),
    #[error("{0} did not answer within {1:?}")]
    Timeout(MemberName, Duration),
    #[error("the request has {0} bytes, the limit is {MESSAGE_BYTES_MAX}")]
    TooLong(usize),
    #[error("{0} rejected the request: {1}")]
    Rejected(MemberName, RequestRejection),
    #[error("{0} sent an unexpected response")]
    UnexpectedResponse(MemberName),
}

impl VoterRequestError {
    /// Returns false only if the other voter certainly did not act on the request.
    pub(crate) const fn may_have_arrived(&self) -> bool {
        match self {
            Self::Transport(RaftTransportError::ConnectionLost(_))
            | Self::Timeout(..)
            | Self::UnexpectedResponse(_) => true,
            Self::Transport(RaftTransportError::Unreachable(_))
            | Self::TooLong(_)
            | Self::Rejected(..) => false,
        }
    }
}

/// Creates a client for each voter.
#[derive(Clone)]
pub(crate) struct VoterClients {
    link: Arc<dyn RaftTransport>,
    group: RaftGroup,
    local_id: RaftId,
    /// How long to wait before calling an unreachable voter again.
    pause: Duration,
}

impl VoterClients {
    pub(crate) fn new(
        link: Arc<dyn RaftTransport>,
        group: RaftGroup,
        local_id: RaftId,
        pause: Duration,
    ) -> Self {
        Self { link, group, local_id, pause }
    }

    pub(crate) fn client_for(&self, id: RaftId, name: MemberName) -> VoterClient {
        VoterClient { network: self.clone(), id, name }
    }
}

impl RaftNetworkFactory<TypeConfig> for VoterClients {
    type Network = VoterClient;

    async fn new_client(&mut self, target: RaftId, node: &RaftNode) -> VoterClient {
        self.client_for(target, node.name.clone())
    }
}

/// Sends requests to one voter.
pub(crate) struct VoterClient {
    network: VoterClients,
    id: RaftId,
    name: MemberName,
}

impl VoterClient {
    pub(crate) async fn send(
        &self,
        request: &RaftRequest,
        time_limit: Duration,
    ) -> Result<RaftResponse, VoterRequestError> {
        let VoterClients { group, local_id, .. } = self.network;
        let bytes = wire::encode(&(RequestHeader { group, from: local_id, to: self.id }, request));
        if bytes.len() > MESSAGE_BYTES_MAX {
            return Err(VoterRequestError::TooLong(bytes.len()));
        }
        let response = self.network.link.request(&self.name, bytes);
        let response = tokio::time::timeout(time_limit, response).await;
        let response =
            response.map_err(|_| VoterRequestError::Timeout(self.name.clone(), time_limit))??;
        match wire::decode(&response) {
            Ok(RaftResponse::Rejected(rejection)) => {
                Err(VoterRequestError::Rejected(self.name.clone(), rejection))
            }
            Ok(response) => Ok(response),
            Err(_) => Err(self.unexpected_response()),
        }
    }

    fn unexpected_response(&self) -> VoterRequestError {
        VoterRequestError::UnexpectedResponse(self.name.clone())
    }
}

/// Reports every failure as `Unreachable`, so that openraft backs off before it retries.
fn unreachable(error: &VoterRequestError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(error))
}

impl RaftNetworkV2<TypeConfig> for VoterClient {
    type SnapshotData = Box<MembershipState>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let (previous, last) = (rpc.prev_log_id, rpc.last_log_id());
        let response = match self.send(&RaftRequest::Append(rpc), option.hard_ttl()).await {
            Ok(RaftResponse::Append(response)) => response,
            Ok(_) => return Err(unreachable(&self.unexpected_response())),
            Err(error) => return Err(unreachable(&error)),
        };
        match (response, previous) {
            (AppendResponse::Success, _) => Ok(Ok(last)),
            (AppendResponse::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote))),
            (AppendResponse::Conflict, Some(log_id)) => {
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            // No release accepts only a part, and the start of the log conflicts with nothing.
            (AppendResponse::PartialSuccess(_), _) | (AppendResponse::Conflict, None) => {
                Err(unreachable(&self.unexpected_response()))
            }
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = RaftRequest::Vote { vote: rpc.vote, last_log_id: rpc.last_log_id };
        match self.send(&request, option.hard_ttl()).await {
            Ok(RaftResponse::Vote(response)) => Ok(response),
            Ok(_) => Err(unreachable(&self.unexpected_response())),
            Err(error) => Err(unreachable(&error)),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let request = RaftRequest::Snapshot {
            vote,
            meta: snapshot.meta,
            membership_state: snapshot.snapshot,
        };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            response = self.send(&request, option.hard_ttl()) => match response {
                Ok(RaftResponse::Snapshot { vote }) => Ok(SnapshotResponse::new(vote)),
                Ok(_) => Err(StreamingError::Network(NetworkError::new(&self.unexpected_response()))),
                Err(error) => Err(StreamingError::Unreachable(Unreachable::new(&error))),
            },
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(self.network.pause)))
    }
}
