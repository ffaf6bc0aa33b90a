//! Chooses the node to which a load balancer should send the requests of a session.

use protocol::{MemberName, Node};
use session::SessionKey;

use super::Driver;

impl Driver {
    /// The node that a client must learn; `None` if the client has `sent` the right name, or if no
    /// owner can take requests. `is_draining` concerns this node.
    pub(crate) fn new_route(
        &self,
        key: SessionKey,
        sent: &[&[u8]],
        is_draining: bool,
    ) -> Option<MemberName> {
        self.read_shard(key, |node| new_route(node, key, sent, is_draining))?
    }
}

/// The right node is the first owner that answers and stays. If any owner were right, a restarted
/// node would not get its visitors back.
fn new_route(
    node: &Node,
    key: SessionKey,
    sent: &[&[u8]],
    is_draining: bool,
) -> Option<MemberName> {
    let view = node.view();
    let mut first = None;
    for owner in node.owners(key) {
        let serves =
            if owner == node.incarnation() { !is_draining } else { node.is_reachable(owner) };
        if !serves || view.is_leaving(owner) {
            continue;
        }
        let name = view.name_of(owner)?;
        if sent.contains(&name.0.as_bytes()) {
            return None;
        }
        first.get_or_insert(name);
        // Fixed members do not announce a drain. There any owner is right, or the others would
        // send visitors back to the draining node.
        if !view.is_fixed() {
            break;
        }
    }
    first.cloned()
}
