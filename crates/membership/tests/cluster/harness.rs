//! Nodes in one process, each with its own Raft directory, on an in-memory network with partitions.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use membership::bootstrap::{Bootstrap, BootstrapStep, FoundingCandidate};
use membership::voters::{Liveness, VoterCandidate, VoterPolicy, VoterSelectionInput, next_change};
use membership::{
    ClusterSnapshot, ProposalClient, ProposeError, RaftGroup, RaftId, RaftNode, RaftSettings,
    RaftStore, RaftTransport, RaftTransportError, RequestSender, ResponseFuture, Voter,
    VoterResponse,
};
use protocol::wire::WIRE_VERSION;
use protocol::{CommandError, Copies, Member, MemberName, MembershipCommand, View};
use tokio::task::AbortHandle;

use crate::cluster_snapshots;

/// Time limit for all conditions; generous enough for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// Interval at which nodes exchange cluster snapshots.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(30);

/// Timeout of a proposal.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(20);

pub(crate) const SETTINGS: RaftSettings = RaftSettings {
    heartbeat_ms: 60,
    election_ms_min: 300,
    election_ms_max: 600,
    snapshot_ms: 5_000,
    snapshot_entries: 1_000,
    kept_entries: 200,
    reopen_ms: 50,
    slots: 16,
};

/// The command with which a process of that name joins.
pub(crate) fn join_command(name: &str, start: u64) -> MembershipCommand {
    MembershipCommand::Join {
        name: name.into(),
        address: "".into(),
        zone: "z".into(),
        start,
        version: WIRE_VERSION,
    }
}

/// Waits until the condition holds, and fails after a time limit.
pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let mut polls = tokio::time::interval(Duration::from_millis(5));
    let reached = tokio::time::timeout(WAIT_TIMEOUT, async {
        while !condition() {
            polls.tick().await;
        }
    });
    assert!(reached.await.is_ok(), "timed out after {WAIT_TIMEOUT:?}: {what}");
}

#[derive(Default)]
struct Network {
    voters: Mutex<BTreeMap<MemberName, Arc<Voter>>>,
    /// Disconnected pairs, in both orders.
    cuts: Mutex<BTreeSet<(MemberName, MemberName)>>,
    /// Delay of every response.
    delay: Mutex<Duration>,
    /// The latest cluster snapshot of each running node.
    cluster_snapshots: Mutex<BTreeMap<MemberName, ClusterSnapshot>>,
    /// Nodes that receive no cluster snapshots.
    blocked: Mutex<BTreeSet<MemberName>>,
    /// Number of denied requests.
    denied: AtomicU64,
}

impl Network {
    fn gossip_snapshots(&self) {
        let voters = self.voters.lock().unwrap().clone();
        let blocked = self.blocked.lock().unwrap().clone();
        let mut cluster_snapshots = self.cluster_snapshots.lock().unwrap();
        cluster_snapshots::gossip(&voters, &mut cluster_snapshots, &blocked, |one, other| {
            self.is_cut(one, other)
        });
    }

    fn is_cut(&self, one: &MemberName, other: &MemberName) -> bool {
        self.cuts.lock().unwrap().contains(&(one.clone(), other.clone()))
    }
}

struct MemoryLink {
    network: Arc<Network>,
    local: MemberName,
    /// Start number of the process.
    process: u64,
}

impl MemoryLink {
    fn is_cut(&self, to: &MemberName) -> bool {
        self.network.is_cut(&self.local, to)
    }
}

impl RaftTransport for MemoryLink {
    fn request<'a>(&'a self, to: &'a MemberName, request: Vec<u8>) -> ResponseFuture<'a> {
        Box::pin(async move {
            let voter = self.network.voters.lock().unwrap().get(to).cloned();
            let voter = voter.filter(|_| !self.is_cut(to));
            let voter = voter.ok_or_else(|| RaftTransportError::Unreachable(to.clone()))?;
            let sender = RequestSender { name: self.local.clone(), process: Ok(self.process) };
            let VoterResponse { answer, is_denied } = voter.handle_request(&sender, &request).await;
            self.network.denied.fetch_add(u64::from(is_denied), Ordering::Relaxed);
            let delay = *self.network.delay.lock().unwrap();
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            if self.is_cut(to) {
                Err(RaftTransportError::ConnectionLost(to.clone()))
            } else {
                Ok(answer)
            }
        })
    }

    fn wire_version_for(&self, _: &MemberName) -> u8 {
        WIRE_VERSION
    }
}

struct Node {
    raft_node: RaftNode,
    directory: PathBuf,
    /// Open, but not running yet; set by the bootstrap.
    store: Option<RaftStore>,
    voter: Option<Arc<Voter>>,
    raft_id: RaftId,
    leaving: bool,
}

/// All nodes of one test.
pub(crate) struct TestCluster {
    network: Arc<Network>,
    nodes: BTreeMap<MemberName, Node>,
    home: tempfile::TempDir,
    settings: RaftSettings,
    policy: VoterPolicy,
    starts: u64,
    gossip: AbortHandle,
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        self.gossip.abort();
    }
}

impl TestCluster {
    /// Founds a cluster of the nodes a, b, …; all are members, with the wanted number of voters.
    pub(crate) async fn of(count: usize, voters_max: usize, settings: RaftSettings) -> Self {
        let harness = Self::founded(count, voters_max, settings).await;
        harness.settle_voters().await;
        harness.until_converged().await;
        harness
    }

    /// Founds a cluster of the nodes a, b, …; all are members. The first voters are unchanged.
    pub(crate) async fn founded(count: usize, voters_max: usize, settings: RaftSettings) -> Self {
        let network: Arc<Network> = Arc::default();
        let shared = Arc::clone(&network);
        let gossip = tokio::spawn(async move {
            let mut rounds = tokio::time::interval(GOSSIP_INTERVAL);
            loop {
                rounds.tick().await;
                shared.gossip_snapshots();
            }
        });
        let mut harness = Self {
            network,
            gossip: gossip.abort_handle(),
            nodes: BTreeMap::new(),
            home: tempfile::tempdir().unwrap(),
            settings,
            policy: VoterPolicy { voters_max, replace_after_ms: 0 },
            starts: 0,
        };
        let names: Vec<String> = ('a'..).take(count).map(String::from).collect();
        names.iter().for_each(|name| harness.open(name));
        harness.bootstrap();
        for name in &names {
            harness.start(name).await;
        }
        let begin =
            MembershipCommand::Begin { generation: 1, copies: Copies::All, protocol: WIRE_VERSION };
        harness.voter("a").propose(begin, TIME_LIMIT).await.unwrap();
        for name in &names {
            harness.join("a", name).await.unwrap();
        }
        harness
    }

    /// Opens the directory of a node, and creates it if necessary.
    pub(crate) fn open(&mut self, name: &str) {
        let directory = self.home.path().join(name);
        let store = RaftStore::open(&directory, "shop", name).unwrap();
        let raft_id = store.identity().raft_id;
        let raft_node = RaftNode { name: name.into(), zone: "z".into() };
        let node =
            Node { raft_node, directory, store: Some(store), voter: None, raft_id, leaving: false };
        self.nodes.insert(name.into(), node);
    }

    /// Lets nodes that are open but not running found a cluster, or join the existing one.
    pub(crate) fn bootstrap(&mut self) {
        let count = self.nodes.len();
        let machine = |node: &Node| {
            let store = node.store.as_ref()?;
            let (name, raft_id) = (node.raft_node.name.clone(), node.raft_id);
            let local = FoundingCandidate { name, raft_id };
            let state = store.identity().bootstrap_state;
            {
                let voters_max = self.policy.voters_max;
                let mut new = Bootstrap::new(local, state, count, count, voters_max).unwrap();
                new.handle_seeds(count);
                Some(new)
            }
        };
        let mut machines: BTreeMap<MemberName, Bootstrap> = self
            .nodes
            .iter()
            .filter_map(|(name, node)| Some((name.clone(), machine(node)?)))
            .collect();
        let joined: Vec<_> = self
            .nodes
            .values()
            .filter_map(|node| {
                let from =
                    FoundingCandidate { name: node.raft_node.name.clone(), raft_id: node.raft_id };
                let group = node.voter.as_ref()?.group();
                let bootstrap_state = membership::bootstrap::BootstrapState::Joined(group);
                Some(membership::bootstrap::BootstrapMessage { from, bootstrap_state })
            })
            .collect();
        for _ in 0..count * 4 {
            let mut sent: Vec<_> = machines.values().map(Bootstrap::introduction).collect();
            sent.extend(joined.iter().cloned());
            for (name, machine) in &mut machines {
                sent.iter().for_each(|sent| machine.handle_introduction(sent.clone()));
                let store = self.nodes[name].store.as_ref().unwrap();
                match machine.step() {
                    BootstrapStep::Persist(bootstrap_state) => {
                        store.write_bootstrap_state(bootstrap_state.clone()).unwrap();
                        machine.handle_persisted(bootstrap_state);
                    }
                    BootstrapStep::Wait(_) | BootstrapStep::Done { .. } => {}
                }
            }
        }
        assert!(
            machines.values().all(|machine| matches!(machine.step(), BootstrapStep::Done { .. }))
        );
    }

    /// Starts the node on its existing directory.
    pub(crate) async fn start(&mut self, name: &str) {
        let node = self.nodes.get_mut(&MemberName::from(name)).unwrap();
        let store = node.store.take();
        let store =
            store.unwrap_or_else(|| RaftStore::open(&node.directory, "shop", name).unwrap());
        let (network, local) = (Arc::clone(&self.network), node.raft_node.name.clone());
        let link = Arc::new(MemoryLink { network, local: local.clone(), process: 0 });
        let voter = Voter::start(store, node.raft_node.clone(), link, self.settings).await.unwrap();
        let voter = Arc::new(voter);
        node.voter = Some(Arc::clone(&voter));
        self.network.voters.lock().unwrap().insert(local, voter);
    }

    /// Stops the node and closes its directory.
    pub(crate) async fn stop(&mut self, name: &str) {
        let name = MemberName::from(name);
        self.network.voters.lock().unwrap().remove(&name);
        let voter = self.nodes.get_mut(&name).unwrap().voter.take().unwrap();
        voter.stop().await;
    }

    /// Recovers the cluster from this stopped node, with these members.
    pub(crate) fn recover(&mut self, name: &str, view: &View, survivors: &[&str]) -> RaftGroup {
        let node = self.nodes.get_mut(&MemberName::from(name)).unwrap();
        let store = node.store.take();
        let store =
            store.unwrap_or_else(|| RaftStore::open(&node.directory, "shop", name).unwrap());
        let survives = |member: &&Member| survivors.contains(&member.name.0.as_str());
        let survivors =
            view.members.iter().filter(survives).filter_map(|member| member.incarnation);
        let survivors = survivors.collect();
        let group = store.recover(&node.raft_node, view, self.settings.slots, &survivors).unwrap();
        node.raft_id = store.identity().raft_id;
        node.store = Some(store);
        group
    }

    /// A stopped node enters that group as a survivor.
    pub(crate) fn enter(&mut self, name: &str, group: RaftGroup) {
        let node = self.nodes.get_mut(&MemberName::from(name)).unwrap();
        let store = RaftStore::open(&node.directory, "shop", name).unwrap();
        store.enter(group).unwrap();
        node.raft_id = store.identity().raft_id;
        node.store = Some(store);
    }

    /// The node must hand over its vote.
    pub(crate) fn drain(&mut self, name: &str) {
        self.nodes.get_mut(&MemberName::from(name)).unwrap().leaving = true;
    }

    /// Deletes the disk of a stopped node.
    pub(crate) fn wipe(&mut self, name: &str) {
        let node = self.nodes.remove(&MemberName::from(name)).unwrap();
        std::fs::remove_dir_all(node.directory).unwrap();
    }

    /// Disconnects two nodes.
    pub(crate) fn cut(&self, one: &str, other: &str) {
        let mut cuts = self.network.cuts.lock().unwrap();
        cuts.insert((one.into(), other.into()));
        cuts.insert((other.into(), one.into()));
    }

    /// Delays every response from now on.
    pub(crate) fn slow_down(&self, delay: Duration) {
        *self.network.delay.lock().unwrap() = delay;
    }

    /// Disconnects a node from all others.
    pub(crate) fn isolate(&self, name: &str) {
        for other in self.nodes.keys().filter(|other| **other != MemberName::from(name)) {
            self.cut(name, &other.0);
        }
    }

    pub(crate) fn heal(&self) {
        self.network.cuts.lock().unwrap().clear();
    }

    pub(crate) fn voter(&self, name: &str) -> Arc<Voter> {
        self.nodes[&MemberName::from(name)].voter.clone().unwrap()
    }

    pub(crate) fn raft_id(&self, name: &str) -> RaftId {
        self.nodes[&MemberName::from(name)].raft_id
    }

    /// Stops sending cluster snapshots to a node; its own Raft messages still arrive.
    pub(crate) fn block_snapshots(&self, name: &str) {
        self.network.blocked.lock().unwrap().insert(name.into());
    }

    /// The latest cluster snapshot that a node has.
    pub(crate) fn cluster_snapshot(&self, name: &str) -> Option<ClusterSnapshot> {
        self.network.cluster_snapshots.lock().unwrap().get(&MemberName::from(name)).cloned()
    }

    /// Number of denied requests.
    pub(crate) fn denied(&self) -> u64 {
        self.network.denied.load(Ordering::Relaxed)
    }

    /// Waits for the first snapshot of a node.
    pub(crate) async fn until_snapshot(&self, name: &str) -> ClusterSnapshot {
        until("the node has a snapshot", || self.cluster_snapshot(name).is_some()).await;
        self.cluster_snapshot(name).unwrap()
    }

    /// A client that does not vote, with this name and start number.
    pub(crate) fn proposal_client(&self, name: &str, process: u64) -> ProposalClient {
        let link = MemoryLink { network: Arc::clone(&self.network), local: name.into(), process };
        let (_, voter) = self.running().next().unwrap();
        ProposalClient::new(Arc::new(link), voter.group())
    }

    pub(crate) fn view(&self, name: &str) -> Arc<View> {
        self.voter(name).views().borrow().clone()
    }

    fn running(&self) -> impl Iterator<Item = (&MemberName, &Arc<Voter>)> {
        self.nodes.iter().filter_map(|(name, node)| Some((name, node.voter.as_ref()?)))
    }

    /// Nodes that have a directory but do not run.
    pub(crate) fn stopped(&self) -> Vec<String> {
        let stopped = self.nodes.iter().filter(|(_, node)| node.voter.is_none());
        stopped.map(|(name, _)| name.to_string()).collect()
    }

    /// The leader, if exactly one running node claims to lead.
    pub(crate) fn leader(&self) -> Option<String> {
        let leads = |voter: &Voter| voter.status().raft.is_some_and(|raft| raft.is_leader);
        let mut leaders = self.running().filter(|(_, voter)| leads(voter));
        let (first, None) = (leaders.next()?, leaders.next()) else { return None };
        Some(first.0.to_string())
    }

    pub(crate) async fn until_leader(&self) -> String {
        until("one node leads", || self.leader().is_some()).await;
        self.leader().unwrap()
    }

    /// Lets a node join through another one. Returns the log index at which it is a member. A
    /// leader that was deposed does not know the outcome; then the command is proposed again, and
    /// refused as unchanged if it had succeeded.
    pub(crate) async fn join(&mut self, via: &str, name: &str) -> Result<u64, ProposeError> {
        self.starts += 1;
        let command = join_command(name, self.starts);
        let voter = self.voter(via);
        let mut result = voter.propose(command.clone(), TIME_LIMIT).await;
        // On a busy machine the response may be late. Repeat until the outcome is known.
        let begin = Instant::now();
        while begin.elapsed() < WAIT_TIMEOUT {
            match result {
                Err(ProposeError::Unknown) => {}
                Ok(_)
                | Err(
                    ProposeError::NoLeader | ProposeError::Refused { .. } | ProposeError::Denied(_),
                ) => break,
            }
            result = match voter.propose(command.clone(), TIME_LIMIT).await {
                Err(ProposeError::Refused { index, why: CommandError::NoChange }) => Ok(index),
                other => other,
            };
        }
        result
    }

    /// Lets the leader change the voters until nothing is left to change. Running nodes count as
    /// alive, stopped ones as silent for long.
    pub(crate) async fn settle_voters(&self) {
        let settled = tokio::time::timeout(WAIT_TIMEOUT, async {
            while !self.change_voters_once().await {
                tokio::time::sleep(Duration::from_millis(self.settings.heartbeat_ms)).await;
            }
        });
        assert!(settled.await.is_ok(), "the voters do not settle");
    }

    async fn change_voters_once(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let voter = self.voter(&leader);
        let Some(raft) = voter.status().raft else { return false };
        let candidates = self.nodes.values().map(|node| {
            let candidate = VoterCandidate {
                name: node.raft_node.name.clone(),
                zone: node.raft_node.zone.clone(),
                liveness: match node.voter {
                    Some(_) => Liveness::AliveSince(0),
                    None => Liveness::SilentSince(0),
                },
                leaving: node.leaving,
                caught_up: raft.caught_up.contains(&node.raft_id),
            };
            (node.raft_id, candidate)
        });
        let input = VoterSelectionInput {
            candidates: candidates.collect(),
            voters: raft.voters.keys().copied().collect(),
            is_joint: raft.is_joint,
            learners: raft.learners.keys().copied().collect(),
            leader: self.raft_id(&leader),
            now_ms: 1,
        };
        match next_change(&input, &self.policy) {
            Some(change) => {
                let _ = voter.change_voters(change, TIME_LIMIT).await;
                false
            }
            None => input.learners.is_empty(),
        }
    }

    /// Waits until all running voters have the view of the leader.
    pub(crate) async fn until_converged(&self) {
        until("all voters have the view of the leader", || {
            let Some(leader) = self.leader() else { return false };
            let Some(raft) = self.voter(&leader).status().raft else { return false };
            let view = self.view(&leader);
            let votes = |name: &MemberName| raft.voters.contains_key(&self.raft_id(&name.0));
            self.running().filter(|(name, _)| votes(name)).all(|(name, voter)| {
                let theirs = voter.status().raft.and_then(|raft| raft.applied);
                theirs == raft.applied && self.view(&name.0) == view
            })
        })
        .await;
    }
}
