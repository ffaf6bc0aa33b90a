//! Which commits fail if too few owners acknowledge them.

use session::EndReason;

use crate::event::Ack;
use crate::message::{Commit, Lifecycle};
use crate::node::Node;
use crate::persistence::is_exchange;

// Rule required-acks (C2).
impl Node {
    /// The level below which this commit fails.
    pub(super) fn required_level(&self, commit: &Commit) -> Ack {
        let level = self.options.required_ack.min(commit.level);
        if level == Ack::Local || is_exempt(commit) { Ack::Local } else { level }
    }

    /// True if the commit needs an acknowledgement, and no other member owns its session.
    pub(super) fn lacks_other_owner(&self, commit: &Commit) -> bool {
        self.required_level(commit) != Ack::Local
            && !self.placement.owners(commit.key.slot()).any(|owner| self.peers.contains(&owner))
    }
}

/// True if a failure would do more harm than the loss of the commit. The client would keep an id or
/// a secret that was just replaced; and nobody asks for an expiry.
fn is_exempt(commit: &Commit) -> bool {
    matches!(commit.lifecycle, Lifecycle::End(EndReason::Rotated | EndReason::Expired))
        || commit.edits.iter().any(is_exchange)
}
