//! A node with at most one peer, whose clock a test sets.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use protocol::limits::TICK_MS;
use protocol::{
    Ack, ClockState, Commit, CommitOutcome, Copies, CopyUse, Event, KeyRange, Lifecycle, LockState,
    MemberName, Node, OpenOutcome, Options, OwnCopies, RangePage, ReasonToAsk, Ticket, TrustChange,
    View,
};
use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, Incarnation, SessionHeader, SessionKey, SessionLimits, Time,
    Timestamp, VersionVector,
};
use tokio::sync::broadcast::{Receiver, Sender};

use crate::limits::SWEEP_INTERVAL;
use crate::{Host, Lock, Message, NewSession, Result, Settings, WeakKeyspace};

pub(crate) type Keyspace = crate::Keyspace<TestHost>;

#[derive(Clone)]
pub(crate) struct TestHost {
    node: Arc<Mutex<Node>>,
    peer: Option<Arc<Mutex<Node>>>,
    /// While true, the two nodes get each other's writes only if they ask for them.
    pub(crate) is_replication_late: Arc<Mutex<bool>>,
    now: Arc<Mutex<Time>>,
    life_ms_max: Arc<Mutex<u64>>,
    evicts_keys: bool,
    /// If false, this handle must fetch the records.
    pub(crate) has_copies: bool,
    /// The tickets of the locks that were granted.
    granted: Arc<Mutex<BTreeSet<Ticket>>>,
    /// How often a handle has asked for a lock.
    pub(crate) locks: Arc<AtomicU64>,
    /// The channels of the messages that were sent.
    pub(crate) published: Arc<Mutex<Vec<String>>>,
    /// The number of edits in each commit for which a command has waited.
    pub(crate) commits: Arc<Mutex<Vec<usize>>>,
    /// How often a handle has fetched records.
    pub(crate) fetches: Arc<Mutex<usize>>,
    /// While a test holds it, commits take effect but get no answer.
    pub(crate) acknowledgements: Arc<tokio::sync::Mutex<()>>,
    /// While a test holds it, the records that a fetch has read do not arrive.
    pub(crate) fetched_pages: Arc<tokio::sync::Mutex<()>>,
}

/// A handle for a command that arrives now.
pub(crate) fn command(keys: &Keyspace) -> Keyspace {
    keys.for_command(tokio::time::Instant::now())
}

impl TestHost {
    pub(crate) const WAIT_MAX: Duration = Duration::from_millis(200);

    pub(crate) fn new() -> Self {
        Self::with_memory(usize::MAX, false)
    }

    /// A node that evicts keys at this limit.
    pub(crate) fn evicting(bytes_max: usize) -> Self {
        Self::with_memory(bytes_max, true)
    }

    pub(crate) fn with_memory(bytes_max: usize, evicts_keys: bool) -> Self {
        let now = Time(1_800_000_000_000);
        let name = MemberName("a".into());
        let incarnation = Incarnation::of_start(now, 0);
        let mut view = View::fixed([name.clone()], Copies::All);
        view.started(&name, incarnation);
        let options = Options { bytes_max, evicts_keys, ..Options::new(incarnation, name) };
        let mut node = Node::new(options, view, now);
        node.handle_tick(now);
        Self {
            node: Arc::new(node.into()),
            peer: None,
            is_replication_late: Arc::default(),
            now: Arc::new(now.into()),
            life_ms_max: Arc::new(u64::MAX.into()),
            evicts_keys,
            has_copies: true,
            granted: Arc::default(),
            locks: Arc::default(),
            published: Arc::default(),
            commits: Arc::default(),
            fetches: Arc::default(),
            acknowledgements: Arc::default(),
            fetched_pages: Arc::default(),
        }
    }

    /// Two owners of all keys.
    pub(crate) fn pair() -> [Self; 2] {
        let host = Self::new();
        let now = host.cluster_time();
        let processes =
            [("a", Incarnation::of_start(now, 0)), ("b", Incarnation::of_start(now, 1))];
        let mut view = View::fixed(["a".into(), "b".into()], Copies::All);
        for (name, process) in processes {
            view.started(&name.into(), process);
        }
        let [a, b] = [0, 1].map(|own| {
            let (name, process) = processes[own];
            // A write then waits about a second for a lagging owner, so a script stays in time.
            let options = Options { ack_timeout_ms: TICK_MS, ..Options::new(process, name.into()) };
            let mut node = Node::new(options, view.clone(), now);
            node.handle_clock(ClockState::Right);
            node.handle_reachable(processes[1 - own].1, true, now);
            Arc::new(Mutex::new(node))
        });
        let first = Self { node: a.clone(), peer: Some(b.clone()), ..host.clone() };
        first.run_for(Duration::from_secs(10));
        [first, Self { node: b, peer: Some(a), ..host }]
    }

    /// The two nodes have heard nothing of each other for a second.
    pub(crate) fn end_silence(&self) {
        let peer = self.peer.as_ref().unwrap().lock().incarnation();
        self.advance_clock(Duration::from_secs(1));
        let end = TrustChange::SilenceEnded { peers: vec![peer], heartbeat_of: None };
        self.with_node(|node, now| node.handle_trust(&end, now));
    }

    /// Ends a refusal for lack of a majority.
    pub(crate) fn regain_majority(&self) {
        self.with_node(|node, now| {
            node.handle_trust(&TrustChange::Withdrawn(true), now);
            node.handle_trust(&TrustChange::Withdrawn(false), now);
        });
    }

    /// Advances the clock, while the two nodes get their ticks and messages.
    pub(crate) fn run_for(&self, time: Duration) {
        let end = self.cluster_time().plus(time.as_millis().try_into().unwrap());
        while self.cluster_time() < end {
            self.step();
        }
    }

    /// Delivers the waiting messages of the two nodes. If there are none, both get their next tick.
    fn step(&self) {
        let peer = self.peer.as_ref().unwrap();
        let now = self.cluster_time();
        let mut is_quiet = true;
        for (from, to) in [(&self.node, peer), (peer, &self.node)] {
            let mut from = from.lock();
            while let Some(transmit) = from.poll_transmit(now) {
                use protocol::Message::{
                    Fetch, FetchRange, Fetched, FetchedRange, Forward, Forwarded,
                };
                let is_asked = matches!(
                    transmit.envelope.message,
                    Fetch { .. }
                        | Fetched { .. }
                        | FetchRange { .. }
                        | FetchedRange { .. }
                        | Forward { .. }
                        | Forwarded { .. }
                );
                if is_asked || !*self.is_replication_late.lock() {
                    to.lock().handle_message(from.incarnation(), transmit.envelope, now);
                }
                is_quiet = false;
            }
        }
        if is_quiet {
            self.advance_clock(Duration::from_millis(TICK_MS));
            self.with_node(Node::handle_tick);
            peer.lock().handle_tick(self.cluster_time());
        }
    }

    fn poll_event(&self) -> Option<Event> {
        let event = self.node.lock().poll_event()?;
        if let Event::Locked(ticket, true) = event {
            self.granted.lock().insert(ticket);
        }
        Some(event)
    }

    /// Without a peer, the node has the event at once.
    fn next_event(&self) -> Event {
        loop {
            if let Some(event) = self.poll_event() {
                return event;
            }
            self.step();
        }
    }

    /// Starts a keyspace without final names.
    pub(crate) fn keyspace(&self) -> Keyspace {
        Keyspace::start(self, |_| false).unwrap()
    }

    pub(crate) fn advance_clock(&self, by: Duration) {
        self.now.lock().0 += u64::try_from(by.as_millis()).unwrap();
    }

    /// From now on, new records are those of an earlier release: they are not lasting.
    pub(crate) fn write_short_records(&self) {
        *self.life_ms_max.lock() = ABSOLUTE_TIMEOUT_MS_MAX;
    }

    pub(crate) fn write_lasting_records(&self) {
        *self.life_ms_max.lock() = u64::MAX;
    }

    pub(crate) fn with_node<R>(&self, call: impl FnOnce(&mut Node, Time) -> R) -> R {
        call(&mut self.node.lock(), self.cluster_time())
    }

    /// Waits until the sweep has brought the node to a state.
    pub(crate) async fn until_swept(&self, is_done: impl Fn(&Node) -> bool) {
        let swept = async {
            while !self.with_node(|node, _| is_done(node)) {
                tokio::time::sleep(SWEEP_INTERVAL / 100).await;
            }
        };
        tokio::time::timeout(10 * SWEEP_INTERVAL, swept).await.unwrap();
    }

    fn execute(&self, commit: Commit) -> CommitOutcome {
        self.with_node(|node, now| node.commit(Ticket(0), commit, now.plus(1_000), now));
        loop {
            if let Event::Committed(_, outcome) = self.next_event() {
                return outcome;
            }
        }
    }
}

struct TestLock {
    host: TestHost,
    ticket: Ticket,
}

impl Lock for TestLock {
    fn state(&self) -> LockState {
        let state = self.host.with_node(|node, now| node.lock_state(self.ticket, now));
        if state == LockState::Unwanted && !self.host.has_copies {
            LockState::Wanted
        } else {
            state
        }
    }
}

impl Drop for TestLock {
    fn drop(&mut self) {
        self.host.with_node(|node, now| node.unlock(self.ticket, now));
    }
}

impl Host for TestHost {
    fn settings(&self) -> Settings {
        Settings {
            wait_max: Self::WAIT_MAX,
            key_bytes_max: 2 << 20,
            evicts_keys: self.evicts_keys,
            frame_bytes_max: protocol::limits::FRAME_BYTES_MAX,
            session_limits: SessionLimits::default(),
            has_user_limit: false,
        }
    }

    fn register(&self, _: WeakKeyspace<Self>) {
        let need = TrustChange::Need(protocol::PeerNeed::default());
        self.with_node(|node, now| node.handle_trust(&need, now));
    }

    fn cluster_time(&self) -> Time {
        *self.now.lock()
    }

    fn wall_jump_ms(&self) -> i64 {
        0
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn may_restore_sessions(&self) -> bool {
        false
    }

    fn read_own_copies<R>(
        &self,
        key: SessionKey,
        copy_use: CopyUse,
        now: Time,
        read: impl FnOnce(OwnCopies<'_>) -> R,
    ) -> std::result::Result<R, ReasonToAsk> {
        if !self.has_copies {
            return Err(ReasonToAsk::NotOwner);
        }
        self.node.lock().own_copies(key, copy_use, now).map(read)
    }

    /// Each keyspace on this host stands for a node of its own.
    async fn lock(&self, key: SessionKey, stops_writes: bool) -> Result<Arc<dyn Lock>> {
        let ticket = Ticket(1 + self.locks.fetch_add(1, Relaxed));
        let lock = Arc::new(TestLock { host: self.clone(), ticket });
        self.with_node(|node, now| node.lock(ticket, key, stops_writes, now));
        loop {
            while self.poll_event().is_some() {}
            if self.granted.lock().contains(&ticket) {
                return Ok(lock);
            }
            match self.peer {
                Some(_) => self.step(),
                None => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        }
    }

    fn next_timestamp(&self, _: SessionKey) -> Timestamp {
        self.with_node(Node::next_timestamp)
    }

    async fn read_range(&self, range: &KeyRange) -> Result<RangePage> {
        *self.fetches.lock() += 1;
        self.with_node(|node, now| {
            let may_lack =
                node.own_copies(range.first, CopyUse::Hint, now).is_ok_and(|it| it.may_lack());
            let may_fetch = !self.has_copies || self.peer.is_some() || may_lack;
            assert!(may_fetch, "this node has all copies");
            node.read_range(Ticket(0), range.clone(), now.plus(1_000), now);
        });
        let page = loop {
            if let Event::RangeRead(_, page) = self.next_event() {
                break page.ok_or(crate::KeyspaceError::NotReady)?;
            }
        };
        if self.fetched_pages.try_lock().is_err() {
            drop(self.fetched_pages.lock().await);
        }
        Ok(page)
    }

    async fn read_session(&self, key: SessionKey) -> OpenOutcome {
        self.with_node(|node, now| node.open(Ticket(0), key, None, now.plus(1_000), now));
        loop {
            if let Event::Opened(_, outcome) = self.next_event() {
                return outcome;
            }
        }
    }

    async fn create_session(&self, new: NewSession<'_>, _: Duration) -> CommitOutcome {
        let created = self.with_node(Node::next_timestamp);
        let life_ms = new.life_ms.min(*self.life_ms_max.lock());
        let hard_deadline = created.hlc.time().plus(life_ms);
        let header =
            SessionHeader { created, hard_deadline, idle_ms: life_ms, user: Some(new.user) };
        self.execute(Commit {
            key: new.key,
            lifecycle: Lifecycle::Create(header),
            context: VersionVector::new(),
            edits: new.edits.to_vec(),
            level: Ack::All,
        })
    }

    async fn commit(&self, commit: Commit, _: Duration) -> CommitOutcome {
        self.commits.lock().push(commit.edits.len());
        let outcome = self.execute(commit);
        if self.acknowledgements.try_lock().is_err() {
            drop(self.acknowledgements.lock().await);
        }
        outcome
    }

    fn commit_detached(&self, commit: Commit) {
        self.execute(commit);
    }

    fn publish(&self, channel: &[u8], _: &[u8]) -> u64 {
        self.published.lock().push(channel.escape_ascii().to_string());
        0
    }

    fn subscribe(&self) -> Receiver<Message> {
        Sender::new(1).subscribe()
    }
}
