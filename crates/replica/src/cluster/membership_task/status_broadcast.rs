//! Sends the status of this node to its peers: at once when it changes, and then at intervals.

use std::collections::BTreeSet;
use std::time::Duration;

use membership::{BootstrapState, MembershipMessage, NodeDetails, NodeReport, NodeStatus};
use protocol::MemberName;
use tokio::time::Instant;
use transport::NodeName;

use super::MembershipTask;
use crate::cluster::peers::member_name;

/// An unchanged status is repeated at this interval, to voters and neighbours.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Once per this many repetitions, the other peers get it as well, in case a message was lost.
const REPEATS_PER_FULL_BROADCAST: u32 = 60;

/// The first wire version with [`NodeDetails`].
const DETAILS_VERSION: u8 = 5;

/// The first wire version with a [`NodeReport`].
const REPORT_VERSION: u8 = 6;

/// All that this node says about itself.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct OwnStatus {
    status: NodeStatus,
    details: NodeDetails,
    report: NodeReport,
}

#[derive(Default)]
pub(super) struct StatusBroadcast {
    last: Option<OwnStatus>,
    sent: Option<Instant>,
    /// How often the same status was repeated.
    repeats: u32,
}

enum Recipients {
    AllPeers,
    /// Without the peers that are distant and do not vote.
    VotersAndNeighbours,
}

impl StatusBroadcast {
    /// The recipients of the status; `None` if it is not due.
    fn next(&mut self, own: &OwnStatus, now: Instant) -> Option<Recipients> {
        let is_changed = self.last.as_ref() != Some(own);
        if !is_changed && self.sent.is_some_and(|sent| now < sent + REPEAT_INTERVAL) {
            return None;
        }
        self.repeats = if is_changed { 0 } else { self.repeats.wrapping_add(1) };
        self.last = Some(own.clone());
        self.sent = Some(now);
        let is_full = own.status.leads || self.repeats.is_multiple_of(REPEATS_PER_FULL_BROADCAST);
        Some(if is_full { Recipients::AllPeers } else { Recipients::VotersAndNeighbours })
    }
}

impl MembershipTask {
    pub(super) fn own_status(&self) -> OwnStatus {
        let directory = self.raft.raft_id().zip(self.raft.group().map(BootstrapState::Joined));
        let status = NodeStatus {
            directory,
            seen: self.known.version(),
            suspects: self.suspected.get().clone(),
            leads: self.raft.leads(),
        };
        let report =
            NodeReport { needed: self.needed_leavers(), log: self.restoring.report.clone() };
        OwnStatus { status, details: self.own_details(), report }
    }

    fn own_details(&self) -> NodeDetails {
        NodeDetails {
            configured: self.local.replication.configured(),
            last_unanimous: self.last_unanimous,
            founding_version: self.record.founding_version(),
            has_founding_majority: self.needs_majority() && self.has_founding_majority(),
            is_member: self.can_continue_view(),
            may_hold_sessions: self.driver.is_member() || self.driver.has_sessions_to_return(),
            former_members: self.driver.majority.former_members(),
            is_stopping: self.departure.has_begun(),
            has_founded_blindly: self.healing.has_founded_blindly(),
            has_leader: self.has_leader(),
        }
    }

    /// Sends the status where it is due. What an idle node sends does not grow with the cluster.
    /// Without a leader all peers get it, because a recovery keeps only the nodes that send it.
    pub(super) fn broadcast_status(&mut self) {
        let status = self.own_status();
        let Some(recipients) = self.broadcast.next(&status, Instant::now()) else { return };
        let mut peers = self.driver.connected_peers();
        if let (Recipients::VotersAndNeighbours, true) = (recipients, self.has_leader()) {
            let distant = self.distant_non_voters();
            peers.retain(|peer| !distant.contains(&member_name(peer)));
        }
        for peer in peers {
            self.send_status(&peer, status.clone());
        }
    }

    pub(super) fn send_status(&self, peer: &NodeName, own: OwnStatus) {
        let OwnStatus { status, details, report } = own;
        let version = self.driver.peers.common_version(peer);
        let message = if version < DETAILS_VERSION || self.hides_details_from(&member_name(peer)) {
            MembershipMessage::NodeStatus(status)
        } else if version < REPORT_VERSION {
            MembershipMessage::DetailedStatus(status, details)
        } else {
            MembershipMessage::StatusWithReport(status, details, Box::new(report))
        };
        self.driver.send_message(peer, &message);
    }

    /// Members that do not act on this node's silence.
    fn distant_non_voters(&self) -> BTreeSet<MemberName> {
        let Some(known) = self.known.snapshot() else { return BTreeSet::new() };
        let names = known.view.members.iter().map(|member| &member.name);
        let is_distant =
            |name: &&MemberName| !known.is_voter(name) && !self.driver.exchanges_heartbeats(name);
        names.filter(is_distant).cloned().collect()
    }
}
