//! A node that handles membership messages, without tasks and connections: only the parts that act
//! on data from peers.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use membership_machine::suspects::{RemovalPolicy, SuspectTracker};
use membership_machine::{
    ClusterSnapshot, MembershipMessage, NodeStatus, RaftGroup, RaftId, RaftNode,
};
use protocol::limits::RETURN_WITHIN_MS;
use protocol::wire::WIRE_VERSION;
use protocol::{Copies, MemberName, MembershipCommand, MembershipState, Node, Options};
use protocol::{View, neighbours};
use session::{Incarnation, SessionLimits, Slot, Time};

/// The receiver and the sender.
const NAMES: [&str; 3] = ["a", "b", "c"];

/// With this many shards, each has few slots, which makes a node cheap.
const SHARDS: u16 = 256;

const START: Time = Time(1_800_000_000_000);

/// Neighbours on each side that a node monitors.
const NEIGHBOURS: usize = 1;

const GROUP: RaftGroup = RaftGroup { generation: 1, founder: RaftId(1) };

/// A cluster with three members. One member has not caught up.
pub(super) fn state() -> MembershipState {
    static STATE: OnceLock<MembershipState> = OnceLock::new();
    STATE.get_or_init(begin).clone()
}

fn begin() -> MembershipState {
    let mut state = MembershipState::new(Slot::COUNT / SHARDS);
    let begin =
        MembershipCommand::Begin { generation: 1, copies: Copies::All, protocol: WIRE_VERSION };
    let join = |name: &str| MembershipCommand::Join {
        name: name.into(),
        address: "127.0.0.1:7001".into(),
        zone: "".into(),
        start: 1,
        version: WIRE_VERSION,
    };
    let commands = std::iter::once(begin).chain(NAMES.map(join));
    for (command, index) in commands.zip(1..) {
        state.apply(index, &command).expect("the initial commands are valid");
    }
    state
}

/// The cluster snapshot that a voter sends for this state.
pub(super) fn snapshot_of(state: &MembershipState) -> ClusterSnapshot {
    let voters = BTreeMap::from([(RaftId(1), RaftNode { name: "b".into(), zone: "".into() })]);
    let group = RaftGroup { generation: state.view().generation, ..GROUP };
    ClusterSnapshot { group, view: state.view().clone(), voters, voters_index: 1 }
}

/// The node "a" and its state.
pub(super) struct Receiver {
    suspects: SuspectTracker,
    known: Option<ClusterSnapshot>,
    /// One shard, if the node is a member.
    shard: Option<Node>,
    now: Time,
}

impl Receiver {
    /// A node that has not joined a cluster.
    pub(super) fn not_joined() -> Self {
        let suspects = SuspectTracker::new(RemovalPolicy::default());
        Self { suspects, known: None, shard: None, now: START }
    }

    /// A member of the cluster of [`state`].
    pub(super) fn member() -> Self {
        let mut member = Self::not_joined();
        member.adopt(&snapshot_of(&state()));
        member
    }

    /// Handles a message from the node "b".
    pub(super) fn handle(&mut self, message: &MembershipMessage) {
        match message {
            MembershipMessage::Status(status) => self.handle_status(status),
            MembershipMessage::Retired0(never)
            | MembershipMessage::Retired5(never)
            | MembershipMessage::Retired6(never) => match *never {},
            MembershipMessage::ClusterSnapshot(snapshot) => {
                let is_later = self.known.as_ref().is_none_or(|k| k.version() < snapshot.version());
                if is_later && snapshot.is_well_formed() {
                    self.adopt(snapshot);
                }
            }
            // Another target covers requests and responses.
            MembershipMessage::SnapshotRequest
            | MembershipMessage::ProcessList(_)
            | MembershipMessage::Request { .. }
            | MembershipMessage::Response { .. } => {}
        }
    }

    fn handle_status(&mut self, status: &NodeStatus) {
        self.suspects.handle_report(Incarnation(3), status.suspects.clone(), self.now.0);
        self.decide();
    }

    /// Adopts a valid snapshot.
    pub(super) fn adopt(&mut self, snapshot: &ClusterSnapshot) {
        self.suspects.handle_view(&snapshot.view, self.now.0);
        self.known = Some(snapshot.clone());
        self.decide();
        let name = MemberName::from(NAMES[0]);
        let _ = neighbours(&snapshot.view, &name, NEIGHBOURS);
        let mut members = snapshot.view.members.iter();
        let own = members.find(|member| member.name == name).and_then(|m| m.incarnation);
        if let Some(shard) = &mut self.shard {
            shard.handle_view(snapshot.view.clone(), self.now);
        }
        match own {
            None => self.shard = None,
            Some(own) if self.shard.as_ref().is_none_or(|shard| shard.incarnation() != own) => {
                self.shard = Some(Node::new(options(own), snapshot.view.clone(), self.now));
            }
            Some(_) => {}
        }
        self.run_shard(&snapshot.view);
    }

    /// Runs the removal decisions of a leader.
    fn decide(&mut self) {
        let Some(known) = &self.known else { return };
        for _ in 0..4 {
            self.now = self.now.plus(1_000);
            self.suspects.decide(&known.view, Incarnation(2), 1, self.now.0);
        }
    }

    /// Lets the shard run for a while with reachable peers.
    fn run_shard(&mut self, view: &View) {
        let Some(shard) = &mut self.shard else { return };
        for peer in view.members.iter().take(4).filter_map(|member| member.incarnation) {
            if peer != shard.incarnation() {
                shard.handle_reachable(peer, true, self.now);
            }
        }
        for _ in 0..3 {
            self.now = self.now.plus(5_000);
            shard.handle_tick(self.now);
            while shard.poll_event().is_some() {}
            while shard.poll_transmit(self.now).is_some() {}
        }
    }
}

fn options(incarnation: Incarnation) -> Options {
    Options {
        user_limit: None,
        session_events: false,
        evicts_keys: false,
        incarnation,
        name: NAMES[0].into(),
        shard: 0,
        shards: SHARDS,
        digest_seed: 7,
        jitter_seed: 0,
        outbox_sessions_max: 3,
        repair_interval_ms: 10_000,
        repair_bytes_per_second: 1_000_000,
        has_reliable_lanes: true,
        required_ack: protocol::Ack::Local,
        ack_timeout_ms: 1_000,
        return_within_ms: RETURN_WITHIN_MS,
        bytes_max: 100_000,
        limits: SessionLimits::default(),
    }
}
