//! Which commits fail if too few owners acknowledge them.

use session::EndReason;

use super::{Requester, is_logout};
use crate::ack::Ack;
use crate::cluster::Cluster;
use crate::message::{Commit, Lifecycle};
use crate::options::Options;
use crate::users::is_exchange;

/// The level below which this commit fails.
// Rule required-acks (C2).
pub(crate) fn required_level(options: &Options, commit: &Commit) -> Ack {
    let level = options.required_ack.min(commit.level);
    if level == Ack::Local || is_exempt(commit) { Ack::Local } else { level }
}

/// True if the client of this commit may read next without a token. A node that has withdrawn lets
/// only the library's own logouts in, and those keep their level.
// Rules ack-level (C1), confirm-with-witness (C3).
pub(crate) fn is_guarded(cluster: &Cluster, requester: Requester, commit: &Commit) -> bool {
    let is_own_logout =
        cluster.is_minority() && matches!(requester, Requester::Local(_)) && is_logout(commit);
    // A peer with such clients asks this node to wait on.
    let is_follow_up = matches!(requester, Requester::Peer(..))
        && commit.lifecycle == Lifecycle::Keep
        && commit.edits.is_empty();
    (cluster.has_clients_without_tokens() || is_follow_up)
        && commit.level == Ack::All
        && !is_own_logout
        && !is_exempt(commit)
}

/// True if the commit needs an acknowledgement, and no other member owns its session.
pub(crate) fn lacks_other_owner(cluster: &Cluster, options: &Options, commit: &Commit) -> bool {
    required_level(options, commit) != Ack::Local
        && !cluster.placement.owners(commit.key.slot()).any(|owner| cluster.is_peer(owner))
}

/// True if a failure would do more harm than the loss of the commit. The client would keep an id or
/// a secret that was just replaced; and nobody asks for an expiry.
fn is_exempt(commit: &Commit) -> bool {
    matches!(commit.lifecycle, Lifecycle::End(EndReason::Rotated | EndReason::Expired))
        || commit.edits.iter().any(is_exchange)
}
