//! What the machine asks its caller to do, as plain data.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use protocol::persistence::{ListId, Processes, Unrestored};
use protocol::{MemberName, MembershipCommand, View};
use session::Incarnation;

use crate::discovery::Wanted;
use crate::message::MembershipMessage;
use crate::new_group::NewGroup;
use crate::proposals::{ProposalKind, Proposals};
use crate::raft::RaftGroup;
use crate::voters::VoterChange;

/// One thing to do. Where an action has a result, it names the method that takes it.
#[derive(Debug)]
pub enum Action {
    /// Send a message to a peer.
    Send(MemberName, MembershipMessage),
    /// Close the connection with a node that sends nothing.
    Disconnect(MemberName),
    /// Keep connections with these nodes, at these addresses.
    Dial(BTreeMap<MemberName, String>),
    /// Ask these addresses, besides the seeds, which node runs there: `handle_found`.
    Search(Wanted),
    /// Ask these members whether they are alive.
    Probe(BTreeSet<Incarnation>),

    /// Replace the voter by an empty one in this group: `handle_voter`.
    StartVoter(RaftGroup),
    /// Replace the voter by the founder of a new group: `handle_voter`, then `handle_founded`.
    FoundGroup(Box<NewGroup>),
    /// Stop the voter: `handle_voter`.
    StopVoter,
    /// Propose a command along the `route`: `handle_proposed`.
    Propose(ProposalKind, MembershipCommand),
    /// Let the voter change the voters: `handle_proposed`.
    ChangeVoters(VoterChange),
    /// Give up the proposals in flight, without their results.
    CancelProposals,

    /// Write the view to the log of sessions. If it is on the disk already: `handle_view_logged`.
    LogView(View),
    /// Give the view to the shards. The first requests wait until they are admitted.
    PassViewOn(View),
    /// Let the first requests in.
    AdmitRequests,
    /// For this time, another cluster may hold sessions that this one lacks.
    ExpectOtherCluster(Duration),
    /// This much may yet return from logs.
    ExpectSessions(Unrestored),
    /// No restore needs the logs of these processes.
    GiveUpLogs(Processes),
    /// Whether members have failed that may still run elsewhere.
    NoteLackOfMembers(bool),

    /// Send the log's list of processes: `handle_list_sent`.
    SendList(MemberName, ListId),
    /// Count a snapshot that was not accepted.
    CountRefusedSnapshot,

    /// Answer those who wait for this node to leave.
    ReportLeft,
    /// Answer those who wait until this process may exit.
    ReportFinished,
}

/// The actions that were not polled yet, and the proposals among the earlier ones.
#[derive(Default)]
pub(crate) struct Output {
    actions: VecDeque<Action>,
    pub(crate) proposals: Proposals,
}

impl Output {
    pub(crate) fn push(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    pub(crate) fn poll(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Proposes a command to the leader, unless one of its kind is in flight or was just answered.
    /// True if it is proposed.
    pub(crate) fn propose(&mut self, kind: ProposalKind, command: MembershipCommand) -> bool {
        let is_started = self.proposals.start(kind);
        if is_started {
            tracing::debug!("proposing {command:?}");
            self.push(Action::Propose(kind, command));
        }
        is_started
    }
}
