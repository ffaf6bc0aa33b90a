//! Sends the status of this node to its peers: at once when it changes, and then at intervals.

use std::time::Duration;

use protocol::limits::HEARTBEAT_MS;
use protocol::{MemberName, next_heartbeat_after};
use session::Time;

use crate::knowledge::Knowledge;
use crate::message::{MembershipMessage, NodeStatus};
use crate::output::{Action, Output};

/// An unchanged status is repeated at this interval, to voters and neighbours.
const REPEAT_INTERVAL: Duration = Duration::from_millis(HEARTBEAT_MS);

/// Once per this many repetitions, the other peers get it as well, in case a message was lost.
const REPEATS_PER_FULL_BROADCAST: u32 = 60;

#[derive(Default)]
pub(crate) struct StatusBroadcast {
    /// The status that was sent last, and when.
    last: Option<(NodeStatus, Duration)>,
    /// The time of the first heartbeats after that. A repetition shares their datagrams.
    next_heartbeat: Time,
    /// How often the same status was repeated.
    repeats: u32,
}

impl StatusBroadcast {
    /// Sends the status where it is due. What an idle node sends does not grow with the cluster.
    /// Without a leader all peers get it, because a recovery keeps only the nodes that send it.
    pub(crate) fn advance(&mut self, known: &Knowledge, own: NodeStatus, output: &mut Output) {
        let next_heartbeat = next_heartbeat_after(known.observed.session_time);
        let has_heartbeat = next_heartbeat != self.next_heartbeat;
        self.repeats = match self.last.as_ref().filter(|(last, _)| *last == own) {
            Some((_, sent)) if !has_heartbeat && known.now() < *sent + REPEAT_INTERVAL => return,
            Some(_) => self.repeats.wrapping_add(1),
            None => 0,
        };
        let is_for_all = own.leads
            || self.repeats.is_multiple_of(REPEATS_PER_FULL_BROADCAST)
            || !known.has_leader();
        for (peer, connection) in &known.observed.connections {
            if is_for_all || connection.exchanges_heartbeats || !is_member_without_vote(known, peer)
            {
                let message = MembershipMessage::Status(Box::new(own.clone()));
                output.push(Action::Send(peer.clone(), message));
            }
        }
        self.last = Some((own, known.now()));
        self.next_heartbeat = next_heartbeat;
    }
}

/// Such a member acts only on the silence of its neighbours.
fn is_member_without_vote(known: &Knowledge, name: &MemberName) -> bool {
    known.cluster.snapshot().is_some_and(|snapshot| {
        !snapshot.is_voter(name) && snapshot.view.members.iter().any(|it| it.name == *name)
    })
}
