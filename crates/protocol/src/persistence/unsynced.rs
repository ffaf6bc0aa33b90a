//! Holds back output that confirms an end, until the end is on this node's disk.

use std::collections::{BTreeSet, VecDeque};

use session::{DeltaBody, Edit};

use crate::event::{CommitOutcome, Event, OpenOutcome, Ticket};
use crate::limits::ANSWERS_MAX;
use crate::message::{Commit, Lifecycle, Message};
use crate::node::{Node, Transmit};
use crate::rules::{Rule, Rules};
use crate::store::Journal;
use crate::users::REFRESH_TOKEN;

/// Output that waits for the log, each with the part of the journal that it depends on.
// Rule ends-synced-first (J2).
#[derive(Clone, Default, Hash)]
pub(crate) struct Unsynced {
    /// Commits under way that end a session, or the secret of a refresh token.
    tickets: BTreeSet<Ticket>,
    events: VecDeque<(u64, Event)>,
    transmits: VecDeque<(u64, Transmit)>,
}

impl Unsynced {
    pub(crate) fn note_commit(&mut self, ticket: Ticket, commit: &Commit) {
        if matches!(commit.lifecycle, Lifecycle::End(_) | Lifecycle::EndAll(_))
            || commit.edits.iter().any(is_exchange)
        {
            self.tickets.insert(ticket);
        }
    }

    /// Keeps only the answers to requests: the rest concerns an incarnation that is over.
    pub(crate) fn handle_removal(&mut self) {
        self.transmits.clear();
        self.events.retain(|(_, event)| !matches!(event, Event::Synced(_)));
    }

    /// The next event that need not wait, or no longer. `fresh` are those of the last call.
    pub(crate) fn poll_event(
        &mut self,
        fresh: &mut VecDeque<Event>,
        journal: &mut Journal,
        rules: Rules,
    ) -> Option<Event> {
        while let Some(event) = fresh.pop_front() {
            let confirms = match &event {
                Event::Committed(ticket, _) => {
                    self.tickets.remove(ticket) && !rules.off(Rule::EndsSyncedFirst)
                }
                // A repeated logout finds the session ended, and succeeds without a commit.
                Event::Opened(_, outcome) => {
                    matches!(outcome, OpenOutcome::Ended(_)) && !rules.off(Rule::EndsSyncedFirst)
                }
                Event::Synced(_) => {
                    await_handover(journal, rules);
                    true
                }
                Event::RangeRead(..)
                | Event::Session(_)
                | Event::Behind(..)
                | Event::LossAccepted(_)
                | Event::Removed
                | Event::Violation(..) => false,
            };
            match journal.awaited().filter(|_| confirms) {
                Some(part) => self.events.push_back((part, event)),
                None => return Some(event),
            }
        }
        Some(match release(&mut self.events, journal)? {
            (Event::Committed(ticket, _), false) => {
                Event::Committed(ticket, CommitOutcome::Unknown)
            }
            (Event::Opened(ticket, _), false) => Event::Opened(ticket, OpenOutcome::Unavailable),
            (event, _) => event,
        })
    }

    /// The same for messages.
    fn poll_transmit(
        &mut self,
        fresh: &mut VecDeque<Transmit>,
        journal: &mut Journal,
        is_in_transition: bool,
        rules: Rules,
    ) -> Option<Transmit> {
        while let Some(transmit) = fresh.pop_front() {
            let confirms = match &transmit.envelope.message {
                Message::Ack { .. } | Message::Forwarded { .. } => {
                    !rules.off(Rule::EndsSyncedFirst)
                }
                Message::Fetched { delta, .. } => {
                    delta.as_ref().is_some_and(|delta| matches!(delta.body, DeltaBody::End(_)))
                }
                Message::Compared { .. } => {
                    if is_in_transition {
                        await_handover(journal, rules);
                    }
                    true
                }
                Message::Deltas(_)
                | Message::Fetch { .. }
                | Message::FetchRange { .. }
                | Message::FetchedRange { .. }
                | Message::Forward { .. }
                | Message::Root { .. }
                | Message::Same { .. }
                | Message::Digests { .. }
                | Message::Compare { .. }
                | Message::List { .. }
                | Message::Need { .. }
                | Message::Supplied { .. }
                | Message::Pull => false,
            };
            match journal.awaited().filter(|_| confirms) {
                Some(_) if self.transmits.len() >= ANSWERS_MAX => {}
                Some(part) => self.transmits.push_back((part, transmit)),
                None => return Some(transmit),
            }
        }
        // Without an answer, the peer reports the session as unavailable, not as ended.
        let may_leave = |(transmit, is_synced): &(Transmit, bool)| {
            *is_synced || !matches!(transmit.envelope.message, Message::Fetched { .. })
        };
        let mut released = std::iter::from_fn(|| release(&mut self.transmits, journal));
        let (mut transmit, is_synced) = released.find(may_leave)?;
        if let Message::Forwarded { outcome: Some(outcome), .. } = &mut transmit.envelope.message
            && !is_synced
            && confirms_end(outcome)
        {
            *outcome = CommitOutcome::Unknown;
        }
        Some(transmit)
    }
}

impl Node {
    /// The next answer or request for a peer that need not wait for the log.
    pub(crate) fn poll_synced_transmit(&mut self) -> Option<Transmit> {
        let Some(journal) = self.store.log_journal() else { return self.transmits.pop_front() };
        let is_in_transition = self.view.next_layout().is_some();
        let rules = self.options.rules;
        self.unsynced.poll_transmit(&mut self.transmits, journal, is_in_transition, rules)
    }
}

/// The former owners are about to drop what this node has taken over, also from their logs.
// Rule handover-synced-first (J8).
fn await_handover(journal: &mut Journal, rules: Rules) {
    if !rules.off(Rule::HandoverSyncedFirst) {
        journal.await_all();
    }
}

/// The first output, and whether its part is synced. A failing disk does not stop the node.
fn release<T>(held: &mut VecDeque<(u64, T)>, journal: &Journal) -> Option<(T, bool)> {
    let is_synced = journal.has_synced(held.front()?.0);
    if !is_synced && !journal.is_failing() {
        return None;
    }
    held.pop_front().map(|(_, output)| (output, is_synced))
}

fn is_exchange(edit: &Edit) -> bool {
    matches!(edit, Edit::CompareAndSet { name, .. } if name.as_str() == REFRESH_TOKEN)
}

fn confirms_end(outcome: &CommitOutcome) -> bool {
    *outcome == CommitOutcome::Gone
        || matches!(outcome, CommitOutcome::Done(receipt) if receipt.version.is_empty())
}
