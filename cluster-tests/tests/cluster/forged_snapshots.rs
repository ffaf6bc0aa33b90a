//! A removed member, whose certificate is still valid, floods the cluster with forged snapshots.
//! Tests rule voters-decide (V14).

use std::sync::Arc;
use std::time::Duration;

use cluster_tests::client::Client;
use cluster_tests::cluster::{Cluster, Nodes as _, Setup, members, node_name, voters};
use cluster_tests::hostile::{Attack, RunningAttack, StolenIdentity};
use cluster_tests::wait::{TIMEOUT, run_for, wait_for};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use super::{program, runtime};

/// Each node must refuse this many snapshots. That includes every kind of forgery.
const REFUSALS: u64 = 100;

/// Long enough for a node to count its peers as unreachable.
const HANG: Duration = Duration::from_secs(5);

struct AttackedCluster {
    _attack: RunningAttack,
    _runtime: Runtime,
    cluster: Cluster,
    client: Client,
}

impl AttackedCluster {
    /// Starts the honest nodes and one more, which is removed and then attacks them.
    fn start(honest: usize, voter_count: usize) -> Self {
        let (stolen, unused) = (honest, honest + 1);
        let variables = &[("REPLICA__REPLICATION__ACK", "all")];
        let setup = Setup { variables, joining_later: 1, ..Setup::default() };
        let mut cluster = Cluster::prepare(&program(), honest + 1, setup).unwrap();
        cluster.start_nodes(0..=stolen).unwrap();
        let have_voters = |cluster: &Cluster, count| {
            cluster.has_full_copies()
                && cluster.all(|it| voters(it).len() == count && voters(it).is_subset(&members(it)))
        };
        cluster.wait_until("three nodes vote", || have_voters(&cluster, 3)).unwrap();

        let runtime = runtime();
        let identity = runtime.block_on(StolenIdentity::of_member(&cluster, stolen, unused));
        let identity = Arc::new(identity.unwrap());
        cluster.kill(stolen).unwrap();
        cluster.wait_until("the member is removed", || have_voters(&cluster, voter_count)).unwrap();
        let client = Client::logged_in(cluster.http(0), "ada").unwrap();

        let victims: Vec<_> = (0..honest).map(|node| (node, cluster.quic(node))).collect();
        let until = Instant::now() + 10 * TIMEOUT;
        let attack = runtime.block_on(async {
            identity.attack(&cluster, &victims, Some(Attack::FalseSnapshots), until).unwrap()
        });
        Self { _attack: attack, _runtime: runtime, cluster, client }
    }

    /// Waits for a condition. Fails as soon as a node adopts a forged view, which has no members.
    fn wait_until(&self, what: &str, condition: impl Fn() -> bool) {
        let reached = self.cluster.wait_until(what, || {
            for node in self.cluster.running() {
                let is_deceived = members(&self.cluster.status(node).unwrap()).is_empty();
                assert!(!is_deceived, "{}", self.cluster.describe());
            }
            condition()
        });
        reached.unwrap();
    }

    fn check_every_node_refuses_and_serves(&mut self) {
        for node in self.cluster.running() {
            let refused =
                || self.cluster.counter(node, "meters.cluster_snapshots_refused").unwrap();
            let before = refused();
            self.wait_until("snapshots are refused", || refused() > before + REFUSALS);
            self.client.get_ok(self.cluster.http(node), "/incr").unwrap();
        }
    }

    fn leader(&self) -> usize {
        let leads =
            |node: &usize| self.cluster.status(*node).unwrap()["leader"] == node_name(*node);
        let find = || self.cluster.running().into_iter().find(leads);
        wait_for("a node leads", find).unwrap()
    }
}

#[test]
fn forged_snapshots_are_refused_during_an_election_and_a_restart() {
    let mut test = AttackedCluster::start(3, 3);
    test.check_every_node_refuses_and_serves();
    let leader = test.leader();
    test.cluster.stop(leader).unwrap();
    test.wait_until("the leader has left", || test.cluster.members_are_running());
    test.cluster.start_node(leader).unwrap();
    test.check_every_node_refuses_and_serves();
}

#[test]
fn forged_snapshots_are_refused_while_the_other_voters_hang() {
    let mut test = AttackedCluster::start(3, 3);
    test.check_every_node_refuses_and_serves();
    [1, 2].into_iter().for_each(|node| test.cluster.pause(node).unwrap());
    run_for(HANG);
    [1, 2].into_iter().for_each(|node| test.cluster.resume(node).unwrap());
    test.check_every_node_refuses_and_serves();
}

#[test]
fn a_sole_voter_refuses_a_forged_recovery() {
    let mut test = AttackedCluster::start(2, 1);
    test.check_every_node_refuses_and_serves();
    // Only a voter that still works can admit a node.
    test.cluster.start_node(3).unwrap();
}
