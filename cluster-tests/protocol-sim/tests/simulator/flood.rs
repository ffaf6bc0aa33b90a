//! Memory use of a node under floods of visits, logins and logouts. This is a separate program,
//! because it measures the memory of the whole process.

use protocol::limits::TICK_MS;
use protocol::{Lifecycle, Node};
use protocol_sim::lockstep::{Lockstep, key, set};
use session::{EndReason, SessionKey, Slot, UserName};

const SHARDS: u16 = 16;

/// One in this many visits ends with a login and a logout.
const VISITS_PER_LOGIN: u64 = 5;

/// Largest memory use of this program apart from sessions, in MiB.
const PROGRAM_MIB: usize = 16;

/// Sessions of users who stay signed in and work all the time.
const USERS: u64 = 1_000;

/// One node with all its shards, without peers.
struct FloodedNode {
    shards: Vec<Lockstep<1>>,
    keys: u32,
}

impl FloodedNode {
    fn new(bytes_max: usize) -> Self {
        let bytes_max = bytes_max / usize::from(SHARDS);
        let start = |shard| {
            Lockstep::new(|options| {
                (options.shard, options.shards, options.bytes_max) = (shard, SHARDS, bytes_max);
            })
        };
        Self { shards: (0..SHARDS).map(start).collect(), keys: 0 }
    }

    /// Lets `ms` pass and gives all shards a tick.
    fn pass(&mut self, ms: u64) {
        self.shards.iter_mut().for_each(|shard| shard.advance(ms));
    }

    fn shard(&mut self, key: SessionKey) -> &mut Lockstep<1> {
        &mut self.shards[usize::from(key.slot().number() / (Slot::COUNT / SHARDS))]
    }

    fn begin(&mut self, user: Option<&str>) -> SessionKey {
        self.keys += 1;
        let (key, user) =
            (key(self.keys), user.map(|user| UserName::new(user).expect("a short name")));
        self.shard(key).create(key, user, vec![set("cart", 8)]);
        key
    }

    fn end(&mut self, key: SessionKey, reason: EndReason) {
        self.shard(key).execute(key, Lifecycle::End(reason), Vec::new());
    }

    fn sum(&self, of: impl Fn(&Node) -> usize) -> usize {
        self.shards.iter().flat_map(|shard| &shard.nodes).map(of).sum()
    }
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
            flooded.shard(user).execute(user, Lifecycle::Keep, vec![set("cart", 8)]);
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
#[ignore = "long; `cargo x ci campaigns` runs it"]
fn a_flood_of_visits_and_logins_does_not_fill_a_node() {
    flood(250_000, 5_000, (256 << 20) / 20);
}

/// Tests rules memory-pressure (M1) and keep-tombstones (T3). It takes three minutes of one core.
#[test]
#[ignore = "long; `cargo x ci flood` runs it"]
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
