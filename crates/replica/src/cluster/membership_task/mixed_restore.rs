//! A start beside nodes of wire version 5, after all nodes have stopped during an upgrade.

use protocol::clusters::RECOVER_AFTER_MS;
use protocol::{MemberName, MembershipCommand};

use super::MembershipTask;
use super::proposals::ProposalKind;
use crate::cluster::driver::millis;

impl MembershipTask {
    /// True if that node, of wire version 5, can restore its sessions without this one's log. It
    /// must found the cluster then: it deletes its sessions when it joins one.
    fn restores_without_this_node(&self, peer: &MemberName) -> bool {
        let waiting = self.peers.released_log(peer).filter(|log| log.waits());
        let members = waiting.and_then(|log| log.history.view.as_ref()).map(|view| &view.members);
        members
            .is_some_and(|members| members.values().all(|name| *name != self.local.member_name()))
    }

    /// True while such a node is in reach. It gives up after `cluster.return_within`.
    pub(super) fn awaits_released_founder(&self) -> bool {
        self.healing.stuck_ms() < millis(self.config.return_within) + 2 * RECOVER_AFTER_MS
            && self.reached_nodes().keys().any(|name| self.restores_without_this_node(name))
    }

    /// True if that node would wait for this one to found the cluster. It does not wait for a node
    /// that sends no details, but takes it for one of wire version 4.
    pub(super) fn hides_details_from(&self, peer: &MemberName) -> bool {
        self.known.view().is_none()
            && self.local.member_name() < *peer
            && self.restores_without_this_node(peer)
    }

    /// Gives the cluster the wire version that it would have had with the details of this node.
    pub(super) fn correct_wire_version(&mut self) {
        let Some(known) = self.known.snapshot() else {
            let reached = self.reached_nodes();
            if reached.keys().any(|peer| self.hides_details_from(peer)) {
                self.hidden_version = Some(self.founding_version(reached.keys()));
            }
            return;
        };
        self.hidden_version.take_if(|version| *version <= known.view.protocol);
        if let Some(version) = self.hidden_version
            && known.is_voter(&self.local.member_name())
        {
            self.propose(ProposalKind::SetProtocol, MembershipCommand::SetProtocol { version });
        }
    }

    /// That node, of wire version 5, may have just found a cluster. It brings the ends of its log.
    pub(super) fn take_released_log(&self, peer: &MemberName) {
        if let Some((own, theirs)) = self.driver.log.as_ref().zip(self.peers.released_log(peer)) {
            own.handle_released_log(peer, theirs, self.driver.clock.cluster_time());
        }
    }
}
