//! The measured calls. Each is prepared outside of [`counted`], so only the call itself counts.

use std::hint::black_box;

use protocol::wire::Frame;
use protocol::{Batch, Envelope, Lifecycle, Message, Transmit};
use protocol_sim::lockstep::{Lockstep, key, over_the_wire, set};
use session::{Edit, SessionKey, UserName, VersionVector};

/// The two nodes that the measurements use.
pub(crate) type Pair = Lockstep<2>;

/// How often each call is counted. The result is the average.
pub(crate) const ROUNDS: u64 = 100;

/// Rounds before the first one that counts, so that the allocator has memory of each size.
const WARM_UP_ROUNDS: u64 = 20;

/// Sessions in an encoded batch.
const BATCH_SESSIONS: u32 = 10;

type Case = (&'static str, fn(&mut Fixture));

const CASES: [Case; 6] = [
    ("open", open),
    ("commit", commit),
    ("apply a delta", apply),
    ("extract for repair", extract),
    ("encode a batch of 10", encode),
    ("decode a batch of 10", decode),
];

type Size = (&'static str, fn() -> Vec<Edit>);

const SIZES: [Size; 2] = [("typical", typical), ("large", large)];

/// Three registers with 200 bytes: what most sessions have.
pub(crate) fn typical() -> Vec<Edit> {
    vec![set("cart", 120), set("language", 10), set("last_page", 70)]
}

/// 64 registers with 16 kB.
fn large() -> Vec<Edit> {
    (0..64).map(|number| set(&format!("attribute{number}"), 250)).collect()
}

/// Two nodes with some sessions of one size.
struct Fixture {
    pair: Pair,
    key: SessionKey,
    /// Writes one attribute.
    edit: Edit,
}

/// The names of all measurements, in the order of [`run_all`].
pub(crate) fn names() -> impl Iterator<Item = String> {
    let of_size = |size: &'static str| CASES.iter().map(move |(call, _)| format!("{size}: {call}"));
    SIZES.iter().flat_map(move |(size, _)| of_size(size))
}

/// Runs all measurements, and calls [`finished`] after each.
pub(crate) fn run_all() {
    for (_, edits) in SIZES {
        for (_, case) in CASES {
            case(&mut Fixture::new(&edits()));
            finished();
        }
    }
}

/// Callgrind counts only the instructions of this function.
#[inline(never)]
pub(crate) fn counted(call: &mut dyn FnMut()) {
    call();
    // Keeps the compiler from replacing the call by a jump.
    black_box(());
}

/// Callgrind ends a measurement with this function.
#[inline(never)]
pub(crate) fn finished() {
    black_box(());
}

impl Fixture {
    fn new(edits: &[Edit]) -> Self {
        let mut pair = Pair::new(|_| {});
        let user = UserName::new("alice@example.com").ok();
        for number in 0..1_000 {
            pair.create(key(number), user.clone(), typical());
        }
        for number in 0..BATCH_SESSIONS {
            pair.create(key(1_000 + number), user.clone(), edits.to_vec());
        }
        Self { pair, key: key(1_000), edit: edits[edits.len() / 2].clone() }
    }

    /// Counts `call` on an input that `prepare` makes. `settle` gets the result.
    fn measure<I, O>(
        &mut self,
        mut prepare: impl FnMut(&mut Self) -> I,
        mut call: impl FnMut(&mut Pair, I) -> O,
        mut settle: impl FnMut(&mut Self, O),
    ) {
        for round in 0..WARM_UP_ROUNDS + ROUNDS {
            let mut input = Some(prepare(self));
            let mut output = None;
            let mut call = || output = input.take().map(|input| call(&mut self.pair, input));
            if round < WARM_UP_ROUNDS {
                call();
            } else {
                counted(&mut call);
            }
            if let Some(output) = output {
                settle(self, output);
            }
        }
    }

    /// A batch with whole sessions.
    fn batch(&self) -> Frame {
        let [sender, receiver] = &self.pair.nodes;
        let whole = |number| sender.store().extract(key(1_000 + number), &VersionVector::new());
        let deltas = (0..BATCH_SESSIONS).filter_map(whole).collect();
        Frame::Envelope(Envelope {
            generation: 0,
            epoch: 1,
            from: sender.incarnation(),
            to: receiver.incarnation(),
            shard: 0,
            memory_pressure: sender.memory_pressure(),
            message: Message::Deltas(Batch { number: 1, deltas }),
        })
    }
}

/// A request reads the session, and drops its copy.
fn open(fixture: &mut Fixture) {
    let key = fixture.key;
    fixture.measure(
        |fixture| fixture.pair.ticket(),
        |pair, ticket| {
            pair.nodes[0].open(ticket, key, None, pair.now.plus(1_000), pair.now);
            drop(black_box(pair.nodes[0].poll_event()));
        },
        |_, ()| {},
    );
}

/// A request writes one attribute, and the node makes the batch for its peer.
fn commit(fixture: &mut Fixture) {
    let key = fixture.key;
    let edit = fixture.edit.clone();
    fixture.measure(
        |fixture| {
            (fixture.pair.ticket(), fixture.pair.commit(key, Lifecycle::Keep, vec![edit.clone()]))
        },
        |pair, (ticket, commit)| {
            pair.nodes[0].commit(ticket, commit, pair.now.plus(1_000), pair.now);
            drop(black_box(pair.nodes[0].poll_event()));
            pair.nodes[0].poll_transmit(pair.now)
        },
        deliver,
    );
}

/// The peer merges the delta of such a write, and acknowledges it.
fn apply(fixture: &mut Fixture) {
    let key = fixture.key;
    let edit = fixture.edit.clone();
    fixture.measure(
        |fixture| {
            let commit = fixture.pair.commit(key, Lifecycle::Keep, vec![edit.clone()]);
            let ticket = fixture.pair.ticket();
            let now = fixture.pair.now;
            let node = &mut fixture.pair.nodes[0];
            node.commit(ticket, commit, now.plus(1_000), now);
            node.poll_event();
            let sent = node.poll_transmit(now).expect("a batch for the peer");
            (sent.envelope.from, over_the_wire(sent.envelope))
        },
        |pair, (from, envelope)| {
            pair.nodes[1].handle_message(from, envelope, pair.now);
            pair.nodes[1].poll_transmit(pair.now)
        },
        deliver,
    );
}

/// Delivers a message, and all messages that it causes.
fn deliver(fixture: &mut Fixture, sent: Option<Transmit>) {
    fixture.pair.deliver(sent.expect("a message").envelope);
    fixture.pair.exchange();
}

/// A peer that lacks the session has asked for it.
fn extract(fixture: &mut Fixture) {
    let key = fixture.key;
    let nothing = VersionVector::new();
    fixture.measure(
        |_| {},
        |pair, ()| drop(black_box(pair.nodes[0].store().extract(key, &nothing))),
        |_, ()| {},
    );
}

fn encode(fixture: &mut Fixture) {
    let frame = fixture.batch();
    fixture.measure(|_| {}, |_, ()| drop(black_box(frame.encode())), |_, ()| {});
}

fn decode(fixture: &mut Fixture) {
    let bytes = fixture.batch().encode();
    fixture.measure(|_| {}, |_, ()| drop(black_box(Frame::decode(&bytes))), |_, ()| {});
}
