//! One shard of this process: its state machine, the waiting requests and the output of a call.

use std::collections::HashMap;

use protocol::{CommitOutcome, Event, Node, Options, Snapshot, Store, Ticket, Transmit, View};
use session::Time;
use smallvec::SmallVec;
use tokio::sync::oneshot;

/// One state machine and the requests that wait for it.
pub(super) struct Shard {
    pub(super) node: Node,
    pub(super) waiting: HashMap<Ticket, oneshot::Sender<Event>>,
    pub(super) tickets: u64,
}

/// A shard while this process is not a member. Its requests go on waiting.
// Rule requests-outlast-removal (V15).
pub(super) struct SuspendedShard {
    snapshot: Snapshot,
    waiting: HashMap<Ticket, oneshot::Sender<Event>>,
    tickets: u64,
}

/// The output of one call into a state machine.
#[derive(Default)]
pub(super) struct Output {
    pub(super) transmits: SmallVec<[Transmit; 2]>,
    /// Answers to requests that have waited.
    pub(super) resolved: SmallVec<[(oneshot::Sender<Event>, Event); 1]>,
    /// The answer to the command of this call.
    pub(super) own: Option<Event>,
    /// Events that answer no request.
    pub(super) events: Vec<Event>,
    /// True if further output waits for the log.
    pub(super) wants_sync: bool,
}

impl Shard {
    pub(super) fn new(node: Node) -> Self {
        Self { node, waiting: HashMap::new(), tickets: 0 }
    }

    /// Collects the output of the last call.
    pub(super) fn drain(&mut self, now: Time) -> Output {
        let mut output = Output::default();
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
        output.transmits.extend(std::iter::from_fn(|| self.node.poll_transmit(now)));
        output.wants_sync = self.node.store_mut().poll_sync_request();
        output
    }

    pub(super) fn wait(&mut self, ticket: Ticket) -> oneshot::Receiver<Event> {
        let (requester, answer) = oneshot::channel();
        self.waiting.insert(ticket, requester);
        answer
    }

    pub(super) fn suspend(self) -> SuspendedShard {
        let Self { node, waiting, tickets } = self;
        SuspendedShard { snapshot: node.into_snapshot(), waiting, tickets }
    }
}

impl SuspendedShard {
    /// A shard that was loaded from the log.
    pub(super) fn new(snapshot: Snapshot) -> Self {
        Self { snapshot, waiting: HashMap::new(), tickets: 0 }
    }

    pub(super) const fn store_mut(&mut self) -> &mut Store {
        self.snapshot.store_mut()
    }

    pub(super) const fn store(&self) -> &Store {
        self.snapshot.store()
    }

    /// Fails the requests whose deadline has passed.
    pub(super) fn expire_requests(&mut self, now: Time) {
        for event in self.snapshot.expire_requests(now) {
            if let Some(ticket) = event.ticket()
                && let Some(requester) = self.waiting.remove(&ticket)
            {
                // The request may have been cancelled meanwhile.
                let _ = requester.send(event);
            }
        }
    }

    pub(super) fn restore(self, options: Options, view: View, now: Time) -> Shard {
        let Self { snapshot, waiting, tickets } = self;
        Shard { node: Node::restore(options, view, snapshot, now), waiting, tickets }
    }
}

/// The answer to a command, or the channel on which it will arrive.
pub(super) enum Pending {
    /// This process accepts no more commands, or no writes.
    Closed,
    /// This process is not a member now.
    NotAMember,
    Answered(Event),
    Waiting(oneshot::Receiver<Event>),
}

impl Pending {
    /// `None` if no shard took the command, or if the shard has ended meanwhile.
    pub(super) async fn answer(self) -> Option<Event> {
        match self {
            Self::Closed | Self::NotAMember => None,
            Self::Answered(answer) => Some(answer),
            Self::Waiting(answer) => answer.await.ok(),
        }
    }

    pub(super) async fn commit_outcome(self) -> CommitOutcome {
        if matches!(self, Self::Closed | Self::NotAMember) {
            return CommitOutcome::Unavailable;
        }
        match self.answer().await {
            Some(Event::Committed(_, outcome)) => outcome,
            // This process is stopping and may already have executed the commit.
            _ => CommitOutcome::Unknown,
        }
    }
}
