//! The events: which are possible, and what they do.

use protocol::{Ack, Commit, Lifecycle, Message, Node, StateRef, Ticket};
use session::{Edit, EndReason, SessionHeader, Time};

use super::cluster::{Cluster, KEY, READ_TICKET, SETUP_TICKET};
use super::ledger::{SUM, register};
use super::plan::Plan;
use crate::Violation;
use crate::client::name;
use crate::oracle::counter;

/// Slightly more than the retransmission delay and the acknowledgement timeout.
const SECOND_MS: u64 = 1_100;

/// More than the longest comparison interval.
const INTERVAL_MS: u64 = 13_000;

/// Deadline of requests.
const TIME_LIMIT_MS: u64 = 2_000;

/// An event. Hosts and messages are given by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Write(usize),
    End(usize),
    Read(usize),
    Deliver(usize),
    Drop(usize),
    Duplicate(usize),
    Crash(usize),
    Start(usize),
    Decide,
    Adopt(usize),
    AdoptLatest(usize),
    Tick(usize),
    Second,
    Interval,
}

impl Cluster {
    /// All events that are possible now.
    pub(super) fn steps(&self, plan: &Plan) -> Vec<Step> {
        let budget = self.budget;
        let mut steps = Vec::new();
        for message in (0..self.in_flight.len()).filter(|message| !self.is_repeated(*message)) {
            steps.push(Step::Deliver(message));
            steps.extend((budget.drops > 0).then_some(Step::Drop(message)));
            let is_allowed = budget.duplicates > 0 && self.in_flight.len() < plan.in_flight_max;
            steps.extend(is_allowed.then_some(Step::Duplicate(message)));
        }
        for (host, state) in self.hosts.iter().enumerate() {
            let Some(process) = &state.process else {
                let may_start = state.starts > 0;
                steps.extend(may_start.then_some(Step::Start(host)));
                continue;
            };
            steps.extend((budget.writes > 0).then_some(Step::Write(host)));
            steps.extend((budget.ends > 0).then_some(Step::End(host)));
            steps.extend((budget.reads > 0).then_some(Step::Read(host)));
            steps.extend((budget.crashes > 0).then_some(Step::Crash(host)));
            steps.push(Step::Tick(host));
            let behind = self.log.views.len() - process.adopted.min(self.log.views.len());
            if !plan.fixed && behind > 0 {
                steps.push(Step::Adopt(host));
                steps.extend((behind > 1).then_some(Step::AdoptLatest(host)));
            }
        }
        steps.extend((self.log.decided < plan.commands.len()).then_some(Step::Decide));
        steps.extend((budget.seconds > 0).then_some(Step::Second));
        steps.extend((budget.intervals > 0).then_some(Step::Interval));
        steps
    }

    /// The state after that event, or the invariant that it violates.
    pub(super) fn after(&self, plan: &Plan, step: Step) -> Result<Self, Violation> {
        let mut next = self.clone();
        next.apply(plan, step)?;
        next.check()?;
        Ok(next)
    }

    fn apply(&mut self, plan: &Plan, step: Step) -> Result<(), Violation> {
        match step {
            Step::Write(host) => {
                self.budget.writes -= 1;
                self.write(plan, host)
            }
            Step::End(host) => {
                self.budget.ends -= 1;
                let ticket = self.begin_write(true);
                let end = Lifecycle::End(EndReason::Logout);
                self.commit(host, ticket, Some(end), Vec::new(), plan.level)
            }
            Step::Read(host) => {
                self.budget.reads -= 1;
                let token = self.begin_read();
                self.drive(host, |node, now| {
                    node.open(READ_TICKET, KEY, Some(token), now.plus(TIME_LIMIT_MS), now);
                })
            }
            Step::Deliver(message) => self.deliver(message),
            Step::Drop(message) => {
                self.budget.drops -= 1;
                self.in_flight.remove(message);
                Ok(())
            }
            Step::Duplicate(message) => {
                self.budget.duplicates -= 1;
                self.duplicate(message);
                Ok(())
            }
            Step::Crash(host) => {
                self.budget.crashes -= 1;
                self.crash(host)
            }
            Step::Start(host) => self.start(plan, host),
            Step::Decide => self.decide(plan),
            Step::Adopt(host) => self.adopt(host, false),
            Step::AdoptLatest(host) => self.adopt(host, true),
            Step::Tick(host) => self.drive(host, Node::handle_tick),
            Step::Second => {
                self.budget.seconds -= 1;
                self.advance(SECOND_MS)
            }
            Step::Interval => {
                self.budget.intervals -= 1;
                self.advance(INTERVAL_MS)
            }
        }
    }

    /// Write `n` adds 2ⁿ to the counter and sets its own register.
    fn write(&mut self, plan: &Plan, host: usize) -> Result<(), Violation> {
        let ticket @ Ticket(number) = self.begin_write(false);
        let edits =
            vec![Edit::Add(name(SUM), 1 << number), Edit::SetRegister(register(number), "".into())];
        let lifecycle = (number > 0 || plan.created).then_some(Lifecycle::Keep);
        self.commit(host, ticket, lifecycle, edits, plan.level)
    }

    /// Commits at the version that the host has. Without a lifecycle, it creates the session.
    fn commit(
        &mut self,
        host: usize,
        ticket: Ticket,
        lifecycle: Option<Lifecycle>,
        edits: Vec<Edit>,
        level: Ack,
    ) -> Result<(), Violation> {
        self.drive(host, |node, now| {
            let lifecycle = lifecycle.unwrap_or_else(|| Lifecycle::Create(header(node, now)));
            let commit =
                Commit { key: KEY, lifecycle, context: node.store().version(KEY), edits, level };
            node.commit(ticket, commit, now.plus(TIME_LIMIT_MS), now);
        })
    }

    /// The initial state of a plan: all members are synced and, unless the plan says otherwise,
    /// have the session.
    pub(super) fn begin(plan: &Plan) -> Result<Self, Violation> {
        let mut cluster = Self::empty(plan);
        for host in &plan.members {
            cluster.start(plan, *host)?;
        }
        cluster.settle(80)?;
        if plan.created {
            let is_authoritative = |host: &usize| {
                cluster.process(*host).is_some_and(|process| process.node.is_authoritative_for(KEY))
            };
            let host = plan.members.iter().copied().find(is_authoritative).unwrap_or(0);
            cluster.commit(host, SETUP_TICKET, None, Vec::new(), Ack::All)?;
            cluster.settle(240)?;
            let version = cluster.process(host).map(|p| p.node.store().version(KEY));
            cluster.ledger.set_initial(version.unwrap_or_default());
        }
        cluster.budget = plan.budget;
        Ok(cluster)
    }

    /// Lets this many ticks pass. All messages arrive at once, and all views are adopted.
    pub(super) fn settle(&mut self, ticks: usize) -> Result<(), Violation> {
        for _ in 0..ticks {
            for host in 0..self.hosts.len() {
                let behind = self.process(host).is_some_and(|p| p.adopted < self.log.views.len());
                if behind {
                    self.adopt(host, true)?;
                }
            }
            self.advance(protocol::limits::TICK_MS)?;
            let mut arrivals = 0;
            while !self.in_flight.is_empty() && arrivals < 1_000 {
                self.deliver(0)?;
                arrivals += 1;
            }
            self.check()?;
        }
        Ok(())
    }

    // --- output ---

    /// Describes an event in the state before it.
    pub(super) fn describe(&self, plan: &Plan, step: Step) -> String {
        let node = |host: usize| format!("n{}", host + 1);
        match step {
            Step::Write(host) => {
                format!("{} is asked to write w{}", node(host), self.ledger.writes.len())
            }
            Step::End(host) => format!("{} is asked to end the session", node(host)),
            Step::Read(host) => format!("{} is asked to read the session", node(host)),
            Step::Deliver(message) => format!("delivered: {}", self.describe_message(message)),
            Step::Drop(message) => format!("dropped: {}", self.describe_message(message)),
            Step::Duplicate(message) => format!("duplicated: {}", self.describe_message(message)),
            Step::Crash(host) => format!("{} crashes", node(host)),
            Step::Start(host) => format!("{} restarts", node(host)),
            Step::Decide => format!("decided: {:?}", plan.commands.get(self.log.decided)),
            Step::Adopt(host) => format!("{} adopts the next view", node(host)),
            Step::AdoptLatest(host) => format!("{} adopts the latest view", node(host)),
            Step::Tick(host) => format!("{} ticks", node(host)),
            Step::Second => format!("{SECOND_MS} ms pass"),
            Step::Interval => format!("{INTERVAL_MS} ms pass"),
        }
    }

    fn describe_message(&self, message: usize) -> String {
        let envelope = &self.in_flight[message].envelope;
        let name = |incarnation| {
            self.host_of(incarnation)
                .map_or_else(|| format!("{incarnation:?}"), |h| format!("n{}", h + 1))
        };
        let content = if let Message::Deltas(batch) = &envelope.message {
            format!("batch {}", batch.number)
        } else if let Message::Ack { batch, refused } = &envelope.message
            && refused.is_empty()
        {
            format!("ack of batch {batch}")
        } else {
            format!("{:?}", envelope.message)
        };
        let from = name(envelope.from);
        let to = name(envelope.to);
        format!("{from} → {to} (epoch {}) {content}", envelope.epoch)
    }

    /// The state of every node in one line.
    pub(super) fn status(&self) -> String {
        let mut parts = Vec::new();
        for (number, host) in self.hosts.iter().enumerate() {
            let Some(process) = &host.process else {
                parts.push(format!("n{} down", number + 1));
                continue;
            };
            let node = &process.node;
            let holds = match node.store().get(KEY) {
                None => "-".to_owned(),
                Some(StateRef::Ended(_)) => "ended".to_owned(),
                Some(StateRef::Alive(copy)) => self.writes_in(counter(copy, SUM)),
            };
            let view = node.view();
            let role = match (node.owns(KEY), node.is_authoritative_for(KEY)) {
                (true, true) => "",
                (true, false) => " unsynced",
                (false, _) => " non-owner",
            };
            let layouts = view.layouts.len();
            parts.push(format!("n{} e{}/{layouts} {holds}{role}", number + 1, view.epoch));
        }
        parts.join("; ")
    }

    fn writes_in(&self, sum: i64) -> String {
        let writes = (0..self.ledger.writes.len()).filter(|number| sum >> number & 1 == 1);
        let writes: Vec<String> = writes.map(|number| format!("w{number}")).collect();
        format!("{{{}}}", writes.join(" "))
    }
}

fn header(node: &mut Node, now: Time) -> SessionHeader {
    let created = node.next_timestamp(now);
    SessionHeader { created, hard_deadline: now.plus(80_000_000), idle_ms: 40_000_000, user: None }
}
