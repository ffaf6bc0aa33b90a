//! Synced nodes without faults, for measurements of single calls and of memory. All messages arrive
//! at once.

use protocol::limits::TICK_MS;
use protocol::wire::Frame;
use protocol::{
    Ack, ClockState, Commit, CommitOutcome, Copies, Envelope, Event, Lifecycle, Node, Options,
    Ticket, Transmit, View,
};
use session::{Edit, EncodedValue, Incarnation, SessionHeader, SessionKey, Time, UserName};

use crate::{client, host};

/// The same shard of up to three members with a fixed view. Requests go to the first member.
pub struct Lockstep<const N: usize> {
    /// The shard of each member.
    pub nodes: [Node; N],
    /// The time on all clocks.
    pub now: Time,
    tickets: u64,
}

impl<const N: usize> Lockstep<N> {
    /// Starts the nodes with the options that `configure` sets, and waits until they are synced.
    pub fn new(configure: impl Fn(&mut Options)) -> Self {
        let now = Time(host::BEGIN_MS);
        let members: [Options; N] = std::array::from_fn(|index| {
            let incarnation = Incarnation::of_start(now, index as u16);
            let mut options = Options::new(incarnation, ["a", "b", "c"][index].into());
            options.jitter_seed = index as u64;
            configure(&mut options);
            options
        });
        let mut view = View::fixed(members.iter().map(|member| member.name.clone()), Copies::All);
        for member in &members {
            view.started(&member.name, member.incarnation);
        }
        let nodes = members.each_ref().map(|options| {
            let mut node = Node::new(options.clone(), view.clone(), now);
            node.handle_clock(ClockState::Right);
            for peer in members.iter().filter(|peer| peer.name != options.name) {
                node.handle_reachable(peer.incarnation, true, now);
            }
            node
        });
        let mut cluster = Self { nodes, now, tickets: 0 };
        while !cluster.nodes.iter().all(Node::is_synced) {
            cluster.advance(TICK_MS);
        }
        cluster
    }

    /// Advances the time, and exchanges all messages. No request is waiting for an event.
    pub fn advance(&mut self, ms: u64) {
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
    pub fn exchange(&mut self) {
        loop {
            let now = self.now;
            let transmits: Vec<Transmit> = (self.nodes.iter_mut())
                .flat_map(|node| std::iter::from_fn(|| node.poll_transmit(now)))
                .collect();
            if transmits.is_empty() {
                return;
            }
            for Transmit { envelope, .. } in transmits {
                // Copies in the same process must not share memory.
                self.deliver(over_the_wire(envelope));
            }
        }
    }

    /// Passes a message to its receiver.
    pub fn deliver(&mut self, envelope: Envelope) {
        if let Some(node) = self.nodes.iter_mut().find(|node| node.incarnation() == envelope.to) {
            node.handle_message(envelope.from, envelope, self.now);
        }
    }

    /// The ticket for the next request.
    pub fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    /// Creates a session with a lifetime of a day and an idle timeout of half an hour.
    pub fn create(&mut self, key: SessionKey, user: Option<UserName>, edits: Vec<Edit>) {
        let created = self.nodes[0].next_timestamp(self.now);
        let hard_deadline = self.now.plus(24 * 3_600_000);
        let header = SessionHeader { created, hard_deadline, idle_ms: 30 * 60_000, user };
        self.execute(key, Lifecycle::Create(header), edits);
    }

    /// Executes a commit and replicates it. Panics if the commit fails.
    pub fn execute(&mut self, key: SessionKey, lifecycle: Lifecycle, edits: Vec<Edit>) {
        let commit = self.commit(key, lifecycle, edits);
        let ticket = self.ticket();
        let now = self.now;
        self.nodes[0].commit(ticket, commit, now.plus(1_000), now);
        self.exchange();
        let answer = std::iter::from_fn(|| self.nodes[0].poll_event())
            .find(|event| matches!(event, Event::Committed(..)));
        assert!(
            matches!(answer, Some(Event::Committed(_, CommitOutcome::Done(_)))),
            "{answer:?} at {now:?}"
        );
    }

    /// A commit at the version of the first node.
    pub fn commit(&self, key: SessionKey, lifecycle: Lifecycle, edits: Vec<Edit>) -> Commit {
        let context = self.nodes[0].store().version(key);
        Commit { key, lifecycle, context, edits, level: Ack::Local }
    }
}

/// The envelope after it was encoded and decoded.
pub fn over_the_wire(envelope: Envelope) -> Envelope {
    match Frame::decode(&Frame::Envelope(envelope).encode()) {
        Ok(Frame::Envelope(envelope)) => envelope,
        other => unreachable!("an envelope was decoded as {other:?}"),
    }
}

/// A key like a hash: consecutive numbers are in different slots.
pub fn key(number: u32) -> SessionKey {
    let half = |odd: u64| (u64::from(number) + 1).wrapping_mul(odd).to_be_bytes();
    let mut key = [0; SessionKey::BYTES];
    key[..8].copy_from_slice(&half(0x9e37_79b9_7f4a_7c15));
    key[8..].copy_from_slice(&half(0xc2b2_ae3d_27d4_eb4f));
    // The first bit after the prefix marks keys of users.
    key[3] &= 0x7f;
    SessionKey(key)
}

/// Writes a register of this size.
pub fn set(name: &str, bytes: usize) -> Edit {
    Edit::SetRegister(client::name(name), EncodedValue::from(vec![b'x'; bytes]))
}
