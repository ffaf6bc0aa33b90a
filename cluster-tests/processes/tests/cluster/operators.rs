//! Operator commands on a running cluster.

use std::time::Duration;

use membership_machine::RECOVER_AFTER_MS;
use processes::client::Client;
use processes::cluster::{Cluster, Nodes as _, Setup, members, node_name, voters};
use processes::wait::{IsOver, in_background, run_for, wait_until};

use super::program;

/// Creates sessions on all nodes.
fn log_in(cluster: &Cluster, count: usize) -> Vec<Client> {
    let nodes = cluster.node_count();
    let log_in = |number| Client::logged_in(cluster.http(number % nodes), &format!("u{number}"));
    (0..count).map(|number| log_in(number).unwrap()).collect()
}

/// Increments the counter of each session on a node, and checks its new value.
fn increment(cluster: &Cluster, clients: &mut [Client], node: usize, expected: u64) {
    for client in clients {
        let count = client.get_ok(cluster.http(node), "/incr").unwrap().body;
        assert_eq!(count, expected.to_string(), "on {}", node_name(node));
    }
}

#[test]
fn the_number_of_copies_of_a_running_cluster_is_changed_and_nothing_is_lost() {
    let cluster = Cluster::start(&program(), 3).unwrap();
    let mut clients = log_in(&cluster, 30);
    let copies = || (0..3).map(|node| cluster.counter(node, "sessions").unwrap()).sum::<u64>();
    let mut expected = 0;
    let mut use_all_nodes = || {
        for node in 0..3 {
            expected += 1;
            increment(&cluster, &mut clients, node, expected);
        }
    };
    use_all_nodes();
    assert_eq!(copies(), 90);
    let output = cluster.operate(1, &["mode", "primary-backup", "--backups", "1"]).unwrap();
    assert!(output.contains("primary-backup, backups: 1"), "{output}");
    wait_until("only owners have copies", || copies() == 60).unwrap();
    use_all_nodes();
    cluster.operate(2, &["mode", "all-to-all"]).unwrap();
    wait_until("all nodes have all sessions again", || copies() == 90).unwrap();
    use_all_nodes();
    let status = cluster.operate(0, &["status"]).unwrap();
    assert!(status.contains("n3") && status.contains("voters") && status.contains("30 sessions"));
}

/// Tests rule spare-log (J9).
#[test]
fn after_a_crash_of_all_nodes_an_operator_restores_without_a_lost_disk() {
    let mut cluster = Cluster::prepare(&program(), 3, Setup::default()).unwrap();
    let logs = |cluster: &Cluster, node| cluster.path(&node_name(node)).join("logs");
    for node in 0..3 {
        let dir = logs(&cluster, node).display().to_string();
        cluster.set_variables(node, [("REPLICA__PERSISTENCE__DIR", dir)]);
    }
    cluster.start_nodes(0..3).unwrap();
    cluster.wait_for_full_copies().unwrap();
    let mut clients = log_in(&cluster, 10);
    // Only its time puts a write on the disks.
    run_for(Duration::from_secs(2));
    cluster.kill_together(&[0, 1, 2]).unwrap();
    std::fs::remove_dir_all(logs(&cluster, 2)).unwrap();
    cluster.start_nodes(0..3).unwrap();
    cluster.wait_for_full_copies().unwrap();

    let status = cluster.operate(2, &["status"]).unwrap();
    assert!(status.contains("restore   waits for the session logs of n3 for another"), "{status}");
    assert!(
        cluster.all(|it| it["members"].as_array().unwrap().iter().all(|m| m["has_log"] == true))
    );
    let mut ada = clients.pop().unwrap();
    let mut old_cookies = Client::with_jar(ada.jar.clone());
    assert_eq!(ada.get(cluster.http(0), "/count").unwrap().status, 503);
    ada.get_ok(cluster.http(0), "/login?user=ada").unwrap();
    let refusal = cluster.operate(0, &["members", "recover", "--yes"]).unwrap_err().to_string();
    assert!(refusal.contains("the 20 sessions") && refusal.contains("restore --yes"), "{refusal}");
    assert!(cluster.operate(0, &["restore"]).is_err(), "it only explains");

    let output = cluster.operate(2, &["restore", "--yes"]).unwrap();
    assert!(output.contains("restored, without the session logs of n3"), "{output}");
    clients.push(ada);
    increment(&cluster, &mut clients, 2, 1);
    assert_eq!(old_cookies.get(cluster.http(1), "/count").unwrap().status, 401);
}

/// Tests rule voters-decide (V14): three of four nodes vote, and the fourth must not propose
/// cluster changes itself.
#[test]
fn a_node_that_does_not_vote_accepts_commands_too() {
    let cluster = Cluster::start(&program(), 4).unwrap();
    wait_for_voters(&cluster, 3);
    let voters = voters(&cluster.status(0).unwrap());
    let other = (0..4).find(|node| !voters.contains(&node_name(*node))).unwrap();
    let output = cluster.operate(other, &["mode", "primary-backup", "--backups", "1"]).unwrap();
    assert!(output.contains("primary-backup, backups: 1"), "{output}");
}

/// A node that hung or was cut off for a few seconds is removed, and returns automatically. In
/// between it is not a member for a fraction of a second.
#[test]
fn a_node_that_is_removed_while_it_runs_serves_until_it_returns() {
    let cluster = Cluster::start(&program(), 3).unwrap();
    let incarnation = || cluster.counter(2, "incarnation").unwrap_or_default();
    let (clients, before) = (log_in(&cluster, 6), incarnation());
    let use_n3 = |number: usize, is_over: IsOver<'_>| {
        let (mut client, node) = (Client::with_jar(clients[number].jar.clone()), cluster.http(2));
        while !is_over() {
            assert_eq!(client.get_ok(node, "/count").unwrap().body, "0");
            let login = Client::new().get(node, "/login?user=new").unwrap();
            // The removal can interrupt the wait for acknowledgements.
            let is_unknown = login.body.starts_with("it is not known");
            assert!(login.status == 200 || is_unknown, "{login:?}");
        }
    };
    in_background(clients.len(), use_n3, || {
        cluster.operate(0, &["members", "remove", "n3"]).unwrap();
        wait_until("n3 is a member again", || incarnation() > before).unwrap();
    });
}

#[test]
fn an_operator_can_drain_a_node() {
    let cluster = Cluster::start(&program(), 3).unwrap();
    let mut clients = log_in(&cluster, 10);
    let output = cluster.operate(0, &["drain"]).unwrap();
    assert!(output.contains("n1 has stopped"), "{output}");
    // n1 may have been the leader. Then n2 learns of its end from the next leader.
    wait_until("n1 is not a member at n2", || {
        let members = cluster.operate(1, &["members"]).unwrap();
        !members.contains("n1") && members.contains("n3")
    })
    .unwrap();
    increment(&cluster, &mut clients, 1, 1);
}

/// Two of three nodes are lost. The third continues alone, and others join it.
#[test]
fn one_survivor_can_recover_the_cluster() {
    let mut cluster = Cluster::start(&program(), 3).unwrap();
    let mut clients = log_in(&cluster, 10);
    // The level `one` covers only one crash. A read makes sure that the survivor has each session.
    for client in &mut clients {
        client.get_ok(cluster.http(2), "/count").unwrap();
    }
    cluster.kill(0).unwrap();
    cluster.kill(1).unwrap();
    // Sessions need no majority.
    increment(&cluster, &mut clients, 2, 1);
    wait_until_unreachable(&cluster, 2, &[0, 1]);
    assert!(cluster.operate(2, &["members", "recover"]).is_err(), "it needs a confirmation");
    let output = cluster.operate(2, &["members", "recover", "--yes"]).unwrap();
    assert!(output.contains("members now: n3"), "{output}");
    increment(&cluster, &mut clients, 2, 2);
    cluster.start_nodes([0, 1]).unwrap();
    cluster.wait_until_connected().unwrap();
    for (node, expected) in [(0, 3), (1, 4), (2, 5)] {
        increment(&cluster, &mut clients, node, expected);
    }
}

/// A minority that must refuse writes does so even in a cluster of its own. One command ends that
/// on all its nodes.
#[test]
fn a_minority_that_refuses_writes_waits_for_the_operator() {
    let refuse =
        [("REPLICA__CLUSTER__WITHOUT_MAJORITY", "refuse"), ("REPLICA__CLUSTER__EXPECT", "5")];
    let mut cluster = Cluster::start_with(&program(), 5, &refuse).unwrap();
    wait_for_voters(&cluster, 5);
    cluster.kill_together(&[2, 3, 4]).unwrap();
    let log_in =
        || [0, 1].map(|it| Client::new().get(cluster.http(it), "/login?user=ada").unwrap().status);
    wait_until("both refuse writes", || log_in() == [503; 2]).unwrap();
    run_for(Duration::from_millis(RECOVER_AFTER_MS * 3 / 2));
    assert_eq!(log_in(), [503; 2]);
    cluster.operate(0, &["members", "recover", "--yes"]).unwrap();
    wait_until("both accept writes", || log_in() == [200; 2]).unwrap();
}

/// Cuts n3 off until it has begun a long withdrawal. Then the other two nodes die.
fn withdrawn_survivor() -> Cluster {
    let setup = Setup { proxy_seed: Some(1), ..Setup::default() };
    let mut cluster = Cluster::prepare(&program(), 3, setup).unwrap();
    cluster.start_nodes(0..3).unwrap();
    cluster.wait_for_full_copies().unwrap();
    cluster.cut_off(2).unwrap();
    let is_alone = || members(&cluster.status(2).unwrap()).len() == 1;
    wait_until("n3 goes on as a cluster of its own", is_alone).unwrap();
    wait_until("n3 withdraws", || {
        if let Ok(mut visitor) = Client::logged_in(cluster.http(0), "ada") {
            visitor.get(cluster.http(2), "/count").unwrap();
        }
        health(&cluster, 2).contains("stopped serving")
    })
    .unwrap();
    cluster.kill_together(&[0, 1]).unwrap();
    cluster
}

fn health(cluster: &Cluster, node: usize) -> String {
    Client::new().get(cluster.http(node), "/health").unwrap().body
}

/// The time limit of this wait is far shorter than a withdrawal.
fn wait_until_ready(cluster: &Cluster, node: usize) {
    wait_until("the withdrawal ends", || health(cluster, node).starts_with("ok")).unwrap();
    Client::logged_in(cluster.http(node), "bob").unwrap();
}

/// Tests rule withdraw-on-proof (G13).
#[test]
fn a_withdrawn_node_names_the_missing_nodes_and_returns_once_they_are_removed() {
    let cluster = withdrawn_survivor();
    for report in [health(&cluster, 2), cluster.operate(2, &["status"]).unwrap()] {
        assert!(report.contains("n1 at 127.") && report.contains("n2 at 127."), "{report}");
    }
    cluster.operate(2, &["members", "remove", "n1"]).unwrap();
    wait_until("only n2 is missing", || !health(&cluster, 2).contains("n1 at")).unwrap();
    assert!(health(&cluster, 2).contains("stopped serving"));
    cluster.operate(2, &["members", "remove", "n2"]).unwrap();
    wait_until_ready(&cluster, 2);
}

#[test]
fn a_withdrawn_node_returns_at_a_recovery() {
    let cluster = withdrawn_survivor();
    cluster.operate(2, &["members", "recover", "--yes"]).unwrap();
    wait_until_ready(&cluster, 2);
}

fn wait_until_unreachable(cluster: &Cluster, observer: usize, nodes: &[usize]) {
    wait_until("the lost nodes are unreachable", || {
        let status = cluster.status(observer).unwrap();
        let peers = status["peers"].as_array().unwrap();
        let is_lost = |name| nodes.iter().any(|node| name == &node_name(*node));
        !peers.iter().any(|peer| is_lost(&peer["name"]) && peer["reachable"] == true)
    })
    .unwrap();
}

fn wait_for_voters(cluster: &Cluster, count: usize) {
    let are_settled = || cluster.has_full_copies() && cluster.all(|it| voters(it).len() == count);
    cluster.wait_until(&format!("{count} nodes vote"), are_settled).unwrap();
}

/// Two of three voters are lost, and the operator recovers on the node that does not vote.
#[test]
fn every_survivor_of_a_recovery_can_vote_again() {
    let setup = Setup { joining_later: 2, ..Setup::default() };
    let mut cluster = Cluster::prepare(&program(), 3, setup).unwrap();
    cluster.start_nodes(0..3).unwrap();
    wait_for_voters(&cluster, 3);
    cluster.start_node(3).unwrap();
    wait_for_voters(&cluster, 3);
    cluster.kill(0).unwrap();
    cluster.kill(1).unwrap();
    wait_until_unreachable(&cluster, 3, &[0, 1]);
    let output = cluster.operate(3, &["members", "recover", "--yes"]).unwrap();
    assert!(output.contains("members now: n3, n4"), "{output}");
    wait_for_voters(&cluster, 1);
    cluster.start_node(4).unwrap();
    wait_for_voters(&cluster, 3);
}

/// The sole voter of two nodes hangs, and the other node recovers without an operator.
#[test]
fn a_sole_voter_that_returns_after_a_recovery_forms_no_second_cluster() {
    let cluster = Cluster::start(&program(), 2).unwrap();
    let voter = usize::from(voters(&cluster.status(0).unwrap()).contains("n2"));
    let survivor = 1 - voter;
    let mut clients = log_in(&cluster, 4);
    cluster.wait_until_converged().unwrap();
    let generation = |node| cluster.counter(node, "generation").unwrap();
    let before = generation(survivor);
    cluster.pause(voter).unwrap();
    wait_until("the survivor recovers", || generation(survivor) > before).unwrap();
    increment(&cluster, &mut clients, survivor, 1);
    cluster.resume(voter).unwrap();
    cluster.wait_until("both are one cluster", || cluster.is_one_cluster()).unwrap();
    increment(&cluster, &mut clients, voter, 2);
}
