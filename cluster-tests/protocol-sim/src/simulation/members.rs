//! The connection between hosts and the membership log: proposals and views.

use std::rc::Rc;

use protocol::limits::TICK_MS;
use protocol::{Layout, Member, MembershipCommand, View};
use session::Incarnation;

use super::log::{self, CommittedView};
use super::{Arrival, Phase, SimEvent, Simulation, Violation};
use crate::coverage::CoveragePoint;
use crate::fault::FaultKind;
use crate::host::Host;

/// Mean interval at which a host requests the view and repeats its proposals, in microseconds. It
/// varies by half.
const POLL_US: u64 = 700_000;

impl Simulation {
    /// True if the host and the log reach each other: the host is connected to a majority of the
    /// hosts that are not cut off permanently.
    pub(super) fn reaches_log(&self, host: usize) -> bool {
        if self.phase != Phase::Storm {
            return true;
        }
        let voters = || (0..self.hosts.len()).filter(|h| !self.hosts[*h].is_presumed_lost);
        let reached = voters().filter(|h| *h == host || !self.network.is_cut(host, *h)).count();
        !self.hosts[host].is_presumed_lost && reached * 2 > voters().count()
    }

    /// True if this host receives views late.
    fn is_late(&self, host: usize) -> bool {
        self.phase == Phase::Storm && self.hosts[host].late
    }

    // --- proposals ---

    /// A host sends a proposal, which may be lost, duplicated or delayed.
    pub(super) fn propose(&mut self, host: usize, command: &MembershipCommand) {
        if !self.reaches_log(host) {
            return;
        }
        let lossy = self.phase == Phase::Storm && self.has(FaultKind::LostDecisions);
        let times = match self.rng.u8(0..10) {
            0..4 if lossy => 0,
            4..6 if lossy => 2,
            _ => 1,
        };
        self.coverage.hit_if(times == 0, CoveragePoint::ProposalLost);
        for _ in 0..times {
            let late = lossy && self.rng.u8(0..5) == 0;
            let in_us =
                if late { self.rng.u64(500_000..6_000_000) } else { self.rng.u64(500..20_000) };
            self.schedule(in_us, SimEvent::Propose(command.clone()));
        }
    }

    /// The commands that this host wants to propose.
    fn wanted_commands(&self, host: usize) -> Vec<MembershipCommand> {
        let machine = &self.hosts[host];
        if let Some(start) = machine.joining {
            return vec![log::join(machine.name.clone(), machine.zone.clone(), start)];
        }
        let Some(process) = &machine.process else { return Vec::new() };
        let incarnation = process.incarnation;
        let view = process.node.view();
        let open = |epoch: &&u64| view.layouts.iter().skip(1).any(|l| l.epoch == **epoch);
        let synced = process.synced.iter().filter(open);
        let mut wanted_commands: Vec<MembershipCommand> =
            synced.map(|epoch| MembershipCommand::Synced { incarnation, epoch: *epoch }).collect();
        if process.draining.is_some() {
            let leaving =
                view.members.iter().any(|m| m.incarnation == Some(incarnation) && m.leaving);
            if !leaving {
                wanted_commands.push(MembershipCommand::Drain { incarnation });
            } else if process.node.handoff_progress().is_complete() {
                wanted_commands.push(MembershipCommand::Leave { incarnation });
            }
        }
        wanted_commands
    }

    pub(super) fn propose_wanted_commands(&mut self, host: usize) {
        for command in self.wanted_commands(host) {
            self.propose(host, &command);
        }
    }

    /// A host requests the view and repeats its proposals.
    pub(super) fn poll(&mut self, host: usize) {
        let in_us = self.rng.u64(POLL_US / 2..POLL_US * 3 / 2);
        self.schedule(in_us, SimEvent::Poll(host));
        let machine = &self.hosts[host];
        if machine.paused
            || (machine.process.is_none() && machine.joining.is_none())
            || !self.reaches_log(host)
        {
            return;
        }
        let late = self.is_late(host);
        let back = if late { self.rng.usize(0..4) } else { 0 };
        let agreed = self.log.earlier(back);
        let known =
            machine.process.as_ref().map(|p| (p.node.view().generation, p.node.view().epoch));
        let lost = late && self.rng.u8(0..10) < 6;
        if !lost && known < Some((agreed.view.generation, agreed.view.epoch)) {
            let in_us = self.rng.u64(1_000..30_000);
            self.schedule_arrival(in_us, host, Arrival::View(agreed));
        }
        self.propose_wanted_commands(host);
    }

    /// A peer of this host has a later view: the host requests one at least as new from any
    /// connected peer.
    pub(super) fn pull(&mut self, host: usize, generation: u64, epoch: u64) {
        let source = |other: usize| {
            let is_available = !self.hosts[other].paused && self.is_connected(host, other);
            let agreed = self.adopted(other).filter(|_| is_available)?;
            ((agreed.view.generation, agreed.view.epoch) >= (generation, epoch))
                .then(|| Rc::clone(agreed))
        };
        let mut views: Vec<_> = (0..self.hosts.len()).filter_map(source).collect();
        if views.is_empty() {
            return;
        }
        let agreed = views.swap_remove(self.rng.usize(0..views.len()));
        let max_us = if self.is_late(host) { 4_000_000 } else { 20_000 };
        let in_us = self.rng.u64(2_000..max_us);
        self.schedule_arrival(in_us, host, Arrival::View(agreed));
    }

    // --- the log ---

    /// True if the log accepts commands now.
    pub(super) fn has_leader(&self) -> bool {
        self.log.leaderless == 0 && (0..self.hosts.len()).any(|host| self.reaches_log(host))
    }

    /// A proposal reaches the log. Returns true if it changes the view.
    pub(super) fn decide(&mut self, command: &MembershipCommand) -> Result<bool, Violation> {
        if !self.has_leader() {
            self.coverage.hit(CoveragePoint::Leaderless);
            return Ok(false);
        }
        let before = Rc::clone(&self.log.newest);
        let gap = self.rng.u64(0..3);
        let agreed = match self.log.decide(gap, command) {
            Ok(agreed) => agreed,
            Err(refused) => {
                self.trace(|_| format!("{command:?} refused: {refused}"));
                return Ok(false);
            }
        };
        self.trace(|_| format!("{command:?} yields {}", describe_view(&agreed)));
        let has_lost = agreed.view.losses != before.view.losses;
        let is_forced = matches!(command, MembershipCommand::Remove { accept_loss: true, .. });
        let is_join = matches!(command, MembershipCommand::Join { .. });
        let is_resize = matches!(command, MembershipCommand::Resize { .. });
        self.coverage.hit_if(
            is_resize && agreed.view.layouts != before.view.layouts,
            CoveragePoint::Resized,
        );
        self.coverage.hit_if(has_lost && is_forced, CoveragePoint::RemovedWithLoss);
        self.coverage.hit_if(has_lost && is_join, CoveragePoint::LastAuthoritativeCrashed);
        if let Some(slot) = self.log.unnoticed_loss() {
            let detail =
                format!("{slot:?} has no authoritative owner, and the view records no loss");
            return Err(Violation::new("V8", detail));
        }
        self.note_decided(&before, &agreed);
        self.announce(&agreed);
        Ok(true)
    }

    /// Tells the oracle about a new view.
    fn note_decided(&mut self, before: &CommittedView, agreed: &CommittedView) {
        let is_recovery = (1..agreed.view.generation).contains(&before.view.generation);
        self.coverage.hit_if(is_recovery, CoveragePoint::GenerationChange);
        self.coverage.hit_if(agreed.view.layouts.len() > 2, CoveragePoint::ThreeLayouts);
        let has_zones = agreed.view.members.windows(2).any(|pair| pair[0].zone != pair[1].zone);
        self.coverage.hit_if(has_zones, CoveragePoint::SeveralZones);
        for process in self.hosts.iter_mut().filter_map(|host| host.process.as_mut()) {
            let is_gone = before.view.contains(process.incarnation)
                && !agreed.view.contains(process.incarnation);
            if is_gone && !process.removed {
                // From here on, acknowledgements and copies are recounted.
                self.oracle.crashes += 1;
                process.removed = true;
                self.coverage.hit_if(process.draining.is_none(), CoveragePoint::RunningRemoved);
            }
        }
        let newest = |agreed: &CommittedView| agreed.view.layouts.last().map(|layout| layout.epoch);
        if newest(agreed) != newest(before) {
            self.cap_acknowledged(agreed);
        }
    }

    /// Sends the view to every host, with its own delay.
    fn announce(&mut self, agreed: &Rc<CommittedView>) {
        let storm = self.phase == Phase::Storm;
        for host in 0..self.hosts.len() {
            let runs = self.hosts[host].process.is_some() || self.hosts[host].joining.is_some();
            let late = self.is_late(host);
            let skipped = self.rng.u8(0..100) < if late { 35 } else { 5 };
            let slow = late && self.rng.bool();
            let in_us =
                if slow { self.rng.u64(100_000..6_000_000) } else { self.rng.u64(1_000..60_000) };
            if runs && self.reaches_log(host) && !(storm && skipped) {
                self.coverage.hit_if(in_us >= 100_000, CoveragePoint::ViewSlow);
                self.schedule_arrival(in_us, host, Arrival::View(Rc::clone(agreed)));
            }
        }
    }

    // --- views at hosts ---

    /// A view arrives at a host.
    pub(super) fn receive_view(
        &mut self,
        host: usize,
        agreed: &CommittedView,
    ) -> Result<(), Violation> {
        let number = (agreed.view.generation, agreed.view.epoch);
        // An old view must not admit a removed process again.
        if number <= self.hosts[host].latest {
            return Ok(());
        }
        self.hosts[host].latest = number;
        if self.hosts[host].joining.is_some() {
            return self.run_if_member(host, agreed);
        }
        let now = self.hosts[host].now(self.now_us);
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let view = process.node.view();
        if number <= (view.generation, view.epoch) {
            return Ok(());
        }
        self.coverage.hit_if(process.node.waiting().1 > 0, CoveragePoint::SealDuringWrite);
        self.note_sealed(host, agreed);
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        process.handle_view(agreed.view.clone(), now);
        self.hosts[host].find_neighbours(&self.settings, now);
        self.trace(|_| format!("n{} adopts view {number:?}", host + 1));
        self.check_view(host)
    }

    /// Runs the waiting process of the host, if it is a member in this view.
    fn run_if_member(&mut self, host: usize, agreed: &CommittedView) -> Result<(), Violation> {
        let Host { name, joining, .. } = &self.hosts[host];
        let is_self = |member: &&Member| member.name == *name && Some(member.start) == *joining;
        match agreed.view.members.iter().find(is_self).and_then(|member| member.incarnation) {
            Some(incarnation) => self.run_as(host, incarnation, agreed),
            None => Ok(()),
        }
    }

    /// Runs the joining process of the host as a member.
    fn run_as(
        &mut self,
        host: usize,
        incarnation: Incarnation,
        agreed: &CommittedView,
    ) -> Result<(), Violation> {
        if !self.oracle.incarnations.insert(incarnation) {
            return Err(Violation::new("I-INC", format!("{incarnation:?} is used twice")));
        }
        self.hosts[host].join(incarnation, agreed.view.clone(), &self.settings, self.now_us);
        self.trace(|_| {
            format!("n{} runs as {incarnation:?} in {}", host + 1, describe_view(agreed))
        });
        let newest = &self.log.newest.view;
        let removed = !newest.contains(incarnation);
        if let Some(process) = &mut self.hosts[host].process {
            process.removed = removed;
        }
        self.note_sealed(host, agreed);
        let first = self.rng.u64(0..TICK_MS * 1_000);
        self.schedule_arrival(first, host, Arrival::Tick);
        self.connect_all();
        self.settle(host)
    }

    /// The node has learned that it was removed: it joins again with its data, or ends if it has
    /// handed over everything.
    // Rule return-with-data (V11).
    pub(super) fn leave(&mut self, host: usize) -> Result<(), Violation> {
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        let drained = process.draining.is_some() && process.node.store().is_vacant();
        self.trace(|_| format!("n{} is no longer a member", host + 1));
        if !drained {
            self.note_counters(host);
            self.hosts[host].rejoin();
            self.drop_links(host, true)?;
            self.propose_wanted_commands(host);
            // Its repeated request may have admitted it again already.
            let (generation, epoch) = self.hosts[host].latest;
            let latest = self.log.view(generation, epoch).map(Rc::clone);
            return latest.map_or(Ok(()), |agreed| self.run_if_member(host, &agreed));
        }
        self.crash(host, true)?;
        let max_us = if self.phase == Phase::Storm { 5_000_000 } else { 1_500_000 };
        let in_us = self.rng.u64(20_000..max_us);
        self.schedule(in_us, SimEvent::Start(host));
        Ok(())
    }
}

fn describe_view(agreed: &CommittedView) -> String {
    let View { generation, epoch, members, layouts, losses, .. } = &agreed.view;
    let number = |member: &Member| member.incarnation.map_or(0, |incarnation| incarnation.0);
    let member =
        |m: &Member| format!("{}={}{}", m.name, number(m), if m.leaving { "-" } else { "" });
    let layout = |layout: &Layout| {
        let owners: Vec<String> = layout.members.iter().map(|m| number(m).to_string()).collect();
        format!("@{} of {}", layout.epoch, owners.join(","))
    };
    let members = members.iter().map(member).collect::<Vec<_>>().join(" ");
    let layouts = layouts.iter().map(layout).collect::<Vec<_>>().join("; ");
    format!("view {generation}.{epoch} [{members}] layouts [{layouts}] {} losses", losses.len())
}
