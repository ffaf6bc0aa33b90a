//! Handles the events at a host, and the output of its node.

use protocol::limits::DIRECT_ACK_ROUND_TRIP_MS_MIN;
use protocol::limits::TICK_MS;
use protocol::wire::Frame;
use protocol::{Envelope, Event, LivenessEvent, Message, StandingEvent, Ticket, Transmit};
use session::{Delta, Edit, Time};

use super::{Arrival, EDGE_MS, Phase, SimEvent, Simulation, Violation};
use crate::check::exchanges;
use crate::coverage::CoveragePoint;
use crate::host::Host;

/// Size of the frame header, addresses and QUIC overhead, in bytes.
const HEADER_BYTES: usize = 100;

impl Simulation {
    pub(super) fn arrive(&mut self, host: usize, arrival: Arrival) -> Result<(), Violation> {
        if self.hosts[host].paused {
            self.waiting[host].push_back(arrival);
            self.coverage.hit(CoveragePoint::Paused);
            return Ok(());
        }
        let now = self.hosts[host].now(self.now_us);
        match arrival {
            Arrival::Message(from, envelope) => {
                self.trace(|_| format!("n{} ← {from:?} {:?}", host + 1, envelope.message));
                self.ended_before = self.ended_in(host, &envelope);
                let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
                if let Message::Forward { request, .. } = &envelope.message {
                    let is_new = self.oracle.forwards.insert((from, *request));
                    self.coverage.hit_if(!is_new, CoveragePoint::ForwardTwice);
                    // In every third run, backups acknowledge straight to the sender (rule F3).
                    if self.settings.seed.is_multiple_of(3) {
                        process.node.handle_round_trip(from, DIRECT_ACK_ROUND_TRIP_MS_MIN);
                    }
                }
                let foreign = process.node.view().generation != envelope.generation;
                let view = process.node.view();
                let later_ack = matches!(envelope.message, Message::Ack { .. })
                    && envelope.generation == view.generation
                    && envelope.epoch > view.epoch;
                let forwarded = matches!(
                    envelope.message,
                    Message::Forwarded { .. } | Message::Confirmed { .. }
                );
                let pressure = envelope.memory_pressure;
                let acked = exchanges::acked(&envelope.message);
                let strangers = process.node.counters().strangers;
                process.node.handle_message(from, *envelope, now);
                if process.node.counters().strangers == strangers {
                    process.exchanges.note_received(from, pressure, acked, now);
                }
                if let Some(name) = process.node.view().name_of(from) {
                    process.standing.handle_received(name, now);
                }
                self.handling_forwarded = forwarded;
                self.handling_later_ack = later_ack && self.scenario.is_agreed();
                if foreign && self.scenario.is_agreed() {
                    self.check_ignored(host)?;
                }
            }
            Arrival::Heartbeat(peer, incarnation, beat) => {
                let present = self.hosts[peer].incarnation() == Some(incarnation);
                let name = self.hosts[peer].name.clone();
                let connected = self.is_connected(host, peer);
                let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
                if present && connected {
                    process.standing.handle_heartbeat(&name, beat, now);
                    self.settle(host)?;
                    let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
                    process.node.handle_heartbeat(incarnation, now);
                }
            }
            Arrival::View(agreed) => self.receive_view(host, &agreed)?,
            Arrival::Begin(request) => self.begin_request(host, request),
            Arrival::Touch(request) => self.touch(host, request),
            Arrival::Finish(request) => self.finish_request(host, request)?,
            Arrival::Tick => {
                let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
                process.standing.handle_tick(now);
                process.standing.review(now);
                self.send_list_reports(host);
                self.settle(host)?;
                let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
                process.node.handle_tick(now);
                process.exchanges.tick(process.node.view(), now);
                self.schedule_arrival(TICK_MS * 1_000, host, Arrival::Tick);
                self.note_tick(host, now);
                self.check_resent(host)?;
                self.settle(host)?;
                return self.check_compares(host);
            }
        }
        self.settle(host)
    }

    /// Notes the situations in which a host ticks during the storm.
    fn note_tick(&mut self, host: usize, now: Time) {
        let (Some(process), Phase::Storm) = (&self.hosts[host].process, self.phase) else { return };
        let off_ms = now.0.abs_diff(self.true_time().0);
        self.coverage.hit_if(off_ms > 0, CoveragePoint::ClockOff);
        self.coverage.hit_if(off_ms == EDGE_MS.unsigned_abs(), CoveragePoint::ClockAtEdge);
        self.coverage.hit_if(off_ms > EDGE_MS.unsigned_abs(), CoveragePoint::ClockWrong);
        let has_given_up = process.node.lags().any(|lag| !lag.reachable)
            && process.node.unavailable_reason(now).is_none();
        self.coverage.hit_if(has_given_up, CoveragePoint::PresumedDead);
    }

    /// Processes all output of a host, in the order that the protocol requires.
    pub(crate) fn settle(&mut self, host: usize) -> Result<(), Violation> {
        let now = self.hosts[host].now(self.now_us);
        self.settle_node(host)?;
        while let Some(event) = self.poll_standing(host) {
            let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
            let event = match event {
                StandingEvent::Liveness(event) => event,
                StandingEvent::Trust(change) => {
                    process.node.handle_trust(&change, now);
                    continue;
                }
            };
            let mut suspected = None;
            match event {
                LivenessEvent::Send(name, beat) => {
                    let incarnation = process.incarnation;
                    if let Some(to) = self.hosts.iter().position(|h| h.name == name) {
                        self.transmit(host, to, &Arrival::Heartbeat(host, incarnation, beat));
                    }
                }
                LivenessEvent::Reachable(_, incarnation) => {
                    process.note_connection(incarnation, true, now);
                }
                LivenessEvent::Suspected(name, incarnation) => {
                    let is_distant = !process.standing.liveness.is_neighbour(&name);
                    self.coverage.hit_if(is_distant, CoveragePoint::DistantSilent);
                    process.note_connection(incarnation, false, now);
                    suspected = Some(incarnation);
                }
                LivenessEvent::Clock(state) => process.node.handle_clock(state),
            }
            self.settle_node(host)?;
            if let Some(incarnation) = suspected {
                self.note_suspected(host, incarnation);
            }
        }
        Ok(())
    }

    fn poll_standing(&mut self, host: usize) -> Option<StandingEvent> {
        self.hosts[host].process.as_mut()?.standing.poll_event()
    }

    /// A connection loses no report of the list of members: it waits until the peer can take it.
    fn send_list_reports(&mut self, host: usize) {
        let Some(mut process) = self.hosts[host].process.take() else { return };
        let sender = self.hosts[host].name.clone();
        process.standing.fencing.send_reports(|name, report| {
            let Some(to) = self.hosts.iter().position(|it| it.name == *name) else { return false };
            let is_open = !self.network.is_cut(host, to) && !self.hosts[to].paused;
            let now = self.hosts[to].now(self.now_us);
            let Some(peer) = self.hosts[to].process.as_mut().filter(|_| is_open) else {
                return false;
            };
            peer.standing.fencing.handle_report(&sender, report.clone(), now);
            true
        });
        self.hosts[host].process = Some(process);
    }

    fn settle_node(&mut self, host: usize) -> Result<(), Violation> {
        let now = self.hosts[host].now(self.now_us);
        let mut removed = false;
        loop {
            let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
            let Some(event) = process.node.poll_event() else { break };
            match event {
                Event::Opened(Ticket(ticket), opened) => self.opened(host, ticket, opened)?,
                Event::Committed(Ticket(ticket), outcome) => {
                    self.committed(host, ticket, outcome)?;
                }
                Event::Session(event) => {
                    let incarnation = process.incarnation;
                    let processes = self.hosts.iter().filter_map(|host| host.process.as_ref());
                    let is_noticed = processes
                        .filter(|other| other.incarnation != incarnation)
                        .any(|other| other.node.is_authoritative_for(event.key));
                    self.oracle.reports.add(self.now_us, incarnation, &event, is_noticed);
                    self.trace(|_| format!("n{} reports {event:?}", host + 1));
                }
                Event::Synced(epoch) => {
                    process.synced.insert(epoch);
                    self.trace(|_| format!("n{} synced in {epoch}", host + 1));
                    if self.scenario.is_agreed() {
                        self.check_synced(host, epoch)?;
                        self.propose_wanted_commands(host);
                    }
                }
                Event::Behind(generation, epoch) => self.pull(host, generation, epoch),
                Event::LossAccepted(slots) => {
                    self.trace(|_| format!("n{} reports {} lost slots", host + 1, slots.len()));
                }
                Event::RangeRead(..) => {}
                Event::Removed => removed = true,
                Event::GaveUp(_) | Event::Locked(..) => {}
                Event::Violation(peer, violation) => {
                    let detail = format!("reports a violation by {peer:?}: {violation}");
                    return Err(Violation::by(host, "false report of a violation", detail));
                }
            }
        }
        self.handling_later_ack = false;
        self.handling_forwarded = false;
        // Answers come first: they were given before the changes of the same step.
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        for key in process.node.store_mut().drain_journal() {
            self.observe(host, key)?;
        }
        loop {
            let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
            let Some(transmit) = process.node.poll_transmit(now) else { break };
            self.route(host, transmit)?;
        }
        self.note_store(host);
        if removed { self.leave(host) } else { Ok(()) }
    }

    fn route(&mut self, host: usize, transmit: Transmit) -> Result<(), Violation> {
        let Transmit { to, lane, mut envelope } = transmit;
        let now = self.hosts[host].now(self.now_us);
        if envelope.message.wants_answer()
            && let Some(process) = &mut self.hosts[host].process
            && let Some(name) = process.node.view().name_of(to)
        {
            process.standing.liveness.handle_request_sent(name, now);
        }
        self.note_sent_message(host, lane, &envelope);
        self.count(&envelope);
        self.check_ended_refused(host, &envelope)?;
        let is_target = |h: &Host| h.incarnation() == Some(to);
        let Some(target) = self.hosts.iter().position(is_target) else { return Ok(()) };
        if self.encode_messages {
            let bytes = Frame::Envelope(envelope.clone()).encode();
            match Frame::decode(&bytes) {
                Ok(Frame::Envelope(decoded)) if decoded == envelope => envelope = decoded,
                other => {
                    return Err(Violation::new("W1", format!("{envelope:?} became {other:?}")));
                }
            }
        }
        let from = envelope.from;
        self.transmit(host, target, &Arrival::Message(from, Box::new(envelope)));
        Ok(())
    }

    fn count(&mut self, envelope: &Envelope) {
        self.report.messages += 1;
        self.oracle.count_idle_message(&envelope.message);
        if let Message::Supplied { supply, .. } = &envelope.message {
            self.coverage.hit_if(!supply.deferred.is_empty(), CoveragePoint::BudgetSpent);
        }
    }

    fn transmit(&mut self, from: usize, to: usize, arrival: &Arrival) {
        let bytes = if self.network.has_low_bandwidth() { bytes_of(arrival) } else { 0 };
        let sent = self.network.sent_by(from, to, self.now_us, bytes);
        let arrivals = self.network.arrivals(&mut self.rng, &mut self.coverage, from, to, sent);
        self.coverage.hit_if(sent > self.now_us, CoveragePoint::MessageQueued);
        for (copy, at) in arrivals.into_iter().flatten().enumerate() {
            self.coverage.hit_if(copy > 0, CoveragePoint::MessageDuplicated);
            self.coverage.hit_if(at >= sent + 20_000, CoveragePoint::MessageSlow);
            self.queue.push(at, SimEvent::Arrive(to, arrival.clone()));
        }
    }
}

/// Approximate size of a message on the wire.
fn bytes_of(arrival: &Arrival) -> usize {
    let Arrival::Message(_, envelope) = arrival else { return HEADER_BYTES };
    let sum = |deltas: &[Delta]| deltas.iter().map(Delta::size_bytes).sum::<usize>();
    HEADER_BYTES
        + match &envelope.message {
            Message::Deltas(batch) => sum(&batch.deltas),
            Message::Supplied { supply, .. } => sum(&supply.deltas),
            Message::Fetched { delta, .. } => sum(delta.as_slice()),
            Message::FetchedRange { deltas, .. } => sum(deltas),
            Message::Forward { commit, .. } => commit.edits.iter().map(Edit::size_bytes).sum(),
            Message::List { entries, .. } => entries.len() * 24,
            Message::Digests { slots, .. } => slots.len() * 18,
            Message::Ack { .. }
            | Message::Fetch { .. }
            | Message::FetchRange { .. }
            | Message::Forwarded { .. }
            | Message::Confirm { .. }
            | Message::Confirmed { .. }
            | Message::Root { .. }
            | Message::Same { .. }
            | Message::Compare { .. }
            | Message::Need { .. }
            | Message::Compared { .. }
            | Message::Pull
            | Message::Lock(_)
            | Message::Locked(_)
            | Message::Unlock(_) => 0,
        }
}
