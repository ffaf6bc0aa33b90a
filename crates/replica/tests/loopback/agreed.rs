//! Nodes that agree on their members at run time: in one process, over real QUIC.

use std::fs;
use std::sync::mpsc;

use replica::testing::Browser;
use replica::{Config, PeerStatus, Replica};
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use crate::cluster::{Cluster, Members};
use crate::support::{BrowserExt as _, until, until_health_says, until_ready, visited};

/// Each session has one backup.
const BACKUPS: &str = "replication = { mode = \"primary-backup\", backups = 1 }\n";

/// Visitors with their expected counts.
type Visitors = Vec<(Browser, u64)>;

/// Logs in `count` visitors, and lets each visit every node.
async fn visitors(cluster: &Cluster, count: usize) -> Visitors {
    let mut visitors = Vec::new();
    for _ in 0..count {
        visitors.push((visited(cluster.app(1), "/login?user=ada").await, 0));
    }
    all_visit(cluster, &mut visitors).await;
    visitors
}

/// Each visitor visits every node.
async fn all_visit(cluster: &Cluster, visitors: &mut Visitors) {
    for (visitor, count) in visitors {
        for (node, app) in cluster.nodes().zip(cluster.apps()) {
            *count += 1;
            assert_eq!(visitor.ok(app, "/incr").await, count.to_string(), "on {}", node.name());
        }
    }
}

fn members(node: &Replica) -> Vec<String> {
    node.status().members.into_iter().map(|member| member.name).collect()
}

/// Two nodes; the number of the only voter, and the number of the other node.
async fn two_nodes() -> (Cluster, usize, usize) {
    let cluster = Cluster::agreed(2, "").await;
    let voter = if cluster.node(1).status().voters[0] == "n1" { 1 } else { 2 };
    (cluster, voter, 3 - voter)
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_find_each_other_and_serve_every_session() {
    let cluster = Cluster::agreed(3, "").await;
    let mut visitors = vec![(visited(cluster.app(2), "/login?user=ada").await, 0)];
    for _ in 0..3 {
        all_visit(&cluster, &mut visitors).await;
    }
    let groups: Vec<_> = [1, 2, 3].map(|number| cluster.node(number).status().group).into();
    assert!(groups[0].is_some() && groups.iter().all(|group| *group == groups[0]), "{groups:?}");
}

/// The first node starts alone. It waits, and `/health` says for whom.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_waits_for_others_says_so() {
    let mut cluster = Cluster::new(Members::Agreed, 3, "");
    cluster.start_node(3).await;

    let others = [cluster.address(1), cluster.address(2)];
    let missing = format!("{}, {}", others[0].min(others[1]), others[0].max(others[1]));
    let expected = format!("waiting for nodes: 1 of 3 are up (no answer from {missing}: ");
    until_health_says(cluster.node(3), &expected).await;
    let app = cluster.app(3).clone();
    let early = tokio::spawn(async move { visited(&app, "/incr").await });
    cluster.start_node(1).await;
    let expected = format!("2 of 3 are up (no answer from {}: ", cluster.address(2));
    until_health_says(cluster.node(3), &expected).await;
    assert!(!early.is_finished(), "a non-member creates no session");
    cluster.start_node(2).await;
    cluster.ready().await;
    assert_eq!(early.await.unwrap().ok(cluster.app(1), "/incr").await, "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_before_it_has_joined_refuses_the_requests_that_wait() {
    let mut cluster = Cluster::new(Members::Agreed, 2, "");
    cluster.start_node(1).await;
    let mut browser = Browser::default();
    let request = browser.get(cluster.app(1), "/incr");
    // Less than the time after which any starting node refuses it.
    let request = tokio::time::timeout(std::time::Duration::from_secs(10), request);
    let (answer, ()) = tokio::join!(biased; request, cluster.node(1).drain_on(async {}));
    assert_eq!(answer.unwrap().status(), 503);
}

/// All machines got a copy of the files of n1.
#[tokio::test(flavor = "multi_thread")]
async fn copies_of_a_certificate_are_reported_before_there_is_a_cluster() {
    let cluster = Cluster::new(Members::Agreed, 2, "");
    let start = async |number| {
        let (listen, data_dir) = (cluster.address(number).to_string(), format!("data-n{number}"));
        Replica::start(cluster.config(1, &listen, &data_dir)).await.unwrap()
    };
    let (first, second) = (start(1).await, start(2).await);
    for (node, other) in [(&first, 2), (&second, 1)] {
        let expected = format!("another process runs as n1 at {}: give", cluster.address(other));
        until_health_says(node, &expected).await;
    }
}

/// It has no sessions to hand over, and no cluster to leave.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_never_joined_stops_at_once() {
    let mut cluster = Cluster::new(Members::Agreed, 2, "");
    cluster.start_node(1).await;
    // Fails after `node.drain_timeout` otherwise.
    cluster.stop(1).await;
}

/// One owner and one backup hold each session, and every node serves it.
#[tokio::test(flavor = "multi_thread")]
async fn sessions_live_on_two_of_four_nodes_and_are_served_by_all() {
    let cluster = Cluster::agreed(4, BACKUPS).await;
    let mut visitors = visitors(&cluster, 20).await;
    for _ in 0..2 {
        all_visit(&cluster, &mut visitors).await;
    }
    let held = || cluster.nodes().map(|node| node.status().sessions).sum::<usize>();
    until("there are two copies of each", || held() == 2 * visitors.len()).await;
    for status in cluster.nodes().map(Replica::status) {
        assert_eq!((status.is_in_transition, status.layouts.len()), (false, 1), "{}", status.name);
    }
}

/// A node crashes and returns with an empty memory.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_gone_is_removed_and_comes_back() {
    let mut cluster = Cluster::agreed(3, BACKUPS).await;
    let mut visitors = visitors(&cluster, 10).await;
    cluster.crash(2);
    // A write that is forwarded to n2 as it crashes has an unknown outcome (rule F1).
    for node in cluster.nodes() {
        let is_linked = |peer: &PeerStatus| peer.name == "n2" && peer.reachable;
        until("the link is down", || !node.status().peers.iter().any(is_linked)).await;
    }
    all_visit(&cluster, &mut visitors).await;
    until("n2 is removed", || members(cluster.node(1)) == ["n1", "n3"]).await;
    cluster.ready().await;
    cluster.start_node(2).await;
    cluster.ready().await;
    all_visit(&cluster, &mut visitors).await;
}

/// Two processes of one name do not replace each other in a loop: the first one stays the member.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_of_one_name_joins_when_the_first_has_ended() {
    let mut cluster = Cluster::agreed(4, BACKUPS).await;
    let mut visitors = visitors(&cluster, 10).await;
    let twin = cluster.start_twin(2).await;
    let expected = format!("another process runs as n2, at {}", cluster.address(2));
    until_health_says(&twin, &expected).await;
    all_visit(&cluster, &mut visitors).await;
    cluster.crash(2);
    cluster.insert(2, twin);
    cluster.ready().await;
    assert_eq!(members(cluster.node(1)), ["n1", "n2", "n3", "n4"]);
    all_visit(&cluster, &mut visitors).await;
}

/// A rolling restart. Each node hands over its sessions before it stops.
#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_are_restarted_one_after_the_other() {
    let mut cluster = Cluster::agreed(3, BACKUPS).await;
    let mut visitors = visitors(&cluster, 10).await;
    for number in [1, 2, 3] {
        cluster.stop(number).await;
        cluster.ready().await;
        all_visit(&cluster, &mut visitors).await;
        cluster.start_node(number).await;
        cluster.ready().await;
    }
    all_visit(&cluster, &mut visitors).await;
    assert!(fs::exists(cluster.folder.path().join("data-n1")).unwrap());
}

/// The whole service is stopped. No node waits for others that also stop.
#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_are_stopped_at_once() {
    let cluster = Cluster::agreed(3, "").await;
    visited(cluster.app(1), "/login?user=ada").await;
    let stops = cluster.nodes().cloned().map(|node| tokio::spawn(async move { node.stop().await }));
    for stopped in stops.collect::<Vec<_>>() {
        // Shorter than `node.drain_timeout`, after which `stop` returns an error.
        stopped.await.unwrap().unwrap();
    }
}

/// Of two nodes, one votes. When it has crashed, the other one continues to serve, and then to
/// admit members.
#[tokio::test(flavor = "multi_thread")]
async fn without_the_only_voter_the_other_node_recovers_the_cluster() {
    let (mut cluster, voter, left) = two_nodes().await;
    let mut visitor = visited(cluster.app(left), "/login?user=ada").await;
    let before = cluster.node(left).status();
    cluster.crash(voter);
    let expected = format!("ok, but n{voter}, the only voter, does not answer");
    until_health_says(cluster.node(left), &expected).await;
    assert_eq!(visitor.ok(cluster.app(left), "/incr").await, "1");
    cluster.start_node(voter).await;
    cluster.ready().await;
    let after = cluster.node(left).status();
    assert!(after.generation > before.generation && after.incarnation == before.incarnation);
    assert_eq!(visitor.ok(cluster.app(voter), "/incr").await, "2");
}

/// Starts a node with the seeds and `expect` replaced.
async fn start_with_seeds(cluster: &mut Cluster, number: usize, seeds: &[usize]) {
    let config = config_with_seeds(cluster, number, seeds);
    cluster.insert(number, Replica::start(config).await.unwrap());
}

fn config_with_seeds(cluster: &Cluster, number: usize, seeds: &[usize]) -> Config {
    let seeds: Vec<_> = seeds.iter().map(|seed| format!("'{}'", cluster.address(*seed))).collect();
    let text = format!(
        "node = {{ listen = '{}', drain_grace = '0s' }}\n\
         cluster = {{ name = 'shop', seeds = [{}] }}\n\
         persistence.enabled = false\n\
         tls = {{ ca = 'ca.pem', cert = 'n{number}.pem', key = 'n{number}.key' }}",
        cluster.address(number),
        seeds.join(", ")
    );
    Config::from_toml(&text, cluster.folder.path()).unwrap()
}

/// n1 and n2 found a cluster each, and n3 knows both.
// Tests rule keep-searching (G7).
#[tokio::test(flavor = "multi_thread")]
async fn clusters_that_meet_keep_the_sessions_of_both() {
    let mut cluster = Cluster::new(Members::Agreed, 3, "");
    let mut visitors = Vec::new();
    for number in [1, 2] {
        start_with_seeds(&mut cluster, number, &[number]).await;
        until_ready(cluster.node(number)).await;
        visitors.push((visited(cluster.app(number), "/login?user=ada").await, 0));
    }
    start_with_seeds(&mut cluster, 3, &[1, 2]).await;
    cluster.ready().await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    all_visit(&cluster, &mut visitors).await;
}

// Tests rule copies-follow-configuration (G9).
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_with_other_copies_changes_the_cluster_at_its_end() {
    let mut cluster = Cluster::agreed(3, "").await;
    let mut visitors = visitors(&cluster, 10).await;
    BACKUPS.clone_into(&mut cluster.extra);
    for number in [1, 2, 3] {
        assert_eq!(cluster.node(3).status().backups, None);
        cluster.stop(number).await;
        cluster.start_node(number).await;
        cluster.ready().await;
        all_visit(&cluster, &mut visitors).await;
        if number == 1 {
            let pending = || cluster.node(3).status().pending_replication.unwrap_or_default();
            until("n3 names the change", || pending().contains("backups = 1 on n1;")).await;
        }
    }
    until("there is one backup", || cluster.nodes().all(|it| it.status().backups == Some(1))).await;
    until("nothing is pending", || cluster.node(3).status().pending_replication.is_none()).await;
    all_visit(&cluster, &mut visitors).await;
}

/// n1 is told to stop when n2 is about to join.
// Tests rule last-member-waits (G8).
#[tokio::test(flavor = "multi_thread")]
async fn the_last_member_hands_its_sessions_to_a_node_that_has_yet_to_join() {
    let mut cluster = Cluster::new(Members::Agreed, 2, "");
    start_with_seeds(&mut cluster, 1, &[1]).await;
    until_ready(cluster.node(1)).await;
    let mut visitors = vec![(visited(cluster.app(1), "/login?user=ada").await, 0)];
    let (resume, resumed) = mpsc::channel();
    let late = start_and_freeze(config_with_seeds(&cluster, 2, &[1]), resumed).await;
    let last = cluster.node(1).clone();
    let resume_during_stop = async {
        let is_leaving = || last.status().members.iter().any(|member| member.leaving);
        until("n1 is leaving", is_leaving).await;
        assert_eq!(members(&last), ["n1"]);
        resume.send(()).unwrap();
    };
    tokio::join!(cluster.stop(1), resume_during_stop);
    cluster.insert(2, late);
    cluster.ready().await;
    all_visit(&cluster, &mut visitors).await;
}

/// Starts a node that stands still from the moment it knows a cluster, before it can ask to join.
/// It continues at a message, and its thread ends with the sender.
async fn start_and_freeze(config: Config, resumed: mpsc::Receiver<()>) -> Replica {
    let (started, node) = oneshot::channel();
    std::thread::spawn(move || {
        // The condition below is checked after each task.
        let runtime = Builder::new_current_thread().event_interval(1).enable_all().build().unwrap();
        // Only a sidecar runs on the runtime of its caller.
        let config = config.for_program(replica::config::Program::NodeWithoutVisitors);
        let node = runtime.block_on(Replica::start(config)).unwrap();
        runtime.block_on(async {
            while node.status().generation == 0 {
                tokio::task::yield_now().await;
            }
        });
        started.send(node).unwrap();
        if resumed.recv().is_ok() {
            let _ = runtime.block_on(runtime.spawn_blocking(move || resumed.recv()));
        }
    });
    node.await.unwrap()
}
