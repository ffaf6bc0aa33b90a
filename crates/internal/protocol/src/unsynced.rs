//! Holds back output that confirms an end, until the end is on this node's disk.

use std::collections::{BTreeMap, VecDeque};

use session::{DeltaBody, EndReason, Incarnation};

use crate::event::{CommitOutcome, Event, OpenOutcome, Ticket};
use crate::limits::{ANSWERS_MAX, REPLACEMENTS_MAX};
use crate::message::{Commit, Lifecycle, Message, Transmit};
use crate::unavailable::UnavailableReason;

use crate::store::Journal;
use crate::users::is_exchange;

/// Output that waits for the log.
// Rule ends-synced-first (J2).
#[derive(Clone, Default, Hash)]
pub(crate) struct Unsynced {
    /// Commits under way that end a session, or the secret of a refresh token.
    tickets: BTreeMap<Ticket, WithoutDisk>,
    /// The latest requests of peers that end a session because a login replaces it.
    replacements: VecDeque<(Incarnation, u64)>,
    events: VecDeque<Held<Event>>,
    transmits: VecDeque<Held<Transmit>>,
}

#[derive(Clone, Hash)]
struct Held<T> {
    output: T,
    /// The part of the journal that it depends on.
    part: u64,
    without_disk: WithoutDisk,
}

/// What becomes of output when the disk fails or hangs.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum WithoutDisk {
    /// It would confirm a logout.
    Fails,
    /// Users must still be able to sign in, and peers to go on.
    Leaves,
}

impl WithoutDisk {
    const fn of_end(reason: EndReason) -> Self {
        match reason {
            EndReason::Logout | EndReason::Forced | EndReason::MaxSessions => Self::Fails,
            EndReason::Rotated | EndReason::Evicted | EndReason::Expired | EndReason::Conflict => {
                Self::Leaves
            }
        }
    }
}

impl Unsynced {
    pub(crate) fn note_commit(&mut self, ticket: Ticket, commit: &Commit) {
        let without_disk = match commit.lifecycle {
            Lifecycle::End(reason) => WithoutDisk::of_end(reason),
            Lifecycle::EndAll(_) => WithoutDisk::Fails,
            Lifecycle::Group(ref writes) => match writes.iter().rev().find_map(|it| it.end) {
                Some(reason) => WithoutDisk::of_end(reason),
                None => return,
            },
            _ if commit.edits.iter().any(is_exchange) => WithoutDisk::Leaves,
            Lifecycle::Create(_) | Lifecycle::Replace(..) | Lifecycle::Keep | Lifecycle::List => {
                return;
            }
        };
        self.tickets.insert(ticket, without_disk);
    }

    /// A peer asks this node to execute a commit. The answer does not say what it ends.
    pub(crate) fn note_forward(&mut self, from: Incarnation, request: u64, commit: &Commit) {
        if matches!(commit.lifecycle, Lifecycle::End(EndReason::Rotated)) {
            if self.replacements.len() >= REPLACEMENTS_MAX {
                self.replacements.pop_front();
            }
            self.replacements.push_back((from, request));
        }
    }

    /// Keeps only the answers to requests: the rest concerns an incarnation that is over.
    pub(crate) fn forget_incarnation(&mut self) {
        self.transmits.clear();
        self.events.retain(|held| !matches!(held.output, Event::Synced(_)));
    }

    /// The next event that need not wait, or no longer. `fresh` are those of the last call.
    pub(crate) fn poll_event(
        &mut self,
        fresh: &mut VecDeque<Event>,
        journal: &mut Journal,
    ) -> Option<Event> {
        while let Some(event) = fresh.pop_front() {
            let waits = match &event {
                Event::Committed(ticket, _) => self.tickets.remove(ticket),
                // A repeated logout finds the session ended, and succeeds without a commit.
                Event::Opened(_, OpenOutcome::Ended(end)) => Some(WithoutDisk::of_end(end.reason)),
                Event::Synced(_) => {
                    await_handover(journal);
                    Some(WithoutDisk::Leaves)
                }
                Event::RangeRead(..)
                | Event::Locked(..)
                | Event::Opened(..)
                | Event::Session(_)
                | Event::Behind(..)
                | Event::LossAccepted(_)
                | Event::Removed
                | Event::GaveUp(_)
                | Event::Violation(..) => None,
            };
            let Some((part, without_disk)) = journal.awaited().zip(waits) else {
                return Some(event);
            };
            self.events.push_back(Held { output: event, part, without_disk });
        }
        Some(match release(&mut self.events, journal)? {
            (Event::Committed(ticket, _), false) => {
                Event::Committed(ticket, CommitOutcome::Unknown)
            }
            (Event::Opened(ticket, _), false) => {
                Event::Opened(ticket, OpenOutcome::Unavailable(UnavailableReason::FailingDisk))
            }
            (event, _) => event,
        })
    }

    /// The same for messages.
    pub(crate) fn poll_transmit(
        &mut self,
        fresh: &mut VecDeque<Transmit>,
        journal: &mut Journal,
        takes_over: bool,
    ) -> Option<Transmit> {
        while let Some(transmit) = fresh.pop_front() {
            let waits = match &transmit.envelope.message {
                Message::Forwarded { request, outcome: Some(outcome) }
                    if confirms_end(outcome)
                        && !self.replacements.contains(&(transmit.to, *request)) =>
                {
                    Some(WithoutDisk::Fails)
                }
                Message::Ack { .. } | Message::Forwarded { .. } => Some(WithoutDisk::Leaves),
                Message::Fetched { delta, .. } => match delta.as_ref().map(|delta| &delta.body) {
                    Some(DeltaBody::End(end)) => Some(WithoutDisk::of_end(end.reason)),
                    Some(DeltaBody::Fragment(_)) | None => None,
                },
                Message::Compared { .. } => {
                    if takes_over {
                        await_handover(journal);
                    }
                    Some(WithoutDisk::Leaves)
                }
                Message::Deltas(_)
                | Message::Fetch { .. }
                | Message::FetchRange { .. }
                | Message::FetchedRange { .. }
                | Message::Forward { .. }
                | Message::Confirm { .. }
                | Message::Confirmed { .. }
                | Message::Root { .. }
                | Message::Same { .. }
                | Message::Digests { .. }
                | Message::Compare { .. }
                | Message::List { .. }
                | Message::Need { .. }
                | Message::Supplied { .. }
                | Message::Pull
                | Message::Lock(_)
                | Message::Locked(_)
                | Message::Unlock(_) => None,
            };
            let Some((part, without_disk)) = journal.awaited().zip(waits) else {
                return Some(transmit);
            };
            if self.transmits.len() < ANSWERS_MAX {
                self.transmits.push_back(Held { output: transmit, part, without_disk });
            }
        }
        loop {
            let (mut transmit, holds) = release(&mut self.transmits, journal)?;
            if holds {
                return Some(transmit);
            }
            if let Message::Forwarded { outcome, .. } = &mut transmit.envelope.message {
                *outcome = Some(CommitOutcome::Unknown);
                return Some(transmit);
            }
            // Without an answer to its fetch, the peer reports the session as unavailable.
        }
    }
}

/// The former owners are about to drop what this node has taken over, also from their logs.
// Rule handover-synced-first (J8).
fn await_handover(journal: &mut Journal) {
    journal.await_all();
}

/// The first output, and whether it may leave as it is. A failing disk does not stop the node.
fn release<T>(held: &mut VecDeque<Held<T>>, journal: &Journal) -> Option<(T, bool)> {
    let is_synced = journal.has_synced(held.front()?.part);
    if !is_synced && !journal.is_failing() {
        return None;
    }
    held.pop_front().map(|it| (it.output, is_synced || it.without_disk == WithoutDisk::Leaves))
}

fn confirms_end(outcome: &CommitOutcome) -> bool {
    *outcome == CommitOutcome::Gone
        || matches!(outcome, CommitOutcome::Done(receipt) if receipt.version.is_empty())
}

#[cfg(test)]
mod tests {
    use session::VersionVector;

    use super::*;
    use crate::ack::Ack;
    use crate::fixtures::key;

    #[test]
    fn bound_replacements_max() {
        let commit = Commit {
            key: key(0, 0),
            lifecycle: Lifecycle::End(EndReason::Rotated),
            context: VersionVector::new(),
            edits: Vec::new(),
            level: Ack::All,
        };
        let mut unsynced = Unsynced::default();
        for request in 0..=REPLACEMENTS_MAX as u64 {
            unsynced.note_forward(Incarnation(1), request, &commit);
        }
        assert_eq!(unsynced.replacements.len(), REPLACEMENTS_MAX);
        assert_eq!(unsynced.replacements.front(), Some(&(Incarnation(1), 1)));
    }
}
