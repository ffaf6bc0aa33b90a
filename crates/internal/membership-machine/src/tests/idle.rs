//! When the machine needs no ticks between the repetitions of its status.

use protocol::MembershipCommand;

use super::node::{Node, Peer, after};
use crate::idle::IDLE_AFTER;

fn idling(name: &str) -> Node {
    let mut node = Node::member(name);
    node.run_for(IDLE_AFTER.as_secs());
    assert!(idles(&node));
    node
}

fn idles(node: &Node) -> bool {
    node.machine.idle_until().is_some()
}

fn peer<'a>(node: &'a mut Node, name: &str) -> &'a mut Peer {
    node.peers.get_mut(name).unwrap()
}

/// Tests rule idle-nodes-skip-ticks (D18).
#[test]
fn bound_idle_after() {
    let mut node = idling("b");
    node.machine.handle_news();
    node.run_for(IDLE_AFTER.as_secs() - 1);
    assert!(!idles(&node));
    node.run_for(1);
    assert!(idles(&node));
}

/// Tests rule idle-nodes-skip-ticks (D18): the leader a awaits every status, and b only that of a.
#[test]
fn bound_status_age_max() {
    for (name, silent, goes_on_idling) in [("a", "c", false), ("b", "a", false), ("b", "c", true)] {
        let mut node = idling(name);
        peer(&mut node, silent).is_held_up = true;
        (0..7).for_each(|_| node.tick());
        assert!(idles(&node));
        node.tick();
        assert_eq!(idles(&node), goes_on_idling, "{name} does not hear {silent}");
    }
}

/// Tests rule idle-nodes-skip-ticks (D18): these last longer than any news.
#[test]
fn it_does_not_idle_until_the_cluster_is_steady_again() {
    fn draining(node: &Node) -> crate::ClusterSnapshot {
        after(node.snapshot(), &MembershipCommand::Drain { incarnation: node.incarnation_of("c") })
    }
    let troubles: [fn(&mut Node); 6] = [
        |node| node.disconnect("c"),
        |node| _ = node.peers.insert("d", Peer::default()),
        |node| peer(node, "a").leads = false,
        |node| peer(node, "c").snapshot = Some(draining(node)),
        |node| node.commit(&draining(node)),
        |node| node.machine.drain(crate::Stop::default()),
    ];
    for (number, begin) in troubles.into_iter().enumerate() {
        let mut node = idling("b");
        begin(&mut node);
        node.tick();
        assert!(!idles(&node), "{number}");
    }
}
