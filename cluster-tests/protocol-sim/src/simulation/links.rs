//! Faults of hosts, and the connections between hosts.

use std::collections::BTreeSet;

use protocol::limits::TICK_MS;
use protocol::{Copies, MembershipCommand};
use session::Incarnation;

use super::{Arrival, Phase, SimEvent, Simulation, Violation};
use crate::client::Stage;
use crate::coverage::CoveragePoint;
use crate::fault::injection::FaultEvent;
use crate::host::Host;

impl Simulation {
    // --- faults ---

    pub(super) fn inject(&mut self, fault: &FaultEvent) -> Result<(), Violation> {
        if self.phase != Phase::Storm {
            return Ok(());
        }
        self.quiescent_since_us = self.now_us;
        self.trace(|_| format!("fault {fault:?}"));
        match fault {
            FaultEvent::Cut(directions) => {
                for &(a, b) in directions {
                    self.network.cut(a, b);
                    self.schedule(5_000_000, SimEvent::Idle(a, b));
                }
            }
            FaultEvent::Heal(directions) => {
                for &(a, b) in directions {
                    self.network.heal(a, b);
                }
                self.connect_all();
            }
            FaultEvent::Pause(host) => {
                self.hosts[*host].paused = self.hosts[*host].process.is_some();
            }
            FaultEvent::Resume(host) => self.resume(*host),
            FaultEvent::Crash(host, noticed) => self.crash(*host, *noticed)?,
            FaultEvent::Start(host) => self.start(*host),
            FaultEvent::StartAll => (0..self.hosts.len()).for_each(|host| self.restart(host)),
            FaultEvent::LoseAll => {
                for host in 0..self.hosts.len() {
                    self.crash(host, false)?;
                }
            }
            FaultEvent::Drain(host) => self.drain(*host),
            FaultEvent::Resize(copies) => self.resize(*copies),
            FaultEvent::NoLeader => self.log.leaderless += 1,
            FaultEvent::Leader => self.log.leaderless = self.log.leaderless.saturating_sub(1),
            FaultEvent::Remove(host) => self.remove_wrongly(*host)?,
            FaultEvent::LoseMajority(hosts, alive) => self.lose_majority(hosts, *alive)?,
            FaultEvent::Return(hosts) => self.return_hosts(hosts),
        }
        Ok(())
    }

    /// Restarts a host that has run before.
    fn restart(&mut self, host: usize) {
        if self.hosts[host].starts > 0 {
            self.start(host);
        }
    }

    /// Drains the process, unless no other member would be left to take its data.
    fn drain(&mut self, host: usize) {
        let now_us = self.now_us;
        // The log may not know yet that they drain.
        let processes = self.hosts.iter().filter_map(|host| host.process.as_ref());
        let draining: Vec<_> =
            processes.filter(|p| p.draining.is_some()).map(|p| Some(p.incarnation)).collect();
        let members = &self.log.newest.view.members;
        let Some(process) = &mut self.hosts[host].process else { return };
        let staying = members.iter().filter(|m| {
            let is_other = m.incarnation != Some(process.incarnation);
            is_other && !m.leaving && !draining.contains(&m.incarnation)
        });
        if staying.count() > 0 && process.draining.is_none() {
            process.draining = Some(now_us);
            self.propose_wanted_commands(host);
        }
    }

    /// An operator changes the number of copies, at a host that reaches the log.
    fn resize(&mut self, copies: Copies) {
        if let Some(host) = (0..self.hosts.len()).find(|host| self.reaches_log(*host)) {
            self.propose(host, &MembershipCommand::Resize { copies });
        }
    }

    /// Most hosts seem lost permanently: they crash, or keep running without the others.
    fn lose_majority(&mut self, hosts: &[usize], alive: bool) -> Result<(), Violation> {
        self.log.leaderless += 1;
        for &host in hosts {
            self.hosts[host].is_presumed_lost = true;
            if !alive {
                self.crash(host, false)?;
                continue;
            }
            for other in (0..self.hosts.len()).filter(|other| !hosts.contains(other)) {
                self.network.cut(host, other);
                self.network.cut(other, host);
                self.schedule(5_000_000, SimEvent::Idle(host, other));
            }
        }
        let in_us = self.rng.u64(500_000..1_900_000);
        self.schedule(in_us, SimEvent::Recover(hosts.to_vec()));
        Ok(())
    }

    /// Recovers the cluster from all survivors, or sometimes from only one, as if it did not know
    /// of the others.
    pub(super) fn recover(&mut self, lost_hosts: &[usize]) -> Result<(), Violation> {
        if self.phase != Phase::Storm {
            return Ok(());
        }
        self.log.leaderless = self.log.leaderless.saturating_sub(1);
        let at_most = if self.rng.u8(0..3) == 0 { 1 } else { usize::MAX };
        let view = &self.log.newest.view;
        let survivors: BTreeSet<Incarnation> = (0..self.hosts.len())
            .filter(|host| !lost_hosts.contains(host) && !self.hosts[*host].is_presumed_lost)
            .filter_map(|host| self.hosts[host].process.as_ref())
            .filter(|process| view.contains(process.incarnation))
            .map(|process| process.incarnation)
            .take(at_most)
            .collect();
        if survivors.is_empty() {
            return Ok(());
        }
        let generation = view.generation + 1;
        let is_recovered = self.decide(&MembershipCommand::Recover { generation, survivors })?;
        let are_several = self.log.newest.view.members.len() > 1;
        self.coverage.hit_if(is_recovered && are_several, CoveragePoint::SurvivorsTogether);
        Ok(())
    }

    fn return_hosts(&mut self, hosts: &[usize]) {
        for &host in hosts {
            self.hosts[host].is_presumed_lost = false;
            for other in (0..self.hosts.len()).filter(|other| !hosts.contains(other)) {
                self.network.heal(host, other);
                self.network.heal(other, host);
            }
            self.restart(host);
        }
        self.connect_all();
    }

    pub(super) fn resume(&mut self, host: usize) {
        if !self.hosts[host].paused {
            return;
        }
        self.hosts[host].paused = false;
        for arrival in std::mem::take(&mut self.waiting[host]) {
            self.schedule_arrival(0, host, arrival);
        }
    }

    pub(super) fn crash(&mut self, host: usize, noticed: bool) -> Result<(), Violation> {
        if self.has_data(host) {
            self.oracle_crash(host)?;
        }
        self.hosts[host].joining = None;
        self.hosts[host].removed_node = None;
        if self.hosts[host].process.is_none() {
            return Ok(());
        }
        self.note_end(host);
        self.oracle.given_up += 1;
        if let Some(process) = self.hosts[host].process.take() {
            if process.draining.is_none() {
                self.coverage.hit(CoveragePoint::Crashed);
                self.coverage.hit_if(self.hosts[host].starts > 1, CoveragePoint::CrashedAgain);
            }
            self.oracle.reports.crash(self.now_us, process.incarnation);
        }
        self.hosts[host].paused = false;
        self.drop_links(host, noticed)
    }

    /// The host has no running process for now.
    pub(super) fn drop_links(&mut self, host: usize, noticed: bool) -> Result<(), Violation> {
        self.waiting[host].clear();
        self.fail_requests_of(host);
        for other in 0..self.hosts.len() {
            let pair = self.pair(host, other);
            if std::mem::take(&mut self.connected[pair]) && noticed {
                self.link_down(other, host)?;
            }
        }
        Ok(())
    }

    pub(super) fn start(&mut self, host: usize) {
        if self.hosts[host].process.is_some() || self.hosts[host].joining.is_some() {
            return;
        }
        self.oracle.started(host);
        if self.scenario.is_agreed() {
            let is_late = self.phase == Phase::Storm && self.now_us > 1_000_000;
            self.coverage.hit_if(is_late && self.hosts[host].starts == 0, CoveragePoint::LateJoin);
            self.starts += 1;
            self.hosts[host].starts += 1;
            self.hosts[host].joining = Some(self.starts);
            self.trace(|simulation| format!("start {} at n{}", simulation.starts, host + 1));
            return self.propose_wanted_commands(host);
        }
        let incarnation = self.hosts[host].start(&self.settings, self.now_us);
        self.trace(|_| format!("start n{} as {incarnation:?}", host + 1));
        let first = self.rng.u64(0..TICK_MS * 1_000);
        self.schedule_arrival(first, host, Arrival::Tick);
        self.connect_all();
    }

    /// Notes the situations in which a process ends.
    fn note_end(&mut self, host: usize) {
        self.note_counters(host);
        let Some(process) = &self.hosts[host].process else { return };
        let joiner = process.node.sync_pending() > 0 && !process.removed;
        let drained = process.draining.is_some() && process.node.store().is_vacant();
        let has = |stage| self.requests.values().any(|r| r.host == host && r.stage == stage);
        self.coverage.hit_if(joiner, CoveragePoint::JoinerCrashed);
        self.coverage.hit_if(drained, CoveragePoint::Drained);
        self.coverage.hit_if(has(Stage::Creating), CoveragePoint::RotateCrashCreating);
        self.coverage.hit_if(has(Stage::Ending), CoveragePoint::RotateCrashEnding);
    }

    pub(super) fn note_counters(&mut self, host: usize) {
        if let Some(process) = &self.hosts[host].process {
            self.coverage.add_counters(process.node.counters());
        }
    }

    // --- connections ---

    /// True if the processes of both hosts are connected.
    pub(super) fn is_connected(&self, a: usize, b: usize) -> bool {
        self.connected[self.pair(a, b)]
    }

    pub(super) fn pair(&self, a: usize, b: usize) -> usize {
        a.min(b) * self.hosts.len() + a.max(b)
    }

    pub(super) fn connect_all(&mut self) {
        for a in 0..self.hosts.len() {
            for b in a + 1..self.hosts.len() {
                if !self.connected[self.pair(a, b)] {
                    let in_us = self.rng.u64(1_000..200_000);
                    self.schedule(in_us, SimEvent::Connect(a, b));
                }
            }
        }
    }

    pub(super) fn connect(&mut self, a: usize, b: usize) -> Result<(), Violation> {
        let pair = self.pair(a, b);
        let ready = |host: &Host| host.process.is_some() && !host.paused;
        if self.connected[pair] || self.network.is_cut(a, b) {
            return Ok(());
        }
        if !ready(&self.hosts[a]) || !ready(&self.hosts[b]) {
            // A paused host answers later.
            if self.hosts[a].process.is_some() && self.hosts[b].process.is_some() {
                self.schedule(200_000, SimEvent::Connect(a, b));
            }
            return Ok(());
        }
        self.connected[pair] = true;
        self.link_up(a, b)?;
        self.link_up(b, a)
    }

    fn link_up(&mut self, host: usize, peer: usize) -> Result<(), Violation> {
        let now = self.hosts[host].now(self.now_us);
        let name = self.hosts[peer].name.clone();
        let Some(incarnation) = self.hosts[peer].incarnation() else {
            return Ok(());
        };
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let mut view = process.node.view().clone();
        if view.is_fixed() && view.started(&name, incarnation) {
            process.handle_view(view, now);
        }
        process.standing.handle_up(&name, incarnation, now);
        process.standing.fencing.handle_up(name, true);
        self.settle(host)
    }

    pub(super) fn disconnect(&mut self, a: usize, b: usize) -> Result<(), Violation> {
        let pair = self.pair(a, b);
        if std::mem::take(&mut self.connected[pair]) {
            self.link_down(a, b)?;
            self.link_down(b, a)?;
        }
        Ok(())
    }

    fn link_down(&mut self, host: usize, peer: usize) -> Result<(), Violation> {
        let name = self.hosts[peer].name.clone();
        let now = self.hosts[host].now(self.now_us);
        if let Some(process) = &mut self.hosts[host].process {
            process.standing.handle_down(&name, now);
            process.standing.fencing.handle_down(&name);
        }
        self.settle(host)
    }
}
