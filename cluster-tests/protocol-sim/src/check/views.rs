//! What must hold because views are agreed: who owns a slot, who may write, who stores what.

use std::rc::Rc;

use protocol::Placement;
use session::{Incarnation, SESSION_BYTES_MAX, SessionKey, Slot};

use crate::Violation;
use crate::client::Request;
use crate::fault::FaultKind;
use crate::simulation::Simulation;
use crate::simulation::log::CommittedView;

impl Simulation {
    // --- ownership according to the log ---

    /// The view that the host has adopted, as recorded in the log.
    pub(crate) fn adopted(&self, host: usize) -> Option<&Rc<CommittedView>> {
        let view = self.hosts[host].process.as_ref()?.node.view();
        self.log.view(view.generation, view.epoch)
    }

    /// True if the host has adopted the newest view.
    pub(super) fn has_newest_view(&self, host: usize) -> bool {
        self.adopted(host).is_some_and(|agreed| Rc::ptr_eq(agreed, &self.log.newest))
    }

    /// True if this host owns the slot in the newest view, so that its copy counts.
    pub(crate) fn is_owner(&self, host: usize, key: SessionKey) -> bool {
        if !self.scenario.is_agreed() {
            return true;
        }
        let newest = &self.log.newest.placement;
        let process = self.hosts[host].process.as_ref();
        process.is_some_and(|process| {
            !process.removed && owns(newest, key.slot(), process.incarnation)
        })
    }

    /// The hosts that own the slot in the newest view.
    pub(crate) fn owners(&self, key: SessionKey) -> impl Iterator<Item = usize> {
        (0..self.hosts.len()).filter(move |host| self.is_owner(*host, key))
    }

    /// True if the process of this host considers itself authoritative for the key.
    pub(crate) fn is_authoritative(&self, host: usize, key: SessionKey) -> bool {
        self.hosts[host]
            .process
            .as_ref()
            .is_some_and(|process| process.node.is_authoritative_for(key))
    }

    /// True if the host is a former owner that may drop its copy at any moment (rule V9), and no
    /// promise depends on that copy. Writers and processes that return must always be asked.
    pub(super) fn has_leftover_copy(&self, host: usize, key: SessionKey) -> bool {
        let (Some(process), Some(record)) =
            (&self.hosts[host].process, self.oracle.records.get(&key))
        else {
            return false;
        };
        let view = &self.log.newest.view;
        let holder = process.incarnation;
        let mut settled = view.layouts.iter().take(1).flat_map(|layout| layout.members.iter());
        !self.is_owner(host, key)
            && view.contains(holder)
            && settled.any(|member| member.incarnation == Some(holder))
            && record.log.iter().all(|write| write.stamp.incarnation.process() != holder)
            && record.may_be_lost()
    }

    /// True if the copy of `holder` counts, and `host` knows the holder as a member.
    pub(super) fn is_known_to(&self, host: usize, holder: usize, key: SessionKey) -> bool {
        let incarnation = self.hosts[holder].incarnation();
        let knows = |incarnation| {
            self.adopted(host).is_some_and(|agreed| agreed.view.contains(incarnation))
        };
        self.is_owner(holder, key)
            && self.is_member(host)
            && (!self.scenario.is_agreed() || incarnation.is_some_and(knows))
    }

    /// True if `incarnation` owns the slot in the view of that host.
    pub(crate) fn is_owner_in(
        &self,
        host: usize,
        key: SessionKey,
        incarnation: Incarnation,
    ) -> bool {
        self.adopted(host).is_some_and(|agreed| owns(&agreed.placement, key.slot(), incarnation))
    }

    // --- every view that a host adopts ---

    /// I-VIEW: there is only one view per generation and epoch.
    pub(crate) fn check_view(&mut self, host: usize) -> Result<(), Violation> {
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        let view = process.node.view();
        let same = self.adopted(host).is_some_and(|agreed| agreed.view == *view);
        if !same {
            let detail = format!("has adopted {view:?}, which is not in the log");
            return Err(Violation::by(host, "I-VIEW", detail));
        }
        Ok(())
    }

    // --- every write ---

    /// I-OWN: only an authoritative owner of a slot writes to it.
    pub(crate) fn check_owner(&self, host: usize, key: SessionKey) -> Result<(), Violation> {
        if !self.scenario.is_agreed() {
            return Ok(());
        }
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        if !self.is_authoritative(host, key) || !self.is_owner_in(host, key, process.incarnation) {
            let detail = format!("writes to {key:?} and is not authoritative for it");
            return Err(Violation::by(host, "I-OWN", detail));
        }
        Ok(())
    }

    // --- every answer ---

    /// I-NF, N1: "not found" comes from an authoritative owner. If all authoritative owners had the
    /// session all the time, the answer is wrong.
    pub(crate) fn check_not_found(
        &mut self,
        host: usize,
        key: SessionKey,
        request: &Request,
    ) -> Result<(), Violation> {
        let moved = request.crashes != self.oracle.crashes
            || request.given_up != self.oracle.given_up
            || request.decided != self.log.index;
        let has_short_window = self.has(FaultKind::ShortReturnWindow);
        if !self.scenario.is_agreed()
            || moved
            || has_short_window
            || self.oracle.may_be_expired(key, self.true_time())
        {
            return Ok(());
        }
        let authoritative_hosts: Vec<usize> =
            (0..self.hosts.len()).filter(|h| self.is_authoritative(*h, key)).collect();
        let held = |h: &usize| {
            let start = self.hosts[*h].starts;
            request.holders.iter().any(|(holder, at, _)| holder == h && *at == start)
                && matches!(self.held(*h, key), Some(protocol::StateRef::Alive(_)))
        };
        if !authoritative_hosts.is_empty() && authoritative_hosts.iter().all(held) {
            let detail =
                format!("answers that {key:?} does not exist; all authoritative owners have it");
            return Err(Violation::by(host, "I-NF", detail));
        }
        Ok(())
    }

    // --- every message ---

    /// I-GEN: a message from another generation changes nothing.
    pub(crate) fn check_ignored(&mut self, host: usize) -> Result<(), Violation> {
        self.coverage.hit(crate::coverage::CoveragePoint::OtherGeneration);
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        if process.node.store_mut().drain_journal().is_empty() {
            return Ok(());
        }
        Err(Violation::by(host, "I-GEN", "accepts a message from another generation"))
    }

    // --- every second ---

    /// B4: repair answers stay within the bandwidth budget of one second: the saved budget, the new
    /// budget, and one answer that may exceed it.
    pub(crate) fn check_budget(&mut self) -> Result<(), Violation> {
        let rate = self.settings.options.repair_bytes_per_second;
        // When quiescence begins, the clocks are corrected, which refills the budget once more.
        let is_corrected = self.now_us <= self.quiescent_since_us + 1_000_000;
        for host in 0..self.hosts.len() {
            let Some(process) = &mut self.hosts[host].process else { continue };
            let bytes = process.node.counters().repair_bytes;
            let spent = bytes - std::mem::replace(&mut process.repair_bytes, bytes);
            let last = if self.has_large_values() { SESSION_BYTES_MAX } else { 4 * 1_024 };
            let allowed = (2 + u64::from(is_corrected)) * rate + last as u64;
            if spent > allowed {
                let detail = format!("answers {spent} bytes in a second, {rate} are allowed");
                return Err(Violation::by(host, "B4", detail));
            }
        }
        Ok(())
    }

    // --- quiescence ---

    /// L-FINAL: there is one layout, every host is a member, and none is leaving.
    pub(crate) fn pending_change(&self) -> Option<String> {
        let view = &self.log.newest.view;
        if view.layouts.len() != 1 {
            let unsynced = self.log.unsynced();
            return Some(format!("{} layouts, unsynced {unsynced:?}", view.layouts.len()));
        }
        if let Some(member) = view.members.iter().find(|member| member.leaving) {
            return Some(format!("{} is still leaving", member.name));
        }
        for host in &self.hosts {
            let process = host.process.as_ref();
            let Some(process) = process.filter(|p| !p.removed && view.contains(p.incarnation))
            else {
                return Some(format!("{} is not a member", host.name));
            };
            let epoch = process.node.view().epoch;
            if epoch != view.epoch {
                return Some(format!("{} is at epoch {epoch}, not {}", host.name, view.epoch));
            }
        }
        None
    }

    /// P11: a host stores nothing of slots that it does not own.
    pub(crate) fn unowned_data(&self) -> Option<String> {
        let newest = &self.log.newest.placement;
        for host in &self.hosts {
            let Some(process) = &host.process else { continue };
            let kept = self.settings.slots().find(|slot| {
                !owns(newest, *slot, process.incarnation) && process.node.store().count(*slot) > 0
            });
            if let Some(slot) = kept {
                return Some(format!("P11: {} still stores sessions of {slot:?}", host.name));
            }
        }
        None
    }

    // --- goodput ---

    /// Counts a request that could not be served.
    pub(crate) fn note_refused(&mut self, id: u64) {
        let goodput = self.requests.get(&id).is_some_and(|request| self.is_after_faults(request));
        self.refused_after += u64::from(goodput);
    }

    /// True if the request began long enough after the last fault.
    pub(crate) fn is_after_faults(&self, request: &Request) -> bool {
        self.phase != crate::simulation::Phase::Storm
            && request.began_us > self.quiescent_since_us + 10_000_000
    }
}

fn owns(placement: &Placement, slot: Slot, incarnation: Incarnation) -> bool {
    placement.owners(slot).any(|owner| owner == incarnation)
}
