//! Proposes membership commands from a node that does not vote: to join, to report that it is
//! synced, to leave. Needs no openraft.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use membership_machine::{ProposeError, RaftGroup, RaftId, RaftNode};
use protocol::MembershipCommand;
use tokio::time::Instant;

use crate::BoxFuture;
use crate::link::RaftTransport;
use crate::voter::network::VoterClients;
use crate::voter::{forward_proposal, result_of};
use crate::wire::ProposalResult;

/// Sender id of a node that does not vote. Raft ids are random, so none is 0.
const NO_RAFT_ID: RaftId = RaftId(0);

/// Pause between two rounds through the voters if none leads.
const PAUSE: Duration = Duration::from_millis(50);

/// Sends proposals to the voters of one Raft group.
pub struct ProposalClient {
    network: VoterClients,
}

impl ProposalClient {
    /// Creates a client for the voters of this group.
    #[must_use]
    pub fn new(link: Arc<dyn RaftTransport>, group: RaftGroup) -> Self {
        Self { network: VoterClients::new(link, group, NO_RAFT_ID, PAUSE) }
    }

    /// Proposes a command to the leader among these voters. Returns its log index if it changed the
    /// view.
    ///
    /// # Errors
    /// [`ProposeError`] says what is known after `time_limit`.
    pub fn propose<'a>(
        &'a self,
        voters: &'a BTreeMap<RaftId, RaftNode>,
        command: &'a MembershipCommand,
        time_limit: Duration,
    ) -> BoxFuture<'a, Result<u64, ProposeError>> {
        Box::pin(async move {
            let deadline = Instant::now() + time_limit;
            loop {
                for (id, raft_node) in voters {
                    let voter_client = self.network.client_for(*id, raft_node.name.clone());
                    let proposed = forward_proposal(&voter_client, command, deadline).await;
                    if proposed != ProposalResult::NotLeader {
                        return result_of(proposed);
                    }
                }
                if Instant::now() + PAUSE >= deadline {
                    return Err(ProposeError::NoLeader);
                }
                tokio::time::sleep(PAUSE).await;
            }
        })
    }
}
