//! Nodes in one process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use membership_machine::voters::{
    Liveness, VoterCandidate, VoterPolicy, VoterSelectionInput, next_change,
};
use membership_machine::{ClusterSnapshot, ProposeError, RaftGroup, RaftId, RaftNode, RaftStatus};
use parking_lot::{Mutex, MutexGuard};
use protocol::{
    CommandError, Copies, Member, MemberName, MembershipCommand, MembershipState, View,
};
use tokio::task::AbortHandle;

use super::network::{MemoryLink, Network};
use crate::fixtures::{begin_command, join_command, state_after};
use crate::{ProposalClient, RaftSettings, RaftStore, Voter};

/// Time limit for all conditions; generous enough for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// Interval at which nodes exchange cluster snapshots.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(30);

/// Timeout of a proposal.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(20);

/// The generation after a recovery.
pub(crate) const RECOVERED: u64 = 1 << 40;

pub(crate) const SETTINGS: RaftSettings = RaftSettings {
    heartbeat_ms: 60,
    election_ms_min: 300,
    election_ms_max: 600,
    snapshot_ms: 5_000,
    snapshot_entries: 1_000,
    kept_entries: 200,
    slots: 16,
};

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

/// True while the voter starts no elections.
pub(crate) fn is_replaced(voter: &Voter) -> bool {
    !voter.shared.raft.runtime_config().is_elect_enabled()
}

/// All nodes of one test.
pub(crate) struct TestCluster {
    network: Arc<Mutex<Network>>,
    /// The store of each node. A node that is stopped and started keeps it, as if it had been paused.
    stores: BTreeMap<MemberName, RaftStore>,
    /// The group that new nodes enter.
    group: RaftGroup,
    /// Nodes that must hand over their vote.
    leaving: BTreeSet<MemberName>,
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

    /// Founds a cluster of the nodes a, b, …; all are members, and only a votes.
    pub(crate) async fn founded(count: usize, voters_max: usize, settings: RaftSettings) -> Self {
        let state = state_after(settings.slots, &[begin_command(Copies::All)]);
        let store = RaftStore::founding(raft_node("a"), state);
        let mut harness = Self::new(store.group, voters_max, settings);
        harness.stores.insert("a".into(), store);
        for name in &node_names(count) {
            harness.start(name).await;
            harness.join("a", name).await.unwrap();
        }
        harness
    }

    fn new(group: RaftGroup, voters_max: usize, settings: RaftSettings) -> Self {
        let network: Arc<Mutex<Network>> = Arc::default();
        let shared = Arc::clone(&network);
        let gossip = tokio::spawn(async move {
            let mut rounds = tokio::time::interval(GOSSIP_INTERVAL);
            loop {
                rounds.tick().await;
                shared.lock().gossip();
            }
        });
        Self {
            network,
            stores: BTreeMap::new(),
            group,
            leaving: BTreeSet::new(),
            settings,
            policy: VoterPolicy { voters_max, replace_after_ms: 0 },
            starts: 0,
            gossip: gossip.abort_handle(),
        }
    }

    /// The store of a node; a new one if it has none.
    pub(crate) fn open(&mut self, name: &str) -> RaftStore {
        let group = self.group;
        self.stores.entry(name.into()).or_insert_with(|| RaftStore::empty(group)).clone()
    }

    /// Starts the node on its store.
    pub(crate) async fn start(&mut self, name: &str) {
        let voter = Voter::start(self.open(name), self.link(name, 0), self.settings);
        let voter = Arc::new(voter.await.unwrap());
        self.network().voters.insert(name.into(), voter);
    }

    pub(crate) async fn stop(&self, name: &str) {
        let voter = self.network().voters.remove(&name.into()).unwrap();
        voter.stop().await;
    }

    /// Gives this stopped node the store of a new group with these members.
    pub(crate) fn recover(&mut self, name: &str, view: &View, survivors: &[&str]) {
        let survives = |member: &&Member| survivors.contains(&member.name.0.as_str());
        let survivors = view.members.iter().filter(survives).filter_map(|it| it.incarnation);
        let recover =
            MembershipCommand::Recover { generation: RECOVERED, survivors: survivors.collect() };
        let mut state = MembershipState::of_view(view.clone(), SETTINGS.slots);
        state.apply(RECOVERED, &recover).unwrap();
        let store = RaftStore::founding(raft_node(name), state);
        self.group = store.group;
        self.stores.insert(name.into(), store);
    }

    /// The node must hand over its vote.
    pub(crate) fn drain(&mut self, name: &str) {
        self.leaving.insert(name.into());
    }

    /// Makes a stopped node forget everything, as a restart does.
    pub(crate) fn wipe(&mut self, name: &str) {
        self.stores.remove(&name.into());
    }

    /// Disconnects two nodes.
    pub(crate) fn cut(&self, one: &str, other: &str) {
        self.network().cuts.extend([(one.into(), other.into()), (other.into(), one.into())]);
    }

    /// Disconnects a node from all others.
    pub(crate) fn isolate(&self, name: &str) {
        for other in self.stores.keys().filter(|other| other.0 != name) {
            self.cut(name, &other.0);
        }
    }

    pub(crate) fn heal(&self) {
        self.network().cuts.clear();
    }

    pub(crate) fn network(&self) -> MutexGuard<'_, Network> {
        self.network.lock()
    }

    pub(crate) fn link(&self, name: &str, process: u64) -> Arc<MemoryLink> {
        Arc::new(MemoryLink { network: Arc::clone(&self.network), local: name.into(), process })
    }

    pub(crate) fn voter(&self, name: &str) -> Arc<Voter> {
        self.network().voters[&name.into()].clone()
    }

    /// The status of a node whose Raft is running.
    pub(crate) fn raft(&self, name: &str) -> RaftStatus {
        self.voter(name).status().raft.unwrap()
    }

    pub(crate) fn leads(&self, name: &str) -> bool {
        self.voter(name).status().raft.is_some_and(|raft| raft.is_leader)
    }

    pub(crate) fn raft_id(&self, name: &str) -> RaftId {
        self.stores[&name.into()].raft_id
    }

    /// The latest cluster snapshot that a node has.
    pub(crate) fn cluster_snapshot(&self, name: &str) -> Option<ClusterSnapshot> {
        self.network().snapshots.get(&name.into()).cloned()
    }

    /// Waits for the first snapshot of a node.
    pub(crate) async fn until_snapshot(&self, name: &str) -> ClusterSnapshot {
        until("the node has a snapshot", || self.cluster_snapshot(name).is_some()).await;
        self.cluster_snapshot(name).unwrap()
    }

    /// A client that does not vote, with this name and start number.
    pub(crate) fn proposal_client(&self, name: &str, process: u64) -> ProposalClient {
        ProposalClient::new(self.link(name, process), self.voter(&self.running()[0]).group())
    }

    pub(crate) fn view(&self, name: &str) -> Arc<View> {
        self.voter(name).views().borrow().clone()
    }

    pub(crate) fn running(&self) -> Vec<String> {
        self.network().voters.keys().map(MemberName::to_string).collect()
    }

    /// All nodes except this one, sorted by name.
    pub(crate) fn others<const N: usize>(&self, name: &str) -> [String; N] {
        let others = self.stores.keys().map(MemberName::to_string).filter(|other| other != name);
        others.collect::<Vec<_>>().try_into().unwrap()
    }

    /// The leader, if exactly one running node claims to lead.
    pub(crate) fn leader(&self) -> Option<String> {
        let mut leaders = self.running().into_iter().filter(|name| self.leads(name));
        leaders.next().filter(|_| leaders.next().is_none())
    }

    pub(crate) async fn until_leader(&self) -> String {
        let mut leader = None;
        until("one node leads", || {
            leader = self.leader();
            leader.is_some()
        })
        .await;
        leader.unwrap()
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
        while result == Err(ProposeError::Unknown) && begin.elapsed() < WAIT_TIMEOUT {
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
        let candidates = self.stores.keys().map(|name| {
            let (raft_id, is_running) =
                (self.raft_id(&name.0), self.network().voters.contains_key(name));
            let candidate = VoterCandidate {
                name: name.clone(),
                zone: "z".into(),
                liveness: if is_running {
                    Liveness::AliveSince(0)
                } else {
                    Liveness::SilentSince(0)
                },
                leaving: self.leaving.contains(name),
                caught_up: raft.caught_up.contains(&raft_id),
            };
            (raft_id, candidate)
        });
        let input = VoterSelectionInput {
            lagging: raft.lagging.clone(),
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
            let votes = |name: &&String| raft.voters.contains_key(&self.raft_id(name));
            self.running().iter().filter(votes).all(|name| {
                let theirs = self.voter(name).status().raft.and_then(|raft| raft.applied);
                theirs == raft.applied && self.view(name) == view
            })
        })
        .await;
    }
}

/// The names a, b, …
pub(crate) fn node_names(count: usize) -> Vec<String> {
    ('a'..).take(count).map(String::from).collect()
}

fn raft_node(name: &str) -> RaftNode {
    RaftNode { name: name.into(), zone: "z".into() }
}
