//! Collects the facts from the parts of a running node, and logs new risks.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use membership_machine::ROLLOUT_GRACE;

use super::find::{Facts, find_risks};
use super::{Risk, RiskKind};
use crate::replica::Shared;
use crate::status::quorum_notice;

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The kinds that no other part of the node logs.
const LOGGED: &[RiskKind] = &[
    RiskKind::FewCopies,
    RiskKind::MissingNodes,
    RiskKind::UnevenZones,
    RiskKind::CopiesWithoutRoom,
    RiskKind::TooSmall,
    RiskKind::SettingsDiffer,
];

impl Shared {
    pub(crate) fn facts(&self) -> Facts {
        let driver = &self.driver;
        let name = driver.peers.own_name();
        let (view, silent) = {
            let cluster = driver.peers.cluster();
            let answering: BTreeSet<_> = driver.standing().liveness.answering().collect();
            let mut silent = BTreeSet::new();
            for member in cluster.view.members.iter().filter(|member| member.name != name) {
                if !member.incarnation.is_some_and(|it| answering.contains(&it)) {
                    silent.insert(member.name.clone());
                }
            }
            (cluster.view.clone(), silent)
        };
        let (sessions, tombstones) = driver.count_entries();
        let mut facts = Facts {
            name,
            view,
            silent,
            profiles: driver.member_profiles(),
            progress: self.progress(),
            is_settled: false,
            expect: self.config.cluster().expect,
            has_empty_seeds_variable: self.config.has_empty_seeds_variable(),
            has_fixed_members: self.config.cluster().is_fixed(),
            sessions,
            tombstones,
            is_full: driver.is_full(),
            is_too_small: driver.is_too_small(),
            has_evicted_users: driver.has_evicted_users(),
            withdrawal: driver.withdrawal_reason(),
            has_log: driver.log.is_some(),
            log_problem: driver.log.as_ref().and_then(|log| log.status().problem),
            certificate: driver.endpoint.certificate_problem(),
            recent_unavailable: driver.recent_unavailable(),
            #[cfg(feature = "keyspace")]
            move_problem: self.keyspace.risk().map(|risk| risk.to_string()),
            #[cfg(not(feature = "keyspace"))]
            move_problem: None,
            stop_failure: self.stop_failure.lock().clone(),
        };
        facts.is_settled = self.note_members(&facts) >= ROLLOUT_GRACE;
        facts
    }

    /// Returns for how long the same members have answered.
    fn note_members(&self, facts: &Facts) -> Duration {
        let members = facts.view.members.iter().filter(|it| !facts.silent.contains(&it.name));
        let answering: Vec<_> = members.filter_map(|member| member.incarnation).collect();
        let (known, since) = &mut *self.answering_members.lock();
        if *known != answering {
            *known = answering;
            *since = Instant::now();
        }
        since.elapsed()
    }
}

/// Logs each risk, and why the cluster excludes this node, when it begins or changes. Ends when the
/// node stops.
pub(crate) async fn watch_risks(shared: Weak<Shared>) {
    let mut logged: Vec<Risk> = Vec::new();
    let mut logged_exclusion = None;
    let mut has_logged_notice = false;
    let mut next = tokio::time::Instant::now() + WATCH_INTERVAL;
    loop {
        tokio::time::sleep_until(next).await;
        let Some(shared) = shared.upgrade() else { return };
        next = shared.driver.clock.next_multiple_of(WATCH_INTERVAL);
        if shared.is_draining.load(Ordering::Relaxed) {
            return;
        }
        let facts = shared.facts();
        // A larger cluster passes through two members when it starts.
        if facts.is_settled
            && !has_logged_notice
            && let Some(notice) = quorum_notice(&shared.quorum())
        {
            has_logged_notice = true;
            tracing::warn!("{notice}");
        }
        let mut risks = find_risks(&facts);
        risks.retain(|risk| LOGGED.contains(&risk.kind));
        for risk in risks.iter().filter(|risk| !logged.contains(risk)) {
            if risk.kind == RiskKind::SettingsDiffer {
                // A slow rollout and a canary are no mistakes.
                tracing::info!("{}", risk.message);
            } else {
                tracing::warn!("{}", risk.message);
            }
        }
        logged = risks;
        let exclusion = shared.driver.exclusion(&shared.config);
        if exclusion != logged_exclusion
            && let Some(reason) = &exclusion
        {
            tracing::warn!("{reason}");
        }
        logged_exclusion = exclusion;
    }
}
