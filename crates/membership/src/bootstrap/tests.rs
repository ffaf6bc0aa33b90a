//! Explores every order of messages, loss, duplication and restart with three and four nodes.

use std::collections::HashSet;

use super::*;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

fn candidate(node: usize, disk: u64) -> FoundingCandidate {
    FoundingCandidate { name: NAMES[node].into(), raft_id: RaftId(node as u64 * 10 + disk) }
}

const NOT_JOINED: BootstrapState = BootstrapState::NotJoined { supports: None };

/// The message of a node with its first disk.
fn message(node: usize, bootstrap_state: BootstrapState) -> BootstrapMessage {
    BootstrapMessage { from: candidate(node, 0), bootstrap_state }
}

/// One of this many nodes, with resolved seeds.
fn fresh(node: usize, disk: u64, nodes: usize, expect: usize) -> Bootstrap {
    let mut fresh = Bootstrap::new(candidate(node, disk), NOT_JOINED, nodes, expect, 3).unwrap();
    fresh.handle_seeds(nodes);
    fresh
}

/// Some nodes, and every message that any of them ever sent: each may arrive at any time, late,
/// twice or never.
///
/// Received messages are not part of the state: a restart forgets them and any message may arrive
/// afterwards, so a node may act on any selection of the sent ones.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct TestCluster {
    nodes: Vec<Bootstrap>,
    /// By sender.
    introductions: Vec<Vec<BootstrapMessage>>,
    founded: Vec<RaftGroup>,
    wipes: u64,
}

impl TestCluster {
    fn new(nodes: Vec<Bootstrap>, wipes: u64) -> Self {
        let introductions = nodes.iter().map(|node| vec![node.introduction()]).collect();
        Self { nodes, introductions, founded: Vec::new(), wipes }
    }

    fn of(nodes: usize, expect: usize, wipes: u64) -> Self {
        Self::new((0..nodes).map(|node| fresh(node, 0, nodes, expect)).collect(), wipes)
    }

    fn send_introduction(&mut self, node: usize) {
        let introduction = self.nodes[node].introduction();
        if !self.introductions[node].contains(&introduction) {
            self.introductions[node].push(introduction);
            self.introductions[node].sort();
        }
    }

    /// The node takes its next step after these messages; false if it waits.
    fn act(&mut self, node: usize, received: &[&BootstrapMessage]) -> bool {
        let mut acting = self.nodes[node].clone();
        received.iter().for_each(|received| acting.handle_introduction((*received).clone()));
        let BootstrapStep::Persist(bootstrap_state) = acting.step() else { return false };
        self.founded
            .extend(bootstrap_state.group().filter(|it| it.founder == acting.local.raft_id));
        self.nodes[node].handle_persisted(bootstrap_state);
        self.send_introduction(node);
        true
    }

    fn wipe(&mut self, node: usize) {
        let (nodes, expect) = (self.nodes.len(), self.nodes[node].expect);
        self.nodes[node] = fresh(node, self.wipes, nodes, expect);
        self.wipes -= 1;
        self.send_introduction(node);
    }

    /// Every selection of messages, at most one from each other node.
    fn selections(&self, node: usize) -> Vec<Vec<&BootstrapMessage>> {
        let others = self.introductions.iter().enumerate().filter(|(other, _)| *other != node);
        others.fold(vec![Vec::new()], |selections, (_, introductions)| {
            let with =
                |received| selections.iter().map(move |all| [&all[..], &[received]].concat());
            let further: Vec<_> = introductions.iter().flat_map(with).collect();
            [selections, further].concat()
        })
    }

    fn successors(&self) -> HashSet<Self> {
        let mut next = HashSet::new();
        for node in 0..self.nodes.len() {
            for received in self.selections(node) {
                let mut cluster = self.clone();
                if cluster.act(node, &received) {
                    next.insert(cluster);
                }
            }
            if self.wipes > 0 {
                let mut cluster = self.clone();
                cluster.wipe(node);
                next.insert(cluster);
            }
        }
        next
    }

    /// Delivers all messages and takes all steps until nothing changes.
    fn calm(&mut self) {
        let mut acted = true;
        while acted {
            acted = false;
            for node in 0..self.nodes.len() {
                let introductions: Vec<_> =
                    self.nodes.iter().map(Bootstrap::introduction).collect();
                acted |= self.act(node, &introductions.iter().collect::<Vec<_>>());
            }
        }
    }
}

/// Visits every reachable state; returns their number.
fn explore(start: TestCluster, check: impl Fn(&TestCluster)) -> usize {
    let mut seen = HashSet::from([start.clone()]);
    let mut open = vec![start];
    while let Some(cluster) = open.pop() {
        check(&cluster);
        for next in cluster.successors() {
            if seen.insert(next.clone()) {
                open.push(next);
            }
        }
    }
    seen.len()
}

fn assert_one_cluster(cluster: &TestCluster) {
    let mut groups = cluster.founded.clone();
    groups.dedup();
    assert!(groups.len() <= 1, "{cluster:#?}");
}

fn assert_always_one_cluster(start: TestCluster) -> usize {
    explore(start, |cluster| {
        assert_one_cluster(cluster);
        let mut calm = cluster.clone();
        calm.calm();
        assert_one_cluster(&calm);
        let has_joined = |node: &Bootstrap| node.bootstrap_state.group().is_some();
        assert!(calm.nodes.iter().all(has_joined), "{calm:#?}");
    })
}

#[test]
fn three_nodes_never_found_two_clusters_and_always_found_one() {
    for (expect, states_min) in [(2, 50), (3, 9)] {
        let states = assert_always_one_cluster(TestCluster::of(3, expect, 0));
        println!("expect {expect}: {states} states");
        assert!(states >= states_min, "{states}");
    }
}

/// Four nodes whose only seed is a DNS name, with `expect` at half of them. The name resolves to
/// `found` nodes.
fn behind_a_dns_name(found: usize) -> TestCluster {
    let node = |node| {
        let mut node = Bootstrap::new(candidate(node, 0), NOT_JOINED, 2, 2, 3).unwrap();
        node.handle_seeds(found);
        node
    };
    TestCluster::new((0..4).map(node).collect(), 0)
}

#[test]
fn half_of_the_nodes_behind_a_dns_name_cannot_found_a_cluster() {
    let states = assert_always_one_cluster(behind_a_dns_name(4));
    println!("{states} states");
    assert!(states > 200, "{states}");
    // Control: with `expect` alone, the exploration finds two clusters.
    let two = std::cell::Cell::new(false);
    explore(behind_a_dns_name(2), |cluster| {
        let groups: HashSet<_> = cluster.founded.iter().collect();
        two.set(two.get() || groups.len() == 2);
    });
    assert!(two.get());
}

#[test]
fn the_quorum_follows_the_largest_number_of_resolved_nodes() {
    let mut node = fresh(0, 0, 2, 2);
    for (found, quorum) in [(4, 3), (2, 3), (7, 4)] {
        node.handle_seeds(found);
        assert_eq!(node.quorum(), quorum);
    }
}

/// Before the seeds are resolved, a node cannot know whether it has a majority.
#[test]
fn a_node_founds_no_cluster_before_it_has_resolved_its_seeds() {
    let supports = Some(candidate(0, 0));
    for bootstrap_state in [NOT_JOINED, BootstrapState::NotJoined { supports }] {
        let mut node = Bootstrap::new(candidate(0, 0), bootstrap_state.clone(), 2, 2, 3).unwrap();
        node.handle_introduction(message(1, bootstrap_state));
        assert!(matches!(node.step(), BootstrapStep::Wait(_)), "{:?}", node.step());
        node.handle_seeds(2);
        assert!(matches!(node.step(), BootstrapStep::Persist(_)), "{:?}", node.step());
    }
}

/// With `expect` at all nodes, a wiped node cannot go unnoticed: the others have voted or joined
/// already. Whichever disk is lost, even the founder's, a majority of the first voters is
/// left and can begin.
#[test]
fn a_wiped_node_founds_no_second_cluster_and_leaves_a_quorum() {
    let states = explore(TestCluster::of(3, 3, 1), |cluster| {
        let joined = cluster.nodes.iter().filter_map(|node| node.bootstrap_state.group());
        let joined: HashSet<RaftGroup> = joined.collect();
        assert!(joined.len() <= 1, "{cluster:#?}");
        if !joined.is_empty() {
            let mut calm = cluster.clone();
            calm.calm();
            assert!(
                calm.nodes.iter().filter(|node| is_first_voter(node)).count() >= 2,
                "{calm:#?}"
            );
        }
    });
    println!("{states} states");
}

fn is_first_voter(node: &Bootstrap) -> bool {
    match &node.bootstrap_state {
        BootstrapState::Founded { voters, .. } => {
            assert_eq!(voters.len(), 3);
            voters.contains_key(&node.local.raft_id)
        }
        BootstrapState::NotJoined { .. } | BootstrapState::Joined(_) => false,
    }
}

#[test]
fn the_supporters_with_the_lowest_names_become_the_first_voters() {
    for (voters_max, first) in [(5, &[0, 1, 2][..]), (3, &[0, 1, 2]), (2, &[])] {
        let (local, supports) = (candidate(1, 0), Some(candidate(1, 0)));
        let bootstrap_state = BootstrapState::NotJoined { supports: supports.clone() };
        let mut founder = Bootstrap::new(local.clone(), bootstrap_state, 4, 4, voters_max).unwrap();
        founder.handle_seeds(4);
        let supporter =
            |name: &str, raft_id| FoundingCandidate { name: name.into(), raft_id: RaftId(raft_id) };
        for from in [supporter("e", 20), supporter("c", 0), supporter("d", 30)] {
            let bootstrap_state = BootstrapState::NotJoined { supports: supports.clone() };
            founder.handle_introduction(BootstrapMessage { from, bootstrap_state });
        }
        let group = RaftGroup { generation: 1, founder: local.raft_id };
        let names = [(RaftId(10), "b"), (RaftId(0), "c"), (RaftId(30), "d")];
        let voters = first.iter().map(|n| names[*n]).map(|(id, name)| (id, name.into())).collect();
        let founded = match first {
            [] => BootstrapState::Joined(group),
            _ => BootstrapState::Founded { group, voters },
        };
        assert_eq!(founder.step(), BootstrapStep::Persist(founded));
    }
}

#[test]
fn any_node_can_name_the_first_voters() {
    let group = RaftGroup { generation: 1, founder: RaftId(0) };
    let founded = BootstrapState::Founded { group, voters: [(RaftId(20), "c".into())].into() };
    let mut node = fresh(2, 0, 3, 3);
    for (from, bootstrap_state) in [(0, BootstrapState::Joined(group)), (1, founded.clone())] {
        node.handle_introduction(message(from, bootstrap_state));
    }
    assert_eq!(node.step(), BootstrapStep::Persist(founded));
}

#[test]
fn a_node_without_seeds_founds_its_own_cluster() {
    let mut alone = Bootstrap::new(candidate(0, 0), NOT_JOINED, 1, 1, 3).unwrap();
    alone.handle_seeds(0);
    let mut steps = 0;
    while let BootstrapStep::Persist(bootstrap_state) = alone.step() {
        alone.handle_persisted(bootstrap_state);
        steps += 1;
    }
    assert_eq!(steps, 2, "it votes for itself, then it founds the cluster");
    let group = RaftGroup { generation: 1, founder: RaftId(0) };
    assert_eq!(alone.step(), BootstrapStep::Done { group });
}

#[test]
fn a_node_that_hears_of_a_cluster_joins_it() {
    let group = RaftGroup { generation: 4, founder: RaftId(77) };
    let mut node = fresh(0, 0, 3, 3);
    node.handle_introduction(message(2, BootstrapState::Joined(group)));
    let joined = BootstrapState::Joined(group);
    assert_eq!(node.step(), BootstrapStep::Persist(joined.clone()));
    let other = RaftGroup { generation: 4, founder: RaftId(78) };
    node.handle_introduction(message(1, BootstrapState::Joined(other)));
    assert_eq!(node.step(), BootstrapStep::Wait(WaitReason::TwoClusters));
    node.handle_persisted(joined);
    assert_eq!(node.step(), BootstrapStep::Done { group });
}

#[test]
fn a_new_node_joins_the_latest_generation() {
    let [old, new] = [(1, 0), (2, 10)].map(|(generation, id)| {
        BootstrapState::Joined(RaftGroup { generation, founder: RaftId(id) })
    });
    let mut node = fresh(2, 0, 3, 2);
    for (from, received, joined) in [(0, &old, &old), (1, &new, &new), (0, &old, &new)] {
        node.handle_introduction(message(from, received.clone()));
        assert_eq!(node.step(), BootstrapStep::Persist(joined.clone()));
    }
}

#[test]
fn a_node_says_what_it_waits_for() {
    let mut node = fresh(1, 0, 3, 3);
    let not_joined = |node, supports| message(node, BootstrapState::NotJoined { supports });
    assert_eq!(node.step(), BootstrapStep::Wait(WaitReason::MoreNodes { answered: 1, expect: 3 }));
    node.handle_introduction(not_joined(2, None));
    node.handle_introduction(not_joined(0, None));
    assert_eq!(node.step(), BootstrapStep::Wait(WaitReason::LowerName("a".into())));
    node.handle_introduction(not_joined(0, Some(candidate(0, 0))));
    let supports = BootstrapState::NotJoined { supports: Some(candidate(0, 0)) };
    assert_eq!(node.step(), BootstrapStep::Persist(supports.clone()));
    node.handle_persisted(supports);
    assert_eq!(node.step(), BootstrapStep::Wait(WaitReason::Founder(candidate(0, 0))));
}

#[test]
fn expect_must_be_a_majority() {
    let refused = Bootstrap::new(candidate(0, 0), NOT_JOINED, 4, 2, 3);
    assert_eq!(refused, Err(BootstrapError::ExpectTooSmall { expect: 2, nodes: 4 }));
}
