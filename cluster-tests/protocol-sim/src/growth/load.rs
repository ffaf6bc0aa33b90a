//! Visitors: each has one session and writes to it repeatedly.

use std::collections::BTreeMap;

use protocol::{Ack, Commit, CommitOutcome, Event, Lifecycle, OpenOutcome, Ticket};
use session::{
    Edit, EncodedValue, SessionHeader, SessionId, SessionKey, VersionToken, VersionVector,
};

use super::cluster::{Cluster, SimEvent, shard_of};
use super::{CREATION_MS, Plan};
use crate::client::name;

/// Deadline of a request at its node, in milliseconds.
const DEADLINE_MS: u64 = 5_000;

/// Lifetime and idle time of sessions, in milliseconds: longer than a run.
const LIFE_MS: u64 = 3_600_000;

/// Registers of a session.
const REGISTERS: [&str; 3] = ["a", "b", "c"];

/// The node that requests go to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Routing {
    /// The node that created the session, which is an owner.
    Sticky,
    /// A random node.
    AnyNode,
}

/// A visitor and the session.
#[derive(Default)]
struct Visitor {
    cookie: Option<(SessionKey, VersionToken)>,
    /// True while a request is pending.
    waiting: bool,
}

/// A pending request.
struct Request {
    visitor: usize,
    machine: usize,
}

/// All visitors, and the results of their requests.
pub(super) struct Visitors {
    plan: Plan,
    /// Grouped by the process that created their sessions; all groups have the same size.
    list: Vec<Visitor>,
    requests: BTreeMap<u64, Request>,
    next_request: u64,
    /// `None` while there is no load.
    routing: Option<Routing>,
    /// Writes to existing sessions that reached their consistency level.
    pub(super) writes: u64,
    /// Requests with any other result.
    pub(super) refused: u64,
}

impl Visitors {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut list = Vec::new();
        list.resize_with(plan.members * plan.sessions, Visitor::default);
        Self {
            plan: *plan,
            list,
            requests: BTreeMap::new(),
            next_request: 1,
            routing: None,
            writes: 0,
            refused: 0,
        }
    }

    fn home_of(&self, visitor: usize) -> usize {
        visitor / self.plan.sessions
    }

    fn begin_request(&mut self, visitor: usize, machine: usize) -> Ticket {
        let ticket = self.next_request;
        self.next_request += 1;
        self.list[visitor].waiting = true;
        self.requests.insert(ticket, Request { visitor, machine });
        Ticket(ticket)
    }

    /// A request is complete. `seen` is the new version of the session, if the request succeeded.
    fn answered(&mut self, Ticket(ticket): Ticket, seen: Option<VersionVector>) {
        let Some(request) = self.requests.remove(&ticket) else { return };
        let visitor = &mut self.list[request.visitor];
        visitor.waiting = false;
        match (seen, &mut visitor.cookie) {
            (Some(version), Some((_, token))) => {
                // The first answer belongs to the creation, which does not count as a write.
                self.writes += u64::from(!token.version.is_empty());
                token.version = version;
            }
            (Some(_) | None, _) => self.refused += 1,
        }
    }
}

impl Cluster {
    /// Schedules the creation of all sessions.
    pub(super) fn create_sessions(&mut self) {
        for visitor in 0..self.visitors.list.len() {
            let in_us = self.rng.u64(0..CREATION_MS * 1_000);
            self.schedule(in_us, SimEvent::Create(visitor));
        }
    }

    pub(super) fn begin_load(&mut self, routing: Routing) {
        self.visitors.routing = Some(routing);
        for home in 0..self.machines() {
            self.schedule_next_write(home);
        }
    }

    pub(super) fn end_load(&mut self) {
        self.visitors.routing = None;
    }

    fn schedule_next_write(&mut self, home: usize) {
        let mean_us = 1_000_000 / self.visitors.plan.writes_per_second.max(1);
        let in_us = self.rng.u64(1..mean_us * 2);
        self.schedule(in_us, SimEvent::Write(home));
    }

    /// Creates a session. The node draws ids until it is authoritative for one.
    pub(super) fn create(&mut self, visitor: usize) {
        let machine = self.visitors.home_of(visitor);
        let key = loop {
            let key = SessionId::from_random(std::array::from_fn(|_| self.rng.u8(..))).key();
            if self.is_authoritative_for(machine, key) {
                break key;
            }
        };
        let edits = REGISTERS.map(|register| Edit::SetRegister(name(register), self.draw_value()));
        let now = self.now();
        let may_expire = now.plus(LIFE_MS);
        let context = VersionVector::new();
        self.visitors.list[visitor].cookie =
            Some((key, VersionToken { version: VersionVector::new(), may_expire }));
        let ticket = self.visitors.begin_request(visitor, machine);
        self.drive(machine, shard_of(key), |node, now| {
            let created = node.next_timestamp(now);
            let hard_deadline = now.plus(LIFE_MS);
            let header = SessionHeader { created, hard_deadline, idle_ms: LIFE_MS, user: None };
            let lifecycle = Lifecycle::Create(header);
            let edits = edits.to_vec();
            let commit = Commit { key, lifecycle, context, edits, level: Ack::One };
            node.commit(ticket, commit, now.plus(DEADLINE_MS), now);
        });
    }

    /// A visitor of that process opens the session in order to write to it.
    pub(super) fn write(&mut self, home: usize) {
        let Some(routing) = self.visitors.routing else { return };
        self.schedule_next_write(home);
        let sessions = self.visitors.plan.sessions;
        let visitor = home * sessions + self.rng.usize(0..sessions);
        let machine = match routing {
            Routing::Sticky => home,
            Routing::AnyNode => self.rng.usize(0..self.machines()),
        };
        let Visitor { cookie: Some((key, token)), waiting: false } = &self.visitors.list[visitor]
        else {
            return;
        };
        let key = *key;
        let token = token.clone();
        let ticket = self.visitors.begin_request(visitor, machine);
        self.drive(machine, shard_of(key), |node, now| {
            node.open(ticket, key, Some(token), now.plus(DEADLINE_MS), now);
        });
    }

    /// Handles the answer of a node.
    pub(super) fn handle_node_event(&mut self, event: Event) {
        match event {
            Event::Opened(ticket, OpenOutcome::Session { session, lost }) if lost.is_empty() => {
                self.commit(ticket, session.version);
            }
            Event::Opened(ticket, _) => self.visitors.answered(ticket, None),
            Event::Committed(ticket, CommitOutcome::Done(acked)) if acked.report.is_reached() => {
                self.visitors.answered(ticket, Some(acked.version));
            }
            Event::Committed(ticket, _) => self.visitors.answered(ticket, None),
            Event::Synced(_) | Event::Session(_) => {}
            Event::RangeRead(..)
            | Event::Behind(..)
            | Event::LossAccepted(_)
            | Event::Removed
            | Event::GaveUp(_)
            | Event::Locked(..)
            | Event::Violation(..) => {
                unreachable!("unexpected without faults: {event:?}")
            }
        }
    }

    /// The session is open: sets one register.
    fn commit(&mut self, ticket: Ticket, context: VersionVector) {
        let Some(request) = self.visitors.requests.get(&ticket.0) else { return };
        let machine = request.machine;
        let visitor = request.visitor;
        let Some((key, _)) = self.visitors.list[visitor].cookie else { return };
        let register = REGISTERS[self.rng.usize(0..REGISTERS.len())];
        let edits = vec![Edit::SetRegister(name(register), self.draw_value())];
        let commit = Commit { key, lifecycle: Lifecycle::Keep, context, edits, level: Ack::One };
        self.drive(machine, shard_of(key), |node, now| {
            node.commit(ticket, commit, now.plus(DEADLINE_MS), now);
        });
    }

    fn draw_value(&mut self) -> EncodedValue {
        let bytes = self.visitors.plan.value_bytes;
        (0..bytes).map(|_| self.rng.u8(..)).collect::<Vec<u8>>().into()
    }
}
