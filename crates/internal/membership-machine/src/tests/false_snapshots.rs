//! A removed member says that it leads, and that the cluster has no members. Tests rule
//! voters-decide (V14).

use super::node::{Node, Peer, after, cluster};
use super::{Action, ProposalKind, members};
use crate::ClusterSnapshot;

/// Its name comes before those of the members, so it is the first among the nodes that say that they
/// lead.
const ATTACKER: &str = "0";

fn without_members(known: &ClusterSnapshot) -> ClusterSnapshot {
    let mut snapshot = known.clone();
    snapshot.view.epoch += 1_000;
    snapshot.view.members.clear();
    for layout in &mut snapshot.view.layouts {
        layout.members.clear();
    }
    snapshot
}

/// Returns true if the node refuses the snapshot.
fn refuses(node: &mut Node, snapshot: &ClusterSnapshot) -> bool {
    assert!(snapshot.is_well_formed());
    node.peers.insert(ATTACKER, Peer::of(snapshot, true));
    node.tick();
    node.actions.clear();
    node.machine.handle_snapshot(&ATTACKER.into(), snapshot.clone());
    node.tick();
    node.has(|action| matches!(action, Action::CountRefusedSnapshot))
}

#[test]
fn nodes_with_a_leader_refuse_false_snapshots() {
    for name in ["a", "b"] {
        let mut node = Node::member(name);
        let same_generation = without_members(node.snapshot());
        let mut last_generation = same_generation.clone();
        last_generation.group.generation = u64::MAX - 1;
        last_generation.view.generation = u64::MAX - 1;
        for snapshot in [same_generation, last_generation] {
            assert!(refuses(&mut node, &snapshot), "{name}");
            assert_eq!(members(&node), ["a", "b", "c"]);
        }
    }
}

#[test]
fn a_node_joins_while_false_snapshots_arrive() {
    let running = cluster(1, &["b", "c"]);
    let mut node = Node::new("a");
    node.peers.insert("b", Peer::of(&running, true));
    node.commit(&running);
    node.tick();
    let joined = after(&running, node.proposed(ProposalKind::Join).unwrap());
    assert!(refuses(&mut node, &without_members(&running)));
    node.machine.handle_snapshot(&"b".into(), joined);
    assert_eq!(members(&node), ["a", "b", "c"]);
}

/// A node that was cut off must learn of its removal from nodes that it has never seen.
#[test]
fn a_node_believes_any_peer_only_once_its_leader_is_silent() {
    let mut node = Node::member("b");
    let snapshot = without_members(node.snapshot());
    node.peers.get_mut("a").unwrap().is_held_up = true;
    node.run_for(2);
    assert!(refuses(&mut node, &snapshot));
    node.run_for(1);
    assert!(!refuses(&mut node, &snapshot));
    assert!(members(&node).is_empty());
}
