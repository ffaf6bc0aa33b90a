//! Restores sessions from the logs after a full stop. The decisions are in
//! [`protocol::persistence`]; this part measures what they need and carries them out.

use membership::LogOffer;
use protocol::persistence::{Founding, Leaderless, LogStatus, Logs, RestorePolicy, may_follow};
use protocol::wire::WIRE_VERSION;
use protocol::{Member, MemberName, Rules, View};
use smol_str::SmolStr;

use super::discovery::joined;
use super::{MembershipTask, TICK};
use crate::cluster::driver::millis;

#[derive(Default)]
pub(super) struct Restoring {
    /// For how long this node, without a cluster, has seen incomplete logs. A sum of ticks.
    waited_ms: u64,
}

impl MembershipTask {
    /// What this node tells its peers while it has a log and no cluster.
    pub(super) fn own_offer(&self) -> Option<LogOffer> {
        Some(LogOffer {
            log: self.own_log().filter(|_| self.known.view().is_none())?,
            address: SmolStr::from(&self.local.address),
            zone: self.local.zone.clone(),
        })
    }

    fn own_log(&self) -> Option<LogStatus> {
        self.driver.log.as_ref().map(|log| log.log_status())
    }

    /// The offers of the nodes in reach.
    fn offers(&self) -> impl Iterator<Item = (MemberName, &LogOffer)> {
        let offer = |name| self.peers.get(&name)?.offer.as_ref().map(|offer| (name, offer));
        self.reached_nodes().into_keys().filter_map(offer)
    }

    fn policy(&self) -> RestorePolicy {
        // A node without a log also waits for the others, but judges no age.
        let return_within_ms = millis(self.config.return_within);
        let without_log =
            RestorePolicy { max_age_ms: 0, return_within_ms, rules: Rules::default() };
        self.driver.log.as_ref().map_or(without_log, |log| log.policy)
    }

    /// Reads the logs in reach, with the one of this node.
    pub(super) fn with_logs<T>(&self, read: impl FnOnce(Logs<'_>) -> T) -> T {
        let own = self.own_log();
        read(Logs::new(self.offers().map(|(_, offer)| &offer.log).chain(&own), &self.policy()))
    }

    pub(super) fn tick_restore(&mut self) {
        let waits = self.known.view().is_none() && self.with_logs(|logs| logs.are_incomplete());
        self.restoring.waited_ms = if waits { self.restoring.waited_ms + millis(TICK) } else { 0 };
    }

    /// Gives up a restore that has failed, or sessions that do not count.
    // Rule restore-is-a-barrier (J7).
    pub(super) async fn advance_restore(&mut self) {
        if self.must_wait_again() {
            tracing::warn!("a node has failed during the start; waiting for all logs again");
            self.raft.stop().await;
            self.forget_cluster();
        }
        if let (Some(log), None) = (&self.driver.log, self.known.view()) {
            let others: Vec<&LogStatus> = self.offers().map(|(_, offer)| &offer.log).collect();
            log.review(&others, self.restoring.waited_ms, self.driver.clock.now());
        }
    }

    /// True if this node knows a view in which it will never serve, and logs can be restored.
    fn must_wait_again(&self) -> bool {
        let Some(view) = self.known.view() else { return false };
        let stuck_ms = self.healing.stuck_ms();
        let leaderless = Leaderless {
            view,
            stuck_ms,
            was_member: self.joining.was_member(),
            reaches_waiting_log: stuck_ms > 0 && self.offers().any(|(_, offer)| offer.log.waits()),
        };
        view.is_failed_restore() || leaderless.must_wait_again()
    }

    /// How this node would found a cluster now.
    pub(super) fn founding(&self) -> Founding {
        match self.known.view() {
            Some(_) => Founding::Empty,
            None => self.with_logs(|logs| logs.founding(self.restoring.waited_ms)),
        }
    }

    /// The first members of a restore: this node, and all in reach that have a log.
    pub(super) fn restoring_members(&self) -> Vec<Member> {
        let member = |name, address, zone, start| Member {
            address,
            zone,
            start,
            version: WIRE_VERSION,
            ..Member::without_process(name)
        };
        let others = self.offers().filter_map(|(name, LogOffer { log, address, zone })| {
            Some(member(name, address.clone(), zone.clone(), *log.history.starts.last()?))
        });
        let local = &self.local;
        let address = SmolStr::from(&local.address);
        others
            .chain([member(local.member_name(), address, local.zone.clone(), local.start)])
            .collect()
    }

    pub(super) fn may_follow(&self, other: &View) -> bool {
        may_follow(other, self.known.view(), self.local.start, self.own_log().as_ref())
    }

    /// True if that peer has stopped with this cluster, is back, and waits for its end.
    pub(super) fn awaits_full_stop(&self, peer: &MemberName) -> bool {
        let log = self.peers.get(peer).and_then(|peer| peer.offer.as_ref()).map(|offer| &offer.log);
        let start = log.and_then(|log| log.history.starts.last());
        self.known
            .view()
            .zip(start)
            .is_some_and(|(view, start)| !may_follow(view, None, *start, log))
    }

    /// Says whose logs this node waits for, if it does.
    pub(super) fn missing_logs(&self) -> Option<String> {
        let missing = self.with_logs(|logs| logs.any_waits().then(|| logs.missing()))?;
        let limit = self.config.return_within;
        (!missing.is_empty()).then(|| {
            format!(
                "waiting for the logs of {} to restore the sessions: start these nodes with their \
                 persistence.dir, or users sign in again after {limit:?} (cluster.return_within)",
                joined(missing)
            )
        })
    }
}
