//! Stops all processes, again and again, and starts them with their disks.
//!
//! There are no partitions, and a member crashes alone only if each session has another copy: the
//! promise has exceptions for both. Clients log out only of sessions that the running cluster has,
//! because no log can show a logout in a cluster that ran without it.

use protocol::limits::TICK_MS;
use protocol::{Node, StateRef};
use session::AttributeValue;

use super::client::KnownSession;
use super::disk::{Disk, MAX_AGE_MS, WAIT_MS};
use super::process::listed;
use super::{MERGE_MS, World};
use crate::client::{COUNTER, name};
use crate::{Views, Violation};

/// Full stops in one run.
const STOPS: usize = 4;

/// A crash may lose the writes of this many milliseconds.
const LOST_MS: u64 = 1_000;

/// What a full stop must not lose, if these disks return in time.
struct Promise {
    sessions: Vec<KnownSession>,
    disks: Vec<usize>,
}

impl World {
    pub(super) fn run_full_stops(&mut self) -> Result<(), Violation> {
        let has_backups = self.scenario.views == Views::AgreedBackups;
        self.copies = Some(crate::copies(if has_backups { self.rng.u16(1..=3) } else { 0 }));
        self.disks.resize_with(self.rng.usize(1..=self.scenario.nodes.min(5)), Disk::default);
        (0..self.rng.usize(1..=self.disks.len())).for_each(|disk| self.start_with(disk));
        self.settle()?;
        for _ in 0..STOPS {
            self.take_stock();
            self.serve_and_change_members()?;
            let promise = self.stop_all()?;
            self.clients.note_full_stop();
            self.restart(promise)?;
        }
        Ok(())
    }

    fn disk_of(&self, index: usize) -> Option<usize> {
        self.processes[index].open_log.as_ref().map(|log| log.disk)
    }

    fn used_disks(&self) -> Vec<usize> {
        self.running().into_iter().filter_map(|index| self.disk_of(index)).collect()
    }

    /// In random order.
    fn free_disks(&mut self) -> Vec<usize> {
        let used = self.used_disks();
        let mut free: Vec<usize> = (0..self.disks.len()).filter(|it| !used.contains(it)).collect();
        self.rng.shuffle(&mut free);
        free
    }

    fn has_spare_copies(&self) -> bool {
        self.copies != Some(crate::copies(1))
    }

    fn run_for_up_to(&mut self, ms: u64) -> Result<(), Violation> {
        let ms = self.rng.u64(..=ms);
        self.run_with_requests(ms)
    }

    fn run_until(&mut self, holds: impl Fn(&Self) -> bool) -> Result<(), Violation> {
        let deadline = self.now.plus(2 * WAIT_MS + MERGE_MS);
        while !holds(self) {
            if self.now > deadline {
                return Err(Violation::new("I-MERGE", self.describe_clusters()));
            }
            self.run_with_requests(TICK_MS)?;
        }
        Ok(())
    }

    /// Until the processes are one cluster in which all owners agree.
    fn settle(&mut self) -> Result<(), Violation> {
        self.run_until(|world| {
            world.is_one_cluster() && world.nodes().all(|node| node.view().layouts.len() == 1)
        })?;
        self.converge()?;
        self.check_clients()
    }

    /// What the settled cluster has is promised from now on.
    fn take_stock(&mut self) {
        for number in 0..self.clients.sessions.len() {
            let mut additions = None;
            if let Some(StateRef::Alive(session)) = self.state(self.clients.sessions[number].key) {
                additions = Some(match session.content(&name(COUNTER)) {
                    AttributeValue::Counter(counter) => counter.value(),
                    AttributeValue::Absent
                    | AttributeValue::Register(_)
                    | AttributeValue::Set(_) => 0,
                });
            }
            let known = &mut self.clients.sessions[number];
            known.is_promised = additions.is_some();
            known.additions_min = additions.unwrap_or(0);
        }
    }

    fn serve_and_change_members(&mut self) -> Result<(), Violation> {
        self.run_for_up_to(4_000)?;
        let running = self.running();
        let victim = self.rng.choice(running.iter().copied()).filter(|_| running.len() > 1);
        match (self.rng.u8(0..4), victim, self.free_disks().first()) {
            (0, Some(victim), _) => self.stop_cleanly(&[victim])?,
            (1, Some(victim), _) if self.has_spare_copies() => {
                // The survivors have every end.
                self.converge()?;
                self.kill(victim);
                self.settle()?;
                self.take_stock();
            }
            (2 | 3, _, Some(disk)) => self.start_with(*disk),
            _ => {}
        }
        Ok(())
    }

    fn stop_all(&mut self) -> Result<Promise, Violation> {
        self.run_for_up_to(1_000)?;
        let mut running = self.running();
        self.rng.shuffle(&mut running);
        let mut disks = self.used_disks();
        let mut sessions = self.clients.sessions.clone();
        match self.rng.u8(0..5) {
            0 => {
                self.stop_cleanly(&running)?;
                sessions.clone_from(&self.clients.sessions);
            }
            1 => {
                for index in running {
                    // The last one has seen all others leave.
                    self.run_until(Self::is_one_cluster)?;
                    disks = Vec::from_iter(self.disk_of(index));
                    self.stop_cleanly(&[index])?;
                }
                sessions.clone_from(&self.clients.sessions);
            }
            kind => {
                self.run_with_requests(LOST_MS)?;
                for index in running {
                    self.kill(index);
                    // Sooner than the others remove it.
                    self.run_for_up_to(if kind == 2 { 0 } else { 700 })?;
                }
            }
        }
        self.report.full_stops += 1;
        Ok(Promise { sessions, disks })
    }

    /// As after SIGTERM: each hands over what it can, and syncs its log.
    fn stop_cleanly(&mut self, indexes: &[usize]) -> Result<(), Violation> {
        indexes.iter().for_each(|index| self.processes[*index].is_stopping = true);
        let may_exit = |world: &Self, index: usize| {
            let process = &world.processes[index];
            let is_last = |node: &Node| {
                node.view().members.iter().all(|it| it.leaving) && node.waiting() == (0, 0, 0)
            };
            let is_outside = process.view().is_none_or(|view| listed(view, index).is_none());
            process.is_running && (is_outside || process.node.as_ref().is_some_and(is_last))
        };
        for _ in indexes {
            self.run_until(|world| indexes.iter().any(|index| may_exit(world, *index)))?;
            if let Some(&index) = indexes.iter().find(|index| may_exit(self, **index)) {
                self.flush(index);
                self.hand_over_vote(index);
                self.kill(index);
            }
        }
        Ok(())
    }

    fn restart(&mut self, Promise { sessions, disks }: Promise) -> Result<(), Violation> {
        let stopped = self.now;
        let is_too_late = self.rng.u8(0..8) == 0;
        self.now = self.now.plus(if is_too_late { MAX_AGE_MS + 1 } else { self.rng.u64(..5_000) });
        let mut returning = self.free_disks();
        // The log of an earlier cluster may wait for members that never come.
        let generation = self.logs.last().map_or(0, |log| log.view().generation);
        let are_current = disks.iter().all(|disk| self.disks[*disk].is_of_generation(generation));
        let is_promised = are_current && !is_too_late && self.rng.u8(0..3) > 0;
        if is_promised {
            returning.retain(|disk| {
                disks.contains(disk)
                    || self.disks[*disk].is_of_generation(generation) && self.rng.bool()
            });
            // A node that starts first without a log founds an empty cluster.
            let has_served =
                |disk: &usize| disks.contains(disk) && self.disks[*disk].has_just_served(stopped);
            let first = returning.iter().position(has_served);
            returning.swap(0, first.unwrap_or(0));
        } else {
            returning.truncate(self.rng.usize(1..=returning.len()));
            if self.rng.u8(0..3) == 0 {
                let wiped = self.rng.usize(..self.disks.len());
                self.disks[wiped] = Disk::default();
            }
        }
        for disk in returning {
            self.start_with(disk);
            self.run_for_up_to(if is_promised { 1_500 } else { WAIT_MS / 2 })?;
        }
        let was_founded_empty = self.interrupt_restore()?;
        self.settle()?;
        if is_too_late {
            self.check_all_gone(&sessions)?;
        }
        if is_promised && !was_founded_empty { self.check_restored(&sessions) } else { Ok(()) }
    }

    /// Some of the processes crash during the restore, if there is one, and return. True if that left
    /// only processes that had never had a log, and they founded a cluster first: P15 excepts that.
    fn interrupt_restore(&mut self) -> Result<bool, Violation> {
        if self.rng.bool() || !self.has_spare_copies() {
            return Ok(false);
        }
        self.run_until(|world| world.nodes().next().is_some())?;
        self.run_for_up_to(400)?;
        let all = self.rng.bool();
        let mut victims = self.running();
        self.rng.shuffle(&mut victims);
        victims.truncate(if all { victims.len() } else { 1 });
        if !self.logs.last().is_some_and(|log| log.awaits_any_of(&victims)) {
            return Ok(false);
        }
        let disks: Vec<usize> = victims.iter().filter_map(|index| self.disk_of(*index)).collect();
        victims.into_iter().for_each(|index| self.kill(index));
        let are_blank = self.used_disks().iter().all(|disk| self.disks[*disk].is_blank());
        let foundings = self.report.foundings;
        self.run_for_up_to(15_000)?;
        disks.into_iter().for_each(|disk| self.start_with(disk));
        Ok(are_blank && self.report.foundings > foundings)
    }

    // Tests rules log-whole-states (J1), left-behind (J5), handover-synced-first (J8).
    fn check_restored(&mut self, sessions: &[KnownSession]) -> Result<(), Violation> {
        self.take_stock();
        for (promised, now) in sessions.iter().zip(&self.clients.sessions) {
            let has_ended = matches!(self.state(now.key), Some(StateRef::Ended(_)));
            let is_whole = now.is_promised && now.additions_min >= promised.additions_min;
            if promised.is_promised && !has_ended && !is_whole {
                return Err(Violation::new("I-RESTORE", format!("{promised:?} is now {now:?}")));
            }
        }
        self.report.kept_promises += 1;
        Ok(())
    }

    // Tests rule all-logs-or-none (J6).
    fn check_all_gone(&self, sessions: &[KnownSession]) -> Result<(), Violation> {
        let is_alive = |it: &&KnownSession| matches!(self.state(it.key), Some(StateRef::Alive(_)));
        match sessions.iter().find(is_alive) {
            Some(known) => Err(Violation::new("J6", format!("an old log has restored {known:?}"))),
            None => Ok(()),
        }
    }
}
