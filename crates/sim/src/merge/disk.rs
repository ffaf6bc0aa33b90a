//! The disk of a process, which loses what was not synced, and what the process does with its log.

use std::collections::BTreeMap;

use protocol::persistence::{
    Changes, DiscardReason, Founding, LogHistory, LogRecord, LogStatus, Logs, OwnLog,
    RestorePolicy, may_follow,
};
use protocol::{Member, MemberName, Options, Rule, Snapshot, View};
use session::{Incarnation, SessionKey, Slot, Time};

use super::process::listed;
use super::{SHARDS, SLOTS, World};
use crate::Violation;

/// `persistence.max_age`, in milliseconds.
pub(super) const MAX_AGE_MS: u64 = 300_000;

/// How long a process waits for missing logs, in milliseconds. Time for a restore that fails once.
pub(super) const WAIT_MS: u64 = 45_000;

/// How often all changes are written, in milliseconds.
const FLUSH_MS: u64 = 750;

/// What is synced.
#[derive(Default)]
pub(super) struct Disk {
    /// The name of the node, once a process has run with it.
    name: Option<MemberName>,
    records: BTreeMap<SessionKey, LogRecord>,
    history: LogHistory,
    served: Time,
}

impl Disk {
    /// True unless its log has a view of another generation.
    pub(super) fn is_of_generation(&self, generation: u64) -> bool {
        self.history.view.as_ref().is_none_or(|view| view.generation == generation)
    }

    /// True if its node has never been in a cluster.
    pub(super) const fn is_blank(&self) -> bool {
        self.history.view.is_none()
    }

    /// True if its node was a member in the last seconds before that time.
    pub(super) fn has_just_served(&self, time: Time) -> bool {
        time.since(self.served) < 5_000
    }
}

/// The log of a process.
pub(super) struct OpenLog {
    pub(super) disk: usize,
    own: OwnLog,
    /// Changes that are written, but not synced yet.
    unsynced: Option<Changes>,
    flush_at: Time,
    /// Since when it sees incomplete logs.
    waits_since: Option<Time>,
}

impl World {
    /// Starts a process with this disk.
    pub(super) fn start_with(&mut self, disk: usize) {
        let index = self.processes.len();
        self.start(0);
        let (process, stored) = (&mut self.processes[index], &mut self.disks[disk]);
        process.name = stored.name.get_or_insert_with(|| process.name.clone()).clone();
        let options = Options::new(Incarnation(0), process.name.clone());
        let mut snapshot =
            Snapshot::new(&Options { shards: SHARDS, rules: self.scenario.rules, ..options });
        for record in stored.records.values() {
            assert!(snapshot.load(record.clone(), self.now), "a record of this shard");
        }
        snapshot.store_mut().keep_log();
        let own = OwnLog::new(stored.history.clone(), stored.served, index as u64);
        stored.history = own.status().history.clone();
        process.snapshot = Some(snapshot);
        let flush_at = self.now.plus(self.rng.u64(..FLUSH_MS));
        process.open_log = Some(OpenLog { disk, own, unsynced: None, flush_at, waits_since: None });
        self.trace(|world| format!("it is {} with disk {disk}", world.processes[index].name));
    }

    /// A sync takes a tick or several.
    pub(super) fn tick_disk(&mut self, index: usize) {
        let process = &self.processes[index];
        let Some(log) = &process.open_log else { return };
        let is_awaited = process.store().is_some_and(protocol::Store::has_awaited_changes);
        if log.unsynced.is_some() {
            if self.rng.u8(0..3) > 0 {
                self.sync(index);
            }
        } else if is_awaited || log.flush_at <= self.now {
            self.write(index);
        }
    }

    fn write(&mut self, index: usize) {
        let process = &mut self.processes[index];
        let changes = process.store_mut().map(protocol::Store::take_changes);
        if let Some(log) = &mut process.open_log {
            log.unsynced = changes;
            log.flush_at = self.now.plus(FLUSH_MS);
        }
    }

    fn sync(&mut self, index: usize) {
        let process = &mut self.processes[index];
        let Some(log) = &mut process.open_log else { return };
        let Some(changes) = log.unsynced.take() else { return };
        let disk = &mut self.disks[log.disk];
        for record in changes.records {
            match &record {
                LogRecord::Stored(delta) => disk.records.insert(delta.key, record),
                LogRecord::Dropped(key) => disk.records.remove(key),
            };
        }
        disk.history = log.own.status().history.clone();
        if process.node.as_ref().is_some_and(|node| !node.view().is_restoring()) {
            disk.served = self.now;
        }
        process.store_mut().into_iter().for_each(|store| store.handle_synced(changes.number));
    }

    /// Syncs everything now.
    pub(super) fn flush(&mut self, index: usize) {
        self.sync(index);
        self.write(index);
        self.sync(index);
    }

    // Rule views-synced-first (J3).
    pub(super) fn log_view(&mut self, index: usize, view: &View) {
        let Some(log) = &mut self.processes[index].open_log else { return };
        log.own.handle_view(view);
        let is_new = log.own.status().history != self.disks[log.disk].history;
        if is_new && !self.scenario.rules.off(Rule::ViewsSyncedFirst) {
            if listed(view, index).is_some() && !view.is_restoring() {
                self.disks[log.disk].served = self.now;
            }
            self.flush(index);
        }
    }

    fn policy(&self) -> RestorePolicy {
        let rules = self.scenario.rules;
        RestorePolicy { max_age_ms: MAX_AGE_MS, return_within_ms: WAIT_MS, rules }
    }

    fn log_status(&self, index: usize) -> Option<&LogStatus> {
        self.processes[index].open_log.as_ref().map(|log| log.own.status())
    }

    /// The processes in reach that have a log and no cluster, with this one.
    fn offering(&self, index: usize) -> impl Iterator<Item = usize> + '_ {
        let offers =
            |it: &usize| self.log_status(*it).is_some() && self.processes[*it].view().is_none();
        self.in_reach(index).filter(offers)
    }

    fn logs_in_reach(&self, index: usize) -> Logs<'_> {
        Logs::new(self.offering(index).filter_map(|it| self.log_status(it)), &self.policy())
    }

    fn waited_ms(&self, index: usize) -> u64 {
        let since = self.processes[index].open_log.as_ref().and_then(|log| log.waits_since);
        since.map_or(0, |since| self.now.since(since))
    }

    /// A process without a cluster gives up its sessions if they do not count.
    pub(super) fn review_log(&mut self, index: usize) {
        if self.log_status(index).is_none() || self.processes[index].view().is_some() {
            return;
        }
        let logs = self.logs_in_reach(index);
        let (waits, highest) = (logs.are_incomplete(), logs.epochs().max().unwrap_or(0));
        let others = self.offering(index).filter(|other| *other != index);
        let others: Vec<LogStatus> = others.filter_map(|it| self.log_status(it).cloned()).collect();
        let (waited_ms, policy, now) = (self.waited_ms(index), self.policy(), self.now);
        let process = &mut self.processes[index];
        process.highest = process.highest.max(highest);
        let Some(log) = &mut process.open_log else { return };
        log.waits_since = waits.then(|| log.waits_since.unwrap_or(now));
        if let Some(reason) = log.own.review(&Vec::from_iter(&others), waited_ms, &policy, now) {
            self.discard(index, &reason);
        }
    }

    // Rule only-ends-join (J4).
    pub(super) fn prepare_to_join(&mut self, index: usize) {
        let is_outside = self.processes[index].view().is_some_and(|it| listed(it, index).is_none());
        if is_outside && self.log_status(index).is_some_and(LogStatus::waits) {
            self.discard(index, &DiscardReason::ClusterRuns);
        }
    }

    fn discard(&mut self, index: usize, reason: &DiscardReason) {
        self.trace(|world| format!("{} discards: {reason}", world.processes[index].name));
        let keeps =
            *reason == DiscardReason::ClusterRuns && self.scenario.rules.off(Rule::OnlyEndsJoin);
        if let Some(store) = self.processes[index].store_mut().filter(|_| !keeps) {
            for slot in (0..SLOTS).filter_map(Slot::new) {
                store.discard_sessions(slot, self.now);
            }
        }
        self.flush(index);
        self.processes[index].open_log.iter_mut().for_each(|log| log.own.handle_discarded(reason));
        self.report.discards += 1;
    }

    pub(super) fn founding(&self, index: usize) -> Founding {
        match self.processes[index].view() {
            Some(_) => Founding::Empty,
            None => self.logs_in_reach(index).founding(self.waited_ms(index)),
        }
    }

    pub(super) fn restoring_members(&self, index: usize) -> Vec<Member> {
        let member = |other: usize| Member {
            start: other as u64,
            ..Member::without_process(self.processes[other].name.clone())
        };
        self.offering(index).map(member).collect()
    }

    pub(super) fn may_follow(&self, index: usize, other: &View) -> bool {
        may_follow(other, self.processes[index].view(), index as u64, self.log_status(index))
    }

    /// The restore has failed: the process is without a cluster again.
    // Rule restore-is-a-barrier (J7).
    pub(super) fn wait_again(&mut self, index: usize) -> Result<(), Violation> {
        self.trace(|world| format!("{} waits again", world.processes[index].name));
        self.report.failed_restores += 1;
        self.drain(index)?;
        let process = &mut self.processes[index];
        if let Some(node) = process.node.take() {
            process.given_up.insert(node.incarnation());
            process.snapshot = Some(node.into_snapshot());
        }
        process.cluster = None;
        process.led_at = self.now;
        process.open_log.iter_mut().for_each(|log| log.waits_since = None);
        Ok(())
    }
}
