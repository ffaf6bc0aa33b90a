//! Memory use of a node under floods of visits, logins and logouts. This is a separate program,
//! because it measures the memory of the whole process.

use protocol::limits::{
    OUTBOX_SESSIONS_MAX, REPAIR_BYTES_PER_SECOND, REPAIR_INTERVAL_MS, RETURN_WITHIN_MS, TICK_MS,
};
use protocol::{
    Ack, ClockState, Commit, CommitOutcome, Copies, Event, Lifecycle, Node, Options, Rules, Ticket,
    View,
};
use session::{
    AttributeName, Edit, EncodedValue, EndReason, Incarnation, SessionHeader, SessionKey,
    SessionLimits, Time, UserName,
};

const START: Time = Time(1_800_000_000_000);
const SHARDS: u16 = 16;

/// One in this many visits ends with a login and a logout.
const VISITS_PER_LOGIN: u64 = 5;

/// Largest memory use of this program apart from sessions, in MiB.
const PROGRAM_MIB: usize = 16;

/// Sessions of users who stay signed in and work all the time.
const USERS: u64 = 1_000;

/// One node with all its shards, without peers.
struct FloodedNode {
    shards: Vec<Node>,
    now: Time,
    tickets: u64,
    keys: u64,
}

impl FloodedNode {
    fn new(bytes_max: usize) -> Self {
        let (incarnation, name) = (Incarnation::of_start(START, 0), "a".into());
        let mut view = View::fixed([name], Copies::All);
        view.started(&"a".into(), incarnation);
        let options = |shard| Options {
            user_limit: None,
            session_events: false,
            incarnation,
            name: "a".into(),
            shard,
            shards: SHARDS,
            digest_seed: 7,
            jitter_seed: 7,
            outbox_sessions_max: OUTBOX_SESSIONS_MAX,
            repair_interval_ms: REPAIR_INTERVAL_MS,
            repair_bytes_per_second: REPAIR_BYTES_PER_SECOND,
            ack_timeout_ms: 1_000,
            return_within_ms: RETURN_WITHIN_MS,
            bytes_max: bytes_max / usize::from(SHARDS),
            limits: SessionLimits::default(),
            rules: Rules::default(),
        };
        let shards = (0..SHARDS).map(|shard| Node::new(options(shard), view.clone(), START));
        let mut flooded = Self { shards: shards.collect(), now: START, tickets: 0, keys: 0 };
        flooded.shards.iter_mut().for_each(|node| node.handle_clock(ClockState::Right));
        flooded.pass(3_000);
        flooded
    }

    /// Lets `ms` pass and gives all shards a tick.
    fn pass(&mut self, ms: u64) {
        self.now = self.now.plus(ms);
        for node in &mut self.shards {
            node.handle_tick(self.now);
            while node.poll_event().is_some() {}
        }
    }

    /// A key like a hash: consecutive numbers are in different shards.
    fn key(&mut self) -> SessionKey {
        self.keys += 1;
        let half = |odd: u64| (self.keys.wrapping_mul(odd) ^ self.keys >> 3).to_be_bytes();
        let mut key = [0; SessionKey::BYTES];
        key[..8].copy_from_slice(&half(0x9e37_79b9_7f4a_7c15));
        key[8..].copy_from_slice(&half(0xc2b2_ae3d_27d4_eb4f));
        // The first bit after the prefix marks keys of users.
        key[3] &= 0x7f;
        SessionKey(key)
    }

    fn node(&mut self, key: SessionKey) -> &mut Node {
        &mut self.shards[usize::from(key.slot().number() / (4_096 / SHARDS))]
    }

    fn commit(&mut self, key: SessionKey, lifecycle: Lifecycle, edits: Vec<Edit>) -> CommitOutcome {
        self.tickets += 1;
        let (ticket, now) = (Ticket(self.tickets), self.now);
        let node = self.node(key);
        let context = node.store().version(key);
        let commit = Commit { key, lifecycle, context, edits, level: Ack::All };
        node.commit(ticket, commit, now.plus(1_000), now);
        loop {
            match node.poll_event() {
                Some(Event::Committed(answered, outcome)) if answered == ticket => return outcome,
                Some(_) => {}
                None => panic!("a single node answers at once"),
            }
        }
    }

    fn begin(&mut self, user: Option<&str>) -> SessionKey {
        let (key, now) = (self.key(), self.now);
        let header = SessionHeader {
            created: self.node(key).next_timestamp(now),
            hard_deadline: now.plus(24 * 3_600_000),
            idle_ms: 30 * 60_000,
            user: user.map(|user| UserName::new(user).expect("a short name")),
        };
        let outcome = self.commit(key, Lifecycle::Create(header), vec![cart("one book")]);
        assert!(matches!(outcome, CommitOutcome::Done(_)), "{outcome:?} at {:?}", self.now);
        key
    }

    fn end(&mut self, key: SessionKey, reason: EndReason) {
        let outcome = self.commit(key, Lifecycle::End(reason), Vec::new());
        assert!(matches!(outcome, CommitOutcome::Done(_)), "{outcome:?}");
    }

    fn sum(&self, of: impl Fn(&Node) -> usize) -> usize {
        self.shards.iter().map(of).sum()
    }
}

fn cart(value: &str) -> Edit {
    Edit::SetRegister(
        AttributeName::new("cart").expect("a short name"),
        EncodedValue::from(value.as_bytes().to_vec()),
    )
}

/// Resident memory of this process in bytes; `None` if the system does not report it.
#[expect(clippy::disallowed_methods, reason = "reads this process's memory use from /proc")]
fn resident() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.split_whitespace().next()?.parse::<usize>().ok()? * 1024)
}

/// Simulates anonymous visits at `per_second`, of which one in five signs in and out. Users who are
/// signed in continue to work, and every visitor gets a session.
fn flood(visits: u64, per_second: u64, bytes_max: usize) {
    let before = resident();
    let mut flooded = FloodedNode::new(bytes_max);
    let users: Vec<SessionKey> =
        (0..USERS).map(|user| flooded.begin(Some(&format!("user{user}")))).collect();
    let per_tick = per_second * TICK_MS / 1_000;
    let mut most = 0;
    for visit in 0..visits {
        let key = flooded.begin(None);
        if visit % VISITS_PER_LOGIN == 0 {
            let signed_in = flooded.begin(Some("somebody"));
            flooded.end(key, EndReason::Rotated);
            flooded.end(signed_in, EndReason::Logout);
        }
        if visit % per_tick == 0 {
            let user = users[(visit / per_tick % USERS) as usize];
            let outcome = flooded.commit(user, Lifecycle::Keep, vec![cart(&visit.to_string())]);
            assert!(
                matches!(outcome, CommitOutcome::Done(_)),
                "a signed-in user's write: {outcome:?}"
            );
            flooded.pass(TICK_MS);
            most = most.max(flooded.sum(|node| node.store().bytes()));
        }
    }
    let (sessions, tombstones) =
        (flooded.sum(|node| node.store().sessions()), flooded.sum(|n| n.store().tombstones()));
    let mib = |bytes: usize| bytes / (1 << 20);
    let grown = resident().zip(before).map(|(now, before)| mib(now - before));
    println!(
        "{visits} visits: at most {} of {} MiB counted, {grown:?} MiB in RAM, {sessions} sessions, \
         {tombstones} tombstones",
        mib(most),
        mib(bytes_max),
    );
    assert!(most <= bytes_max);
    assert!(grown.is_none_or(|grown| grown <= mib(bytes_max) * 3 / 2 + PROGRAM_MIB));
}

/// Tests rules memory-pressure (M1) and keep-tombstones (T3): a twentieth of the flood below, on a
/// node with a twentieth of the memory.
#[test]
fn a_flood_of_visits_and_logins_does_not_fill_a_node() {
    flood(250_000, 5_000, (256 << 20) / 20);
}

/// Tests rules memory-pressure (M1) and keep-tombstones (T3). It takes three minutes of one core.
#[test]
#[ignore = "long: cargo test --release -p replica-protocol --test flood -- --ignored --nocapture"]
fn five_million_visits_and_a_million_logins_do_not_fill_a_node() {
    flood(5_000_000, 5_000, 256 << 20);
}

/// Tests rule keep-tombstones (T3): if tombstones of logouts would fill the memory, they are kept
/// for a shorter time.
#[test]
fn logouts_do_not_fill_a_node() {
    let mut flooded = FloodedNode::new(1 << 20);
    for _ in 0..60_000 {
        let key = flooded.begin(Some("somebody"));
        flooded.end(key, EndReason::Logout);
        flooded.pass(125);
    }
    assert!(flooded.sum(|node| node.store().tombstones()) < 30_000);
}
