//! Two nodes of one shard in memory, and the sessions that the measurements store on them.

use protocol::limits::{
    OUTBOX_SESSIONS_MAX, REPAIR_BYTES_PER_SECOND, REPAIR_INTERVAL_MS, RETURN_WITHIN_MS, TICK_MS,
};
use protocol::wire::{Frame, WIRE_VERSION};
use protocol::{
    Ack, ClockState, Commit, CommitOutcome, Copies, Envelope, Event, Lifecycle, MemberName, Node,
    Options, Rules, Ticket, Transmit, View,
};
use session::{
    AttributeName, Edit, EncodedValue, Incarnation, SessionHeader, SessionKey, SessionLimits, Time,
    UserName,
};

const START: Time = Time(1_800_000_000_000);
const NAMES: [&str; 2] = ["a", "b"];

/// Two members that are synced. Messages between them are encoded and arrive at once.
pub(crate) struct Pair {
    pub(crate) nodes: [Node; 2],
    pub(crate) now: Time,
    tickets: u64,
}

impl Pair {
    pub(crate) fn new() -> Self {
        let incarnation = |index| Incarnation::of_start(START, index);
        let mut view = View::fixed(NAMES.map(MemberName::from), Copies::All);
        for (index, name) in (0..).zip(NAMES) {
            view.started(&name.into(), incarnation(index));
        }
        let nodes = [0, 1].map(|index| {
            let mut node = Node::new(options(index, incarnation(index)), view.clone(), START);
            node.handle_clock(ClockState::Right);
            node.handle_reachable(incarnation(1 - index), true, START);
            node
        });
        let mut pair = Self { nodes, now: START, tickets: 0 };
        while !pair.nodes.iter().all(Node::is_synced) {
            pair.advance(TICK_MS);
        }
        pair
    }

    /// Advances the time, and exchanges all messages. No request is waiting for an event.
    pub(crate) fn advance(&mut self, ms: u64) {
        self.now = self.now.plus(ms);
        for node in &mut self.nodes {
            node.handle_tick(self.now);
        }
        self.exchange();
        for node in &mut self.nodes {
            while node.poll_event().is_some() {}
        }
    }

    /// Delivers messages until no node has any.
    pub(crate) fn exchange(&mut self) {
        loop {
            let now = self.now;
            let transmits: Vec<Transmit> = (self.nodes.iter_mut())
                .flat_map(|node| std::iter::from_fn(|| node.poll_transmit(now)))
                .collect();
            if transmits.is_empty() {
                return;
            }
            for Transmit { to, envelope, .. } in transmits {
                let receiver = usize::from(to == self.nodes[1].incarnation());
                // Copies in the same process must not share memory.
                let envelope = over_the_wire(envelope);
                self.nodes[receiver].handle_message(envelope.from, envelope, now);
            }
        }
    }

    pub(crate) fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    /// Creates a session on the first node, which replicates it to the second.
    pub(crate) fn create(&mut self, key: SessionKey, user: Option<&str>, edits: Vec<Edit>) {
        let header = SessionHeader {
            created: self.nodes[0].next_timestamp(self.now),
            hard_deadline: self.now.plus(24 * 3_600_000),
            idle_ms: 30 * 60_000,
            user: user.map(|user| UserName::new(user).expect("a short name")),
        };
        let commit = self.commit(key, Lifecycle::Create(header), edits);
        let (ticket, now) = (self.ticket(), self.now);
        self.nodes[0].commit(ticket, commit, now.plus(1_000), now);
        self.exchange();
        let answer = self.nodes[0].poll_event();
        assert!(matches!(answer, Some(Event::Committed(_, CommitOutcome::Done(_)))), "{answer:?}");
    }

    /// A commit at the version of the first node.
    pub(crate) fn commit(&self, key: SessionKey, lifecycle: Lifecycle, edits: Vec<Edit>) -> Commit {
        let context = self.nodes[0].store().version(key);
        Commit { key, lifecycle, context, edits, level: Ack::Local }
    }
}

fn options(index: u16, incarnation: Incarnation) -> Options {
    Options {
        user_limit: None,
        session_events: false,
        incarnation,
        name: NAMES[usize::from(index)].into(),
        shard: 0,
        shards: 1,
        digest_seed: 7,
        jitter_seed: u64::from(index),
        outbox_sessions_max: OUTBOX_SESSIONS_MAX,
        repair_interval_ms: REPAIR_INTERVAL_MS,
        repair_bytes_per_second: REPAIR_BYTES_PER_SECOND,
        ack_timeout_ms: 1_000,
        return_within_ms: RETURN_WITHIN_MS,
        bytes_max: usize::MAX,
        limits: SessionLimits::default(),
        rules: Rules::default(),
    }
}

pub(crate) fn over_the_wire(envelope: Envelope) -> Envelope {
    match Frame::decode(&Frame::Envelope(envelope).encode(WIRE_VERSION)) {
        Ok(Frame::Envelope(envelope)) => envelope,
        other => unreachable!("an envelope was decoded as {other:?}"),
    }
}

/// A key like a hash: consecutive numbers are in different slots.
pub(crate) fn key(number: u32) -> SessionKey {
    let half = |odd: u64| (u64::from(number) + 1).wrapping_mul(odd).to_be_bytes();
    let mut key = [0; SessionKey::BYTES];
    key[..8].copy_from_slice(&half(0x9e37_79b9_7f4a_7c15));
    key[8..].copy_from_slice(&half(0xc2b2_ae3d_27d4_eb4f));
    // The first bit after the prefix marks keys of users.
    key[3] &= 0x7f;
    SessionKey(key)
}

/// Writes a register.
pub(crate) fn set(name: &str, bytes: usize) -> Edit {
    let name = AttributeName::new(name).expect("a short name");
    Edit::SetRegister(name, EncodedValue::from(vec![b'x'; bytes]))
}

/// Three registers with 200 bytes: what most sessions have.
pub(crate) fn typical() -> Vec<Edit> {
    vec![set("cart", 120), set("language", 10), set("last_page", 70)]
}

/// 64 registers with 16 kB.
pub(crate) fn large() -> Vec<Edit> {
    (0..64).map(|number| set(&format!("attribute{number}"), 250)).collect()
}
