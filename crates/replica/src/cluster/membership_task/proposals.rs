//! Proposals of this node that change the membership: at most one of each kind is in flight.

use std::collections::BTreeMap;
use std::time::Duration;

use membership::{ProposalClient, ProposeError};
use protocol::{CommandError, MemberName, MembershipCommand};
use session::Incarnation;
use tokio::task::{Id, JoinSet};
use tokio::time::Instant;

use super::MembershipTask;
use super::peer_statuses::PeerStatus;

/// A proposal without an answer fails after this time.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Delay between the end of a proposal and the next one of its kind.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The same after the voters have denied the request to join.
const DENIED_RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProposalKind {
    Join,
    /// This node has caught up with the layout of an epoch.
    Synced(u64),
    Drain,
    Leave,
    Remove(Incarnation),
    ChangeVoters,
    Resize,
    ExpireAbsent,
    SetProtocol,
}

#[derive(Default)]
pub(super) struct Proposals {
    running: JoinSet<Result<(), ProposeError>>,
    /// The kind of each proposal in flight, by its task.
    in_flight: BTreeMap<Id, ProposalKind>,
    retry_at: BTreeMap<ProposalKind, Instant>,
}

impl Proposals {
    pub(super) fn may_start(&self, kind: ProposalKind) -> bool {
        let must_wait = self.retry_at.get(&kind).is_some_and(|at| Instant::now() < *at);
        !must_wait && !self.in_flight.values().any(|in_flight| *in_flight == kind)
    }

    pub(super) fn start(
        &mut self,
        kind: ProposalKind,
        proposal: impl Future<Output = Result<(), ProposeError>> + Send + 'static,
    ) {
        let task = self.running.spawn(proposal);
        self.in_flight.insert(task.id(), kind);
    }

    /// The next proposal that has ended; `None` if none is in flight.
    pub(super) async fn next(&mut self) -> Option<(ProposalKind, Result<(), ProposeError>)> {
        let (id, result) = match self.running.join_next_with_id().await? {
            Ok(ended) => ended,
            // It panicked, and may have reached the leader before.
            Err(error) => (error.id(), Err(ProposeError::Unknown)),
        };
        Some((self.in_flight.remove(&id)?, result))
    }

    fn finish(&mut self, kind: ProposalKind, retry_interval: Duration) {
        let now = Instant::now();
        self.retry_at.retain(|_, at| *at > now);
        self.retry_at.insert(kind, now + retry_interval);
    }
}

impl MembershipTask {
    /// Proposes a command to the leader, unless one of its kind is in flight or was just answered.
    /// True if it is proposed now.
    pub(super) fn propose(&mut self, kind: ProposalKind, command: MembershipCommand) -> bool {
        let may_start = self.proposals.may_start(kind);
        if may_start {
            tracing::debug!("proposing {command:?}");
            let proposed = self.propose_to_leader(command);
            self.proposals.start(kind, async move { proposed.await.map(drop) });
        }
        may_start
    }

    /// The voter of this node proposes if it leads. Otherwise this asks the voter that says that it
    /// leads, or else all voters. The leader in the local Raft log may be stale: a removed voter
    /// gets no updates.
    pub(super) fn propose_to_leader(
        &self,
        command: MembershipCommand,
    ) -> impl Future<Output = Result<u64, ProposeError>> + Send + use<> {
        let own_voter = self.raft.voter().filter(|_| self.raft.leads());
        let rpc = self.raft.rpc.clone();
        let own_name = self.local.member_name();
        let leads = |name: &MemberName| self.peers.get(name).is_some_and(PeerStatus::leads);
        let voters = self.known.snapshot().map(|known| {
            let mut others = known.voters.clone();
            others.retain(|_, raft_node| raft_node.name != own_name);
            let mut leaders = others.clone();
            leaders.retain(|_, raft_node| leads(&raft_node.name));
            (known.group, if leaders.is_empty() { others } else { leaders })
        });
        async move {
            match (own_voter, voters) {
                (Some(voter), _) => voter.propose(command, ANSWER_TIMEOUT).await,
                (None, Some((group, voters))) if !voters.is_empty() => {
                    ProposalClient::new(rpc, group).propose(&voters, &command, ANSWER_TIMEOUT).await
                }
                // A founder is the only voter, and leads in a moment.
                (None, _) => Err(ProposeError::NoLeader),
            }
        }
    }

    pub(super) fn handle_proposed(
        &mut self,
        kind: ProposalKind,
        result: &Result<(), ProposeError>,
    ) {
        let mut retry_interval = RETRY_INTERVAL;
        match (kind, result) {
            (ProposalKind::Synced(epoch), result) if needs_no_retry(result) => {
                self.joining.note_reported(epoch);
            }
            (
                ProposalKind::Remove(incarnation),
                Err(ProposeError::Refused { why: CommandError::WouldLoseData(slots), .. }),
            ) => {
                let name = self.known.view().and_then(|view| view.name_of(incarnation));
                tracing::error!(
                    "removing {} loses the sessions in {} of 4096 slots: no other member has them",
                    name.map_or("a member", |name| &*name.0),
                    slots.len()
                );
                self.suspected.accept_loss(incarnation);
            }
            (ProposalKind::Drain, _) => self.departure.note_announced(),
            (ProposalKind::Join, result) => {
                if let Err(ProposeError::Denied(_)) = result {
                    retry_interval = DENIED_RETRY_INTERVAL;
                }
                self.joining.note_answer(result);
            }
            _ => {}
        }
        self.proposals.finish(kind, retry_interval);
    }
}

/// True if the command took effect, or had no effect because the view already agrees with it.
fn needs_no_retry(result: &Result<(), ProposeError>) -> bool {
    match result {
        Ok(()) => true,
        Err(ProposeError::Refused { why, .. }) => {
            matches!(
                why,
                CommandError::NoChange | CommandError::NotAMember | CommandError::WrongPhase
            )
        }
        Err(ProposeError::NoLeader | ProposeError::Unknown | ProposeError::Denied(_)) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_proposal_that_panicked_can_be_made_again() {
        let mut proposals = Proposals::default();
        proposals.start(ProposalKind::Join, async { panic!("simulated bug") });
        assert!(!proposals.may_start(ProposalKind::Join));
        let (kind, result) = proposals.next().await.unwrap();
        assert!(kind == ProposalKind::Join && result.is_err(), "{kind:?} {result:?}");
        proposals.finish(kind, Duration::ZERO);
        assert!(proposals.may_start(kind));
    }
}
