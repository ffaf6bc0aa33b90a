//! One state of the exploration: real nodes, the messages in flight, the membership log, and the
//! history that the checks need.

use std::rc::Rc;

use protocol::{
    Envelope, Event, MemberName, MembershipCommand, MembershipState, Node, Options, Ticket, View,
    Zone,
};
use session::{Incarnation, SessionKey, Slot, Time};

use super::fingerprint::StateHasher;
use super::ledger::Ledger;
use super::plan::{EventBudget, Plan, PlannedChange, SLOTS, names};
use crate::Violation;
use crate::simulation::log;

/// The only session.
pub(super) const KEY: SessionKey = SessionKey([0; SessionKey::BYTES]);

/// Time at the start.
pub(super) const BEGIN: Time = Time(1_800_000_000_000);

/// Ticket of the commit that creates the session before the exploration begins. It names no write.
pub(super) const SETUP_TICKET: Ticket = Ticket(1_000);

/// Ticket of read requests.
pub(super) const READ_TICKET: Ticket = Ticket(2_000);

/// A running process.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) incarnation: Incarnation,
    pub(super) node: Rc<Node>,
    /// Hash of the node's state.
    fingerprint: u128,
    /// Number of views of the log that it has adopted.
    pub(super) adopted: usize,
}

#[derive(Clone, Default)]
pub(super) struct Host {
    pub(super) process: Option<Process>,
    pub(super) starts: u64,
}

/// A message in flight.
pub(super) struct InFlight {
    fingerprint: u128,
    pub(super) envelope: Envelope,
}

/// The membership log, or the fixed view.
#[derive(Clone)]
pub(super) struct Log {
    pub(super) membership_state: MembershipState,
    /// All views so far.
    pub(super) views: Vec<View>,
    /// Number of planned commands that have been applied.
    pub(super) decided: usize,
}

impl Log {
    /// The latest view.
    pub(super) fn view(&self) -> &View {
        &self.views[self.views.len() - 1]
    }

    /// Applies a command; returns false if it changes nothing.
    fn decide(&mut self, command: &MembershipCommand) -> bool {
        let index = self.membership_state.view().epoch + 1;
        let done = self.membership_state.apply(index, command).is_ok();
        if done {
            self.views.push(self.membership_state.view().clone());
        }
        done
    }
}

/// One state of the exploration.
#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) now: Time,
    pub(super) hosts: Vec<Host>,
    /// Messages in flight, ordered by hash.
    pub(super) in_flight: Vec<Rc<InFlight>>,
    pub(super) log: Rc<Log>,
    pub(super) ledger: Ledger,
    pub(super) budget: EventBudget,
}

impl Cluster {
    /// A cluster without running processes.
    pub(super) fn empty(plan: &Plan) -> Self {
        let mut log = Log {
            membership_state: MembershipState::new(SLOTS),
            views: vec![View::fixed(names(plan.hosts), plan.copies)],
            decided: 0,
        };
        if !plan.fixed {
            log.views.clear();
            log.decide(&log::begin(plan.copies));
        }
        Self {
            now: BEGIN,
            hosts: vec![Host::default(); plan.hosts],
            in_flight: Vec::new(),
            log: Rc::new(log),
            ledger: Ledger::default(),
            budget: plan.budget,
        }
    }

    /// A hash of everything that influences the future.
    pub(super) fn fingerprint(&self) -> u128 {
        let process = |p: &Process| (p.incarnation, p.fingerprint, p.adopted);
        let host = |host: &Host| (host.starts, host.process.as_ref().map(process));
        let hosts: Vec<_> = self.hosts.iter().map(host).collect();
        let in_flight: Vec<u128> =
            self.in_flight.iter().map(|message| message.fingerprint).collect();
        let log = (&self.log.membership_state, self.log.views.len(), self.log.decided);
        StateHasher::of(&(self.now, hosts, in_flight, log, &self.ledger, self.budget))
    }

    // --- getters ---

    pub(super) fn process(&self, host: usize) -> Option<&Process> {
        self.hosts[host].process.as_ref()
    }

    pub(super) fn processes(&self) -> impl Iterator<Item = &Process> {
        self.hosts.iter().filter_map(|host| host.process.as_ref())
    }

    /// The host that runs this process.
    pub(super) fn host_of(&self, incarnation: Incarnation) -> Option<usize> {
        (0..self.hosts.len())
            .find(|host| self.process(*host).is_some_and(|p| p.incarnation == incarnation))
    }

    /// True if that process is a member in the latest view.
    pub(super) fn is_member(&self, incarnation: Incarnation) -> bool {
        self.log.view().contains(incarnation)
    }

    /// True if the latest view records the slot as lost.
    pub(super) fn is_loss_accepted(&self) -> bool {
        self.log.view().losses.contains_key(&slot())
    }

    // --- events ---

    /// Starts a process on that host. With agreed views, it joins.
    pub(super) fn start(&mut self, plan: &Plan, host: usize) -> Result<(), Violation> {
        let name = names(plan.hosts)[host].clone();
        self.hosts[host].starts += 1;
        let starts = self.hosts[host].starts;
        let log = Rc::make_mut(&mut self.log);
        let incarnation = if plan.fixed {
            let incarnation = Incarnation::of_start(
                self.now.plus(starts),
                u16::try_from(host).unwrap_or(u16::MAX),
            );
            let last = log.views.len() - 1;
            log.views[last].started(&name, incarnation);
            incarnation
        } else {
            log.decide(&log::join(name.clone(), Zone::default(), starts));
            Incarnation(log.view().epoch)
        };
        self.ledger.note_layouts(self.log.view());
        let view = self.log.view().clone();
        let options = Options {
            shards: Slot::COUNT / SLOTS,
            outbox_sessions_max: 1_000,
            ..Options::new(incarnation, name)
        };
        let node = Node::new(options, view.clone(), self.now);
        let adopted = self.log.views.len();
        let fingerprint = 0;
        self.hosts[host].process =
            Some(Process { incarnation, node: Rc::new(node), fingerprint, adopted });
        self.drive(host, |_, _| {})?;
        for peer in (0..self.hosts.len()).filter(|peer| *peer != host) {
            let Some(other) = self.process(peer).map(|process| process.incarnation) else {
                continue;
            };
            if plan.fixed {
                self.drive(peer, |node, now| node.handle_view(view.clone(), now))?;
            }
            self.drive(peer, |node, now| node.handle_reachable(incarnation, true, now))?;
            self.drive(host, |node, now| node.handle_reachable(other, true, now))?;
        }
        Ok(())
    }

    /// The process of that host crashes, and its peers notice.
    pub(super) fn crash(&mut self, host: usize) -> Result<(), Violation> {
        let Some(process) = self.hosts[host].process.take() else { return Ok(()) };
        self.ledger.crashed(&process);
        self.in_flight.retain(|message| message.envelope.to != process.incarnation);
        for peer in 0..self.hosts.len() {
            self.drive(peer, |node, now| node.handle_reachable(process.incarnation, false, now))?;
        }
        Ok(())
    }

    /// Applies the next command of the plan.
    pub(super) fn decide(&mut self, plan: &Plan) -> Result<(), Violation> {
        let Some(change) = plan.commands.get(self.log.decided) else { return Ok(()) };
        Rc::make_mut(&mut self.log).decided += 1;
        let member = |host: usize| {
            let name: MemberName = names(plan.hosts)[host].clone();
            self.log.view().members.iter().find(|m| m.name == name).and_then(|m| m.incarnation)
        };
        let command = match change {
            PlannedChange::Join(host) => return self.start(plan, *host),
            PlannedChange::Drain(host) => {
                member(*host).map(|incarnation| MembershipCommand::Drain { incarnation })
            }
            PlannedChange::Remove(host) => member(*host)
                .map(|incarnation| MembershipCommand::Remove { incarnation, accept_loss: false }),
            PlannedChange::Resize(count) => {
                Some(MembershipCommand::Resize { copies: crate::copies(*count) })
            }
        };
        if let Some(command) = command {
            let done = Rc::make_mut(&mut self.log).decide(&command);
            self.ledger.note_layouts(self.log.view());
            if let (true, MembershipCommand::Remove { incarnation, .. }) = (done, &command) {
                self.check_removal(*incarnation)?;
            }
        }
        Ok(())
    }

    /// The host adopts the next view, or the latest one.
    pub(super) fn adopt(&mut self, host: usize, latest: bool) -> Result<(), Violation> {
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        process.adopted = if latest { self.log.views.len() } else { process.adopted + 1 };
        let view = self.log.views[process.adopted - 1].clone();
        self.drive(host, |node, now| node.handle_view(view, now))
    }

    /// Time passes, and every node handles a tick.
    pub(super) fn advance(&mut self, ms: u64) -> Result<(), Violation> {
        self.now = self.now.plus(ms);
        (0..self.hosts.len()).try_for_each(|host| self.drive(host, Node::handle_tick))
    }

    /// Delivers the message with that index.
    pub(super) fn deliver(&mut self, number: usize) -> Result<(), Violation> {
        let message = self.in_flight.remove(number);
        let Some(host) = self.host_of(message.envelope.to) else { return Ok(()) };
        let envelope = message.envelope.clone();
        self.drive(host, |node, now| node.handle_message(envelope.from, envelope, now))
    }

    /// Runs an action on a node, then collects its messages, checks its state and handles its
    /// events.
    pub(super) fn drive(
        &mut self,
        host: usize,
        act: impl FnOnce(&mut Node, Time),
    ) -> Result<(), Violation> {
        let now = self.now;
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        let before = Rc::clone(&process.node);
        let node = Rc::make_mut(&mut process.node);
        act(node, now);
        let events: Vec<Event> = std::iter::from_fn(|| node.poll_event()).collect();
        let sent: Vec<_> = std::iter::from_fn(|| node.poll_transmit(now)).collect();
        process.fingerprint = StateHasher::of(node);
        for transmit in sent {
            if self.host_of(transmit.to).is_some() {
                self.put_in_flight(transmit.envelope);
            }
        }
        self.observe(host, &before)?;
        for event in events {
            self.handle_event(host, event)?;
        }
        Ok(())
    }

    fn put_in_flight(&mut self, envelope: Envelope) {
        let fingerprint = StateHasher::of(&envelope);
        let position = self.in_flight.partition_point(|message| message.fingerprint < fingerprint);
        self.in_flight.insert(position, Rc::new(InFlight { fingerprint, envelope }));
    }

    /// Duplicates the message with that index.
    pub(super) fn duplicate(&mut self, number: usize) {
        let copy = Rc::clone(&self.in_flight[number]);
        self.in_flight.insert(number, copy);
    }

    /// True if the message equals the one before it.
    pub(super) fn is_repeated(&self, number: usize) -> bool {
        number > 0 && self.in_flight[number].fingerprint == self.in_flight[number - 1].fingerprint
    }

    fn handle_event(&mut self, host: usize, event: Event) -> Result<(), Violation> {
        match event {
            Event::Committed(ticket, outcome) => self.committed(host, ticket, outcome),
            Event::Opened(_, opened) => self.opened(host, &opened),
            Event::Synced(epoch) => {
                let incarnation = self.process(host).map(|process| process.incarnation);
                if let Some(incarnation) = incarnation.filter(|_| !self.log.view().is_fixed()) {
                    Rc::make_mut(&mut self.log)
                        .decide(&MembershipCommand::Synced { incarnation, epoch });
                    self.ledger.note_layouts(self.log.view());
                }
                Ok(())
            }
            Event::Violation(peer, violation) => Err(Violation::by(
                host,
                "V10",
                format!("reports a violation by {peer:?}: {violation}"),
            )),
            Event::RangeRead(..)
            | Event::Session(_)
            | Event::Behind(..)
            | Event::LossAccepted(_)
            | Event::GaveUp(_)
            | Event::Locked(..)
            | Event::Removed => Ok(()),
        }
    }
}

/// The slot of the session.
pub(super) const fn slot() -> Slot {
    KEY.slot()
}
