//! Histories: several writers, each with a copy of one session, and messages between them that are
//! lost, duplicated and reordered. This module generates and records them; it checks nothing.

use proptest::collection::vec;
use proptest::prelude::*;
use session::{
    AttributeName, Delta, DeltaBody, Edit, EditError, EncodedValue, HybridClock, Incarnation,
    MissingBase, Session, SessionFragment, SessionHeader, SessionKey, SessionLimits, Time,
    Timestamp, UserName, VersionVector,
};

/// Cases per law unless `PROPTEST_CASES` is set: all laws together run in less than ten seconds.
const CASES: u32 = 10_000;

pub(crate) const KEY: SessionKey = SessionKey([7; 16]);

/// One attribute per kind, and one that writers use as any kind.
pub(crate) const NAMES: [&str; 4] = ["register", "counter", "set", "any"];

const WRITERS: usize = 3;
const STEPS_MAX: usize = 24;
const EDITS_MAX: usize = 4;
const START: Time = Time(1_800_000_000_000);

/// Configuration of a law. Failures are printed, not stored: each becomes a test of its own.
pub(crate) fn config() -> ProptestConfig {
    ProptestConfig { cases: CASES, failure_persistence: None, ..ProptestConfig::default() }
}

/// One event. Indices are taken modulo the number of items.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// A request that opened the session `lag` states ago commits; its delta is sent to all.
    Commit { writer: usize, edits: Vec<Edit>, lag: usize, wait_ms: u64 },
    /// A request uses the session without a change.
    Touch { writer: usize },
    /// A message arrives; with `again`, it arrives once more later.
    Deliver { message: usize, again: bool },
    /// A message is lost.
    Lose { message: usize },
    /// One writer sends another the writes that it lacks.
    Repair { from: usize, to: usize },
}

pub(crate) fn steps() -> impl Strategy<Value = Vec<Step>> {
    vec(step(), 0..STEPS_MAX)
}

fn step() -> impl Strategy<Value = Step> {
    let writer = 0..WRITERS;
    prop_oneof![
        6 => (writer.clone(), vec(edit(), 1..=EDITS_MAX), 0_usize..4, 0_u64..3).prop_map(
            |(writer, edits, lag, wait_ms)| Step::Commit { writer, edits, lag, wait_ms }
        ),
        1 => writer.clone().prop_map(|writer| Step::Touch { writer }),
        6 => (0_usize..64, any::<bool>())
            .prop_map(|(message, again)| Step::Deliver { message, again }),
        2 => (0_usize..64).prop_map(|message| Step::Lose { message }),
        2 => (writer.clone(), writer).prop_map(|(from, to)| Step::Repair { from, to }),
    ]
}

fn edit() -> impl Strategy<Value = Edit> {
    let named = |own: usize| prop_oneof![2 => Just(name(NAMES[own])), 1 => Just(name(NAMES[3]))];
    let value = || (0_u8..8).prop_map(|byte| EncodedValue::from(vec![byte]));
    let element = || (0_u8..3).prop_map(|byte| EncodedValue::from(vec![byte]));
    prop_oneof![
        2 => (named(0), value()).prop_map(|(name, value)| Edit::SetRegister(name, value)),
        1 => (named(0), value()).prop_map(|(name, value)| Edit::CompareAndSet {
            name,
            value,
            expected: None,
        }),
        1 => (0..NAMES.len()).prop_map(|index| Edit::Remove(name(NAMES[index]))),
        3 => (named(1), -3_i64..4).prop_map(|(name, amount)| Edit::Add(name, amount)),
        1 => named(1).prop_map(Edit::Reset),
        4 => (named(2), element()).prop_map(|(name, element)| Edit::Insert(name, element)),
        3 => (named(2), element()).prop_map(|(name, element)| Edit::RemoveElement(name, element)),
    ]
}

pub(crate) fn name(text: &str) -> AttributeName {
    AttributeName::new(text).expect("a short name")
}

/// The header of a session that `writer` created.
pub(crate) fn header(writer: u64) -> SessionHeader {
    let created = HybridClock::new(Incarnation(writer)).next_timestamp(START);
    SessionHeader {
        created,
        hard_deadline: START.plus(86_400_000 + writer),
        idle_ms: 1_800_000,
        user: UserName::new("ada").ok(),
    }
}

pub(crate) fn change_of(delta: Delta) -> SessionFragment {
    match delta.body {
        DeltaBody::Fragment(change) => change,
        DeltaBody::End(_) => unreachable!("nothing here ends a session"),
    }
}

/// A commit with its result.
pub(crate) struct Commit {
    pub(crate) before: Session,
    pub(crate) context: VersionVector,
    pub(crate) stamp: Timestamp,
    pub(crate) edits: Vec<Edit>,
    pub(crate) result: Result<Option<SessionFragment>, EditError>,
}

/// The arrival of a message.
pub(crate) struct Delivery {
    pub(crate) before: Session,
    pub(crate) change: SessionFragment,
    /// The sender's copy when it sent the message.
    pub(crate) whole: Session,
    /// True if the receiver requested it and sent its version.
    pub(crate) is_repair: bool,
    pub(crate) result: Result<(), MissingBase>,
    pub(crate) after: Session,
}

/// A recorded history.
pub(crate) struct History {
    /// All states of all copies; at least one.
    pub(crate) states: Vec<Session>,
    pub(crate) commits: Vec<Commit>,
    pub(crate) deliveries: Vec<Delivery>,
    /// The final copies.
    pub(crate) copies: Vec<Session>,
}

impl History {
    /// Runs `steps` on a new session.
    pub(crate) fn of(steps: &[Step]) -> Self {
        Self::with_header(&header(1), steps)
    }

    /// The same for a session with this header.
    pub(crate) fn with_header(header: &SessionHeader, steps: &[Step]) -> Self {
        let mut run = Run::new(header);
        for step in steps {
            run.step(step);
        }
        let copies = run.copies.iter().map(|copy| copy.session().clone());
        let copies = copies.collect();
        let states = run.copies.into_iter().flat_map(|copy| copy.past).collect();
        Self { states, commits: run.commits, deliveries: run.deliveries, copies }
    }

    /// One of the states, for any number.
    pub(crate) fn state(&self, number: usize) -> &Session {
        &self.states[number % self.states.len()]
    }
}

struct Writer {
    /// All its states; the last one is current.
    past: Vec<Session>,
    clock: HybridClock,
    /// How far its clock is ahead.
    ahead_ms: u64,
}

impl Writer {
    fn session(&self) -> &Session {
        self.past.last().expect("the initial state")
    }
}

struct Message {
    from: usize,
    to: usize,
    change: SessionFragment,
    whole: Session,
    is_repair: bool,
}

struct Run {
    now: Time,
    copies: Vec<Writer>,
    messages: Vec<Message>,
    commits: Vec<Commit>,
    deliveries: Vec<Delivery>,
}

impl Run {
    fn new(header: &SessionHeader) -> Self {
        let copy = |writer: usize| Writer {
            past: vec![Session::new(header.clone())],
            clock: HybridClock::new(Incarnation(writer as u64 + 1)),
            ahead_ms: 2 * writer as u64,
        };
        Self {
            now: START.plus(1),
            copies: (0..WRITERS).map(copy).collect(),
            messages: Vec::new(),
            commits: Vec::new(),
            deliveries: Vec::new(),
        }
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Commit { writer, edits, lag, wait_ms } => {
                self.now = self.now.plus(*wait_ms);
                self.commit(*writer, edits, *lag);
            }
            Step::Touch { writer } => {
                let delta = self.copies[*writer].session().touch(KEY, self.now);
                self.broadcast(*writer, &change_of(delta));
            }
            Step::Deliver { message, again } => self.deliver(*message, *again),
            Step::Lose { message } => {
                if !self.messages.is_empty() {
                    self.messages.swap_remove(message % self.messages.len());
                }
            }
            Step::Repair { from, to } => self.repair(*from, *to),
        }
    }

    fn commit(&mut self, writer: usize, edits: &[Edit], lag: usize) {
        let copy = &mut self.copies[writer];
        let opened = &copy.past[copy.past.len() - 1 - lag % copy.past.len()];
        let edits: Vec<Edit> = edits.iter().map(|edit| as_seen(edit, opened)).collect();
        let context = opened.version.clone();
        copy.clock.observe(&context);
        copy.clock.observe(&copy.session().version.clone());
        let stamp = copy.clock.next_timestamp(self.now.plus(copy.ahead_ms));
        let before = copy.session().clone();
        let result = before
            .make_delta(KEY, &edits, &context, stamp, &SessionLimits::default())
            .map(|delta| delta.map(change_of));
        self.commits.push(Commit { before, context, stamp, edits, result: result.clone() });
        if let Ok(Some(change)) = result {
            self.broadcast(writer, &change);
        }
    }

    /// Applies a change to the writer's copy, and sends it to all others.
    fn broadcast(&mut self, writer: usize, change: &SessionFragment) {
        let mut whole = self.copies[writer].session().clone();
        whole.merge(change).expect("the copy covers the base");
        self.copies[writer].past.push(whole.clone());
        for to in (0..WRITERS).filter(|&to| to != writer) {
            self.messages.push(Message {
                from: writer,
                to,
                change: change.clone(),
                whole: whole.clone(),
                is_repair: false,
            });
        }
    }

    fn deliver(&mut self, number: usize, again: bool) {
        if self.messages.is_empty() {
            return;
        }
        let number = number % self.messages.len();
        let message = &self.messages[number];
        let (from, to) = (message.from, message.to);
        let copy = &mut self.copies[to];
        let before = copy.session().clone();
        let mut after = before.clone();
        let result = after.merge(&message.change);
        if result.is_ok() {
            copy.past.push(after.clone());
        }
        self.deliveries.push(Delivery {
            before,
            change: message.change.clone(),
            whole: message.whole.clone(),
            is_repair: message.is_repair,
            result,
            after,
        });
        if !again {
            self.messages.swap_remove(number);
        }
        if result.is_err() {
            self.repair(from, to);
        }
    }

    /// Sends `to` the writes that it lacks now; the answer is a message like any other.
    fn repair(&mut self, from: usize, to: usize) {
        let whole = self.copies[from].session().clone();
        let base = self.copies[to].session().version.clone();
        self.messages.push(Message {
            from,
            to,
            change: change_of(whole.extract(KEY, &base)),
            whole,
            is_repair: true,
        });
    }
}

/// The edit of a request that has seen the session as `opened`.
fn as_seen(edit: &Edit, opened: &Session) -> Edit {
    match edit {
        Edit::CompareAndSet { name, value, .. } => Edit::CompareAndSet {
            name: name.clone(),
            value: value.clone(),
            expected: opened.attribute(name).and_then(|a| a.since),
        },
        Edit::SetRegister(..)
        | Edit::Remove(_)
        | Edit::Add(..)
        | Edit::Reset(_)
        | Edit::Insert(..)
        | Edit::RemoveElement(..) => edit.clone(),
    }
}
