//! When the machine needs no ticks between the repetitions of its status.

use protocol::MembershipCommand;

use super::node::WithoutMajority::Serve;
use super::node::{Node, Peer, after};
use crate::rest::REST_AFTER;

fn resting(name: &str) -> Node {
    let mut node = Node::member(name, Serve);
    node.run_for(REST_AFTER.as_secs());
    assert!(rests(&node));
    node
}

fn rests(node: &Node) -> bool {
    node.machine.rest_until().is_some()
}

fn peer<'a>(node: &'a mut Node, name: &str) -> &'a mut Peer {
    node.peers.get_mut(name).unwrap()
}

/// Tests rule idle-nodes-rest (D18).
#[test]
fn bound_rest_after() {
    let mut node = resting("b");
    node.machine.handle_news();
    node.run_for(REST_AFTER.as_secs() - 1);
    assert!(!rests(&node));
    node.run_for(1);
    assert!(rests(&node));
}

/// Tests rule idle-nodes-rest (D18): the leader a awaits every status, and b only that of a.
#[test]
fn bound_status_age_max() {
    for (name, silent, goes_on_resting) in [("a", "c", false), ("b", "a", false), ("b", "c", true)]
    {
        let mut node = resting(name);
        peer(&mut node, silent).is_held_up = true;
        (0..7).for_each(|_| node.tick());
        assert!(rests(&node));
        node.tick();
        assert_eq!(rests(&node), goes_on_resting, "{name} does not hear {silent}");
    }
}

/// Tests rule idle-nodes-rest (D18): these last longer than any news.
#[test]
fn it_does_not_rest_until_the_cluster_is_steady_again() {
    fn draining(node: &Node) -> crate::ClusterSnapshot {
        after(node.snapshot(), &MembershipCommand::Drain { incarnation: node.incarnation_of("c") })
    }
    let troubles: [fn(&mut Node); 6] = [
        |node| node.disconnect("c"),
        |node| _ = node.peers.insert("d", Peer::default()),
        |node| peer(node, "a").leads = false,
        |node| peer(node, "c").snapshot = Some(draining(node)),
        |node| node.commit(&draining(node)),
        |node| node.machine.drain(),
    ];
    for (number, begin) in troubles.into_iter().enumerate() {
        let mut node = resting("b");
        begin(&mut node);
        node.tick();
        assert!(!rests(&node), "{number}");
    }
}
