//! A few nodes of one shard with a simulated network and clock, all in memory, like `Pair` in
//! quinn.
//!
//! Every message is encoded and decoded. Tests can cut links, lose single messages and set clocks
//! ahead. Heartbeats use the same links, so peers become suspected as in a real process. [`Net`]
//! checks the invariants at every tick.

mod checks;
mod inspect;
pub(crate) mod membership;
mod requests;

use std::collections::{BTreeMap, BTreeSet};

use protocol::limits::{HEARTBEAT_MS, TICK_MS};
use protocol::wire::Frame;
use protocol::wire::parts::{self, Assembler};
use protocol::{
    CommitOutcome, Copies, Envelope, Event, Fencing, FencingPolicy, Heartbeat, LivenessEvent,
    MemberName, MemoryPressure, Message, Node, OpenOutcome, Options, RangePage, SessionEvent,
    Standing, StandingEvent, Ticket, View, Violation,
};
use session::{
    AttributeName, Edit, EncodedValue, Incarnation, SessionId, SessionKey, Slot, Time, UserName,
    VersionVector,
};

pub(crate) use inspect::{is_deltas, is_forward, is_repair, is_replication};
use membership::Membership;
pub(crate) use requests::bare_commit;

/// When the first node starts.
pub(crate) const START: Time = Time(1_800_000_000_000);

const LATENCY_MS: u64 = 2;

/// Longest time that a test waits for a condition, in simulated milliseconds.
const TIME_LIMIT_MS: u64 = 120_000;

pub(crate) const REQUEST_MS: u64 = 5_000;

pub(crate) const LIFE_MS: u64 = 3_600_000;

pub(crate) const IDLE_MS: u64 = 600_000;

enum Payload {
    Frame(Vec<u8>),
    Heartbeat(Heartbeat),
}

struct Packet {
    from: usize,
    to: usize,
    incarnation: Incarnation,
    sent: Payload,
}

/// One member: its process, if it runs, and the events for its application.
pub(crate) struct Host {
    name: MemberName,
    node: Option<Node>,
    /// Random start number of its process.
    start: u64,
    pub(crate) standing: Standing,
    /// How far its clock is ahead, in milliseconds.
    ahead_ms: u64,
    /// While true, its process gets no ticks, and the packets for it are lost.
    pub(crate) is_paused: bool,
    pub(crate) opened: BTreeMap<Ticket, OpenOutcome>,
    pub(crate) committed: BTreeMap<Ticket, CommitOutcome>,
    pub(crate) ranges: BTreeMap<Ticket, Option<RangePage>>,
    pub(crate) locked: BTreeMap<Ticket, bool>,
    pub(crate) violations: Vec<(Incarnation, Violation)>,
    /// Epochs of the layouts in which its process has reported to be synced.
    pub(crate) synced: Vec<u64>,
    /// Later epochs that its process has heard of.
    pub(crate) behind: Vec<u64>,
    pub(crate) lost: Vec<Slot>,
    pub(crate) given_up: Vec<MemberName>,
    pub(crate) session_events: Vec<SessionEvent>,
    /// True once its process knows that it is no longer a member.
    pub(crate) removed: bool,
    /// Version and last access of each live session at the last check; `None` for ended ones.
    seen: BTreeMap<SessionKey, Option<(VersionVector, Time)>>,
}

type LossFilter = Box<dyn FnMut(&Envelope) -> bool>;

pub(crate) struct Net {
    pub(crate) now: Time,
    pub(crate) hosts: Vec<Host>,
    packets: BTreeMap<(Time, u64), Packet>,
    sequence: u64,
    cut: BTreeSet<(usize, usize)>,
    pub(crate) latency_ms: u64,
    /// Bandwidth of each direction, if it is limited. Heartbeats have a connection of their own.
    pub(crate) bytes_per_second: Option<u64>,
    busy_until: BTreeMap<(usize, usize), Time>,
    loses: Option<LossFilter>,
    options: fn(&mut Options),
    tickets: u64,
    membership: Option<Membership>,
    /// All messages since the test last cleared this log, lost or not.
    pub(crate) log: Vec<Envelope>,
    /// False if messages are forged; then copies may differ and nodes accuse each other.
    pub(crate) is_correct: bool,
    contents: checks::Contents,
}

pub(crate) fn name(text: &str) -> AttributeName {
    AttributeName::new(text).expect("a name")
}

pub(crate) fn set(text: &str, value: &str) -> Edit {
    Edit::SetRegister(name(text), value.into())
}

/// A key; different numbers are in different slots.
pub(crate) fn key(number: u16) -> SessionKey {
    key_in(number, 0)
}

pub(crate) fn key_in(slot: u16, number: u16) -> SessionKey {
    let mut key = [0; SessionKey::BYTES];
    key[..2].copy_from_slice(&(slot << 4).to_be_bytes());
    key[2..4].copy_from_slice(&number.to_be_bytes());
    SessionKey(key)
}

/// It exchanges no lists: a test says whom a node needs.
fn standing(name: MemberName) -> Standing {
    let fencing = Fencing::new(name, FencingPolicy::Serve, &View::fixed([], Copies::All), None);
    Standing::new(Incarnation(0), fencing)
}

impl Net {
    pub(crate) fn synced(count: usize) -> Self {
        Self::synced_with(count, |_| {})
    }

    pub(crate) fn synced_with(count: usize, options: fn(&mut Options)) -> Self {
        let mut net = Self::started(count, options);
        net.run_until("all nodes are synced", |net| {
            net.nodes().all(Node::is_synced) && net.has_converged()
        });
        net.run_ms(100);
        net.log.clear();
        net
    }

    /// `count` nodes that have just started and know each other.
    pub(crate) fn started(count: usize, options: fn(&mut Options)) -> Self {
        let mut net = Self::down(count, options);
        for host in 0..count {
            net.start(host);
        }
        net
    }

    pub(crate) fn down(count: usize, options: fn(&mut Options)) -> Self {
        let names = ["a", "b", "c", "d", "e"];
        let hosts = names[..count].iter().map(|name| Host {
            name: (*name).into(),
            node: None,
            start: 0,
            standing: standing((*name).into()),
            ahead_ms: 0,
            is_paused: false,
            opened: BTreeMap::new(),
            committed: BTreeMap::new(),
            ranges: BTreeMap::new(),
            locked: BTreeMap::new(),
            violations: Vec::new(),
            synced: Vec::new(),
            behind: Vec::new(),
            lost: Vec::new(),
            given_up: Vec::new(),
            session_events: Vec::new(),
            removed: false,
            seen: BTreeMap::new(),
        });
        Self {
            now: START,
            hosts: hosts.collect(),
            packets: BTreeMap::new(),
            sequence: 0,
            cut: BTreeSet::new(),
            latency_ms: LATENCY_MS,
            bytes_per_second: None,
            busy_until: BTreeMap::new(),
            loses: None,
            options,
            tickets: 0,
            membership: None,
            log: Vec::new(),
            is_correct: true,
            contents: checks::Contents::new(),
        }
    }

    // --- faults ---

    /// Cuts the link between two hosts in both directions.
    pub(crate) fn cut(&mut self, a: usize, b: usize) {
        self.cut.extend([(a, b), (b, a)]);
    }

    /// Cuts the links between a host and all others.
    pub(crate) fn isolate(&mut self, host: usize) {
        (0..self.hosts.len()).for_each(|other| self.cut(host, other));
    }

    /// Restores all links.
    pub(crate) fn reconnect(&mut self) {
        self.cut.clear();
    }

    /// The connection between two hosts goes down or up, and both notice at once, as with QUIC.
    /// Otherwise, nodes do not notice an interruption shorter than a few heartbeats.
    pub(crate) fn set_link(&mut self, a: usize, b: usize, up: bool) {
        for (host, other) in [(a, b), (b, a)] {
            let (peer, now) = (self.incarnation(other), self.time(host));
            let name = self.hosts[other].name.clone();
            if up {
                self.hosts[host].standing.handle_up(&name, peer, now);
            } else {
                self.hosts[host].standing.handle_down(&name, now);
            }
            self.drain(host);
        }
    }

    /// Messages for which `loses` returns true are lost. Heartbeats are not affected.
    pub(crate) fn lose(&mut self, loses: impl FnMut(&Envelope) -> bool + 'static) {
        self.loses = Some(Box::new(loses));
    }

    /// The deltas and the repair messages of this host are lost, so its writes stay there.
    pub(crate) fn lose_replication_from(&mut self, host: usize) {
        let sender = self.incarnation(host);
        self.lose(move |envelope| envelope.from == sender && is_replication(envelope));
    }

    /// This host gets only the sessions that it fetches. Its comparisons begin, and never end.
    pub(crate) fn lose_sessions_to(&mut self, host: usize) {
        let receiver = self.incarnation(host);
        self.lose(move |envelope| {
            let is_list = matches!(envelope.message, Message::List { .. });
            envelope.to == receiver && (is_deltas(envelope) || is_list)
        });
    }

    pub(crate) fn lose_nothing(&mut self) {
        self.loses = None;
    }

    pub(crate) fn set_ahead(&mut self, host: usize, ms: u64) {
        self.hosts[host].ahead_ms = ms;
    }

    pub(crate) fn crash(&mut self, host: usize) {
        self.hosts[host].node = None;
    }

    /// The process crashes, and another one starts before any peer has noticed.
    pub(crate) fn restart(&mut self, host: usize) {
        self.crash(host);
        self.run_ms(10);
        self.start(host);
    }

    /// Starts a member's process, which introduces itself to all others.
    pub(crate) fn start(&mut self, host: usize) {
        let index = u16::try_from(host).expect("few hosts");
        let incarnation = Incarnation::of_start(self.now, index);
        let names = self.hosts.iter().map(|host| host.name.clone());
        let mut view = View::fixed(names, Copies::All);
        view.started(&self.hosts[host].name, incarnation);
        self.start_as(host, incarnation, view, None);
    }

    /// Starts a process, and connects it to all others.
    fn start_as(
        &mut self,
        host: usize,
        incarnation: Incarnation,
        view: View,
        removed: Option<Node>,
    ) {
        let mut options = Options::new(incarnation, self.hosts[host].name.clone());
        (options.jitter_seed, options.session_events) = (host as u64, true);
        (self.options)(&mut options);
        let (jitter_seed, now) = (options.jitter_seed, self.time(host));
        let target = &mut self.hosts[host];
        if removed.is_none() {
            target.standing = standing(target.name.clone());
        }
        target.standing.handle_view(&view, Some(incarnation), now);
        let mut node = removed.unwrap_or_else(|| Node::before_join(options));
        node.handle_join(incarnation, jitter_seed, view, now);
        node.handle_clock(target.standing.liveness.clock());
        target.node = Some(node);
        target.seen.clear();
        target.synced.clear();
        target.removed = false;
        for other in 0..self.hosts.len() {
            if other != host && self.runs(other) {
                self.introduce(host, other);
                self.introduce(other, host);
            }
        }
        self.drain(host);
    }

    /// `host` learns the incarnation of `other`.
    fn introduce(&mut self, host: usize, other: usize) {
        let (name, incarnation, now) =
            (self.hosts[other].name.clone(), self.incarnation(other), self.time(host));
        if self.node(host).view().is_fixed() {
            let mut view = self.node(host).view().clone();
            view.started(&name, incarnation);
            self.deliver_given_view(host, view);
        }
        self.hosts[host].standing.handle_up(&name, incarnation, now);
        self.drain(host);
    }

    // --- time ---

    /// Advances to the next event: the arrival of a message, or a tick.
    pub(crate) fn step(&mut self) {
        let tick = Time((self.now.0 / TICK_MS + 1) * TICK_MS);
        let arrival = self.packets.keys().next().map_or(tick, |(time, _)| *time);
        self.now = tick.min(arrival).max(self.now);
        while let Some(entry) = self.packets.first_entry().filter(|e| e.key().0 <= self.now) {
            let packet = entry.remove();
            self.deliver(packet);
        }
        if self.now == tick {
            for host in 0..self.hosts.len() {
                self.tick(host);
            }
            self.propagate_views();
            self.check();
        }
    }

    pub(crate) fn run_ms(&mut self, ms: u64) {
        let end = self.now.plus(ms);
        while self.now < end {
            self.step();
        }
    }

    /// Meanwhile `to` keeps hearing from `from`, so that a lost batch does not look like a crash.
    pub(crate) fn run_while_heard(&mut self, from: usize, to: usize, ms: u64) {
        for _ in 0..ms / 100 {
            self.inject(from, to, Message::Pull);
            self.run_ms(100);
        }
    }

    pub(crate) fn run_until(&mut self, what: &str, mut holds: impl FnMut(&Self) -> bool) {
        let end = self.now.plus(TIME_LIMIT_MS);
        while !holds(self) {
            assert!(self.now < end, "timed out waiting until {what}");
            self.step();
        }
    }

    /// Continues until all nodes are equal and all outboxes are empty.
    pub(crate) fn run_until_converged(&mut self) {
        self.run_until("all copies are equal", Self::has_converged);
    }

    fn tick(&mut self, host: usize) {
        let now = self.time(host);
        let target = &mut self.hosts[host];
        if target.node.is_some() && !target.is_paused {
            target.standing.handle_tick(now);
            self.drive(host, |node| node.handle_tick(now));
        }
    }

    fn deliver(&mut self, packet: Packet) {
        let (now, name) = (self.time(packet.to), self.hosts[packet.from].name.clone());
        let target = &mut self.hosts[packet.to];
        if target.node.is_none() || target.is_paused {
            return;
        }
        match packet.sent {
            Payload::Heartbeat(beat) => {
                target.standing.handle_heartbeat(&name, beat, now);
                self.drive(packet.to, |node| node.handle_heartbeat(packet.incarnation, now));
            }
            Payload::Frame(bytes) if parts::needs_parts(&bytes) => {
                let mut assembler = Assembler::default();
                for part in parts::split(&bytes) {
                    if let Some(envelope) = assembler.handle_part(&part).expect("a valid part") {
                        self.handle(packet.to, packet.incarnation, envelope);
                    }
                }
            }
            Payload::Frame(bytes) => match Frame::decode(&bytes) {
                Ok(Frame::Envelope(envelope)) => {
                    self.handle(packet.to, packet.incarnation, envelope);
                }
                other => unreachable!("a node wrote {other:?}"),
            },
        }
    }

    /// Calls the node of a host, and collects the output.
    pub(crate) fn drive(&mut self, host: usize, act: impl FnOnce(&mut Node)) {
        self.observe_standing(host);
        act(self.node_mut(host));
        self.drain(host);
    }

    /// Collects all output of a node and its standing.
    pub(crate) fn drain(&mut self, host: usize) {
        let now = self.time(host);
        self.observe_standing(host);
        let Some(node) = &mut self.hosts[host].node else {
            return;
        };
        let (mut events, mut transmits) = (Vec::new(), Vec::new());
        events.extend(std::iter::from_fn(|| node.poll_event()));
        transmits.extend(std::iter::from_fn(|| node.poll_transmit(now)));
        let target = &mut self.hosts[host];
        for event in events {
            match event {
                Event::Opened(ticket, opened) => {
                    let earlier = target.opened.insert(ticket, opened);
                    assert_eq!(earlier, None, "{ticket:?} is answered once");
                }
                Event::Committed(ticket, outcome) => {
                    let earlier = target.committed.insert(ticket, outcome);
                    assert_eq!(earlier, None, "{ticket:?} is answered once");
                }
                Event::RangeRead(ticket, page) => {
                    let earlier = target.ranges.insert(ticket, page);
                    assert_eq!(earlier, None, "{ticket:?} is answered once");
                }
                Event::Locked(ticket, is_granted) => {
                    let earlier = target.locked.insert(ticket, is_granted);
                    assert_eq!(earlier, None, "{ticket:?} is answered once");
                }
                Event::Session(event) => target.session_events.push(event),
                Event::Synced(epoch) => target.synced.push(epoch),
                Event::Behind(_, epoch) => target.behind.push(epoch),
                Event::LossAccepted(slots) => target.lost.extend(slots),
                Event::Removed => target.removed = true,
                Event::GaveUp(members) => target.given_up.extend(members),
                Event::Violation(incarnation, violation) => {
                    target.violations.push((incarnation, violation));
                }
            }
        }
        for transmit in transmits {
            let to = self.host_of(transmit.to);
            let envelope = transmit.envelope;
            let lost = self.loses.as_mut().is_some_and(|loses| loses(&envelope));
            self.log.push(envelope.clone());
            if let Some(to) = to.filter(|_| !lost) {
                let frame = Frame::Envelope(envelope).encode();
                self.post(host, to, Payload::Frame(frame));
            }
        }
    }

    fn observe_standing(&mut self, host: usize) {
        let now = self.time(host);
        while let Some(event) = self.hosts[host].standing.poll_event() {
            match event {
                StandingEvent::Trust(change) => self.node_mut(host).handle_trust(&change, now),
                StandingEvent::Liveness(event) => self.observe(host, event, now),
            }
        }
    }

    fn observe(&mut self, host: usize, event: LivenessEvent, now: Time) {
        match event {
            LivenessEvent::Send(name, beat) => {
                let to = self.hosts.iter().position(|host| host.name == name).expect("a member");
                self.post(host, to, Payload::Heartbeat(beat));
            }
            LivenessEvent::Reachable(_, peer) => {
                self.node_mut(host).handle_reachable(peer, true, now);
            }
            LivenessEvent::Suspected(_, peer) => {
                self.node_mut(host).handle_reachable(peer, false, now);
            }
            LivenessEvent::Clock(state) => self.node_mut(host).handle_clock(state),
        }
    }

    fn post(&mut self, from: usize, to: usize, sent: Payload) {
        if self.cut.contains(&(from, to)) {
            return;
        }
        let mut departure = self.now;
        if let (Payload::Frame(frame), Some(rate)) = (&sent, self.bytes_per_second) {
            let busy_until = self.busy_until.entry((from, to)).or_default();
            departure = departure.max(*busy_until).plus(frame.len() as u64 * 1_000 / rate);
            *busy_until = departure;
        }
        let incarnation = self.incarnation(from);
        let arrival = departure.plus(self.latency_ms);
        self.sequence += 1;
        self.packets.insert((arrival, self.sequence), Packet { from, to, incarnation, sent });
    }

    pub(crate) fn host_of(&self, incarnation: Incarnation) -> Option<usize> {
        let runs =
            |host: &Host| host.node.as_ref().is_some_and(|node| node.incarnation() == incarnation);
        self.hosts.iter().position(runs)
    }

    /// A forged message arrives at `to`, on the connection with `from`.
    pub(crate) fn inject(&mut self, from: usize, to: usize, message: Message) {
        let (sender, receiver) = (self.incarnation(from), self.incarnation(to));
        let view = self.node(from).view();
        let addressed = envelope((view.generation, view.epoch), sender, receiver, message);
        self.handle(to, sender, addressed);
    }

    /// An envelope arrives at `to`, on the connection with the process `from`.
    pub(crate) fn handle(&mut self, to: usize, from: Incarnation, envelope: Envelope) {
        let now = self.time(to);
        if let Some(name) = self.node(to).view().name_of(from).cloned() {
            self.hosts[to].standing.handle_received(&name, now);
        }
        self.drive(to, |node| node.handle_message(from, envelope, now));
    }
}

/// Generation and epoch of a fixed view.
pub(crate) const FIXED: (u64, u64) = (0, 1);

/// An envelope as a process with enough memory sends it in this view, in the shard of these tests.
pub(crate) fn envelope(
    (generation, epoch): (u64, u64),
    from: Incarnation,
    to: Incarnation,
    message: Message,
) -> Envelope {
    let memory_pressure = MemoryPressure::Low;
    Envelope { generation, epoch, from, to, shard: 0, memory_pressure, message }
}

pub(crate) fn user(name: &str) -> UserName {
    UserName::new(name).expect("a short name")
}

/// The key of one of the user's sessions.
pub(crate) fn key_of(user: &UserName, number: u8) -> SessionKey {
    SessionId::from_random([number; SessionId::BYTES]).with_prefix(user.key().prefix()).key()
}

pub(crate) fn bytes(count: usize) -> EncodedValue {
    EncodedValue::from(vec![7; count])
}

const _: () = assert!(HEARTBEAT_MS.is_multiple_of(TICK_MS));
