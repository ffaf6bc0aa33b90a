//! One shard of this process: its state machine, the waiting requests and the output of a call.

use std::collections::BTreeMap;

use protocol::{CommitOutcome, Event, Node, Ticket, Transmit, UnavailableReason};
use session::Time;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use crate::cluster::ends::EndHistory;

/// One state machine and the requests that wait for it. Both live as long as the process.
// Rule requests-outlast-removal (V15).
pub(super) struct Shard {
    pub(super) node: Node,
    pub(super) waiting: BTreeMap<Ticket, oneshot::Sender<Event>>,
    pub(super) tickets: u64,
    pub(super) ends: EndHistory,
}

/// The output of one call into a state machine.
#[derive(Default)]
pub(super) struct Output {
    pub(super) transmits: SmallVec<Transmit, 2>,
    /// Answers to requests that have waited.
    pub(super) resolved: SmallVec<(oneshot::Sender<Event>, Event), 1>,
    /// The answer to the command of this call.
    pub(super) own: Option<Event>,
    /// Events that answer no request.
    pub(super) events: Vec<Event>,
    /// True if further output waits for the log.
    pub(super) wants_sync: bool,
}

impl Shard {
    pub(super) fn new(mut node: Node) -> Self {
        node.report_ends();
        Self { node, waiting: BTreeMap::new(), tickets: 0, ends: EndHistory::default() }
    }

    /// Collects the output of the last call. An [`Output`] is too large to be moved in each request.
    pub(super) fn drain(&mut self, output: &mut Output, now: Time) {
        while let Some(event) = self.node.poll_event() {
            let Some(ticket) = event.ticket() else {
                output.events.push(event);
                continue;
            };
            match self.waiting.remove(&ticket) {
                Some(requester) => output.resolved.push((requester, event)),
                None => output.own = Some(event),
            }
        }
        while let Some(transmit) = self.node.poll_transmit(now) {
            output.transmits.push(transmit);
        }
        while let Some(end) = self.node.poll_end() {
            self.ends.note(self.node.store(), end);
        }
        output.wants_sync = self.node.store_mut().poll_sync_request();
    }

    pub(super) fn wait(&mut self, ticket: Ticket) -> oneshot::Receiver<Event> {
        let (requester, answer) = oneshot::channel();
        self.waiting.insert(ticket, requester);
        answer
    }
}

/// The answer to a command, or the channel on which it will arrive.
pub(super) enum Pending {
    /// This process does not accept the command, for this reason.
    Refused(UnavailableReason),
    /// This process does not serve now: it is not a member, or holds its first requests.
    NotServing,
    Answered(Event),
    Waiting(oneshot::Receiver<Event>),
}

impl Pending {
    /// `None` if no shard took the command, or if the shard has ended meanwhile.
    pub(super) async fn answer(self) -> Option<Event> {
        match self {
            Self::Refused(_) | Self::NotServing => None,
            Self::Answered(answer) => Some(answer),
            Self::Waiting(answer) => answer.await.ok(),
        }
    }

    pub(super) async fn commit_outcome(self) -> CommitOutcome {
        let answer = match self {
            Self::Refused(reason) => return CommitOutcome::Unavailable(reason),
            Self::NotServing => return CommitOutcome::Unavailable(UnavailableReason::Joining),
            Self::Answered(answer) => Some(answer),
            Self::Waiting(answer) => answer.await.ok(),
        };
        match answer {
            Some(Event::Committed(_, outcome)) => outcome,
            // This process is stopping and may already have executed the commit.
            _ => CommitOutcome::Unknown,
        }
    }
}
