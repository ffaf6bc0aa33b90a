//! Paces the proposals of this node: at most one of each kind is in flight, and a pause follows it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use session::Incarnation;

use crate::raft::ProposeError;

/// Delay between the end of a proposal and the next one of its kind.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The same after the voters have denied the request to join.
const DENIED_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// What a proposal is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProposalKind {
    /// This node asks to be a member.
    Join,
    /// This node has caught up with the layout of an epoch.
    Synced(u64),
    /// This node begins to hand over its sessions.
    Drain,
    /// This node has handed them over.
    Leave,
    /// A member has failed, or this node has given up that incarnation.
    Remove(Incarnation),
    /// The leader changes the voters.
    ChangeVoters,
    /// The leader changes the number of copies.
    Resize,
    /// The leader gives an absent process up.
    ExpireAbsent,
}

#[derive(Default)]
pub(crate) struct Proposals {
    in_flight: BTreeSet<ProposalKind>,
    paused_until: BTreeMap<ProposalKind, Duration>,
}

impl Proposals {
    /// Records a proposal as in flight. False if it must wait.
    pub(crate) fn start(&mut self, kind: ProposalKind) -> bool {
        !self.paused_until.contains_key(&kind) && self.in_flight.insert(kind)
    }

    pub(crate) fn handle_result(
        &mut self,
        kind: ProposalKind,
        result: &Result<(), ProposeError>,
        now: Duration,
    ) {
        let pause = match (kind, result) {
            (ProposalKind::Join, Err(ProposeError::Denied(_))) => DENIED_RETRY_INTERVAL,
            _ => RETRY_INTERVAL,
        };
        self.in_flight.remove(&kind);
        self.paused_until.insert(kind, now + pause);
    }

    /// Ends the pauses that are over.
    pub(crate) fn handle_time(&mut self, now: Duration) {
        self.paused_until.retain(|_, until| now < *until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::AccessDenied;

    #[test]
    fn a_proposal_is_repeated_only_after_its_result_and_a_pause() {
        let denied = ProposeError::Denied(AccessDenied::Quarantined);
        for (error, pause) in
            [(ProposeError::Unknown, RETRY_INTERVAL), (denied, DENIED_RETRY_INTERVAL)]
        {
            let mut proposals = Proposals::default();
            assert!(proposals.start(ProposalKind::Join));
            assert!(!proposals.start(ProposalKind::Join) && proposals.start(ProposalKind::Drain));
            proposals.handle_result(ProposalKind::Join, &Err(error), Duration::ZERO);
            proposals.handle_time(pause - Duration::from_millis(1));
            assert!(!proposals.start(ProposalKind::Join));
            proposals.handle_time(pause);
            assert!(proposals.start(ProposalKind::Join));
        }
    }
}
