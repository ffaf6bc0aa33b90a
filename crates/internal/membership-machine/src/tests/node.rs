//! One machine whose caller does at once what it is asked, and the snapshots that it may hear.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use protocol::persistence::LogReport;
use protocol::wire::WIRE_VERSION_MIN;
use protocol::{Copies, MembershipCommand, MembershipState, MemoryUse, View};
use session::{Incarnation, Time};

use crate::inputs::millis;
use crate::joining::join;
use crate::{
    Action, ClusterSnapshot, LocalNode, LocalVoter, MembershipMachine, NodeStatus, Observation,
    ObservedConnection, ProposalKind, RaftGroup, RaftId, RaftNode, RaftStatus, Settings,
    ShardStatus, TICK, VoterStatus,
};

/// The start number of every process.
const START: u64 = 7;

pub(super) struct Node {
    pub(super) machine: MembershipMachine,
    pub(super) shards: ShardStatus,
    pub(super) log_report: Option<LogReport>,
    /// That of this node, and of each peer.
    pub(super) memory: Option<MemoryUse>,
    pub(super) is_disk_busy: bool,
    pub(super) is_name_in_use: bool,
    pub(super) needs_quorum: bool,
    pub(super) holds_list: bool,
    /// The actions so far that have no immediate result.
    pub(super) actions: Vec<Action>,
    now: Duration,
    /// The connected nodes, and what each says at every tick.
    pub(super) peers: BTreeMap<&'static str, Peer>,
}

#[derive(Clone, Default)]
pub(super) struct Peer {
    pub(super) snapshot: Option<ClusterSnapshot>,
    pub(super) leads: bool,
    pub(super) reaches_leader: bool,
    /// True if it has sessions even when it is not a member.
    pub(super) keeps_sessions: bool,
    pub(super) is_stopping: bool,
    pub(super) needed: BTreeSet<Incarnation>,
    pub(super) log_report: Option<LogReport>,
    /// True while its statuses wait behind a long message.
    pub(super) is_held_up: bool,
}

impl Node {
    /// A node without seeds that expects three nodes.
    pub(super) fn new(name: &str) -> Self {
        Self::with(local(name), settings())
    }

    pub(super) fn with(local: LocalNode, settings: Settings) -> Self {
        Self {
            machine: MembershipMachine::new(local, settings),
            shards: ShardStatus::default(),
            log_report: None,
            memory: None,
            is_disk_busy: false,
            is_name_in_use: false,
            needs_quorum: false,
            holds_list: false,
            actions: Vec::new(),
            now: Duration::ZERO,
            peers: BTreeMap::new(),
        }
    }

    /// A member of the cluster of a, b and c, in which a leads.
    pub(super) fn member(name: &str) -> Self {
        let mut node = Self::new(name);
        let snapshot = cluster(1, &["a", "b", "c"]);
        for other in ["a", "b", "c"].into_iter().filter(|other| *other != name) {
            node.peers.insert(other, Peer::of(&snapshot, other == "a"));
        }
        node.machine.handle_voter(Some(voter(snapshot.group, name == "a")));
        node.commit(&snapshot);
        node.actions.clear();
        node
    }

    /// The cluster of this node commits a snapshot, and the peers have it too.
    pub(super) fn commit(&mut self, snapshot: &ClusterSnapshot) {
        self.peers.values_mut().for_each(|peer| peer.snapshot = Some(snapshot.clone()));
        self.hear_peers();
        self.machine.handle_raft_snapshot(snapshot.clone());
        self.advance();
    }

    pub(super) fn tick(&mut self) {
        self.now += TICK;
        self.hear_peers();
        let own = &self.machine.local().name;
        let members = self.machine.snapshot().into_iter().flat_map(|it| &it.view.members);
        let away = members.filter(|it| it.name != *own && !self.peers.contains_key(&*it.name.0));
        let unreachable = away.filter_map(|member| member.incarnation).collect();
        self.machine.handle_tick(unreachable, None);
        self.advance();
    }

    pub(super) fn run_for(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            self.tick();
        }
    }

    pub(super) fn disconnect(&mut self, name: &str) {
        self.peers.remove(name);
        self.machine.handle_disconnected(&name.into());
    }

    pub(super) fn snapshot(&self) -> &ClusterSnapshot {
        self.machine.snapshot().unwrap()
    }

    pub(super) fn incarnation_of(&self, name: &str) -> Incarnation {
        incarnation(&self.snapshot().view, name).unwrap()
    }

    pub(super) fn has(&self, is_wanted: impl Fn(&Action) -> bool) -> bool {
        self.actions.iter().any(is_wanted)
    }

    /// The latest proposal of that kind.
    pub(super) fn proposed(&self, wanted: ProposalKind) -> Option<&MembershipCommand> {
        self.actions.iter().rev().find_map(|action| {
            let Action::Propose(kind, command) = action else { return None };
            (*kind == wanted).then_some(command)
        })
    }

    fn hear_peers(&mut self) {
        let connection = ObservedConnection {
            start: START,
            is_member: true,
            exchanges_heartbeats: true,
            memory: self.memory,
        };
        let connections = self.peers.keys().map(|name| ((*name).into(), connection)).collect();
        let session_time = Time(millis(self.now));
        let observed = Observation {
            now: self.now,
            session_time,
            connections,
            memory: self.memory.unwrap_or_default(),
            needs_quorum: self.needs_quorum,
            holds_list: self.holds_list,
            ..Observation::default()
        };
        self.machine.observe(observed);
        for (name, peer) in self.peers.clone().into_iter().filter(|(_, it)| !it.is_held_up) {
            let Peer {
                snapshot,
                leads,
                reaches_leader,
                keeps_sessions,
                is_stopping,
                needed,
                log_report,
                ..
            } = peer;
            let incarnation = snapshot.as_ref().and_then(|it| incarnation(&it.view, name));
            let seen = snapshot.as_ref().map(ClusterSnapshot::version);
            let status = NodeStatus {
                seen,
                leads,
                is_member: incarnation.is_some(),
                may_hold_sessions: incarnation.is_some() || keeps_sessions,
                has_leader: leads || reaches_leader,
                is_stopping,
                needed,
                log: log_report,
                ..NodeStatus::default()
            };
            self.machine.handle_status(name.into(), incarnation, status);
        }
    }

    fn advance(&mut self) {
        self.carry_out_actions();
        self.machine.choose_cluster(|| self.is_name_in_use);
        self.carry_out_actions();
        self.machine.handle_log_report(self.log_report.clone());
        self.machine.advance(&self.shards, None);
        self.carry_out_actions();
    }

    pub(super) fn carry_out_actions(&mut self) {
        while let Some(action) = self.machine.poll_action() {
            if let Action::FoundGroup(group) = action {
                let state = group.into_state(None, 0, Observation::default().session_time);
                let snapshot = snapshot_of(state.view(), &self.machine.local().name.0);
                self.machine.handle_voter(Some(voter(snapshot.group, true)));
                self.machine.handle_founded(Some(snapshot));
            } else if let Action::StartVoter(group) = action {
                self.machine.handle_voter(Some(voter(group, false)));
            } else if matches!(action, Action::LogView(_)) && !self.is_disk_busy {
                self.machine.handle_view_logged();
            } else {
                self.actions.push(action);
            }
        }
    }
}

impl Peer {
    pub(super) fn of(snapshot: &ClusterSnapshot, leads: bool) -> Self {
        Self { snapshot: Some(snapshot.clone()), leads, ..Self::default() }
    }
}

/// A cluster whose members have caught up. The first one is its only voter.
pub(crate) fn cluster(generation: u64, names: &[&str]) -> ClusterSnapshot {
    let mut state = MembershipState::new(16);
    let begin =
        MembershipCommand::Begin { generation, copies: Copies::All, protocol: WIRE_VERSION_MIN };
    state.apply(generation, &begin).unwrap();
    for name in names {
        apply(&mut state, &join(&local(name)));
        while let Some(epoch) = state.view().next_layout().map(|layout| layout.epoch) {
            let incarnation = state.unsynced().next().unwrap();
            apply(&mut state, &MembershipCommand::Synced { incarnation, epoch });
        }
    }
    snapshot_of(state.view(), names[0])
}

/// The snapshot after one more command.
pub(crate) fn after(before: &ClusterSnapshot, command: &MembershipCommand) -> ClusterSnapshot {
    let mut state = MembershipState::of_view(before.view.clone(), 16);
    apply(&mut state, command);
    ClusterSnapshot { view: state.view().clone(), ..before.clone() }
}

fn apply(state: &mut MembershipState, command: &MembershipCommand) {
    state.apply(state.view().epoch + 1, command).unwrap();
}

fn snapshot_of(view: &View, voter: &str) -> ClusterSnapshot {
    let voters = [(RaftId(1), RaftNode { name: voter.into(), zone: "".into() })].into();
    let group = RaftGroup { generation: view.generation, founder: RaftId(1) };
    ClusterSnapshot { group, view: view.clone(), voters, voters_index: 0 }
}

fn incarnation(view: &View, name: &str) -> Option<Incarnation> {
    view.members.iter().find(|member| member.name.0 == name)?.incarnation
}

/// No seeds, and three expected nodes.
pub(super) fn settings() -> Settings {
    Settings {
        seeds: Vec::new(),
        expect: 3,
        is_expect_set: true,
        voters: 1,
        voter_replace_after: Duration::from_secs(60),
        return_within: Duration::from_secs(60),
        configured: Copies::All,
        ack_required: false,
        commit_timeout: Duration::from_secs(5),
        first_join_timeout: Duration::from_secs(15),
    }
}

pub(super) fn local(name: &str) -> LocalNode {
    // The node a has the address 192.0.2.1, b 192.0.2.2, and so on.
    let address = format!("192.0.2.{}:7", name.as_bytes()[0].wrapping_sub(b'a').wrapping_add(1));
    LocalNode {
        name: name.into(),
        same_name_remedy: "give each node its own node.name".to_owned(),
        address,
        is_address_guessed: false,
        zone: "".into(),
        start: START,
        foreign_log_expires: None,
        ran_alone: false,
        resumes_alone: false,
    }
}

/// The only voter of the group, or else a node that listens to it.
pub(super) fn voter(group: RaftGroup, leads: bool) -> LocalVoter {
    let raft = RaftStatus {
        leader: Some(group.founder),
        is_leader: leads,
        term: 1,
        applied: None,
        is_joint: false,
        voters: [(group.founder, RaftNode::default())].into(),
        learners: BTreeMap::new(),
        caught_up: BTreeSet::new(),
        lagging: BTreeSet::new(),
    };
    let raft_id = if leads { group.founder } else { RaftId(2) };
    let status = VoterStatus { raft_id, raft: Some(raft), problem: None };
    LocalVoter { group, status, version: None }
}
