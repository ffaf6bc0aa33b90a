//! One of several voters has a disk whose writes take longer than the election timeout.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::wire::WIRE_VERSION;
use protocol::{Copies, MemberName, MembershipCommand};

use crate::bootstrap::BootstrapState;
use crate::link::{RaftTransport, RaftTransportError, ResponseFuture};
use crate::raft_types::{RaftGroup, RaftId, RaftNode};
use crate::settings::RaftSettings;
use crate::store::RaftStore;
use crate::store::memory_disk::MemoryDisk;
use crate::voter::Voter;
use crate::voter::access::RequestSender;
use crate::voter::supervisor_tests::{TIME_LIMIT, join_command, until};

const SETTINGS: RaftSettings = RaftSettings {
    heartbeat_ms: 30,
    election_ms_min: 150,
    election_ms_max: 300,
    snapshot_ms: 5_000,
    snapshot_entries: 1_000,
    kept_entries: 200,
    reopen_ms: 10,
    slots: 16,
};

/// Duration of a sync: twice the longest election timeout, which corresponds to a very slow disk.
const SLOW_SYNC: Duration = Duration::from_millis(600);

/// Several log writes.
const SLOW_SYNCS: u64 = 8;

type Voters = Arc<Mutex<BTreeMap<MemberName, Arc<Voter>>>>;

struct MemoryTransport {
    voters: Voters,
    local_name: MemberName,
}

impl RaftTransport for MemoryTransport {
    fn request<'a>(&'a self, to: &'a MemberName, request: Vec<u8>) -> ResponseFuture<'a> {
        Box::pin(async move {
            let voter = self.voters.lock().get(to).cloned();
            let voter = voter.ok_or_else(|| RaftTransportError::Unreachable(to.clone()))?;
            let sender = RequestSender { name: self.local_name.clone(), process: Ok(0) };
            Ok(voter.handle_request(&sender, &request).await.answer)
        })
    }

    fn wire_version_for(&self, _: &MemberName) -> u8 {
        WIRE_VERSION
    }
}

struct TestCluster {
    disks: Vec<MemoryDisk>,
    voters: Vec<Arc<Voter>>,
    /// Voters that can be reached.
    reachable: Voters,
}

impl TestCluster {
    async fn of_three() -> Self {
        let disks: Vec<MemoryDisk> = (1..=3).map(MemoryDisk::new).collect();
        let open =
            |disk: &MemoryDisk| RaftStore::open_on(Box::new(disk.clone()), "shop", "n1").unwrap();
        let stores: Vec<RaftStore> = disks.iter().map(open).collect();
        let ids: Vec<RaftId> = stores.iter().map(|store| store.identity().raft_id).collect();
        let names: Vec<MemberName> = ["a", "b", "c"].map(MemberName::from).into();
        let group = RaftGroup { generation: 1, founder: ids[0] };
        let founders: BTreeMap<_, _> = ids.into_iter().zip(names.iter().cloned()).collect();
        let (all, mut voters) = (Voters::default(), Vec::new());
        for (store, name) in stores.into_iter().zip(names) {
            let bootstrap_state = BootstrapState::Founded { group, voters: founders.clone() };
            store.write_bootstrap_state(bootstrap_state).unwrap();
            let link =
                Arc::new(MemoryTransport { voters: Arc::clone(&all), local_name: name.clone() });
            let raft_node = RaftNode { name: name.clone(), zone: "".into() };
            let voter = Arc::new(Voter::start(store, raft_node, link, SETTINGS).await.unwrap());
            all.lock().insert(name, Arc::clone(&voter));
            voters.push(voter);
        }
        let begin =
            MembershipCommand::Begin { generation: 1, copies: Copies::All, protocol: WIRE_VERSION };
        voters[0].propose(begin, TIME_LIMIT).await.unwrap();
        Self { disks, voters, reachable: all }
    }

    fn leads(&self, voter: usize) -> bool {
        self.voters[voter].status().raft.is_some_and(|raft| raft.is_leader)
    }

    /// The leader and its term.
    async fn leader(&self) -> (usize, u64) {
        let mut leader = None;
        until("all voters agree on a leader", || {
            let status = |voter: &Arc<Voter>| voter.status().raft;
            let known: Vec<_> = self.voters.iter().filter_map(status).collect();
            let same =
                known.iter().all(|raft| raft.leader.is_some() && raft.leader == known[0].leader);
            leader = (0..3).find(|voter| self.leads(*voter)).map(|voter| (voter, known[0].term));
            known.len() == 3 && same && leader.is_some()
        })
        .await;
        leader.unwrap()
    }

    /// Commits this many commands through a voter, each after another sync of the slow disk.
    async fn commit_during_syncs(&self, via: usize, slow: usize, syncs: u64) {
        let mut done = self.disks[slow].slow_syncs();
        for start in 1..=syncs {
            self.commit(via, start).await;
            until("the slow disk syncs", || self.disks[slow].slow_syncs() > done).await;
            done = self.disks[slow].slow_syncs();
        }
    }

    /// Commits a command through that voter, and repeats the proposal as often as necessary.
    async fn commit(&self, via: usize, start: u64) {
        let name = format!("n{start}");
        let (command, name) = (join_command(&name, start), MemberName::from(name.as_str()));
        let is_committed = || {
            let view = self.voters[via].views().borrow().clone();
            view.members.iter().any(|member| member.name == name)
        };
        let committed = tokio::time::timeout(TIME_LIMIT, async {
            while !is_committed() {
                let _ = self.voters[via].propose(command.clone(), SLOW_SYNC).await;
            }
        });
        assert!(committed.await.is_ok(), "{command:?} was not committed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_with_a_slow_disk_does_not_depose_the_leader() {
    let cluster = TestCluster::of_three().await;
    let before = cluster.leader().await;
    let (leader, slow) = (before.0, (before.0 + 1) % 3);
    cluster.disks[slow].set_sync_delay(SLOW_SYNC);
    cluster.commit_during_syncs(leader, slow, SLOW_SYNCS).await;
    until("it reports its slow disk", || cluster.voters[slow].status().problem.is_some()).await;
    cluster.disks[slow].set_sync_delay(Duration::ZERO);
    cluster.commit(leader, SLOW_SYNCS + 1).await;
    until("it has caught up", || {
        *cluster.voters[slow].views().borrow() == *cluster.voters[leader].views().borrow()
    })
    .await;
    let (leads, term) = cluster.leader().await;
    assert_ne!(leads, slow);
    // A busy machine may cause one election; the slow voter would force one with every other write.
    assert!(term <= before.1 + 2, "from term {} to {term}", before.1);
    until("it no longer reports a slow disk", || cluster.voters[slow].status().problem.is_none())
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_with_a_slow_disk_does_not_become_leader_again() {
    let cluster = TestCluster::of_three().await;
    let (slow, term) = cluster.leader().await;
    cluster.disks[slow].set_sync_delay(SLOW_SYNC);
    cluster.commit_during_syncs((slow + 1) % 3, slow, SLOW_SYNCS).await;
    cluster.disks[slow].set_sync_delay(Duration::ZERO);
    let (leader, after) = cluster.leader().await;
    assert_ne!(leader, slow);
    // The two others may have started elections at the same time, more than once.
    assert!(after <= term + 4, "from term {term} to {after}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_pending_write_does_not_report_that_it_leads() {
    let cluster = TestCluster::of_three().await;
    let (slow, _) = cluster.leader().await;
    cluster.disks[slow].set_sync_delay(6 * SLOW_SYNC);
    cluster.commit((slow + 1) % 3, 1).await;
    until("the others have another leader", || !cluster.leads(slow)).await;
    assert_eq!(cluster.disks[slow].slow_syncs(), 0, "the first write is still under way");
    cluster.disks[slow].set_sync_delay(Duration::ZERO);
    assert_ne!(cluster.leader().await.0, slow);
}

/// A slow write must not keep a voter from elections forever: nothing is written without a leader,
/// and Raft continues to name the dead one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_voters_start_an_election_when_the_leader_is_gone() {
    let cluster = TestCluster::of_three().await;
    let (leader, term) = cluster.leader().await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let is_slow = |voter: usize| {
        let problem = cluster.voters[voter].status().problem;
        problem.is_some_and(|problem| problem.contains("slow"))
    };
    others.iter().for_each(|other| cluster.disks[*other].set_sync_delay(SLOW_SYNC));
    cluster.commit(leader, 1).await;
    until("both report a slow disk", || others.iter().all(|other| is_slow(*other))).await;
    cluster.voters[leader].stop().await;
    cluster.reachable.lock().retain(|_, voter| !Arc::ptr_eq(voter, &cluster.voters[leader]));
    others.iter().for_each(|other| cluster.disks[*other].set_sync_delay(Duration::ZERO));
    until("one of them leads", || others.iter().any(|other| cluster.leads(*other))).await;
    let after = others.iter().filter_map(|other| cluster.voters[*other].status().raft);
    assert!(after.map(|raft| raft.term).max() > Some(term));
}
