//! One of several voters has a disk whose writes take longer than the election timeout.

use std::time::Duration;

use super::harness::{SETTINGS, TIME_LIMIT, TestCluster, until};
use super::names;
use crate::RaftSettings;
use crate::fixtures::join_command;

/// Duration of a sync: twice the longest election timeout, which corresponds to a very slow disk.
const SLOW_SYNC: Duration = Duration::from_millis(600);

/// Several log writes.
const SLOW_SYNCS: u64 = 8;

impl TestCluster {
    async fn with_short_timeouts() -> Self {
        let settings = RaftSettings {
            heartbeat_ms: 30,
            election_ms_min: 150,
            election_ms_max: 300,
            ..SETTINGS
        };
        let cluster = Self::on_memory_disks(3, settings).await;
        cluster.until_converged().await;
        cluster
    }

    /// The leader on which all voters agree, and its term.
    async fn agreed_leader(&self) -> (String, u64) {
        let mut agreed = None;
        until("all voters agree on a leader", || {
            let Some(leader) = self.leader() else { return false };
            let id = Some(self.raft_id(&leader));
            agreed = Some((leader, self.raft("a").term));
            self.running().iter().all(|name| self.raft(name).leader == id)
        })
        .await;
        agreed.unwrap()
    }

    /// Commits commands through a voter, each after another sync of the slow disk.
    async fn commit_during_syncs(&self, via: &str, slow: &str) {
        let mut done = self.disk(slow).slow_syncs();
        for start in 1..=SLOW_SYNCS {
            self.commit(via, start).await;
            until("the slow disk syncs", || self.disk(slow).slow_syncs() > done).await;
            done = self.disk(slow).slow_syncs();
        }
    }

    /// Commits a command through that voter, and repeats the proposal as often as necessary.
    async fn commit(&self, via: &str, start: u64) {
        let name = format!("n{start}");
        let committed = tokio::time::timeout(TIME_LIMIT, async {
            while !names(&self.view(via)).contains(&name) {
                let _ = self.voter(via).propose(join_command(&name, start), SLOW_SYNC).await;
            }
        });
        assert!(committed.await.is_ok(), "{name} did not join");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_with_a_slow_disk_does_not_depose_the_leader() {
    let cluster = TestCluster::with_short_timeouts().await;
    let (leader, before) = cluster.agreed_leader().await;
    let [slow, _] = &cluster.others(&leader);
    let problem = || cluster.voter(slow).status().problem;
    cluster.disk(slow).set_sync_delay(SLOW_SYNC);
    cluster.commit_during_syncs(&leader, slow).await;
    until("it reports its slow disk", || problem().is_some()).await;
    cluster.disk(slow).set_sync_delay(Duration::ZERO);
    cluster.commit(&leader, SLOW_SYNCS + 1).await;
    until("it has caught up", || cluster.view(slow) == cluster.view(&leader)).await;
    let (leads, term) = cluster.agreed_leader().await;
    assert_ne!(leads, *slow);
    // A busy machine may cause one election; the slow voter would force one with every other write.
    assert!(term <= before + 2, "from term {before} to {term}");
    until("it no longer reports a slow disk", || problem().is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_with_a_slow_disk_does_not_become_leader_again() {
    let cluster = TestCluster::with_short_timeouts().await;
    let (slow, term) = cluster.agreed_leader().await;
    let [other, _] = &cluster.others(&slow);
    cluster.disk(&slow).set_sync_delay(SLOW_SYNC);
    cluster.commit_during_syncs(other, &slow).await;
    cluster.disk(&slow).set_sync_delay(Duration::ZERO);
    let (leader, after) = cluster.agreed_leader().await;
    assert_ne!(leader, slow);
    // The two others may have started elections at the same time, more than once.
    assert!(after <= term + 4, "from term {term} to {after}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_pending_write_does_not_report_that_it_leads() {
    let cluster = TestCluster::with_short_timeouts().await;
    let (slow, _) = cluster.agreed_leader().await;
    let [other, _] = &cluster.others(&slow);
    cluster.disk(&slow).set_sync_delay(6 * SLOW_SYNC);
    cluster.commit(other, 1).await;
    until("the others have another leader", || !cluster.leads(&slow)).await;
    assert_eq!(cluster.disk(&slow).slow_syncs(), 0, "the first write is still under way");
    cluster.disk(&slow).set_sync_delay(Duration::ZERO);
    assert_ne!(cluster.agreed_leader().await.0, slow);
}

/// A slow write must not keep a voter from elections forever: nothing is written without a leader,
/// and Raft continues to name the dead one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_voters_start_an_election_when_the_leader_is_gone() {
    let cluster = TestCluster::with_short_timeouts().await;
    let (leader, term) = cluster.agreed_leader().await;
    let others: [_; 2] = cluster.others(&leader);
    let is_slow = |name: &String| {
        cluster.voter(name).status().problem.is_some_and(|problem| problem.contains("slow"))
    };
    others.iter().for_each(|other| cluster.disk(other).set_sync_delay(SLOW_SYNC));
    cluster.commit(&leader, 1).await;
    until("both report a slow disk", || others.iter().all(is_slow)).await;
    cluster.stop(&leader).await;
    others.iter().for_each(|other| cluster.disk(other).set_sync_delay(Duration::ZERO));
    until("one of them leads", || others.iter().any(|other| cluster.leads(other))).await;
    assert!(others.iter().any(|other| cluster.raft(other).term > term));
}
