//! A removed member, whose certificate is still valid, sends forged member lists. None of them
//! outlives the revocation of the certificate. Tests rule voters-decide (V14).
//!
//! Which lists a node refuses depends on whether it has a leader, and a busy machine can take the
//! leader away. So the tests of the membership machine check that, in simulated time.

use std::sync::Arc;
use std::time::Duration;

use processes::client::{Client, CookieJar};
use processes::cluster::{Cluster, Nodes as _, Setup, voters};
use processes::hostile::{Attack, ForgedList, Forgery, RunningAttack, StolenIdentity};
use processes::wait::{TIMEOUT, run_for};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use super::{program, runtime};

/// Each node must refuse this many snapshots. That includes every kind of forgery.
const REFUSALS: u64 = 20;

/// Long enough for a node to count its peers as unreachable.
const HANG: Duration = Duration::from_secs(5);

const VARIABLES: [(&str, &str); 2] =
    [("REPLICA__REPLICATION__ACK", "all"), ("REPLICA__NODE__RELOAD_INTERVAL", "100ms")];

/// The honest nodes come first, then the stolen one, then one that has not started yet.
struct AttackedCluster {
    _attack: RunningAttack,
    _runtime: Runtime,
    cluster: Cluster,
    stolen: usize,
    /// Its counter is 1.
    signed_in: Client,
    signed_out: CookieJar,
}

impl AttackedCluster {
    /// Starts the honest nodes and one more, which is removed and then attacks them.
    fn start(honest: usize, attack: Attack) -> Self {
        let (stolen, unused) = (honest, honest + 1);
        let setup = Setup { variables: &VARIABLES, joining_later: 1, ..Setup::default() };
        let mut cluster = Cluster::prepare(&program(), honest + 1, setup).unwrap();
        cluster.start_nodes(0..=stolen).unwrap();
        let have_voters = |cluster: &Cluster, count| {
            cluster.is_one_cluster() && cluster.all(|it| voters(it).len() == count)
        };
        cluster.wait_until("three nodes vote", || have_voters(&cluster, 3)).unwrap();

        let runtime = runtime();
        let identity = runtime.block_on(StolenIdentity::of_member(&cluster, stolen, unused));
        let identity = Arc::new(identity.unwrap());
        cluster.stop(stolen).unwrap();
        let voter_count = if honest < 3 { 1 } else { 3 };
        cluster.wait_until("the member has left", || have_voters(&cluster, voter_count)).unwrap();

        let mut signed_in = Client::logged_in(cluster.http(0), "ada").unwrap();
        signed_in.get_ok(cluster.http(0), "/incr").unwrap();
        let signed_out = Client::logged_in(cluster.http(0), "bob").unwrap().jar;
        Client::with_jar(signed_out.clone()).get_ok(cluster.http(0), "/logout").unwrap();

        let victims: Vec<_> = (0..honest).map(|node| (node, cluster.quic(node))).collect();
        let until = Instant::now() + 10 * TIMEOUT;
        let attack = runtime
            .block_on(async { identity.attack(&cluster, &victims, Some(attack), until).unwrap() });
        Self { _attack: attack, _runtime: runtime, cluster, stolen, signed_in, signed_out }
    }

    fn wait_until(&self, what: &str, condition: impl Fn(&Cluster) -> bool) {
        let reached = self.cluster.wait_until(what, || condition(&self.cluster));
        assert!(reached.is_ok(), "{what}:\n{}", self.cluster.describe());
    }

    fn check_every_node_refuses(&self) {
        for node in self.cluster.running() {
            let refused =
                || self.cluster.counter(node, "meters.cluster_snapshots_refused").unwrap();
            let before = refused();
            self.wait_until("snapshots are refused", |_| refused() > before + REFUSALS);
        }
    }

    /// Only one node gets the revocation list. The attack goes on.
    fn revoke(&self) {
        self.cluster.revoke(self.stolen, 0).unwrap();
        self.wait_until("all nodes have the revocation list", |cluster| {
            cluster.all(|it| it["network"]["revocation_list"] == 1)
        });
    }

    /// Checks that the cluster admits a node, which only working voters can, and that no session
    /// has changed.
    fn check_cluster_works(&mut self) {
        self.cluster.start_node(self.stolen + 1).unwrap();
        self.wait_until("the new node is a member", Cluster::is_one_cluster);
        for node in self.cluster.running() {
            let node = self.cluster.http(node);
            assert_eq!(self.signed_in.get_ok(node, "/count").unwrap().body, "1");
            let response = Client::with_jar(self.signed_out.clone()).get(node, "/count").unwrap();
            assert_eq!(response.status, 401);
        }
    }
}

/// A node without a leader believes any peer.
#[test]
fn a_false_snapshot_that_arrives_while_the_voters_hang_does_not_outlive_the_revocation() {
    let mut test = AttackedCluster::start(3, Attack::FalseSnapshots);
    test.check_every_node_refuses();
    [0, 1].into_iter().for_each(|node| test.cluster.pause(node).unwrap());
    run_for(HANG);
    [0, 1].into_iter().for_each(|node| test.cluster.resume(node).unwrap());
    test.revoke();
    test.wait_until("the cluster has healed", Cluster::is_one_cluster);
    test.check_cluster_works();
}

fn follow_and_heal(list: ForgedList) {
    let forgery = Forgery::of_largest_generation(list);
    let mut test = AttackedCluster::start(3, Attack::ForgedGeneration(forgery));
    test.wait_until("all nodes follow", |cluster| cluster.all(|it| forgery.is_followed(it)));
    test.revoke();
    test.wait_until("the cluster has healed", |cluster| forgery.is_overcome(cluster));
    test.check_cluster_works();
}

#[test]
fn a_forged_member_does_not_outlive_the_revocation() {
    follow_and_heal(ForgedList::WithGhost);
}

#[test]
fn a_list_that_replaces_all_processes_does_not_outlive_the_revocation() {
    follow_and_heal(ForgedList::OtherProcesses);
}

#[test]
fn forged_departures_do_not_outlive_the_revocation() {
    follow_and_heal(ForgedList::AllLeaving);
}

#[test]
fn a_cluster_supersedes_a_smaller_list_of_the_largest_generation() {
    supersede(2, ForgedList::Empty);
}

#[test]
fn a_cluster_supersedes_a_list_with_a_wire_version_that_it_does_not_speak() {
    supersede(3, ForgedList::UnknownVersion);
}

fn supersede(honest: usize, list: ForgedList) {
    let forgery = Forgery::of_largest_generation(list);
    let mut test = AttackedCluster::start(honest, Attack::ForgedGeneration(forgery));
    test.wait_until("the cluster is above the forged generation", |cluster| {
        assert!(cluster.all(|it| !forgery.is_followed(it)), "{}", cluster.describe());
        forgery.is_overcome(cluster)
    });
    test.check_cluster_works();
}
