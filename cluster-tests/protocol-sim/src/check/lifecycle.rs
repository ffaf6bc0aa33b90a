//! Sessions that end together, and the events that report how sessions begin and end.

use std::collections::BTreeSet;

use protocol::{SessionChange, SessionEvent, StateRef};
use session::reserved::REFRESH_TOKEN;
use session::{EndReason, Incarnation, SessionKey};

use crate::Violation;
use crate::oracle::Record;
use crate::simulation::Simulation;

/// An application may take this long to handle an event, in microseconds. If its process crashes
/// before, the event is lost.
const HANDLING_US: u64 = 50_000;

/// What applications have learnt from events.
#[derive(Default)]
pub(crate) struct EventLog {
    created: BTreeSet<SessionKey>,
    ended: BTreeSet<SessionKey>,
    /// Sessions with a lost event: the only owner that had noticed it has crashed.
    lost: BTreeSet<SessionKey>,
    /// Events that the application may not have handled yet.
    recent: Vec<PendingEvent>,
}

struct PendingEvent {
    at_us: u64,
    by: Incarnation,
    key: SessionKey,
    change: SessionChange,
    /// True if another owner had caught up, and so notices it too.
    is_noticed: bool,
}

impl EventLog {
    pub(crate) fn add(
        &mut self,
        at_us: u64,
        by: Incarnation,
        event: &SessionEvent,
        is_noticed: bool,
    ) {
        self.handle_until(at_us.saturating_sub(HANDLING_US));
        let key = event.key;
        let change = event.change;
        self.recent.push(PendingEvent { at_us, by, key, change, is_noticed });
    }

    /// The process crashes, and its application has not handled the latest events.
    pub(crate) fn crash(&mut self, now_us: u64, process: Incarnation) {
        self.handle_until(now_us.saturating_sub(HANDLING_US));
        let unhandled = self.recent.extract_if(.., |report| report.by == process);
        self.lost.extend(unhandled.filter(|report| !report.is_noticed).map(|report| report.key));
    }

    fn handle_until(&mut self, us: u64) {
        for PendingEvent { key, change, .. } in
            self.recent.extract_if(.., |report| report.at_us <= us)
        {
            match change {
                SessionChange::Created => self.created.insert(key),
                SessionChange::Ended(_) | SessionChange::Expired => self.ended.insert(key),
            };
        }
    }
}

impl Simulation {
    /// For a session: its refresh token and that token's other sessions. For a refresh token: the
    /// sessions that it started.
    pub(crate) fn linked_sessions(&self, key: SessionKey) -> impl Iterator<Item = SessionKey> + '_ {
        let tokens = &self.oracle.tokens;
        let token = tokens.get(&key).copied().unwrap_or(key);
        let started = tokens.iter().filter(move |(_, by)| **by == token).map(|(key, _)| *key);
        started.chain([token]).filter(move |other| *other != key)
    }

    /// True if any host has held this session's tombstone, or `host` has just received it.
    pub(crate) fn has_ended(&self, host: usize, key: SessionKey) -> bool {
        let record = self.oracle.records.get(&key);
        record.is_some_and(|record| record.causes.ended_us.is_some())
            || matches!(self.held(host, key), Some(StateRef::Ended(_)))
    }

    /// True if the end of a session follows from the end of a linked session.
    pub(crate) fn follows_linked_end(
        &self,
        host: usize,
        key: SessionKey,
        reason: EndReason,
    ) -> bool {
        let is_wanted = |linked| {
            let record = self.oracle.records.get(&linked);
            record.is_some_and(|record| record.causes.wants(reason))
                || self.has_user_cause(host, linked, reason)
                || matches!(self.held(host, linked), Some(StateRef::Ended(t)) if t.reason <= reason)
        };
        self.linked_sessions(key).any(is_wanted)
    }

    /// D10: a refresh token and its sessions have ended together.
    pub(crate) fn check_refresh_tokens(&self) -> Result<(), Violation> {
        let same_user =
            |(session, token): &(&SessionKey, &SessionKey)| session.prefix() == token.prefix();
        for (session, token) in self.oracle.tokens.iter().filter(same_user) {
            let Some(owner) = self.owners(*token).next() else {
                continue;
            };
            let ends = |tombstone: session::Tombstone| match tombstone.reason {
                EndReason::Logout | EndReason::Forced | EndReason::MaxSessions => true,
                EndReason::Rotated
                | EndReason::Evicted
                | EndReason::Expired
                | EndReason::Conflict => false,
            };
            let is_broken = match (self.held(owner, *session), self.held(owner, *token)) {
                (Some(StateRef::Alive(copy)), Some(StateRef::Ended(_))) => {
                    copy.header.user.is_some()
                }
                (Some(StateRef::Ended(end)), Some(StateRef::Alive(copy))) => {
                    // After a login has replaced it, its end has no effect on others.
                    let record = self.oracle.records.get(session);
                    let is_replaced =
                        record.is_some_and(|record| record.causes.wants(EndReason::Rotated));
                    // All nodes that had both tombstones may have crashed (promise P3).
                    let is_lost = record.is_some_and(|record| match record.end_acked {
                        Some((got, crashed)) => crashed > got,
                        None => record.died.iter().any(|dead| dead.held.is_none()),
                    });
                    // Or the key of the token was lost or has expired with the session, before any node
                    // ended it. Only its browser can end such a session, and the layer ends the token
                    // in its cookie.
                    let is_lost = is_lost
                        || record.is_some_and(|record| {
                            (record.may_be_lost() && ended_without_copy(record, end))
                                || ended_after_deadline(record, end)
                        });
                    ends(end)
                        && !is_replaced
                        && !is_lost
                        && copy.attributes.register(REFRESH_TOKEN).is_some()
                }
                _ => false,
            };
            if is_broken {
                let detail = format!("only one of {session:?} and its token {token:?} has ended");
                return Err(Violation::new("D10", detail));
            }
        }
        Ok(())
    }

    /// D11: the creation of every live session and the end of every ended one were reported.
    pub(crate) fn check_reports(&mut self) -> Result<(), Violation> {
        self.oracle.reports.handle_until(u64::MAX);
        if !self.scenario.is_agreed() {
            // The others do not know which node has just started and lacks sessions.
            return Ok(());
        }
        let reports = &self.oracle.reports;
        for (key, record) in &self.oracle.records {
            // If all owners crash at once, the event is lost with the session. After a recovery
            // from survivors, the last events of the others may be missing.
            let view = &self.log.newest.view;
            let is_lost = view.losses.contains_key(&key.slot()) || view.generation > 1;
            if record.header.is_none() || is_lost || reports.lost.contains(key) {
                continue;
            }
            let owner = self.owners(*key).next().unwrap_or(0);
            let (is_reported, what) = match self.held(owner, *key) {
                Some(StateRef::Alive(_)) => (reports.created.contains(key), "creation"),
                Some(StateRef::Ended(_)) => (reports.ended.contains(key), "end"),
                None => continue,
            };
            if !is_reported {
                return Err(Violation::new(
                    "D11",
                    format!("no event reports the {what} of {key:?}"),
                ));
            }
        }
        Ok(())
    }
}

/// True if the writer of the tombstone did not know the deadline of the session (rule D7).
fn ended_without_copy(record: &Record, end: session::Tombstone) -> bool {
    record.header.as_ref().is_some_and(|header| end.deadline > header.hard_deadline)
}

/// True if the tombstone was written without a copy, when the session was over already (rule D13).
fn ended_after_deadline(record: &Record, end: session::Tombstone) -> bool {
    let written = end.deadline.minus(session::ABSOLUTE_TIMEOUT_MS_MAX);
    record.header.as_ref().is_some_and(|header| written >= header.hard_deadline)
}
