//! Nodes that agree on their members at run time: in one process, over real QUIC, with Raft on real
//! disks.

use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;

use axum::Router;
use replica::{Config, Replica, StartError};
use tempfile::TempDir;

use super::support::{Browser, app, issue_for, until};

/// The running nodes of one cluster, by name.
pub(crate) struct Cluster {
    folder: TempDir,
    seeds: Vec<String>,
    extra: String,
    nodes: BTreeMap<String, Replica>,
    apps: BTreeMap<String, Router>,
}

impl Cluster {
    /// Creates certificates for `count` nodes, and starts none.
    fn new(count: usize, extra: &str) -> Self {
        let folder = TempDir::new().unwrap();
        let names: Vec<String> = (1..=count).map(|number| format!("n{number}")).collect();
        issue_for(folder.path(), &names);
        let (nodes, apps) = (BTreeMap::new(), BTreeMap::new());
        let seeds = super::support::free_ports(count)
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect();
        Self { folder, seeds, extra: extra.to_owned(), nodes, apps }
    }

    /// Starts `count` nodes and waits until all have caught up.
    pub(crate) async fn of(count: usize, extra: &str) -> Self {
        let mut cluster = Self::new(count, extra);
        for number in 1..=count {
            cluster.start(number).await;
        }
        cluster.ready().await;
        cluster
    }

    fn address(&self, number: usize) -> &str {
        &self.seeds[number - 1]
    }

    async fn start(&mut self, number: usize) {
        let name = format!("n{number}");
        let node = self.started(&name, self.address(number), &format!("data-{name}")).await;
        self.apps.insert(name.clone(), app(&node));
        self.nodes.insert(name, node);
    }

    /// Starts another process with the certificate of a running node, as if its files were copied.
    async fn start_twin(&self, number: usize) -> Replica {
        self.started(&format!("n{number}"), "127.0.0.1:0", "data-twin").await
    }

    async fn started(&self, name: &str, listen: &str, data_dir: &str) -> Replica {
        self.try_start(name, listen, data_dir).await.unwrap()
    }

    async fn try_start(
        &self,
        name: &str,
        listen: &str,
        data_dir: &str,
    ) -> Result<Replica, StartError> {
        let seeds: Vec<String> = self.seeds.iter().map(|seed| format!("{seed:?}")).collect();
        let text = format!(
            "node = {{ listen = \"{listen}\", data_dir = \"{data_dir}\", drain_grace = \"10ms\" \
             }}\n\
             cluster = {{ name = \"shop\", seeds = [{}], expect = {} }}\n\
             tls = {{ ca = \"ca.pem\", cert = \"{name}.pem\", key = \"{name}.key\" }}\n{}",
            seeds.join(", "),
            seeds.len(),
            self.extra,
        );
        let config = Config::from_toml(&text, self.folder.path()).unwrap();
        Replica::start(config).await
    }

    /// Waits until all running nodes serve and know each other.
    async fn ready(&self) {
        for node in self.nodes.values() {
            until(&format!("{} is ready", node.name()), || node.health().to_string() == "ok").await;
            let others = self.nodes.len() - 1;
            let knows = || {
                let status = node.status();
                let answering = status.peers.iter().filter(|peer| peer.reachable).count();
                answering == others
                    && status.members.len() == self.nodes.len()
                    && status.voters.len() == voters_of(self.nodes.len())
                    && !status.is_in_transition
            };
            until(&format!("{} knows all", node.name()), knows).await;
        }
    }

    async fn stop(&mut self, number: usize) {
        let name = format!("n{number}");
        self.apps.remove(&name);
        let node = self.nodes.remove(&name).unwrap();
        node.stop().await.unwrap();
    }

    fn app(&self, number: usize) -> &Router {
        &self.apps[&format!("n{number}")]
    }

    pub(crate) fn node(&self, number: usize) -> &Replica {
        &self.nodes[&format!("n{number}")]
    }

    fn members(&self, number: usize) -> Vec<String> {
        self.node(number).status().members.iter().map(|member| member.name.clone()).collect()
    }

    fn folder(&self) -> &Path {
        self.folder.path()
    }
}

/// Expected number of voters in a cluster of this size.
fn voters_of(nodes: usize) -> usize {
    match nodes {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}

/// Each session has one backup.
const BACKUPS: &str = "replication = { mode = \"primary-backup\", backups = 1 }\n";

/// Visitors with their expected counts.
type Visitors = Vec<(Browser, u64)>;

/// Logs in `count` visitors.
async fn visitors(cluster: &Cluster, count: usize) -> Visitors {
    let mut visitors = vec![(Browser::default(), 0); count];
    for (visitor, _) in &mut visitors {
        visitor.ok(cluster.app(1), "/login?user=ada").await;
    }
    visitors
}

/// Each visitor visits every node.
async fn all_visit(cluster: &Cluster, visitors: &mut Visitors) {
    for (visitor, count) in visitors {
        visit_every_node(cluster, visitor, count).await;
    }
}

/// The visitor visits every node.
async fn visit_every_node(cluster: &Cluster, visitor: &mut Browser, count: &mut u64) {
    for name in cluster.apps.keys() {
        *count += 1;
        let number = visitor.ok(&cluster.apps[name], "/incr").await;
        assert_eq!(number, count.to_string(), "on {name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_find_each_other_and_serve_every_session() {
    let cluster = Cluster::of(3, "").await;
    let (mut visitor, mut count) = (Browser::default(), 0);
    visitor.ok(cluster.app(2), "/login?user=ada").await;
    for _ in 0..3 {
        visit_every_node(&cluster, &mut visitor, &mut count).await;
    }
    let groups: Vec<_> = [1, 2, 3].map(|number| cluster.node(number).status().group).into();
    assert!(groups[0].is_some() && groups.iter().all(|group| *group == groups[0]), "{groups:?}");
}

/// The first node starts alone. It waits, and `/health` says for whom.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_waits_for_others_says_so() {
    let mut cluster = Cluster::new(3, "");
    cluster.start(3).await;
    let node = cluster.node(3).clone();
    let health = || node.health().to_string();
    let missing = format!("{}, {}", cluster.address(1), cluster.address(2));
    let expected = format!("waiting for nodes: 1 of 3 are up (no answer from {missing})");
    until("it waits", || health().contains(&expected)).await;
    let mut visitor = Browser::default();
    let answer = visitor.get(cluster.app(3), "/incr").await;
    assert_eq!(answer.status, 503, "a non-member creates no session");
    cluster.start(1).await;
    let expected = format!("2 of 3 are up (no answer from {})", cluster.address(2));
    until("it waits for the last one", || health().contains(&expected)).await;
    cluster.start(2).await;
    cluster.ready().await;
}

/// All machines got a copy of the files of n1.
#[tokio::test(flavor = "multi_thread")]
async fn copies_of_a_certificate_are_reported_before_there_is_a_cluster() {
    let cluster = Cluster::new(2, "");
    let mut addresses = [1, 2].map(|number| cluster.address(number).parse().unwrap());
    let first = cluster.started("n1", cluster.address(1), "data-n1").await;
    let second = cluster.started("n1", cluster.address(2), "data-n2").await;
    addresses.sort();
    let [one, two]: [SocketAddr; 2] = addresses;
    let expected = format!("n1 answers at {one}, {two}: if these are several processes, issue");
    for node in [first, second] {
        until("it names both", || node.health().to_string().contains(&expected)).await;
    }
}

/// It has no sessions to hand over, and no cluster to leave.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_never_joined_stops_at_once() {
    let mut cluster = Cluster::new(2, "");
    cluster.start(1).await;
    // Fails after `node.drain_timeout` otherwise.
    cluster.stop(1).await;
}

/// One owner and one backup hold each session, and every node serves it.
#[tokio::test(flavor = "multi_thread")]
async fn sessions_live_on_two_of_four_nodes_and_are_served_by_all() {
    let cluster = Cluster::of(4, BACKUPS).await;
    let mut visitors = visitors(&cluster, 20).await;
    for _ in 0..3 {
        all_visit(&cluster, &mut visitors).await;
    }
    let held = || cluster.nodes.values().map(|node| node.status().sessions).sum::<usize>();
    until("there are two copies of each", || held() == 2 * visitors.len()).await;
    let is_over = |node: &Replica| !node.status().is_in_transition;
    assert!(cluster.nodes.values().all(is_over), "no transition is in progress");
    let layouts = |node: &Replica| node.status().layouts.len();
    assert!(cluster.nodes.values().all(|node| layouts(node) == 1), "one layout is in force");
}

/// A node crashes and returns with an empty memory and its old directory.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_gone_is_removed_and_comes_back() {
    let mut cluster = Cluster::of(3, BACKUPS).await;
    let mut visitors = visitors(&cluster, 10).await;
    all_visit(&cluster, &mut visitors).await;
    cluster.apps.remove("n2");
    drop(cluster.nodes.remove("n2"));
    all_visit(&cluster, &mut visitors).await;
    until("n2 is removed", || cluster.members(1) == ["n1", "n3"]).await;
    cluster.ready().await;
    cluster.start(2).await;
    cluster.ready().await;
    all_visit(&cluster, &mut visitors).await;
}

/// Of two nodes, one votes. When it has crashed, the other one continues to serve and names the
/// remedy.
#[tokio::test(flavor = "multi_thread")]
async fn without_the_only_voter_the_other_node_names_the_remedy() {
    let mut cluster = Cluster::of(2, "").await;
    let voter = cluster.node(1).status().voters[0].clone();
    let (voter, left) = if voter == "n1" { (1, 2) } else { (2, 1) };
    let mut visitor = Browser::default();
    visitor.ok(cluster.app(left), "/login?user=ada").await;
    cluster.apps.remove(&format!("n{voter}"));
    drop(cluster.nodes.remove(&format!("n{voter}")));
    let health = || cluster.node(left).health().to_string();
    let expected = format!("ok, but n{voter}, the only voter, does not answer");
    until("it says who is missing", || health().starts_with(&expected)).await;
    let answer = Browser::default().get(cluster.app(left), "/health").await;
    assert_eq!(answer.status, 200, "the remaining node still serves");
    assert!(
        answer.body.contains("start it again; only if it is lost permanently"),
        "{}",
        answer.body
    );
    assert!(answer.body.contains("`replica-node members recover --yes`"), "{}", answer.body);
    assert_eq!(visitor.ok(cluster.app(left), "/incr").await, "1");
    let is_free = || UdpSocket::bind(cluster.address(voter)).is_ok();
    until("the port of the voter is free", is_free).await;
    cluster.start(voter).await;
    cluster.ready().await;
}

/// Two processes of one name do not replace each other in a loop: the first one stays the member.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_of_one_name_joins_when_the_first_has_ended() {
    let mut cluster = Cluster::of(4, BACKUPS).await;
    let mut visitors = visitors(&cluster, 10).await;
    all_visit(&cluster, &mut visitors).await;
    let twin = cluster.start_twin(2).await;
    let expected = format!("another process runs as n2, at {}", cluster.address(2));
    until("it says why it does not join", || twin.health().to_string().contains(&expected)).await;
    all_visit(&cluster, &mut visitors).await;
    cluster.apps.remove("n2");
    drop(cluster.nodes.remove("n2"));
    cluster.apps.insert("n2".to_owned(), app(&twin));
    cluster.nodes.insert("n2".to_owned(), twin);
    cluster.ready().await;
    assert_eq!(cluster.members(1), ["n1", "n2", "n3", "n4"]);
    all_visit(&cluster, &mut visitors).await;
}

/// A copy of the only voter's directory does not found a second cluster, and no other node can use
/// it.
#[tokio::test(flavor = "multi_thread")]
async fn a_copied_directory_does_not_vote() {
    let mut cluster = Cluster::of(2, "").await;
    let voter = cluster.node(1).status().voters[0].clone();
    let (number, other) = if voter == "n1" { (1, 2) } else { (2, 1) };
    cluster.apps.remove(&voter);
    drop(cluster.nodes.remove(&voter));
    let is_free = || UdpSocket::bind(cluster.address(number)).is_ok();
    until("the port of the voter is free", is_free).await;
    let (original, copy) = (format!("data-{voter}"), cluster.folder().join("data-copy"));
    fs::create_dir(&copy).unwrap();
    for file in fs::read_dir(cluster.folder().join(original)).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), copy.join(file.file_name())).unwrap();
    }
    cluster.start(number).await;
    cluster.ready().await;

    let refused = cluster.try_start(&format!("n{other}"), "127.0.0.1:0", "data-copy").await;
    let refused = refused.err().unwrap().to_string();
    let expected = format!("belongs to node {voter}, this node is n{other}; set another data_dir");
    assert!(refused.contains("node.data_dir") && refused.contains(&expected), "{refused}");

    let twin = cluster.started(&voter, "127.0.0.1:0", "data-copy").await;
    let refusals = || cluster.node(other).status().network.refused["name_in_use"];
    until("it is refused again and again", || refusals() > 2).await;
    assert!(!twin.health().is_ready());
    assert_eq!(twin.status().voters, Vec::<String>::new(), "the copy must not start Raft");
}

/// A rolling restart. Each node hands over its sessions before it stops.
#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_are_restarted_one_after_the_other() {
    let mut cluster = Cluster::of(3, BACKUPS).await;
    let mut visitors = visitors(&cluster, 10).await;
    all_visit(&cluster, &mut visitors).await;
    for number in [1, 2, 3] {
        cluster.stop(number).await;
        cluster.ready().await;
        all_visit(&cluster, &mut visitors).await;
        cluster.start(number).await;
        cluster.ready().await;
    }
    all_visit(&cluster, &mut visitors).await;
    assert!(fs::exists(cluster.folder().join("data-n1")).unwrap());
}

/// The whole service is stopped. No node waits for others that also stop.
#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_are_stopped_at_once() {
    let mut cluster = Cluster::of(3, "").await;
    let mut visitor = Browser::default();
    visitor.ok(cluster.app(1), "/login?user=ada").await;
    let nodes: Vec<Replica> = std::mem::take(&mut cluster.nodes).into_values().collect();
    let stops = nodes.iter().map(|node| {
        let node = node.clone();
        tokio::spawn(async move { node.stop().await })
    });
    for stopped in stops.collect::<Vec<_>>() {
        // Shorter than `node.drain_timeout`, after which `stop` returns an error.
        stopped.await.unwrap().unwrap();
    }
}
