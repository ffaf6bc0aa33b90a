//! Exchanges reports and lists of processes between the logs of the nodes. The decisions are in
//! [`protocol::persistence`]; this part measures what they need and carries them out.

use std::collections::BTreeMap;
use std::time::Duration;

use membership::MembershipMessage;
use protocol::persistence::{ListId, LogReport, Unrestored};
use protocol::{Layout, Member, MemberName, View};
use tokio::time::Instant;

use super::MembershipTask;
use crate::persistence::RestoreProgress;

/// A member that has sessions to restore gets the list again after this time, in case it was dropped.
const LIST_REPEAT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Restoring {
    /// That of this node; `None` without a log.
    pub(super) report: Option<LogReport>,
    /// The sum of the reports in reach.
    pub(super) progress: RestoreProgress,
    /// True while sessions that the cluster needs are about to return.
    pub(super) holds_requests: bool,
    /// The list that each member has got, and when.
    sent: BTreeMap<MemberName, (ListId, Instant)>,
}

impl Restoring {
    pub(super) fn handle_connected(&mut self, peer: &MemberName) {
        self.sent.remove(peer);
    }
}

impl MembershipTask {
    /// Takes the next steps of this node's log, and tells the shards what all logs may yet bring.
    pub(super) fn advance_restore(&mut self) {
        if self.driver.log.is_none() && !self.peers.has_any_log() {
            self.restoring.progress = RestoreProgress::default();
            self.restoring.holds_requests = false;
            return self.driver.expect_sessions(Unrestored::Nothing);
        }
        let reached = self.reached_nodes();
        let peers: BTreeMap<MemberName, Option<&LogReport>> =
            reached.keys().map(|name| (name.clone(), self.peers.log_report(name))).collect();
        let own =
            self.driver.review_log(peers.clone(), self.known.is_passed_on(), self.has_copies());
        let is_established = own.as_ref().is_some_and(|own| own.is_established);
        let level_of = |name: &MemberName, report: &LogReport| {
            // Until it has the view, a node cannot tell that this cluster has its sessions.
            let is_uninformed =
                is_established && reached[name].generation != self.known.generation();
            report.unrestored.min(if is_uninformed {
                Unrestored::Awaited
            } else {
                Unrestored::Needed
            })
        };
        let levels = peers.iter().filter_map(|(name, report)| Some(level_of(name, (*report)?)));
        let level = levels.chain(own.as_ref().map(|own| own.unrestored)).max().unwrap_or_default();
        let reports = || peers.values().flatten().copied().chain(&own);
        self.driver.expect_sessions(level);
        self.restoring.holds_requests = reports().any(LogReport::holds_requests);
        self.restoring.progress = RestoreProgress::of(reports());
        self.restoring.report = own;
    }

    /// True if each logout that this node has confirmed, or will confirm, is on another node too.
    // Rule spare-log (J9).
    fn has_copies(&self) -> bool {
        let Some(view) = self.known.view().filter(|view| has_two_owners(view)) else {
            return false;
        };
        if self.departure.is_finishing() {
            return self.driver.is_idle();
        }
        self.local.replication.ack_required && view.next_layout().is_none()
    }

    /// Call it after the status has left: a member must not restore before it has this report.
    // Rule known-processes (J5).
    pub(super) fn send_lists(&mut self) {
        let Some((log, view)) = self.driver.log.as_ref().zip(self.known.view()) else { return };
        let Some(id) = log.list_id().filter(|_| self.known.is_passed_on()) else { return };
        let now = Instant::now();
        let sent = &mut self.restoring.sent;
        sent.retain(|_, (sent_id, _)| *sent_id == id);
        for Member { name, .. } in &view.members {
            let Some(report) = self.peers.log_report(name) else { continue };
            let needs_list = report.restoring.is_some() || !report.missing.is_empty();
            let is_due = sent
                .get(name)
                .is_none_or(|(_, at)| needs_list && now >= *at + LIST_REPEAT_INTERVAL);
            if is_due
                && let Ok(peer) = name.0.parse()
                && let Some(list) = log.list()
                && self.driver.send_message(&peer, &MembershipMessage::ProcessList(Box::new(list)))
            {
                sent.insert(name.clone(), (id, now));
            }
        }
    }

    /// Restores the sessions without the logs that are missing. Returns what was waiting.
    pub(super) fn give_up_missing_logs(&self) -> Result<RestoreProgress, String> {
        let log = self.driver.log.as_ref().ok_or("it has no persistence.dir; ask another node")?;
        log.give_up(&self.restoring.progress.missing, self.driver.clock.cluster_time());
        Ok(self.restoring.progress.clone())
    }

    /// Why a recovery is the wrong step now, if it is.
    pub(super) fn refuse_recovery(&self) -> Option<String> {
        // Only an operator can get a minority going, and its sessions stay set aside.
        let needs_operator = self.needs_majority() && !self.has_leader();
        let progress = &self.restoring.progress;
        let is_starting =
            !self.driver.is_member() && self.started.elapsed() < self.config.return_within;
        let waits = progress.waits_until.is_some() || is_starting;
        (waits && !progress.missing.is_empty() && !needs_operator).then(|| progress.refusal())
    }

    /// Whether a member writes a log; `None` if it does not say.
    pub(super) fn has_log(&self, member: &MemberName) -> Option<bool> {
        let log = match *member == self.local.member_name() {
            true => &self.restoring.report,
            false => &self.peers.get(member)?.report()?.log,
        };
        Some(log.as_ref().is_some_and(|log| log.is_written))
    }
}

/// True if every slot has two owners in each layout.
pub(super) fn has_two_owners(view: &View) -> bool {
    let is_present = |member: &Member| member.incarnation.is_some_and(|it| view.contains(it));
    let is_whole =
        |layout: &Layout| layout.owners_per_slot() >= 2 && layout.members.iter().all(is_present);
    view.layouts.iter().all(is_whole)
}
