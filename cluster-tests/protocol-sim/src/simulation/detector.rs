//! An abstract failure detector: the leader proposes to remove silent members.

use std::collections::BTreeMap;

use protocol::MembershipCommand;
use session::Incarnation;

use super::{Phase, SimEvent, Simulation, Violation};

/// Check interval, in microseconds.
const CHECK_INTERVAL_US: u64 = 500_000;

/// Within this time, at most a minority of the members is removed while running, in microseconds.
const REMOVAL_WINDOW_US: u64 = 30_000_000;

/// The state of the failure detector.
pub(crate) struct Detector {
    /// How long a member may be silent before it is removed, in microseconds.
    wait_us: u64,
    /// How long it may be silent before it is removed even if data is lost, in microseconds.
    accept_loss_us: u64,
    silent_since: BTreeMap<Incarnation, u64>,
    /// When running processes were removed.
    removals: Vec<u64>,
}

impl Detector {
    pub(crate) fn new(rng: &mut fastrand::Rng) -> Self {
        let wait_us = rng.u64(2_500_000..6_000_000);
        let accept_loss_us = wait_us + rng.u64(1_000_000..6_000_000);
        Self { wait_us, accept_loss_us, silent_since: BTreeMap::new(), removals: Vec::new() }
    }
}

impl Simulation {
    pub(super) fn detect(&mut self) -> Result<(), Violation> {
        self.schedule(CHECK_INTERVAL_US, SimEvent::Detect);
        if !self.has_leader() {
            return Ok(());
        }
        let now_us = self.now_us;
        let members = self.log.newest.view.members.clone();
        self.detector
            .silent_since
            .retain(|incarnation, _| members.iter().any(|m| m.incarnation == Some(*incarnation)));
        for member in &members {
            let host = self.hosts.iter().position(|host| host.name == member.name);
            let (Some(incarnation), Some(host)) = (member.incarnation, host) else { continue };
            let dead = self.hosts[host].incarnation() != Some(incarnation);
            let answers = !self.hosts[host].paused && self.reaches_log(host);
            if !dead && answers && !self.is_less_connected(host, incarnation) {
                self.detector.silent_since.remove(&incarnation);
                continue;
            }
            // A process that has just joined learns of it a moment later.
            if dead && self.hosts[host].joining == Some(member.start) {
                continue;
            }
            let silent = now_us - *self.detector.silent_since.entry(incarnation).or_insert(now_us);
            if silent >= self.detector.wait_us && (dead || self.may_remove()) {
                let accept_loss = silent >= self.detector.accept_loss_us;
                let removed =
                    self.decide(&MembershipCommand::Remove { incarnation, accept_loss })?;
                if removed && !dead {
                    self.detector.removals.push(now_us);
                }
            }
        }
        Ok(())
    }

    /// True if this host and another one reach the majority but not each other, and this one is to
    /// be removed: it is cut off from more hosts or, if equal, started later.
    fn is_less_connected(&self, host: usize, incarnation: Incarnation) -> bool {
        let cut = |host: usize| {
            let others = (0..self.hosts.len()).filter(|other| *other != host);
            others.filter(|other| self.network.is_cut(host, *other)).count()
        };
        let mine = (cut(host), incarnation);
        let others = (0..self.hosts.len())
            .filter(|other| self.network.is_cut(host, *other) && self.reaches_log(*other));
        let mut running =
            others.filter_map(|other| Some((cut(other), self.hosts[other].incarnation()?)));
        running.any(|theirs| mine > theirs)
    }

    /// True if one more running process may be removed: at most a minority in a short time.
    pub(super) fn may_remove(&mut self) -> bool {
        let since = self.now_us.saturating_sub(REMOVAL_WINDOW_US);
        self.detector.removals.retain(|at| *at >= since);
        (self.detector.removals.len() + 1) * 2 < self.log.newest.view.members.len()
    }

    /// Removes a running process by mistake.
    pub(super) fn remove_wrongly(&mut self, host: usize) -> Result<(), Violation> {
        let Some(incarnation) = self.hosts[host].incarnation() else {
            return Ok(());
        };
        if self.phase == Phase::Storm
            && self.may_remove()
            && self.decide(&MembershipCommand::Remove { incarnation, accept_loss: false })?
        {
            self.detector.removals.push(self.now_us);
        }
        Ok(())
    }
}
