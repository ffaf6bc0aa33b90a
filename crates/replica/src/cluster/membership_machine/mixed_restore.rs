//! A start beside nodes of wire version 5, after all nodes have stopped during an upgrade.

use protocol::clusters::RECOVER_AFTER_MS;
use protocol::{MemberName, MembershipCommand};

use super::inputs::millis;
use super::knowledge::Knowledge;
use super::output::Output;
use super::proposals::ProposalKind;

/// The wire version that a founder would have chosen if this node had not hidden its details.
#[derive(Default)]
pub(super) struct HiddenVersion(Option<u8>);

impl HiddenVersion {
    /// Gives the cluster that wire version.
    pub(super) fn advance(&mut self, known: &Knowledge, output: &mut Output) {
        let Some(snapshot) = known.cluster.snapshot() else {
            if known.reached_nodes().keys().any(|peer| hides_details_from(known, peer)) {
                self.0 = Some(known.founding_version());
            }
            return;
        };
        self.0.take_if(|version| *version <= snapshot.view.protocol);
        if let Some(version) = self.0
            && snapshot.is_voter(&known.local.name)
        {
            output.propose(ProposalKind::SetProtocol, MembershipCommand::SetProtocol { version });
        }
    }
}

/// True while a node that must found the cluster is in reach. It gives up after
/// `cluster.return_within`.
pub(super) fn awaits_released_founder(known: &Knowledge, stuck_ms: u64) -> bool {
    stuck_ms < millis(known.config.return_within) + 2 * RECOVER_AFTER_MS
        && known.reached_nodes().keys().any(|peer| must_found(known, peer))
}

/// True if that node would wait for this one to found the cluster. It does not wait for a node that
/// sends no details, but takes it for one of wire version 4.
pub(super) fn hides_details_from(known: &Knowledge, peer: &MemberName) -> bool {
    known.cluster.view().is_none() && known.local.name < *peer && must_found(known, peer)
}

/// True if that node, of wire version 5, can restore its sessions without this one's log. It must
/// found the cluster then: it deletes its sessions when it joins one.
fn must_found(known: &Knowledge, peer: &MemberName) -> bool {
    let waiting = known.peers.released_log(peer).filter(|log| log.waits());
    let members = waiting.and_then(|log| log.history.view.as_ref()).map(|view| &view.members);
    members.is_some_and(|members| members.values().all(|name| *name != known.local.name))
}
