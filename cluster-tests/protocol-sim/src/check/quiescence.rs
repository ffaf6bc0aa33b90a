//! What must hold in quiescence: under load, after the load, and at the end.

use std::collections::BTreeSet;

use protocol::limits::{REPAIR_INTERVAL_MS, USER_LIMIT_GRACE_MS};
use protocol::{ListState, StateRef};
use session::SessionKey;

use crate::Violation;
use crate::fault::FaultKind;
use crate::simulation::Simulation;

/// Time limit until every host is a member again and one layout is in force, in microseconds.
const FINAL_US: u64 = 14_000_000;

/// Extra time if a host is slow, or repair is short of bandwidth or memory: a node that leaves and
/// joins again waits for several comparisons in a row.
const FINAL_SLOW_US: u64 = 10_000_000;

impl Simulation {
    /// Quiescence under load: all hosts become members again in time, and serve requests.
    pub(crate) fn check_quiescence(&mut self) -> Result<(), Violation> {
        if self.scenario.is_agreed() {
            let slow = [FaultKind::Slow, FaultKind::SmallBudget, FaultKind::SmallOutbox];
            let slow = self.has_any(&slow);
            let until = self.quiescent_since_us + FINAL_US + if slow { FINAL_SLOW_US } else { 0 };
            while let Some(detail) = self.pending_change() {
                if self.now_us >= until {
                    return Err(Violation::new("L-FINAL", detail));
                }
                self.run_until(self.now_us + 250_000)?;
            }
        }
        let load_us = if self.scenario.is_agreed() { 20_000_000 } else { 15_000_000 };
        let until = self.scenario.storm_ms * 1_000 + load_us;
        self.run_until(until.max(self.now_us + 4_000_000))
    }

    /// L-GOODPUT: ten seconds after the last fault, at most 5% of the requests fail.
    fn check_goodput(&mut self) -> Result<(), Violation> {
        let begun = self.begun_after;
        let refused = self.refused_after;
        if self.scenario.is_agreed() && refused * 20 > begun {
            let detail = format!("{refused} of {begun} requests were not served");
            return Err(Violation::new("L-GOODPUT", detail));
        }
        Ok(())
    }

    /// G15: each process serves, and lists exactly the members.
    fn check_lists(&self) -> Result<(), Violation> {
        for host in &self.hosts {
            let Some(process) = &host.process else { continue };
            let fencing = &process.standing.fencing;
            let members =
                BTreeSet::from_iter(process.node.view().members.iter().map(|it| &it.name));
            let listed = fencing.report().state.iter().flat_map(ListState::members);
            if !fencing.holds_list()
                || fencing.reason().is_some()
                || members != listed.map(|member| &member.name).collect()
            {
                let detail = format!("n{} has {:?}", host.index + 1, fencing.report());
                return Err(Violation::new("G15", detail));
            }
        }
        Ok(())
    }

    // --- after the load ---

    /// S1, R1: ten seconds of quiescence are enough to catch up, even under load.
    pub(crate) fn check_after_load(&mut self) -> Result<(), Violation> {
        self.check_goodput()?;
        self.check_lists()?;
        for host in &self.hosts {
            let Some(process) = &host.process else { continue };
            let behind = process.node.lags().map(|lag| lag.slots).sum::<usize>();
            if !process.node.is_synced() || process.node.sync_pending() > 0 {
                let detail = format!("n{} has not caught up under load", host.index + 1);
                return Err(Violation::new("S1", detail));
            }
            // A slow host may still be comparing, and a small outbox overflows again.
            if behind > 0 && !self.has_any(&[FaultKind::SmallOutbox, FaultKind::Slow]) {
                let detail = format!("n{}: {behind} slots behind under load", host.index + 1);
                return Err(Violation::new("R1", detail));
            }
        }
        Ok(())
    }

    // --- the end ---

    /// L-CONV, L-DRAIN: within two comparisons all copies are equal and all outboxes are empty.
    pub(crate) fn converge(&mut self) -> Result<(), Violation> {
        // Wait for the last handlers.
        while !self.requests.is_empty() {
            self.run_until(self.now_us + 100_000)?;
        }
        let begun = self.now_us;
        let until = begun + (2 * REPAIR_INTERVAL_MS + REPAIR_INTERVAL_MS / 2 + 6_000) * 1_000;
        loop {
            let next = self.now_us + 250_000;
            self.run_until(next)?;
            match self.difference() {
                None => break,
                Some(detail) if self.now_us >= until => {
                    return Err(Violation::new("L-CONV", detail));
                }
                Some(_) => {}
            }
        }
        // L-QUIET: an idle cluster sends only heartbeats and the first messages of comparisons.
        let surplus_ms =
            self.settings.options.user_limit.map_or(0, |_| 2 * (USER_LIMIT_GRACE_MS + 1_000));
        self.run_until(self.now_us + 2_000_000 + surplus_ms * 1_000)?;
        self.oracle.idle_messages = 0;
        self.oracle.expects_idle = true;
        self.run_until(self.now_us + 12_000_000)?;
        // Copies that are about to expire differ for a moment, because each host expires them by
        // its own clock. Memory pressure is reported with the next comparison.
        let is_excused = self.has_any(&[FaultKind::ShortLifetimes, FaultKind::SmallMemory]);
        if self.oracle.idle_messages > 0 && !is_excused {
            let detail = format!(
                "{} messages in twelve idle seconds, {}",
                self.oracle.idle_messages, self.oracle.last_idle_message
            );
            return Err(Violation::new("L-QUIET", detail));
        }
        Ok(())
    }

    fn difference(&self) -> Option<String> {
        for host in &self.hosts {
            let node = &host.process.as_ref()?.node;
            if !node.is_drained() {
                let lags: Vec<_> = node.lags().collect();
                return Some(format!("L-DRAIN: n{} keeps {lags:?}", host.index + 1));
            }
        }
        let unowned = self.scenario.is_agreed().then(|| self.unowned_data()).flatten();
        unowned.or_else(|| self.difference_of_owners())
    }

    /// All owners of a slot hold the same data.
    fn difference_of_owners(&self) -> Option<String> {
        let stores = self.hosts.iter().filter_map(|h| Some(h.process.as_ref()?.node.store()));
        let keys: std::collections::BTreeSet<SessionKey> =
            stores.flat_map(|store| store.iter().map(|(key, _)| key)).collect();
        for key in keys {
            let mut states = self.owners(key).map(|owner| (owner + 1, self.held(owner, key)));
            let (first, expected) = states.next()?;
            if let Some((other, state)) = states.find(|(_, state)| *state != expected) {
                return Some(format!(
                    "n{first} has {expected:?}, n{other} has {state:?} under {key:?}"
                ));
            }
        }
        None
    }

    /// I-NORES, I-DUR, I-COV for all sessions.
    pub(crate) fn check_end(&mut self) -> Result<(), Violation> {
        self.check_bounds()?;
        self.check_user_limit()?;
        self.check_refresh_tokens()?;
        self.check_reports()?;
        let keys: Vec<SessionKey> = self.oracle.records.keys().copied().collect();
        let now = self.hosts[0].now(self.now_us);
        for key in keys {
            for host in 0..self.hosts.len() {
                self.check_coverage(host, key)?;
            }
            let Some(record) = self.oracle.records.get(&key) else { continue };
            let owner = self.owners(key).next().unwrap_or(0);
            let copy = self.live_copy(owner, key);
            if let (Some((got, crashed)), Some(_)) = (record.end_acked, copy)
                && crashed <= got
            {
                let detail = format!("{key:?} exists after its end was acknowledged");
                return Err(Violation::new("I-NORES", detail));
            }
            let short = self.oracle.may_be_expired(key, now);
            let ended = matches!(self.held(owner, key), Some(StateRef::Ended(_)));
            if short || ended || record.causes.was_evicted || record.lost {
                continue;
            }
            for write in record.acked.iter().filter(|write| write.crashed <= write.got) {
                if !copy.is_some_and(|copy| copy.version.covers_all(&write.version)) {
                    let detail = format!(
                        "{key:?}: {:?} was acknowledged and no owner has it",
                        write.version
                    );
                    return Err(Violation::new("I-DUR", detail));
                }
            }
        }
        Ok(())
    }
}
