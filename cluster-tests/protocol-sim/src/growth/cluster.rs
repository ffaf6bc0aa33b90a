//! The processes of the measured cluster, and the event queue.

use std::collections::BTreeMap;
use std::iter;

use fastrand::Rng;
use protocol::limits::{
    NEIGHBOURS_PER_SIDE, OUTBOX_SESSIONS_MAX, REPAIR_BYTES_PER_SECOND, TICK_MS,
};
use protocol::wire::Frame;
use protocol::{
    Copies, Envelope, Event, Fencing, FencingPolicy, Heartbeat, LivenessEvent, MemberName,
    MembershipCommand, MembershipState, Node, Options, Standing, StandingEvent, Transmit, View,
    Zone, neighbours,
};
use session::{Incarnation, SessionKey, Slot, Time};

use super::Plan;
use super::load::Visitors;
use super::traffic::Traffic;
use crate::host::{self, BEGIN_MS};
use crate::network::Network;
use crate::queue::EventQueue;
use crate::simulation::log;

/// Shards of a process, as in the library.
const SHARDS: u16 = 16;

/// A process with all its shards.
struct Machine {
    name: MemberName,
    incarnation: Incarnation,
    standing: Standing,
    shards: Vec<Node>,
}

pub(super) enum SimEvent {
    /// A message arrives at a process.
    Message(usize, Box<Envelope>),
    /// A heartbeat arrives at the first process from the second.
    Heartbeat(usize, usize, Heartbeat),
    /// Time passes for the failure detector of a process.
    Tick(usize),
    /// Time passes for its shards.
    ShardTick(usize),
    /// Two processes connect.
    Link(usize, usize),
    /// A visitor creates a session.
    Create(usize),
    /// A visitor whose session was created on that process writes.
    Write(usize),
}

/// A cluster whose members have all joined, and its visitors.
pub(super) struct Cluster {
    pub(super) rng: Rng,
    now_us: u64,
    queue: EventQueue<SimEvent>,
    network: Network,
    /// Ordered by name.
    machines: Vec<Machine>,
    indexes: BTreeMap<Incarnation, usize>,
    pub(super) traffic: Traffic,
    pub(super) visitors: Visitors,
}

impl Cluster {
    /// All members have joined; there are no sessions and no connections yet.
    pub(super) fn new(plan: &Plan, seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let network = Network::new(&mut rng, &[], plan.members);
        let view = view(plan.members, plan.copies);
        let machines: Vec<Machine> = (view.members.iter())
            .filter_map(|member| {
                Some(machine(&view, member.name.clone(), member.incarnation?, seed))
            })
            .collect();
        let indexes = machines.iter().map(|machine| machine.incarnation).zip(0..).collect();
        let mut cluster = Self {
            rng,
            now_us: 0,
            queue: EventQueue::new(),
            network,
            machines,
            indexes,
            traffic: Traffic::default(),
            visitors: Visitors::new(plan),
        };
        cluster.begin(plan.start_ms * 1_000);
        cluster
    }

    /// Schedules all connections and the first comparisons within this time, in microseconds.
    fn begin(&mut self, start_us: u64) {
        for a in 0..self.machines.len() {
            let in_us = self.rng.u64(0..TICK_MS * 1_000);
            self.schedule(in_us, SimEvent::Tick(a));
            let in_us = self.rng.u64(0..start_us);
            self.schedule(in_us, SimEvent::ShardTick(a));
            for b in a + 1..self.machines.len() {
                let in_us = self.rng.u64(0..start_us);
                self.schedule(in_us, SimEvent::Link(a, b));
            }
        }
    }

    // --- getters ---

    pub(super) fn now(&self) -> Time {
        Time(BEGIN_MS + self.now_us / 1_000)
    }

    pub(super) fn machines(&self) -> usize {
        self.machines.len()
    }

    /// Number of sessions and bytes on each process.
    pub(super) fn held(&self) -> impl Iterator<Item = (usize, usize)> {
        self.machines.iter().map(|machine| {
            let held =
                machine.shards.iter().map(|node| (node.store().sessions(), node.store().bytes()));
            held.fold((0, 0), |sum, held| (sum.0 + held.0, sum.1 + held.1))
        })
    }

    /// True if that process is authoritative for `key`.
    pub(super) fn is_authoritative_for(&self, machine: usize, key: SessionKey) -> bool {
        self.machines[machine].shards[shard_of(key)].is_authoritative_for(key)
    }

    // --- events ---

    pub(super) fn run_for(&mut self, ms: u64) {
        let until_us = self.now_us + ms * 1_000;
        while let Some((at_us, event)) = self.queue.pop(until_us) {
            self.now_us = at_us;
            self.handle_event(event);
        }
        self.now_us = until_us;
    }

    pub(super) fn schedule(&mut self, in_us: u64, event: SimEvent) {
        self.queue.push(self.now_us + in_us, event);
    }

    fn handle_event(&mut self, event: SimEvent) {
        let now = self.now();
        match event {
            SimEvent::Message(to, envelope) => {
                let shard = usize::from(envelope.shard);
                if let Some(from) = self.indexes.get(&envelope.from) {
                    let name = self.machines[*from].name.clone();
                    self.machines[to].standing.handle_received(&name, now);
                }
                self.drive(to, shard, |node, now| {
                    node.handle_message(envelope.from, *envelope, now);
                });
            }
            SimEvent::Heartbeat(to, from, beat) => {
                let name = self.machines[from].name.clone();
                self.machines[to].standing.handle_heartbeat(&name, beat, now);
                self.settle(to);
            }
            SimEvent::Tick(machine) => {
                self.machines[machine].standing.handle_tick(now);
                self.settle(machine);
                self.schedule(TICK_MS * 1_000, SimEvent::Tick(machine));
            }
            SimEvent::ShardTick(machine) => {
                self.drive_all(machine, Node::handle_tick);
                // Without faults a tick only starts comparisons, but it looks at every peer. So
                // large clusters tick less often: a thousand members once a second.
                let interval_ms = TICK_MS.max(self.machines.len() as u64);
                self.schedule(interval_ms * 1_000, SimEvent::ShardTick(machine));
            }
            SimEvent::Link(a, b) => {
                for (machine, peer) in [(a, b), (b, a)] {
                    let name = self.machines[peer].name.clone();
                    let incarnation = self.machines[peer].incarnation;
                    self.machines[machine].standing.handle_up(&name, incarnation, now);
                    self.settle(machine);
                }
            }
            SimEvent::Create(visitor) => self.create(visitor),
            SimEvent::Write(home) => self.write(home),
        }
    }

    /// Handles the output of a process's failure detector.
    fn settle(&mut self, machine: usize) {
        while let Some(event) = self.machines[machine].standing.poll_event() {
            // Without faults, the shards need not doubt.
            let StandingEvent::Liveness(event) = event else { continue };
            match event {
                LivenessEvent::Send(name, beat) => {
                    let to = self.machines.binary_search_by(|machine| machine.name.cmp(&name));
                    let Ok(to) = to else { continue };
                    self.traffic.count(None, &Frame::Heartbeat(beat));
                    self.post(machine, to, SimEvent::Heartbeat(to, machine, beat));
                }
                // The shards start with all peers reachable.
                LivenessEvent::Reachable(..) => {}
                LivenessEvent::Suspected(_, incarnation) => {
                    self.drive_all(machine, |node, now| {
                        node.handle_reachable(incarnation, false, now);
                    });
                }
                LivenessEvent::Clock(state) => {
                    self.drive_all(machine, |node, _| node.handle_clock(state));
                }
            }
        }
    }

    fn drive_all(&mut self, machine: usize, mut act: impl FnMut(&mut Node, Time)) {
        for shard in 0..usize::from(SHARDS) {
            self.drive(machine, shard, &mut act);
        }
    }

    /// Runs an action on a shard, then sends its messages and handles its events.
    pub(super) fn drive(
        &mut self,
        machine: usize,
        shard: usize,
        act: impl FnOnce(&mut Node, Time),
    ) {
        let now = self.now();
        let node = &mut self.machines[machine].shards[shard];
        act(node, now);
        let events: Vec<Event> = iter::from_fn(|| node.poll_event()).collect();
        let sent: Vec<Transmit> = iter::from_fn(|| node.poll_transmit(now)).collect();
        for Transmit { to, lane, envelope } in sent {
            let Some(to) = self.indexes.get(&to).copied() else { continue };
            if envelope.message.wants_answer() {
                let name = self.machines[to].name.clone();
                self.machines[machine].standing.liveness.handle_request_sent(&name, now);
            }
            let frame = Frame::Envelope(envelope);
            self.traffic.count(Some(lane), &frame);
            if let Frame::Envelope(envelope) = frame {
                self.post(machine, to, SimEvent::Message(to, Box::new(envelope)));
            }
        }
        for event in events {
            self.handle_node_event(event);
        }
    }

    fn post(&mut self, from: usize, to: usize, event: SimEvent) {
        let [at_us, _] = self.network.arrivals(
            &mut self.rng,
            &mut crate::Coverage::default(),
            from,
            to,
            self.now_us,
        );
        if let Some(at_us) = at_us {
            self.queue.push(at_us, event);
        }
    }
}

fn machine(view: &View, name: MemberName, incarnation: Incarnation, seed: u64) -> Machine {
    let options = Options {
        shards: SHARDS,
        jitter_seed: seed ^ incarnation.0,
        outbox_sessions_max: OUTBOX_SESSIONS_MAX / usize::from(SHARDS),
        repair_bytes_per_second: REPAIR_BYTES_PER_SECOND / u64::from(SHARDS),
        session_events: true,
        ..Options::new(incarnation, name.clone())
    };
    let own = view.members.iter().filter(|member| member.name == name).cloned().collect();
    let alone = View { epoch: view.epoch - 1, members: own, layouts: Vec::new(), ..view.clone() };
    let now = Time(BEGIN_MS);
    let node = |shard: u16| {
        let jitter_seed = options.jitter_seed.wrapping_add(u64::from(shard));
        let mut node =
            Node::new(Options { shard, jitter_seed, ..options.clone() }, alone.clone(), now);
        // Before the view, because afterwards each peer would cost a tick.
        let members = view.members.iter().filter_map(|member| member.incarnation);
        for peer in members.filter(|peer| *peer != incarnation) {
            node.handle_reachable(peer, true, now);
        }
        node.handle_view(view.clone(), now);
        node
    };
    let fencing = Fencing::new(name.clone(), FencingPolicy::Serve, &alone, None);
    let mut standing = Standing::new(incarnation, fencing);
    standing.liveness.handle_neighbours(neighbours(view, &name, NEIGHBOURS_PER_SIDE), now);
    Machine { name, incarnation, standing, shards: (0..SHARDS).map(node).collect() }
}

/// The view after all members have joined and the transition has ended.
fn view(members: usize, copies: Copies) -> View {
    let mut state = MembershipState::new(Slot::COUNT);
    let decide = |state: &mut MembershipState, command: MembershipCommand| {
        let done = state.apply(state.view().epoch + 1, &command);
        debug_assert!(done.is_ok(), "{done:?}");
    };
    decide(&mut state, log::begin(copies));
    for member in 0..u16::try_from(members).unwrap_or(u16::MAX) {
        decide(&mut state, log::join(host::name(member), Zone::default(), 1));
    }
    // There are no sessions, so every owner has caught up.
    while let Some(epoch) = state.view().next_layout().map(|layout| layout.epoch) {
        for incarnation in state.unsynced().collect::<Vec<Incarnation>>() {
            decide(&mut state, MembershipCommand::Synced { incarnation, epoch });
        }
    }
    state.view().clone()
}

/// The shard that holds the slot of `key`.
pub(super) fn shard_of(key: SessionKey) -> usize {
    usize::from(key.slot().number() / (Slot::COUNT / SHARDS))
}
