//! Decides when the machine may idle: it then needs a tick only for each repetition of its status,
//! and no step for a status that says nothing new.

use std::time::Duration;

use crate::inputs::Stage;
use crate::knowledge::Knowledge;

/// The machine idles only this long after the last news. By then the short waits that follow from it
/// are over, such as those for the first answer of a member and for the choice of the voters.
pub(crate) const IDLE_AFTER: Duration = Duration::from_secs(5);

/// A status that is older has missed a repetition. The timeouts for silent nodes are longer, so all
/// of them are measured with the usual ticks.
const STATUS_AGE_MAX: Duration = Duration::from_millis(750);

/// True if this node is a member, is connected with exactly the other members, and all of them have
/// its view and suspect nobody.
pub(crate) fn is_cluster_steady(known: &Knowledge) -> bool {
    let (Some(view), Some(leader)) = (known.cluster.view(), known.leader()) else { return false };
    let connections = &known.observed.connections;
    if known.stage != Stage::Serving
        || !known.is_member()
        || !known.shard_view.is_current()
        || !known.suspected.get().is_empty()
        || view.stable_layout().is_none()
        || view.members.len() != connections.len() + 1
    {
        return false;
    }
    let leads = known.leads();
    for (name, connection) in connections {
        let Some(peer) = known.peers.get(name) else { return false };
        // The leader and each other member always send each other their status.
        let is_late = (leads || name == leader) && known.now() > peer.received + STATUS_AGE_MAX;
        if is_late
            || !connection.is_member
            || !peer.status.suspects.is_empty()
            || peer.status.seen != known.cluster.version()
        {
            return false;
        }
    }
    true
}
