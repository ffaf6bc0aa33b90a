//! A majority of the voters is lost for good, and an operator recovers the cluster from a survivor.
//! Voters of the old generation have no influence.

use membership::ProposeError;
use protocol::{MembershipCommand, View};

use crate::world::{SETTINGS, TIME_LIMIT, TestCluster, joining, until};
use crate::{IMPATIENCE, incarnation, names};

/// Three voters; b and c stop, and the cluster is recovered from a, which leads alone.
async fn recovered(survivors: &[&str]) -> (TestCluster, View) {
    let mut world = TestCluster::of(3, 3, SETTINGS).await;
    let before = View::clone(&world.view("a"));
    for name in ["a", "b", "c"] {
        world.stop(name).await;
    }
    let group = world.recover("a", &before, survivors);
    assert_eq!(group.generation, 2);
    world.start("a").await;
    until("a leads", || world.leader().is_some_and(|leader| leader == "a")).await;
    (world, before)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_leads_alone_and_others_join() {
    let (mut world, before) = recovered(&["a"]).await;
    let view = world.view("a");
    assert_eq!((view.generation, names(&view)), (2, vec!["a".to_owned()]));
    assert_eq!(
        incarnation(&view, "a"),
        incarnation(&before, "a"),
        "it keeps its incarnation and its data"
    );
    assert!(view.epoch > before.epoch);
    // An operator who has seen no answer repeats the command; it is refused.
    let survivors = [incarnation(&view, "a")].into();
    let again = MembershipCommand::Recover { generation: 2, survivors };
    let again = world.voter("a").propose(again, TIME_LIMIT).await;
    assert!(matches!(again, Err(ProposeError::Refused { .. })), "{again:?}");
    for name in ["b", "c"] {
        world.wipe(name);
        world.open(name);
    }
    world.bootstrap();
    for name in ["b", "c"] {
        world.start(name).await;
        assert!(world.join("a", name).await.unwrap() > view.epoch);
    }
    world.settle_voters().await;
    world.until_equal().await;
    let raft = world.voter("a").status().raft.unwrap();
    assert_eq!(raft.voters.len(), 3);
    assert_eq!(names(&world.view("c")), ["a", "b", "c"]);
    // The result is a normal cluster.
    let leader = world.until_leader().await;
    world.stop(&leader).await;
    let next = world.until_leader().await;
    world.join(&next, "n1").await.unwrap();
    world.start(&leader).await;
    world.until_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_returning_old_majority_has_no_influence() {
    let (mut world, before) = recovered(&["a"]).await;
    for name in ["b", "c"] {
        world.start(name).await;
    }
    let outdated = |name: &str| world.voter(name).status().is_outdated;
    // The leader of the old group reaches the new voter of a, and learns that it is outdated.
    until("one of them knows that it is outdated", || outdated("b") || outdated("c")).await;
    let told = if outdated("b") { "b" } else { "c" };
    let command = joining("x", 99);
    let refused = world.voter(told).propose(command, IMPATIENCE).await;
    let is_fenced = matches!(refused, Err(ProposeError::NoLeader | ProposeError::Unknown));
    assert!(is_fenced, "{refused:?}");
    assert_eq!(names(&world.view("a")), ["a"]);
    assert!(!world.voter("a").status().is_outdated);
    let index = world.join("a", "n1").await.unwrap();
    assert!(index > before.epoch + 1_000_000, "an index that the old group never reaches");
    assert_eq!(world.voter("a").status().raft.unwrap().voters.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_survivor_keeps_its_incarnation_and_becomes_a_voter_again() {
    let (mut world, before) = recovered(&["a", "b"]).await;
    let group = world.voter("a").group();
    assert_eq!(names(&world.view("a")), ["a", "b"]);
    assert_eq!(incarnation(&world.view("a"), "b"), incarnation(&before, "b"));
    world.enter("b", group);
    world.start("b").await;
    world.wipe("c");
    world.open("c");
    world.bootstrap();
    world.start("c").await;
    world.join("a", "c").await.unwrap();
    world.settle_voters().await;
    world.until_equal().await;
    assert_eq!(world.voter("b").status().raft.unwrap().voters.len(), 3);
    assert_eq!(incarnation(&world.view("c"), "b"), incarnation(&before, "b"));
}

/// It has a Raft directory, and knows the members from cluster snapshots.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_never_voted_can_recover_the_cluster() {
    let mut world = TestCluster::of(3, 3, SETTINGS).await;
    world.join("a", "d").await.unwrap();
    world.until_equal().await;
    let before = View::clone(&world.view("a"));
    for name in ["a", "b", "c"] {
        world.stop(name).await;
        world.wipe(name);
    }
    world.open("d");
    world.recover("d", &before, &["d"]);
    world.start("d").await;
    until("d leads", || world.leader().is_some_and(|leader| leader == "d")).await;
    let view = world.view("d");
    assert_eq!((view.generation, names(&view)), (2, vec!["d".to_owned()]));
    assert_eq!(incarnation(&view, "d"), incarnation(&before, "d"));
    world.join("d", "e").await.unwrap();
    // It restarts with its new role.
    world.stop("d").await;
    world.start("d").await;
    world.until_leader().await;
    until("it has its view", || names(&world.view("d")) == ["d", "e"]).await;
}
