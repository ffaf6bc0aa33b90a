//! How this node joins the cluster, and reports that it has caught up.

use std::collections::BTreeSet;
use std::time::Duration;

use membership::{AccessDenied, ProposeError};
use protocol::clusters::RECOVER_AFTER_MS;
use protocol::wire::WIRE_VERSION;
use protocol::{CommandError, Layout, MembershipCommand, Rule, Rules, View};
use smol_str::SmolStr;
use tokio::time::Instant;

use super::proposals::ProposalKind;
use super::{LocalNode, MembershipTask};

/// The first members wait this long for a second one to catch up. That takes a few round trips and
/// syncs, unless the node cannot join at all, or has much to copy.
const SECOND_MEMBER_WAIT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Joining {
    was_member: bool,
    /// When this process first was a member.
    member_since: Option<Instant>,
    /// Why the voters denied the last request to join.
    denied: Option<AccessDenied>,
    /// Why this node does not ask to join.
    blocker: Option<String>,
    /// Epochs of layouts for which the leader knows that this node has caught up.
    reported: BTreeSet<u64>,
}

impl Joining {
    pub(super) const fn note_member(&mut self) {
        self.was_member = true;
    }

    pub(super) fn note_reported(&mut self, epoch: u64) {
        self.reported.insert(epoch);
    }

    pub(super) const fn was_member(&self) -> bool {
        self.was_member
    }

    /// A new generation does not know which members have caught up.
    pub(super) fn forget_reports(&mut self) {
        self.reported.clear();
    }

    pub(super) fn note_answer(&mut self, result: &Result<(), ProposeError>) {
        match result {
            Ok(()) => self.denied = None,
            Err(ProposeError::Denied(why)) if self.denied == Some(*why) => {}
            // Normal right after a founding. `/health` and the log say so if it lasts.
            Err(ProposeError::NoLeader) => {}
            // It has joined, and the view is on its way.
            Err(ProposeError::Refused { why: CommandError::NoChange, .. }) => {}
            Err(error) => {
                if let ProposeError::Denied(why) = error {
                    self.denied = Some(*why);
                }
                tracing::warn!("this node could not join yet and will retry: {error}");
            }
        }
    }

    /// Why this node is not a member, as far as this part knows.
    pub(super) fn blocker(&self) -> Option<&String> {
        self.blocker.as_ref()
    }

    pub(super) const fn denied(&self) -> Option<AccessDenied> {
        self.denied
    }

    /// Checks whether this node may join a cluster with that view, and logs a new reason if not.
    /// Peers may report a wrong view, so the process keeps running and joins once it can.
    fn may_join(&mut self, local: &LocalNode, view: &View) -> bool {
        let blocker = self.find_blocker(local, view);
        if self.blocker != blocker {
            if let Some(why) = &blocker {
                tracing::error!("this node does not join the cluster: {why}");
            }
            self.blocker = blocker;
        }
        self.blocker.is_none()
    }

    fn find_blocker(&self, local: &LocalNode, view: &View) -> Option<String> {
        if view.protocol > WIRE_VERSION {
            // Rule version-overlap (W2).
            return Some(CommandError::VersionTooOld(view.protocol).to_string());
        }
        if !self.was_member {
            return None;
        }
        // If this process joined again, it would replace the other one, which would then join again
        // in its turn.
        let name = local.member_name();
        let other = view.members.iter().find(|member| member.name == name)?;
        (other.start != local.start).then(|| {
            format!(
                "another process has joined as {name}, at {}: a restart of this node, or \
                 another node with its certificate; stop one of the two",
                other.address
            )
        })
    }
}

impl MembershipTask {
    /// Lets the first requests in, unless they would be served better in a moment.
    pub(super) fn admit_requests(&mut self) {
        if self.driver.is_member() && !self.driver.has_joined() {
            let holds = self.awaits_second_member() || self.restoring.holds_requests;
            self.driver.hold_requests(holds);
        }
    }

    /// True while a single member has all sessions, although another node is about to take copies.
    /// A crash of that member would lose a write, or keep it unavailable for seconds.
    // Rule first-member-waits (G10).
    fn awaits_second_member(&mut self) -> bool {
        let since = self.joining.member_since.get_or_insert_with(Instant::now);
        let owners = self.driver.peers.cluster().view.layouts.first().map(Layout::owners_per_slot);
        owners == Some(1)
            && since.elapsed() < SECOND_MEMBER_WAIT
            && !self.driver.connected_peers().is_empty()
            && !Rules::default().off(Rule::FirstMemberWaits)
    }

    /// Proposes the next step of this node: to join, to report that it has caught up, or to leave.
    pub(super) fn advance_member(&mut self) {
        // A majority would have recovered by now, and a minority can neither join nor leave.
        let is_minority = self.needs_majority() && self.healing.stuck_ms() > 2 * RECOVER_AFTER_MS;
        if self.departure.is_requested() && is_minority {
            return self.departure.complete();
        }
        let Some(view) = self.known.view() else {
            if self.departure.is_requested() {
                self.departure.complete();
            }
            return;
        };
        if let Some(incarnation) = self.retired_incarnation() {
            // Rule no-incarnation-reuse (G6). The process keeps its data and joins with it.
            let remove = MembershipCommand::Remove { incarnation, accept_loss: true };
            self.propose(ProposalKind::Remove(incarnation), remove);
            return;
        }
        let Some(incarnation) = self.driver.own_incarnation() else {
            // A node that was removed before it had handed over its sessions joins again to do so.
            let can_return = self.driver.has_data_to_return() && !self.reached_nodes().is_empty();
            if self.departure.is_requested() && !can_return {
                self.departure.complete();
            } else if self.listed_incarnation().is_none()
                && self.joining.may_join(&self.local, view)
            {
                self.propose(ProposalKind::Join, join(&self.local));
            }
            return;
        };
        let reported = &mut self.joining.reported;
        reported.retain(|epoch| view.layouts.iter().any(|layout| layout.epoch == *epoch));
        let mut synced = self.driver.synced_epochs();
        synced.retain(|epoch| !reported.contains(epoch));
        for epoch in synced {
            let command = MembershipCommand::Synced { incarnation, epoch };
            self.propose(ProposalKind::Synced(epoch), command);
        }
        if self.departure.has_begun() {
            self.advance_departure(incarnation);
        }
    }
}

fn join(local: &LocalNode) -> MembershipCommand {
    MembershipCommand::Join {
        name: local.member_name(),
        address: SmolStr::from(&local.address),
        zone: local.zone.clone(),
        start: local.start,
        version: WIRE_VERSION,
    }
}
