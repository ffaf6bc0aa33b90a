//! Clients that use any process, on any side, and what the answers promise them.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    Ack, Commit, CommitOutcome, Lifecycle, OpenOutcome, REFRESH_TOKEN, STARTED_BY, Ticket,
};
use session::{
    Edit, EndReason, Incarnation, SessionHeader, SessionId, SessionKey, Time, UserName,
    VersionToken, VersionVector,
};

use super::process::Process;
use super::{SLOTS, World};
use crate::Violation;
use crate::client::{COUNTER, name, users};

/// Deadline of a request, in milliseconds.
const DEADLINE_MS: u64 = 5_000;

/// Lifetime of sessions, in milliseconds. None expires during a run.
const LIFE_MS: u64 = 3_600_000;

/// What clients know, and their open requests.
pub(super) struct Clients {
    users: Vec<UserName>,
    pub(super) sessions: Vec<KnownSession>,
    pub(super) requests: BTreeMap<Ticket, Request>,
    tickets: u64,
    /// All incarnations that a process has run as.
    pub(super) incarnations: BTreeSet<Incarnation>,
}

/// A session whose creation was acknowledged. A crash voids the promises made before it.
#[derive(Clone, Debug)]
pub(super) struct KnownSession {
    pub(super) key: SessionKey,
    user: UserName,
    created: Time,
    /// The refresh token that started it.
    pub(super) token: Option<SessionKey>,
    seen: VersionVector,
    /// True if it must exist, alive or ended.
    pub(super) is_promised: bool,
    /// Its counter is at least this.
    pub(super) additions_min: i64,
    /// Its counter is at most this.
    pub(super) additions_max: i64,
    /// True if a client was told that it has ended.
    pub(super) has_ended: bool,
    /// True if that was before a stop of all processes.
    ended_before_stop: bool,
}

pub(super) struct Request {
    pub(super) process: usize,
    began: Time,
    /// True if a process has crashed since it began.
    saw_crash: bool,
    purpose: Purpose,
}

#[derive(Debug)]
enum Purpose {
    Create(Box<KnownSession>),
    Open(usize),
    Add(usize),
    /// The session, and whether the request has a token.
    Logout(usize, bool),
    /// Ends the sessions of the user that began before the request.
    LogoutAll(UserName),
}

impl Clients {
    pub(super) fn new() -> Self {
        Self {
            users: users::names(100, SLOTS),
            sessions: Vec::new(),
            requests: BTreeMap::new(),
            tickets: 0,
            incarnations: BTreeSet::new(),
        }
    }

    /// A process may have had the only copy of any write. What the others hold is checked apart.
    pub(super) fn note_crash(&mut self) {
        self.requests.values_mut().for_each(|request| request.saw_crash = true);
        for session in &mut self.sessions {
            session.is_promised = false;
            session.additions_min = 0;
            session.has_ended = false;
        }
    }

    /// No logout may be undone. What else is kept depends on the disks that return.
    pub(super) fn note_full_stop(&mut self) {
        for session in &mut self.sessions {
            session.is_promised = false;
            session.additions_min = 0;
            session.ended_before_stop = session.has_ended;
        }
    }
}

impl World {
    pub(super) fn make_request(&mut self) -> Result<(), Violation> {
        let index = self.rng.usize(..self.processes.len());
        if self.processes[index].node.is_none() || self.processes[index].is_stopping {
            return Ok(());
        }
        let count = self.clients.sessions.len();
        // Clients mostly use recent sessions.
        let Some(chosen) = self.rng.choice(count.saturating_sub(40)..count) else {
            return self.sign_in(index, None);
        };
        let session = &mut self.clients.sessions[chosen];
        let mut commit = Commit {
            key: session.key,
            lifecycle: Lifecycle::Keep,
            context: session.seen.clone(),
            edits: Vec::new(),
            level: Ack::One,
        };
        let purpose = match self.rng.u8(0..100) {
            0..10 => return self.sign_in(index, None),
            10..14 if session.token.is_none() => return self.sign_in(index, Some(chosen)),
            14..=22 if !self.disks.is_empty() && !session.is_promised => Purpose::Open(chosen),
            14..22 => {
                let has_token = self.rng.bool();
                if !has_token {
                    commit.context = VersionVector::new();
                }
                commit.lifecycle = Lifecycle::End(EndReason::Logout);
                Purpose::Logout(chosen, has_token)
            }
            22 => {
                commit.key = session.user.key();
                commit.lifecycle = Lifecycle::EndAll(self.now);
                Purpose::LogoutAll(session.user.clone())
            }
            23..45 => Purpose::Open(chosen),
            _ => {
                commit.edits.push(Edit::Add(name(COUNTER), 1));
                session.additions_max += 1;
                Purpose::Add(chosen)
            }
        };
        self.submit(index, purpose, commit)
    }

    /// Creates a refresh token, or a session that the chosen token starts.
    fn sign_in(&mut self, index: usize, token: Option<usize>) -> Result<(), Violation> {
        let token = token.map(|token| &self.clients.sessions[token]);
        let any_user = &self.clients.users[self.rng.usize(..self.clients.users.len())];
        let user = token.map_or(any_user, |token| &token.user).clone();
        let token = token.map(|token| token.key);
        let edit = match token {
            Some(token) => Edit::SetRegister(name(STARTED_BY), token.0.to_vec().into()),
            None => Edit::SetRegister(name(REFRESH_TOKEN), "".into()),
        };
        let id = SessionId::from_random(std::array::from_fn(|_| self.rng.u8(..)));
        let key = id.with_prefix(user.key().prefix()).key();
        let Some(node) = &mut self.processes[index].node else { return Ok(()) };
        let header = SessionHeader {
            created: node.next_timestamp(self.now),
            hard_deadline: self.now.plus(LIFE_MS),
            idle_ms: LIFE_MS,
            user: Some(user.clone()),
        };
        let session = KnownSession {
            key,
            user,
            created: header.created.hlc.time(),
            token,
            seen: VersionVector::new(),
            is_promised: true,
            additions_min: 0,
            additions_max: 0,
            has_ended: false,
            ended_before_stop: false,
        };
        let commit = Commit {
            key,
            lifecycle: Lifecycle::Create(header),
            context: VersionVector::new(),
            edits: vec![edit],
            level: Ack::One,
        };
        self.submit(index, Purpose::Create(Box::new(session)), commit)
    }

    fn submit(&mut self, index: usize, purpose: Purpose, commit: Commit) -> Result<(), Violation> {
        self.clients.tickets += 1;
        let ticket = Ticket(self.clients.tickets);
        let deadline = self.now.plus(DEADLINE_MS);
        self.trace(|world| format!("{ticket:?} at {}: {commit:?}", world.processes[index].name));
        let Some(node) = &mut self.processes[index].node else { return Ok(()) };
        if let Purpose::Open(_) = purpose {
            let token = VersionToken { version: commit.context, may_expire: deadline };
            node.open(ticket, commit.key, Some(token), deadline, self.now);
        } else {
            node.commit(ticket, commit, deadline, self.now);
        }
        let request = Request { process: index, began: self.now, saw_crash: false, purpose };
        self.clients.requests.insert(ticket, request);
        self.drain(index)
    }

    // Rule unknown-is-not-absent (V16).
    pub(super) fn opened(
        &mut self,
        index: usize,
        ticket: Ticket,
        outcome: &OpenOutcome,
    ) -> Result<(), Violation> {
        let request = self.take_request(ticket)?;
        let doubts = self.processes[index].other_cluster_until > self.now;
        if *outcome == OpenOutcome::NotFound && doubts {
            let detail = format!("{:?} is denied with another cluster in sight", request.purpose);
            return Err(Violation::new("V16", detail));
        }
        if let (Purpose::Open(chosen), OpenOutcome::Session { session, .. }) =
            (request.purpose, outcome)
        {
            let known = &mut self.clients.sessions[chosen];
            // Tests rules ends-synced-first (J2), restore-is-a-barrier (J7).
            if known.ended_before_stop {
                return Err(Violation::new("I-END", format!("{known:?} is served")));
            }
            known.seen.join(&session.version);
        }
        Ok(())
    }

    pub(super) fn committed(
        &mut self,
        ticket: Ticket,
        outcome: &CommitOutcome,
    ) -> Result<(), Violation> {
        self.trace(|_| format!("{ticket:?}: {outcome:?}"));
        let Request { process, began, saw_crash, purpose } = self.take_request(ticket)?;
        // Rule requests-outlast-removal (V15).
        if *outcome == CommitOutcome::Unknown && self.healed.is_some_and(|healed| began > healed) {
            return Err(Violation::new("V15", format!("the outcome of {ticket:?} is unknown")));
        }
        let sessions = &mut self.clients.sessions;
        match (purpose, outcome) {
            (Purpose::Create(mut session), CommitOutcome::Done(receipt)) => {
                session.seen = receipt.version.clone();
                session.is_promised = !saw_crash;
                sessions.push(*session);
            }
            (Purpose::Add(chosen), CommitOutcome::Done(receipt)) => {
                sessions[chosen].seen.join(&receipt.version);
                sessions[chosen].additions_min += i64::from(!saw_crash);
            }
            (Purpose::Add(chosen), CommitOutcome::Unavailable) => {
                sessions[chosen].additions_max -= 1;
            }
            (Purpose::Logout(chosen, _), CommitOutcome::Done(_)) => {
                sessions[chosen].has_ended |= !saw_crash;
                let key = sessions[chosen].key;
                self.report.remote_logouts += u64::from(self.is_alive_elsewhere(process, key));
            }
            // The client is told that it is signed out.
            (Purpose::Logout(chosen, has_token), CommitOutcome::Gone) => {
                let doubts =
                    |it: &Process| it.doubts_since <= began && it.other_cluster_until > self.now;
                let side = self.processes[process].side;
                let mut near = self.processes.iter().filter(|it| it.is_running && it.side == side);
                // Rule logout-outlasts-merge (D13).
                sessions[chosen].has_ended |= !saw_crash && (has_token || near.all(doubts));
            }
            (Purpose::LogoutAll(user), CommitOutcome::Done(_)) => {
                for session in sessions.iter_mut().filter(|session| session.user == user) {
                    let is_here = session.is_promised || self.disks.is_empty();
                    session.has_ended |= !saw_crash && session.created < began && is_here;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn take_request(&mut self, ticket: Ticket) -> Result<Request, Violation> {
        let request = self.clients.requests.remove(&ticket);
        request.ok_or_else(|| Violation::new("V15", format!("{ticket:?} is answered twice")))
    }

    /// True if a process that `index` does not reach holds a live copy.
    fn is_alive_elsewhere(&self, index: usize, key: SessionKey) -> bool {
        let far = (0..self.processes.len()).filter(|other| !self.reaches(index, *other));
        far.filter_map(|other| self.processes[other].store()).any(|it| it.session(key).is_some())
    }
}
