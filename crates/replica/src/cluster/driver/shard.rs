//! One shard of this process: its state machine, the waiting requests and the output of a call.

use std::collections::HashMap;

use protocol::{Event, Node, SessionEvent, Ticket, Transmit, Violation};
use session::{Incarnation, Slot, Time};
use tokio::sync::oneshot;

use super::pending::ShardResult;

/// One state machine and the requests that wait for it.
pub(super) struct Shard {
    pub(super) node: Node,
    pub(super) waiting: HashMap<Ticket, oneshot::Sender<ShardResult>>,
    pub(super) tickets: u64,
}

/// The output of one call into a state machine.
#[derive(Default)]
pub(super) struct Output {
    pub(super) transmits: Vec<Transmit>,
    pub(super) resolved: Vec<(oneshot::Sender<ShardResult>, ShardResult)>,
    /// The answer to the command of this call.
    pub(super) own: Option<ShardResult>,
    pub(super) violations: Vec<(Incarnation, Violation)>,
    pub(super) synced: Vec<u64>,
    pub(super) behind: bool,
    pub(super) lost: Vec<Slot>,
    pub(super) session_events: Vec<SessionEvent>,
}

impl Shard {
    /// Collects the output of the last call.
    pub(super) fn drain(&mut self, now: Time) -> Output {
        let mut output = Output::default();
        while let Some(event) = self.node.poll_event() {
            match event {
                Event::Opened(ticket, opened) => {
                    self.answer(ticket, ShardResult::Opened(opened), &mut output);
                }
                Event::Committed(ticket, outcome) => {
                    self.answer(ticket, ShardResult::Committed(outcome), &mut output);
                }
                Event::Session(event) => output.session_events.push(event),
                Event::Synced(epoch) => output.synced.push(epoch),
                Event::Behind(..) => output.behind = true,
                Event::LossAccepted(slots) => output.lost.extend(slots),
                // `Driver::handle_view` already knows, and ends the shards.
                Event::Removed => {}
                Event::Violation(incarnation, violation) => {
                    output.violations.push((incarnation, violation));
                }
            }
        }
        while let Some(transmit) = self.node.poll_transmit(now) {
            output.transmits.push(transmit);
        }
        output
    }

    /// Answers the request that waits for this ticket. Without one, the ticket belongs to the
    /// command of this call.
    fn answer(&mut self, ticket: Ticket, answer: ShardResult, output: &mut Output) {
        match self.waiting.remove(&ticket) {
            Some(requester) => output.resolved.push((requester, answer)),
            None => output.own = Some(answer),
        }
    }

    pub(super) fn wait(&mut self, ticket: Ticket) -> oneshot::Receiver<ShardResult> {
        let (requester, answer) = oneshot::channel();
        self.waiting.insert(ticket, requester);
        answer
    }
}
