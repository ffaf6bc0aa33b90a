//! A majority of the voters is lost permanently, and a survivor recovers the cluster.
//! Voters of the old generation have no influence.

use protocol::View;

use super::harness::{RECOVERED, SETTINGS, TestCluster, until};
use super::{incarnation, names};

/// Three voters; b and c stop, and the cluster is recovered from a, which leads alone.
async fn recovered(survivors: &[&str]) -> (TestCluster, View) {
    let mut harness = TestCluster::of(3, 3, SETTINGS).await;
    let before = View::clone(&harness.view("a"));
    for name in ["a", "b", "c"] {
        harness.stop(name).await;
    }
    harness.recover("a", &before, survivors);
    harness.start("a").await;
    until("a leads", || harness.leader().is_some_and(|leader| leader == "a")).await;
    (harness, before)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_leads_alone_and_others_join() {
    let (mut harness, before) = recovered(&["a"]).await;
    let view = harness.view("a");
    assert_eq!((view.generation, names(&view)), (RECOVERED, vec!["a".to_owned()]));
    assert_eq!(
        incarnation(&view, "a"),
        incarnation(&before, "a"),
        "it keeps its incarnation and its data"
    );
    assert!(view.epoch > before.epoch);
    for name in ["b", "c"] {
        harness.wipe(name);
        harness.start(name).await;
        assert!(harness.join("a", name).await.unwrap() > view.epoch);
    }
    harness.settle_voters().await;
    harness.until_converged().await;
    let raft = harness.raft("a");
    assert_eq!(raft.voters.len(), 3);
    assert_eq!(names(&harness.view("c")), ["a", "b", "c"]);
    // The result is a normal cluster.
    let leader = harness.until_leader().await;
    harness.stop(&leader).await;
    let next = harness.until_leader().await;
    harness.join(&next, "n1").await.unwrap();
    harness.start(&leader).await;
    harness.until_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_returning_old_majority_has_no_influence() {
    let (mut harness, before) = recovered(&["a"]).await;
    for name in ["b", "c"] {
        harness.start(name).await;
    }
    until("the old group has a leader", || harness.leads("b") || harness.leads("c")).await;
    harness.join("b", "x").await.unwrap();
    assert_eq!(names(&harness.view("a")), ["a"]);
    let index = harness.join("a", "n1").await.unwrap();
    assert!(index > before.epoch + 1_000_000, "an index that the old group never reaches");
    assert_eq!(harness.raft("a").voters.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_survivor_keeps_its_incarnation_and_becomes_a_voter_again() {
    let (mut harness, before) = recovered(&["a", "b"]).await;
    assert_eq!(names(&harness.view("a")), ["a", "b"]);
    assert_eq!(incarnation(&harness.view("a"), "b"), incarnation(&before, "b"));
    harness.wipe("b");
    harness.start("b").await;
    harness.wipe("c");
    harness.start("c").await;
    harness.join("a", "c").await.unwrap();
    harness.settle_voters().await;
    harness.until_converged().await;
    assert_eq!(harness.raft("b").voters.len(), 3);
    assert_eq!(incarnation(&harness.view("c"), "b"), incarnation(&before, "b"));
}

/// It knows the members from cluster snapshots.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_never_voted_can_recover_the_cluster() {
    let mut harness = TestCluster::of(3, 3, SETTINGS).await;
    harness.join("a", "d").await.unwrap();
    harness.until_converged().await;
    let before = View::clone(&harness.view("a"));
    for name in ["a", "b", "c"] {
        harness.stop(name).await;
        harness.wipe(name);
    }
    harness.recover("d", &before, &["d"]);
    harness.start("d").await;
    until("d leads", || harness.leader().is_some_and(|leader| leader == "d")).await;
    let view = harness.view("d");
    assert_eq!((view.generation, names(&view)), (RECOVERED, vec!["d".to_owned()]));
    assert_eq!(incarnation(&view, "d"), incarnation(&before, "d"));
    harness.join("d", "e").await.unwrap();
    until("it has its view", || names(&harness.view("d")) == ["d", "e"]).await;
}
