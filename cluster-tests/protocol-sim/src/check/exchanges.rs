//! Checks, from the messages alone, that a process starts comparisons after a peer is suspected and
//! resends batches in time.

use std::collections::BTreeMap;

use protocol::limits::{
    BATCHES_REMEMBERED_MAX, MEMORY_PRESSURE_VALID_MS, RETRANSMIT_MS_MAX, RETRANSMIT_MS_MIN,
};
use protocol::{Envelope, Lane, MemoryPressure, Message, View};
use session::{Incarnation, SessionKey, Slot, Time};

use crate::Violation;
use crate::host::Process;
use crate::simulation::Simulation;

/// During a comparison, the node that started it sends a request at least this often, in
/// milliseconds: it repeats a request after one second without an answer.
const REQUEST_INTERVAL_MS: u64 = 3_000;

/// The same after a barrier: if its answers are lost, the next one follows within 5 s (rule B7).
const BARRIER_INTERVAL_MS: u64 = 5_000;

/// A required comparison must begin within this time, in milliseconds: after a stalled comparison,
/// the next one begins half a second later.
const COMPARE_WITHIN_MS: u64 = 1_000;

/// The messages between one process and one peer.
#[derive(Default)]
struct Exchange {
    /// The last memory pressure that the peer reported, and when.
    pressure: Option<(MemoryPressure, Time)>,
    /// Until when a running comparison with the peer may send nothing.
    may_compare_until: Time,
    /// Since when a comparison with the peer is due because another peer is suspected.
    due_since: Option<Time>,
    /// Batches without an acknowledgement: when each was sent, and whether it is overdue.
    in_flight: BTreeMap<u64, (Time, bool)>,
    /// How often the retransmission delay has doubled since the last acknowledgement.
    backoffs: u32,
}

impl Exchange {
    const fn note_request(&mut self, next_by: Time) {
        self.may_compare_until = next_by;
        self.due_since = None;
    }
}

/// The messages between one process and its peers, and the state of its store.
#[derive(Default)]
pub(crate) struct Exchanges {
    peers: BTreeMap<Incarnation, Exchange>,
    /// Number of batches that became overdue so far.
    overdue: u64,
    /// Size of the store before the current step, in bytes.
    pub(super) bytes: usize,
    /// Shows whether anything but evictions has freed memory since; see `evictions.rs`.
    pub(super) removal_counts: (u64, usize),
}

impl Exchanges {
    /// The process received a message; `acked` is the number of the batch that it acknowledges.
    pub(crate) fn note_received(
        &mut self,
        from: Incarnation,
        pressure: MemoryPressure,
        acked: Option<u64>,
        now: Time,
    ) {
        let peer = self.peers.entry(from).or_default();
        peer.pressure = Some((pressure, now));
        if acked.is_some_and(|number| peer.in_flight.remove(&number).is_some()) {
            peer.backoffs = 0;
        }
    }

    /// The peer became reachable or suspected: the process forgets what is in flight to it.
    pub(crate) fn connected(&mut self, peer: Incarnation) {
        let peer = self.peers.entry(peer).or_default();
        peer.in_flight.clear();
        peer.backoffs = 0;
        peer.due_since = None;
    }

    fn note_envelope(&mut self, lane: Lane, envelope: &Envelope, now: Time) {
        let peer = self.peers.entry(envelope.to).or_default();
        match &envelope.message {
            Message::Need { wants, .. } if wants.is_empty() => {
                peer.note_request(now.plus(BARRIER_INTERVAL_MS));
            }
            Message::Root { .. }
            | Message::Compare { .. }
            | Message::Need { .. }
            | Message::Compared { .. } => peer.note_request(now.plus(REQUEST_INTERVAL_MS)),
            // Rule B1 is for the batches of the outbox. Those of touches take the other lane.
            Message::Deltas(batch) if lane == Lane::Live => {
                peer.in_flight.insert(batch.number, (now, false));
            }
            Message::Deltas(_)
            | Message::Ack { .. }
            | Message::Fetch { .. }
            | Message::Fetched { .. }
            | Message::FetchRange { .. }
            | Message::FetchedRange { .. }
            | Message::Forward { .. }
            | Message::Forwarded { .. }
            | Message::Confirm { .. }
            | Message::Confirmed { .. }
            | Message::Same { .. }
            | Message::Digests { .. }
            | Message::List { .. }
            | Message::Supplied { .. }
            | Message::Pull
            | Message::Lock(_)
            | Message::Locked(_)
            | Message::Unlock(_) => {}
        }
    }

    /// Counts the batches to members that became overdue.
    pub(crate) fn tick(&mut self, view: &View, now: Time) {
        for (_, peer) in
            self.peers.iter_mut().filter(|(incarnation, _)| view.contains(**incarnation))
        {
            let delay_ms = (RETRANSMIT_MS_MIN << peer.backoffs).min(RETRANSMIT_MS_MAX);
            let late = now.minus(delay_ms);
            let waiting = peer.in_flight.values_mut().filter(|(sent, over)| !over && *sent < late);
            let before = self.overdue;
            waiting.for_each(|(_, over)| {
                *over = true;
                self.overdue += 1;
            });
            peer.backoffs = (peer.backoffs + u32::from(self.overdue > before)).min(8);
            while peer.in_flight.len() > BATCHES_REMEMBERED_MAX {
                peer.in_flight.pop_first();
            }
        }
    }

    /// True if the peer recently reported high memory pressure.
    pub(super) fn is_short(&self, peer: Incarnation, now: Time) -> bool {
        let pressure = self.peers.get(&peer).and_then(|peer| peer.pressure);
        pressure.is_some_and(|(pressure, at)| {
            pressure > MemoryPressure::Low && now.since(at) < MEMORY_PRESSURE_VALID_MS
        })
    }
}

/// The number of the batch that the message acknowledges, if any.
pub(crate) const fn acked(message: &Message) -> Option<u64> {
    if let Message::Ack { batch, .. } = message { Some(*batch) } else { None }
}

impl Simulation {
    /// Notes a message that the host sends.
    pub(crate) fn note_sent_message(&mut self, host: usize, lane: Lane, envelope: &Envelope) {
        let now = self.hosts[host].now(self.now_us);
        if let Some(process) = &mut self.hosts[host].process {
            process.exchanges.note_envelope(lane, envelope, now);
        }
    }

    /// B1: a batch without an acknowledgement is resent after one second. The delay doubles with
    /// each resend until the next acknowledgement. With barriers, the time depends on their answers.
    pub(crate) fn check_resent(&self, host: usize) -> Result<(), Violation> {
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        let resent = process.node.counters().batches_resent;
        let due = process.exchanges.overdue;
        if resent < due && !self.scenario.barriers {
            let detail = format!("has resent {resent} batches, {due} were due");
            return Err(Violation::by(host, "B1 delay", detail));
        }
        Ok(())
    }

    /// The host suspects a peer whose last writes may have reached only some of the others. It must
    /// now compare itself with each of them.
    pub(crate) fn note_suspected(&mut self, host: usize, silent: Incarnation) {
        let now = self.hosts[host].now(self.now_us);
        let Some(process) = &mut self.hosts[host].process else { return };
        if !process.node.view().contains(silent) {
            return;
        }
        for (_, peer) in
            process.exchanges.peers.iter_mut().filter(|(incarnation, _)| **incarnation != silent)
        {
            if now >= peer.may_compare_until {
                peer.due_since = peer.due_since.or(Some(now));
            }
        }
    }

    /// R1: when a peer is suspected, the others compare their data.
    pub(crate) fn check_compares(&mut self, host: usize) -> Result<(), Violation> {
        let now = self.hosts[host].now(self.now_us);
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let is_late = |since: &mut Time| now.since(*since) > COMPARE_WITHIN_MS;
        let peers = process.exchanges.peers.iter_mut();
        let late: Vec<Incarnation> = peers
            .filter_map(|(incarnation, peer)| peer.due_since.take_if(is_late).map(|_| *incarnation))
            .collect();
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        let is_reachable = |incarnation: Incarnation| {
            process.node.lags().any(|lag| lag.peer == incarnation && lag.reachable)
        };
        let mut idle = late.into_iter().filter(|incarnation| is_reachable(*incarnation));
        match idle.find(|incarnation| self.share_a_slot(host, process.incarnation, *incarnation)) {
            None => Ok(()),
            Some(peer) => {
                let detail = format!("suspects a peer and does not compare itself with {peer:?}");
                Err(Violation::by(host, "R1 suspected", detail))
            }
        }
    }

    /// True if both own a common slot in the view of that host.
    fn share_a_slot(&self, host: usize, a: Incarnation, b: Incarnation) -> bool {
        let Some(agreed) = self.adopted(host) else { return !self.scenario.is_agreed() };
        let both =
            |slot: Slot| agreed.placement.is_owner(slot, a) && agreed.placement.is_owner(slot, b);
        self.settings.slots().any(both)
    }
}

impl Process {
    /// The peer became reachable or suspected.
    pub(crate) fn note_connection(&mut self, peer: Incarnation, is_reachable: bool, now: Time) {
        self.exchanges.connected(peer);
        let is_member = self.node.view().contains(peer);
        self.node.handle_reachable(peer, is_reachable, now);
        if is_member {
            // The node handles this like a tick.
            self.exchanges.tick(self.node.view(), now);
        }
    }

    /// The other owners of the session in the view of this process.
    pub(crate) fn others(&self, key: SessionKey) -> Vec<Incarnation> {
        self.node.owners(key).into_iter().filter(|owner| *owner != self.incarnation).collect()
    }
}
