//! Several voters in one process: they stay in agreement through crashes, partitions and
//! restarts. Tests wait for conditions with a time limit; durations are not checked.

mod access;
mod harness;
mod network;
mod recovery;
mod single_voter;

use std::collections::BTreeMap;
use std::time::Duration;

use harness::{SETTINGS, TIME_LIMIT, TestCluster, is_replaced, until};
use membership_machine::ProposeError;
use protocol::{CommandError, View};
use session::Incarnation;

use crate::RaftSettings;
use crate::fixtures::join_command;

/// Short timeout for proposals that cannot succeed.
const SHORT_TIMEOUT: Duration = Duration::from_millis(1_500);

fn names(view: &View) -> Vec<String> {
    view.members.iter().map(|member| member.name.to_string()).collect()
}

fn incarnation(view: &View, name: &str) -> Incarnation {
    let member = view.members.iter().find(|member| member.name == name.into());
    member.and_then(|member| member.incarnation).expect("a member")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_leader_is_replaced_and_returns_as_the_same_voter() {
    let mut harness = TestCluster::of(3, 3, SETTINGS).await;
    let leader = harness.until_leader().await;
    let raft_id = harness.raft_id(&leader);
    harness.stop(&leader).await;
    let next = harness.until_leader().await;
    assert_ne!(next, leader);
    harness.join(&next, "n1").await.unwrap();
    harness.start(&leader).await;
    assert_eq!(harness.voter(&leader).status().raft_id, raft_id);
    harness.until_converged().await;
    assert!(names(&harness.view(&leader)).contains(&"n1".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_nothing_is_committed_and_nothing_is_lost() {
    let mut harness = TestCluster::of(3, 3, SETTINGS).await;
    let leader = harness.until_leader().await;
    let others: [_; 2] = harness.others(&leader);
    others.iter().for_each(|other| harness.isolate(other));
    let before = harness.view(&leader);
    let mut never_proposed = Vec::new();
    for name in ["a", "b", "c"] {
        let joiner = format!("via-{name}");
        let command = join_command(&joiner, 99);
        let refused = harness.voter(name).propose(command, SHORT_TIMEOUT).await;
        let unsure = matches!(refused, Err(ProposeError::Unknown | ProposeError::NoLeader));
        assert!(unsure, "{name}: {refused:?}");
        assert_eq!(harness.view(name), before, "nothing was committed");
        if refused == Err(ProposeError::NoLeader) {
            never_proposed.push(joiner);
        }
    }
    harness.heal();
    harness.join(&others[0], "n1").await.unwrap();
    harness.until_converged().await;
    let after = harness.view(&others[1]);
    assert!(after.epoch > before.epoch);
    for joiner in &never_proposed {
        assert!(!names(&after).contains(joiner), "{joiner} was told that it has not joined");
    }
    for name in names(&before).iter().chain([&"n1".to_owned()]) {
        assert!(names(&after).contains(name), "{name} is lost");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_voter_returns_as_a_new_voter() {
    let mut harness = TestCluster::of(3, 3, SETTINGS).await;
    let leader = harness.until_leader().await;
    let wiped = if leader == "c" { "b" } else { "c" };
    let old = harness.raft_id(wiped);
    harness.stop(wiped).await;
    harness.wipe(wiped);
    harness.start(wiped).await;
    assert_ne!(harness.raft_id(wiped), old);
    harness.settle_voters().await;
    harness.until_converged().await;
    let leader = harness.until_leader().await;
    let voters = harness.raft(&leader).voters;
    assert_eq!(voters.len(), 3);
    assert!(voters.contains_key(&harness.raft_id(wiped)) && !voters.contains_key(&old));
    harness.join(wiped, "n1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leaving_leader_hands_over_its_vote() {
    let mut harness = TestCluster::of(4, 3, SETTINGS).await;
    let leader = harness.until_leader().await;
    harness.drain(&leader);
    harness.settle_voters().await;
    until("a new leader", || harness.leader().is_some_and(|next| next != leader)).await;
    let next = harness.until_leader().await;
    let voters = harness.raft(&next).voters;
    assert!(voters.len() == 3 && !voters.contains_key(&harness.raft_id(&leader)));
    harness.stop(&leader).await;
    harness.join(&next, "n1").await.unwrap();
    harness.until_converged().await;
}

/// It does not know that it was replaced, and starts elections until it is told.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_was_replaced_while_stopped_does_not_disturb_the_cluster() {
    let mut harness = TestCluster::of(4, 3, SETTINGS).await;
    let leader = harness.until_leader().await;
    let voters = harness.raft(&leader).voters;
    let is_voter = |name: &&str| voters.contains_key(&harness.raft_id(name)) && **name != *leader;
    let away = ["a", "b", "c", "d"].into_iter().find(is_voter).unwrap();
    harness.network().blocked.insert(away.into());
    harness.stop(away).await;
    harness.settle_voters().await;
    let leader = harness.until_leader().await;
    let term = harness.raft(&leader).term;
    harness.start(away).await;
    let its_term = || harness.voter(away).status().raft.map_or(0, |raft| raft.term);
    until("it starts elections", || its_term() > term + 2).await;
    // A voter that answered its vote requests would adopt its term.
    let raft = harness.raft(&leader);
    assert!(raft.term < its_term(), "{raft:?}");
    harness.join(&leader, "n1").await.unwrap();
}

/// Two voters were replaced, but only one is told. The other one keeps starting elections; this one
/// stops, and votes again once it is made a voter again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_knows_it_was_replaced_starts_no_elections() {
    let mut harness = TestCluster::of(5, 3, SETTINGS).await;
    let mut stopped = Vec::new();
    for _ in 0..2 {
        let leader = harness.until_leader().await;
        let voters = harness.raft(&leader).voters;
        let others = voters.values().map(|raft_node| raft_node.name.to_string());
        let away = others.filter(|name| *name != leader).min().unwrap();
        harness.stop(&away).await;
        stopped.push(away);
        harness.settle_voters().await;
    }
    let leader = harness.until_leader().await;
    stopped.sort();
    let [informed, other] = <[String; 2]>::try_from(stopped).unwrap();
    // Disconnected, so that the two do not influence each other.
    harness.cut(&informed, &other);
    harness.network().blocked.insert(other.as_str().into());
    harness.start(&informed).await;
    harness.start(&other).await;
    let cluster_snapshot = harness.voter(&leader).cluster_snapshot().unwrap();
    harness.voter(&informed).observe(&cluster_snapshot);
    until("it knows that it was replaced", || is_replaced(&harness.voter(&informed))).await;
    let term =
        |harness: &TestCluster, name: &str| harness.voter(name).status().raft.map_or(0, |r| r.term);
    let initial_term = term(&harness, &other);
    until("the other one starts an election", || term(&harness, &other) > initial_term).await;
    let before = term(&harness, &informed);
    until("the other one starts more elections", || term(&harness, &other) > initial_term + 4)
        .await;
    assert_eq!(term(&harness, &informed), before);
    assert!(!is_replaced(&harness.voter(&other)));
    // It becomes a voter again when another voter is gone.
    harness.heal();
    harness.stop(&other).await;
    let gone = harness.running().into_iter().find(|name| ![&informed, &leader].contains(&name));
    harness.stop(&gone.unwrap()).await;
    harness.settle_voters().await;
    until("the replaced voter votes again", || {
        let voter = harness.voter(&informed);
        !is_replaced(&voter) && voter.status().raft.is_some_and(|raft| raft.voters.len() == 3)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_voter_gets_a_snapshot_instead_of_truncated_entries() {
    let settings = RaftSettings { snapshot_entries: 10, kept_entries: 1, ..SETTINGS };
    let mut harness = TestCluster::of(3, 3, settings).await;
    for round in 0..40 {
        harness.join("a", &format!("n{}", round % 5)).await.unwrap();
    }
    let leader = harness.until_leader().await;
    let gone = if leader == "c" { "b" } else { "c" };
    harness.stop(gone).await;
    harness.start("d").await;
    harness.settle_voters().await;
    harness.until_converged().await;
    assert_eq!(harness.view("d").members.len(), 8);
    let voters = harness.raft("d").voters;
    assert!(voters.contains_key(&harness.raft_id("d")));
}

/// A leader that reaches only one of four followers keeps that follower from voting. It must step
/// down, so that this follower and the two that it reaches can elect another leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_steps_down() {
    let mut harness = TestCluster::of(5, 5, SETTINGS).await;
    let leader = harness.until_leader().await;
    let raft = harness.raft(&leader);
    assert_eq!(raft.voters.len(), 5);
    let others: [_; 4] = harness.others(&leader);
    // The hub reaches all nodes except the last node, which is isolated.
    let hub = &others[0];
    harness.isolate(&others[3]);
    harness.cut(&leader, &others[1]);
    harness.cut(&leader, &others[2]);
    let has_new_leader = |name: &str| {
        let raft = harness.voter(name).status().raft;
        raft.and_then(|raft| raft.leader).is_some_and(|id| id != harness.raft_id(&leader))
    };
    until("a new leader", || {
        has_new_leader(hub) && has_new_leader(&others[1]) && has_new_leader(&others[2])
    })
    .await;
    harness.join(&others[1], "n1").await.unwrap();
    harness.heal();
    harness.until_converged().await;
    assert!(names(&harness.view(&leader)).contains(&"n1".to_owned()));
}

/// openraft gives up an append request when the next heartbeat is due, even if the response is on
/// its way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_succeed_with_a_latency_of_150_ms() {
    let settings = RaftSettings { slots: SETTINGS.slots, ..RaftSettings::default() };
    let mut harness = TestCluster::of(3, 3, settings).await;
    let leader = harness.until_leader().await;
    harness.network().delay = Duration::from_millis(150);
    for name in ["n1", "n2", "n3"] {
        harness.join(&leader, name).await.unwrap();
    }
}

/// An isolated leader does not learn of its successor. Nodes that still consider it the leader
/// would send it requests forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_does_not_report_that_it_leads() {
    let harness = TestCluster::of(3, 3, SETTINGS).await;
    let leader = harness.until_leader().await;
    let own_id = harness.raft_id(&leader);
    harness.isolate(&leader);
    until("it no longer considers itself the leader", || {
        let raft = harness.voter(&leader).status().raft;
        raft.is_some_and(|raft| !raft.is_leader && raft.leader != Some(own_id))
    })
    .await;
    until("a new leader", || harness.leader().is_some_and(|next| next != leader)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_non_voter_joins_through_any_leader() {
    let harness = TestCluster::of(3, 3, SETTINGS).await;
    let leader = harness.until_leader().await;
    let voters = harness.raft(&leader).voters;
    let join = |start| join_command("x", start);
    let proposal_client = harness.proposal_client("x", 1);
    let first = proposal_client.propose(&voters, &join(1), TIME_LIMIT).await.unwrap();
    let again = proposal_client.propose(&voters, &join(1), TIME_LIMIT).await;
    assert!(matches!(again, Err(ProposeError::Refused { why: CommandError::NoChange, .. })));
    harness.stop(&leader).await;
    harness.until_leader().await;
    let proposal_client = harness.proposal_client("x", 2);
    let second = proposal_client.propose(&voters, &join(2), TIME_LIMIT).await.unwrap();
    assert!(second > first);
    harness.until_converged().await;
    assert_eq!(incarnation(&harness.view(&harness.until_leader().await), "x").0, second);
    let no_voters = BTreeMap::new();
    let lost = proposal_client.propose(&no_voters, &join(3), Duration::ZERO).await;
    assert_eq!(lost, Err(ProposeError::NoLeader));
}
