//! Several voters in one process: they stay in agreement through crashes, partitions and lost
//! disks. Tests wait for conditions with a time limit; durations are not checked.

mod access;
mod cluster_snapshots;
mod recovery;
mod storm;
mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use membership::{ProposeError, RaftSettings};
use protocol::{CommandError, View};
use session::Incarnation;
use world::{SETTINGS, TIME_LIMIT, TestCluster, joining, until};

/// Short timeout for proposals that cannot succeed.
const IMPATIENCE: Duration = Duration::from_millis(1_500);

fn names(view: &View) -> Vec<String> {
    view.members.iter().map(|member| member.name.to_string()).collect()
}

fn incarnation(view: &View, name: &str) -> Incarnation {
    let member = view.members.iter().find(|member| member.name == name.into());
    member.and_then(|member| member.incarnation).expect("a member")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_leader_is_replaced_and_returns_as_the_same_voter() {
    let mut world = TestCluster::of(3, 3, SETTINGS).await;
    let leader = world.until_leader().await;
    let raft_id = world.raft_id(&leader);
    world.stop(&leader).await;
    let next = world.until_leader().await;
    assert_ne!(next, leader);
    world.join(&next, "n1").await.unwrap();
    world.start(&leader).await;
    assert_eq!(world.voter(&leader).status().raft_id, raft_id);
    world.until_equal().await;
    assert!(names(&world.view(&leader)).contains(&"n1".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_nothing_is_committed_and_nothing_is_lost() {
    let mut world = TestCluster::of(3, 3, SETTINGS).await;
    let leader = world.until_leader().await;
    let others: Vec<&str> = ["a", "b", "c"].into_iter().filter(|name| **name != *leader).collect();
    others.iter().for_each(|other| world.isolate(other));
    let before = world.view(&leader);
    for name in ["a", "b", "c"] {
        let command = joining("x", 99);
        let refused = world.voter(name).propose(command, IMPATIENCE).await;
        let unsure = matches!(refused, Err(ProposeError::Unknown | ProposeError::NoLeader));
        assert!(unsure, "{name}: {refused:?}");
        assert_eq!(world.view(name), before, "nothing was committed");
    }
    world.heal();
    world.join(others[0], "n1").await.unwrap();
    world.until_equal().await;
    let after = world.view(others[1]);
    assert!(after.epoch > before.epoch);
    for name in names(&before).iter().chain([&"n1".to_owned()]) {
        assert!(names(&after).contains(name), "{name} is lost");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_with_a_wiped_disk_returns_as_a_new_voter() {
    let mut world = TestCluster::of(3, 3, SETTINGS).await;
    let leader = world.until_leader().await;
    let wiped = if leader == "c" { "b" } else { "c" };
    let old = world.raft_id(wiped);
    world.stop(wiped).await;
    world.wipe(wiped);
    world.open(wiped);
    assert_ne!(world.raft_id(wiped), old);
    world.bootstrap();
    world.start(wiped).await;
    world.settle_voters().await;
    world.until_equal().await;
    let leader = world.until_leader().await;
    let voters = world.voter(&leader).status().raft.unwrap().voters;
    assert_eq!(voters.len(), 3);
    assert!(voters.contains_key(&world.raft_id(wiped)) && !voters.contains_key(&old));
    world.join(wiped, "n1").await.unwrap();
}

/// The disk is wiped as soon as the cluster serves, before its leader has adjusted the voters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_founder_may_lose_its_disk_right_after_the_founding() {
    for victim in ["a", "b", "c"] {
        let mut world = TestCluster::founded(3, 3, SETTINGS).await;
        let old = world.raft_id(victim);
        world.stop(victim).await;
        world.wipe(victim);
        world.open(victim);
        world.bootstrap();
        world.start(victim).await;
        let leader = world.until_leader().await;
        world.join(&leader, "n1").await.unwrap();
        world.settle_voters().await;
        let leader = world.until_leader().await;
        let voters = world.voter(&leader).status().raft.unwrap().voters;
        assert!(voters.len() == 3 && !voters.contains_key(&old), "{victim}: {voters:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leaving_leader_hands_over_its_vote() {
    let mut world = TestCluster::of(4, 3, SETTINGS).await;
    let leader = world.until_leader().await;
    world.drain(&leader);
    world.settle_voters().await;
    until("another leads", || world.leader().is_some_and(|next| next != leader)).await;
    let next = world.until_leader().await;
    let voters = world.voter(&next).status().raft.unwrap().voters;
    assert!(voters.len() == 3 && !voters.contains_key(&world.raft_id(&leader)));
    world.stop(&leader).await;
    world.join(&next, "n1").await.unwrap();
    world.until_equal().await;
}

/// It does not know that it was replaced, and starts elections until it is told.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_was_replaced_while_stopped_does_not_disturb_the_cluster() {
    let mut world = TestCluster::of(4, 3, SETTINGS).await;
    let leader = world.until_leader().await;
    let voters = world.voter(&leader).status().raft.unwrap().voters;
    let is_voter = |name: &&str| voters.contains_key(&world.raft_id(name)) && **name != *leader;
    let away = ["a", "b", "c", "d"].into_iter().find(is_voter).unwrap();
    world.deafen(away);
    world.stop(away).await;
    world.settle_voters().await;
    let leader = world.until_leader().await;
    let term = world.voter(&leader).status().raft.unwrap().term;
    world.start(away).await;
    let theirs = || world.voter(away).status().raft.map_or(0, |raft| raft.term);
    until("it starts elections", || theirs() > term + 2).await;
    // A voter that answered its vote requests would adopt its term.
    let raft = world.voter(&leader).status().raft.unwrap();
    assert!(raft.term < theirs(), "{raft:?}");
    world.join(&leader, "n1").await.unwrap();
}

/// Two voters were replaced, but only one is told. The other one keeps starting elections; this one
/// stops, and votes again once it is made a voter again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_knows_it_was_replaced_starts_no_elections() {
    let mut world = TestCluster::of(5, 3, SETTINGS).await;
    for _ in 0..2 {
        let leader = world.until_leader().await;
        let voters = world.voter(&leader).status().raft.unwrap().voters;
        let others = voters.values().map(|raft_node| raft_node.name.to_string());
        let away = others.filter(|name| *name != leader).min().unwrap();
        world.stop(&away).await;
        world.settle_voters().await;
    }
    let leader = world.until_leader().await;
    let [told, other] = <[String; 2]>::try_from(world.stopped()).unwrap();
    // Disconnected, so that the two do not influence each other.
    world.cut(&told, &other);
    world.deafen(&other);
    world.start(&told).await;
    world.start(&other).await;
    let cluster_snapshot = world.voter(&leader).cluster_snapshot().unwrap();
    world.voter(&told).observe(&cluster_snapshot);
    until("it knows that it was replaced", || world.voter(&told).status().is_replaced).await;
    let term =
        |world: &TestCluster, name: &str| world.voter(name).status().raft.map_or(0, |r| r.term);
    let began = term(&world, &other);
    until("the other one starts an election", || term(&world, &other) > began).await;
    let before = term(&world, &told);
    until("the other one starts more elections", || term(&world, &other) > began + 4).await;
    assert_eq!(term(&world, &told), before);
    assert!(!world.voter(&other).status().is_replaced);
    // It becomes a voter again when another voter is gone.
    world.heal();
    world.stop(&other).await;
    let gone = ["a", "b", "c", "d", "e"]
        .into_iter()
        .find(|name| ![&told, &other, &leader].contains(&&(*name).to_owned()))
        .unwrap();
    world.stop(gone).await;
    world.settle_voters().await;
    until("it votes", || {
        let status = world.voter(&told).status();
        !status.is_replaced && status.raft.is_some_and(|raft| raft.voters.len() == 3)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_voter_gets_a_snapshot_instead_of_truncated_entries() {
    let settings = RaftSettings { snapshot_entries: 10, kept_entries: 1, ..SETTINGS };
    let mut world = TestCluster::of(3, 3, settings).await;
    for round in 0..40 {
        world.join("a", &format!("n{}", round % 5)).await.unwrap();
    }
    let leader = world.until_leader().await;
    let gone = if leader == "c" { "b" } else { "c" };
    world.stop(gone).await;
    world.open("d");
    world.bootstrap();
    world.start("d").await;
    world.settle_voters().await;
    world.until_equal().await;
    assert_eq!(world.view("d").members.len(), 8);
    let voters = world.voter("d").status().raft.unwrap().voters;
    assert!(voters.contains_key(&world.raft_id("d")));
    // The snapshot is on its disk.
    world.stop("d").await;
    world.start("d").await;
    world.until_equal().await;
    assert_eq!(world.view("d").members.len(), 8);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_changes_survive_a_restart_of_all_voters() {
    let mut world = TestCluster::of(3, 3, SETTINGS).await;
    let index = world.join("b", "n1").await.unwrap();
    world.until_equal().await;
    let before = world.view("a");
    for name in ["a", "b", "c"] {
        world.stop(name).await;
    }
    for name in ["c", "a", "b"] {
        world.start(name).await;
    }
    world.until_leader().await;
    world.until_equal().await;
    assert_eq!(world.view("c"), before);
    assert!(world.join("a", "n2").await.unwrap() > index);
}

/// A leader that reaches only one of four followers keeps that follower from voting. It must step
/// down, so that this follower and the two that it reaches can elect another leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_steps_down() {
    let mut world = TestCluster::of(5, 5, SETTINGS).await;
    let leader = world.until_leader().await;
    let raft = world.voter(&leader).status().raft.unwrap();
    assert_eq!(raft.voters.len(), 5);
    let others: Vec<&str> =
        ["a", "b", "c", "d", "e"].into_iter().filter(|name| **name != *leader).collect();
    // The hub reaches everybody except the last node, which is isolated.
    let hub = others[0];
    world.isolate(others[3]);
    world.cut(&leader, others[1]);
    world.cut(&leader, others[2]);
    let led = |name: &str| {
        let raft = world.voter(name).status().raft;
        raft.and_then(|raft| raft.leader).is_some_and(|id| id != world.raft_id(&leader))
    };
    until("another leads", || led(hub) && led(others[1]) && led(others[2])).await;
    world.join(others[1], "n1").await.unwrap();
    world.heal();
    world.until_equal().await;
    assert!(names(&world.view(&leader)).contains(&"n1".to_owned()));
}

/// openraft gives up an append request after one heartbeat interval, even if the response is on its
/// way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_succeed_with_a_latency_of_150_ms() {
    let settings = RaftSettings { slots: SETTINGS.slots, ..RaftSettings::default() };
    let mut world = TestCluster::of(3, 3, settings).await;
    let leader = world.until_leader().await;
    world.slow_down(Duration::from_millis(150));
    for name in ["n1", "n2", "n3"] {
        world.join(&leader, name).await.unwrap();
    }
}

/// If it was replaced meanwhile, nobody tells it who leads now. Nodes that took it for the leader
/// would ask it forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_does_not_report_that_it_leads() {
    let world = TestCluster::of(3, 3, SETTINGS).await;
    let leader = world.until_leader().await;
    let own_id = world.raft_id(&leader);
    world.isolate(&leader);
    until("it no longer considers itself the leader", || {
        let raft = world.voter(&leader).status().raft;
        raft.is_some_and(|raft| !raft.is_leader && raft.leader != Some(own_id))
    })
    .await;
    until("another leads", || world.leader().is_some_and(|next| next != leader)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_vote_joins_through_any_leader() {
    let mut world = TestCluster::of(3, 3, SETTINGS).await;
    let leader = world.until_leader().await;
    let voters = world.voter(&leader).status().raft.unwrap().voters;
    let join = |start| joining("x", start);
    let outsider = world.outsider("x", 1);
    let first = outsider.propose(&voters, &join(1), TIME_LIMIT).await.unwrap();
    let again = outsider.propose(&voters, &join(1), TIME_LIMIT).await;
    assert!(matches!(again, Err(ProposeError::Refused { why: CommandError::NoChange, .. })));
    world.stop(&leader).await;
    world.until_leader().await;
    let outsider = world.outsider("x", 2);
    assert!(outsider.propose(&voters, &join(2), TIME_LIMIT).await.unwrap() > first);
    world.until_equal().await;
    let nobody = BTreeMap::new();
    let lost = outsider.propose(&nobody, &join(3), Duration::ZERO).await;
    assert_eq!(lost, Err(ProposeError::NoLeader));
}
