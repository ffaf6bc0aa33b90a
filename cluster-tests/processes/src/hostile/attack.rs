//! The floods of a malicious member, as frames. A node keeps the link open through each, so only
//! the memory and the latency of a real process show whether it copes.

use clap::ValueEnum;
use membership_machine::ClusterSnapshot;
use protocol::limits::NEED_KEYS_MAX;
use protocol::wire::Frame;
use protocol::{
    Batch, Commit, Envelope, Heartbeat, Lifecycle, MemberName, MemoryPressure, Message,
};
use session::{
    AttributeMap, Delta, DeltaBody, HybridTime, Incarnation, SessionFragment, SessionHeader,
    SessionKey, Slot, Time, Timestamp, VersionVector,
};

use super::{Forgery, frame, membership_messages as messages};

/// Numbers of the lanes.
const CONTROL: usize = 0;
const LIVE: usize = 1;
const BULK: usize = 2;

/// Lifetime of forged sessions.
const LIFETIME_MS: u64 = 600_000;

/// One hour: further ahead than nodes accept from any clock.
const FUTURE_MS: u64 = 3_600_000;

/// A forwarded write is refused only if its sender has this much time left to ask another owner. An
/// attack that reads nothing may have held the write for all of its time. It then stays unanswered,
/// which the checks expect from the attacker, and does not look like a failure of the other owners.
const REFUSE_BEFORE_MS: u64 = 2_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Attack {
    /// Deltas that build on a version that no node has.
    MissingBase,
    /// Stamps and heartbeats of clocks that are far ahead.
    FutureClocks,
    /// Messages of other generations and later epochs.
    OtherGenerations,
    /// Edits for the node to execute, which build on a version that no node has.
    ForwardedEdits,
    MembershipRequests,
    /// Snapshots of a cluster without the other members: of the present generation, and of one
    /// above the limit.
    FalseSnapshots,
    /// A member list of a higher generation, which nodes may follow.
    #[value(skip)]
    ForgedGeneration(Forgery),
    /// Membership commands that only voters may request.
    ForbiddenCommands,
    /// Raft requests from a non-voter, partly in the name of a voter.
    RaftRequests,
    /// Connections closed with a reason that once ended the process that read it.
    CloseReasons,
    RepairRequests,
    Fetches,
    /// The last two together, without reading any response.
    UnreadResponses,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct AttackProfile {
    pub(crate) name: &'static str,
    /// The path of the counter in the node's status.
    pub(crate) counter: &'static str,
    /// Frames in each burst, of which there are 200 per second. Attacks that cost a node the most
    /// send less, because the attacker and all nodes share a few cores.
    pub(crate) burst: usize,
}

impl Attack {
    pub(crate) const fn profile(self) -> AttackProfile {
        const CONTROL: &str = "network.lanes.control.frames_received";
        const LIVE: &str = "network.lanes.live.frames_received";
        const BULK: &str = "network.lanes.bulk.frames_received";
        let (name, counter, burst) = match self {
            Self::MissingBase => ("missing base", "counters.gaps", 50),
            Self::FutureClocks => ("future clocks", "counters.skew_refused", 50),
            Self::OtherGenerations => ("other generations", "counters.strangers", 50),
            Self::ForwardedEdits => ("forwarded edits", "counters.fetches", 10),
            Self::MembershipRequests => ("membership requests", CONTROL, 10),
            // A flood could cost the leader its majority, and nodes without a leader accept these.
            Self::FalseSnapshots => ("false snapshots", "meters.cluster_snapshots_refused", 1),
            Self::ForgedGeneration(_) => ("forged generation", CONTROL, 1),
            Self::ForbiddenCommands => ("forbidden commands", CONTROL, 10),
            Self::RaftRequests => ("Raft requests", "meters.requests_denied", 10),
            Self::CloseReasons => ("close reasons", "network.links_down", 50),
            Self::RepairRequests => ("repair requests", BULK, 50),
            Self::Fetches => ("fetches", LIVE, 50),
            Self::UnreadResponses => ("unread responses", BULK, 50),
        };
        AttackProfile { name, counter, burst }
    }
}

/// What the attacker knows: its target, its own identity, and what it has received.
#[derive(Debug, Clone)]
pub(super) struct AttackContext {
    pub(super) victim: Incarnation,
    pub(super) name: MemberName,
    pub(super) own: Incarnation,
    pub(super) generation: u64,
    pub(super) epoch: u64,
    pub(super) shards: u16,
    pub(super) sessions: Vec<SessionKey>,
    pub(super) snapshot: Option<ClusterSnapshot>,
}

impl AttackContext {
    /// Encodes a message from the attacker to the victim.
    pub(super) fn encode(&self, shard: u16, message: Message) -> Vec<u8> {
        let from = self.own;
        let (generation, epoch, to) = (self.generation, self.epoch, self.victim);
        let memory_pressure = MemoryPressure::Low;
        let envelope = Envelope { generation, epoch, from, to, shard, memory_pressure, message };
        Frame::Envelope(envelope).encode()
    }

    fn shard_of(&self, key: SessionKey) -> u16 {
        key.slot().number() / (Slot::COUNT / self.shards)
    }

    /// A known session, or a random key.
    fn key(&self, random: &mut fastrand::Rng) -> SessionKey {
        if self.sessions.is_empty() || random.bool() {
            return random_session_key(random);
        }
        self.sessions[random.usize(..self.sessions.len())]
    }

    /// As many keys of one shard as a repair request may contain.
    fn keys_of_one_shard(&self, random: &mut fastrand::Rng) -> (u16, Vec<SessionKey>) {
        let first = self.key(random);
        let shard = self.shard_of(first);
        let known = self.sessions.iter().copied().filter(|key| self.shard_of(*key) == shard);
        let mut keys: Vec<SessionKey> = known.collect();
        keys.resize_with(NEED_KEYS_MAX, || {
            let mut key = random_session_key(random);
            key.0[..2].copy_from_slice(&first.0[..2]);
            key
        });
        (shard, keys)
    }

    fn delta(&self, random: &mut fastrand::Rng, fragment: SessionFragment) -> Vec<u8> {
        let key = self.key(random);
        let deltas = vec![Delta { key, body: DeltaBody::Fragment(fragment) }];
        self.encode(self.shard_of(key), Message::Deltas(Batch { number: random.u64(..), deltas }))
    }

    /// A valid new session.
    fn new_session(&self) -> SessionFragment {
        let now = now();
        let created = Timestamp { hlc: HybridTime::at(now), incarnation: self.own };
        let hard_deadline = now.plus(LIFETIME_MS);
        SessionFragment {
            header: Some(SessionHeader {
                created,
                hard_deadline,
                idle_ms: LIFETIME_MS,
                user: None,
            }),
            base: VersionVector::new(),
            version: created.into(),
            attributes: AttributeMap::default(),
            last_access: now,
        }
    }

    /// The next message of an attack: the number of its lane and its bytes, with a length prefix.
    pub(super) fn next(
        &self,
        attack: Attack,
        number: u64,
        random: &mut fastrand::Rng,
    ) -> (usize, Vec<u8>) {
        let snapshot = self.snapshot.as_ref();
        let (lane, bytes) = match attack {
            // It sends nothing on lanes.
            Attack::CloseReasons => return (CONTROL, Vec::new()),
            Attack::MissingBase => (LIVE, self.missing_base(random)),
            Attack::FutureClocks => self.future_clock(number, random),
            Attack::OtherGenerations => (LIVE, self.other_generation(number, random)),
            Attack::ForwardedEdits => (LIVE, self.forwarded_edit(number, random)),
            Attack::MembershipRequests => (CONTROL, messages::request(number)),
            Attack::FalseSnapshots => {
                (CONTROL, messages::false_snapshot(self.own, snapshot, number))
            }
            Attack::ForgedGeneration(forgery) => {
                (CONTROL, forgery.message(&self.name, snapshot, number))
            }
            Attack::ForbiddenCommands => {
                (CONTROL, messages::forbidden_command(self.victim, snapshot, number))
            }
            Attack::RaftRequests => {
                (CONTROL, messages::raft_request(self.victim, snapshot, number))
            }
            Attack::UnreadResponses if number.is_multiple_of(2) => {
                (LIVE, self.fetch(number, random))
            }
            Attack::RepairRequests | Attack::UnreadResponses => {
                (BULK, self.repair_request(number, random))
            }
            Attack::Fetches => (LIVE, self.fetch(number, random)),
        };
        (lane, frame(&bytes))
    }

    fn missing_base(&self, random: &mut fastrand::Rng) -> Vec<u8> {
        let hlc = HybridTime::at(now().minus(1));
        let base = Timestamp { hlc, incarnation: self.own }.into();
        self.delta(random, SessionFragment { header: None, base, ..self.new_session() })
    }

    fn future_clock(&self, number: u64, random: &mut fastrand::Rng) -> (usize, Vec<u8>) {
        let future = now().plus(FUTURE_MS);
        let mut session = self.new_session();
        match number % 3 {
            0 => {
                let heartbeat = Heartbeat { sent: future, echo: None };
                return (CONTROL, Frame::Heartbeat(heartbeat).encode());
            }
            1 => {
                let hlc = HybridTime(u64::MAX);
                session.version.insert(Timestamp { hlc, incarnation: self.own });
            }
            _ => session.last_access = future,
        }
        (LIVE, self.delta(random, session))
    }

    fn other_generation(&self, number: u64, random: &mut fastrand::Rng) -> Vec<u8> {
        let later = random.u64(1..u64::MAX / 2);
        let (generation, epoch) = match number % 3 {
            0 => (self.generation.wrapping_add(later), self.epoch),
            1 => (self.generation.wrapping_sub(1), self.epoch),
            _ => (self.generation.wrapping_add(1), self.epoch.wrapping_add(later)),
        };
        let name = self.name.clone();
        let other = Self { name, generation, epoch, sessions: Vec::new(), snapshot: None, ..*self };
        other.delta(random, self.new_session())
    }

    fn forwarded_edit(&self, number: u64, random: &mut fastrand::Rng) -> Vec<u8> {
        let key = self.key(random);
        let unknown = Timestamp { hlc: HybridTime::at(now()), incarnation: self.own };
        let (context, level) = (unknown.into(), protocol::Ack::All);
        let commit = Commit { key, lifecycle: Lifecycle::Keep, context, edits: Vec::new(), level };
        let deadline = now().plus(LIFETIME_MS);
        self.encode(self.shard_of(key), Message::Forward { request: number, deadline, commit })
    }

    fn repair_request(&self, number: u64, random: &mut fastrand::Rng) -> Vec<u8> {
        let (shard, keys) = self.keys_of_one_shard(random);
        let wants = keys.into_iter().map(|key| (key, VersionVector::new())).collect();
        self.encode(shard, Message::Need { request: number, wants })
    }

    fn fetch(&self, number: u64, random: &mut fastrand::Rng) -> Vec<u8> {
        let (key, have) = (self.key(random), VersionVector::new());
        self.encode(self.shard_of(key), Message::Fetch { request: number, key, have })
    }

    /// The valid response of a member without copies.
    pub(super) fn response(&self, message: Message) -> Option<Message> {
        Some(match message {
            Message::Deltas(batch) => Message::Ack { batch: batch.number, refused: Vec::new() },
            Message::Fetch { request, .. } => {
                Message::Fetched { request, synced: false, delta: None }
            }
            Message::FetchRange { request, .. } => {
                Message::FetchedRange { request, synced: false, deltas: Vec::new(), next: None }
            }
            Message::Forward { deadline, .. } if deadline < now().plus(REFUSE_BEFORE_MS) => {
                return None;
            }
            Message::Forward { request, .. } => Message::Forwarded { request, outcome: None },
            Message::Root { round, .. } => Message::Same { round },
            Message::Compare { round, slot, after } => {
                Message::List { round, slot, after, entries: Vec::new(), more: false }
            }
            Message::Need { request, wants } => {
                let absent = wants.into_iter().map(|(key, _)| key).collect();
                let supply = protocol::Supply { absent, ..Default::default() };
                Message::Supplied { request, supply }
            }
            Message::Ack { .. }
            | Message::Fetched { .. }
            | Message::FetchedRange { .. }
            | Message::Forwarded { .. }
            | Message::Confirm { .. }
            | Message::Confirmed { .. }
            | Message::Same { .. }
            | Message::Digests { .. }
            | Message::List { .. }
            | Message::Supplied { .. }
            | Message::Compared { .. }
            | Message::Pull
            | Message::Lock(_)
            | Message::Locked(_)
            | Message::Unlock(_) => return None,
        })
    }

    /// A valid heartbeat.
    pub(super) fn heartbeat(&self) -> Vec<u8> {
        let heartbeat = Heartbeat { sent: now(), echo: None };
        frame(&Frame::Heartbeat(heartbeat).encode())
    }
}

pub(super) fn now() -> Time {
    let since = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Time(since.as_millis() as u64)
}

/// Never the key of a user: nodes would refuse a session under it before the intended check.
fn random_session_key(random: &mut fastrand::Rng) -> SessionKey {
    loop {
        let key = SessionKey(std::array::from_fn(|_| random.u8(..)));
        if !key.is_user() {
            return key;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise nodes would refuse the frames for their encoding, not for their content.
    #[test]
    fn frames_with_invalid_content_can_be_decoded() {
        let context = AttackContext {
            victim: Incarnation(1),
            name: "c".into(),
            own: Incarnation(4),
            generation: 0,
            epoch: 7,
            shards: 16,
            sessions: vec![SessionKey([9; 16])],
            snapshot: Some(messages::snapshot()),
        };
        let mut random = fastrand::Rng::with_seed(1);
        for attack in Attack::value_variants() {
            let decoded = (0..300).filter(|number| {
                let (_, bytes) = context.next(*attack, *number, &mut random);
                Frame::decode(bytes.get(4..).unwrap_or_default()).is_ok()
            });
            let expected = if *attack == Attack::CloseReasons { 0 } else { 300 };
            assert_eq!(decoded.count(), expected, "{attack:?}");
        }
    }
}
