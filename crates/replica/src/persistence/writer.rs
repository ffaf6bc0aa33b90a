//! Appends the changes of the stores to the log, compacts it, and copes with a failing disk.
//!
//! A compaction copies one slot after another into a new log. Meanwhile changes go to both logs,
//! and only the old one counts. A node whose log has failed begins a new one in the same way.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::Store;
use protocol::persistence::LogSummary;
use session::{Slot, Time, TokenKeys};

use super::file::{LogFile, Loss, Unreadable};
use super::folder::{Folder, access_remedy};
use super::set_aside::SetAside;
use super::{PersistenceStatus, Stores, content};
use crate::limits::SHARDS;
use crate::read_mostly::ReadMostly;

/// A log is compacted when it has this many times the live data.
const COMPACT_ABOVE: f64 = 1.3;

/// A compaction copies at least this many bytes for each one that the present log gains. Both logs
/// then gain at most a sixth of the live data, and together they stay below three times its size.
const COPIED_PER_APPENDED: u64 = 6;

/// A smaller log is not worth a compaction, in bytes.
pub(super) const COMPACT_BYTES_MIN: u64 = 256 << 10;

/// However little it grows, a log is compacted this long after a change, in milliseconds. Until then
/// it has the earlier state, which may be a session that has ended.
pub(super) const OUTDATED_KEPT_MS: u64 = 3_600_000;

/// One step of a compaction writes and syncs about this many bytes. A logout may wait for one step.
const STEP_BYTES: u64 = 512 << 10;

/// The same when it has fallen behind the writes: a tenth of a second for a slow disk.
const STEP_BYTES_MAX: u64 = 8 << 20;

/// Bytes in the log per byte in memory, until a compaction has measured it. A low guess costs one
/// early compaction.
const DENSITY_GUESS: f64 = 0.25;

/// The pause after a failure doubles from the first to the second: each attempt may fill the disk.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

const SLOTS_PER_SHARD: u16 = Slot::COUNT / SHARDS;

/// What is on the disk under the name of the log.
pub(super) enum Disk {
    /// The log, up to date at each sync.
    Open(LogFile),
    /// Nothing, so nothing can come back.
    Empty,
    /// A log that misses changes, and must be deleted before an end is confirmed.
    Stale,
    /// Perhaps a log that this process has not loaded. The same, but it is set aside.
    Unread,
    /// A log with another key. It stays as it is until this process is a member, because the secret
    /// may be a mistake. Before that, a process has nothing to log.
    Foreign,
}

/// Which changes to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Those of the shards in which a confirmation waits, or many changes.
    Awaited,
    All,
    /// All, and something other than a confirmation depends on them.
    AllAwaited,
}

/// The result of one step of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Restored {
    /// This process is no member now.
    None,
    Some,
    All,
}

struct Compaction {
    log: LogFile,
    next_slot: u16,
    /// Bytes of the slots that were copied.
    copied: u64,
    /// Bytes of the changes since it began.
    appended: u64,
    /// The most memory that the stores had since it began. They may lose what was copied.
    memory_bytes: usize,
}

/// Why the log cannot be written, and what to do.
struct Failure {
    cause: String,
    remedy: String,
}

pub(super) struct Writer {
    folder: Folder,
    keys: Arc<ReadMostly<TokenKeys>>,
    disk: Disk,
    compaction: Option<Compaction>,
    set_aside: SetAside,
    /// What the log says, or would say.
    summary: LogSummary,
    served: Time,
    /// The first change since the last compaction began. The log may hold the state before it.
    outdated_since: Option<Time>,
    /// Memory of each store at its last flush.
    memory_bytes: [usize; SHARDS as usize],
    density: f64,
    /// The last failure, until a new log is complete.
    failure: Option<Failure>,
    retry_at: Instant,
    retry_after: Duration,
    counts: PersistenceStatus,
}

impl Writer {
    pub(super) fn new(
        folder: Folder,
        keys: Arc<ReadMostly<TokenKeys>>,
        disk: Disk,
        served: Time,
    ) -> Self {
        // The changes of an earlier process may be of any age.
        let outdated_since = matches!(disk, Disk::Open(_)).then_some(Time(0));
        Self {
            outdated_since,
            folder,
            keys,
            disk,
            compaction: None,
            set_aside: SetAside::default(),
            summary: LogSummary::default(),
            served,
            memory_bytes: [0; SHARDS as usize],
            density: DENSITY_GUESS,
            failure: None,
            retry_at: Instant::now(),
            retry_after: RETRY_MIN,
            counts: PersistenceStatus::default(),
        }
    }

    pub(super) const fn folder(&self) -> &Folder {
        &self.folder
    }

    pub(super) const fn served(&self) -> Time {
        self.served
    }

    pub(super) const fn is_compacting(&self) -> bool {
        self.compaction.is_some()
    }

    pub(super) const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    pub(super) const fn has_foreign_log(&self) -> bool {
        matches!(self.disk, Disk::Foreign)
    }

    pub(super) fn status(&self) -> PersistenceStatus {
        let (bytes, effect) = match &self.disk {
            Disk::Open(log) => (log.bytes(), "the session log grows"),
            Disk::Empty | Disk::Foreign => (0, "sessions do not survive a stop of all nodes"),
            Disk::Stale | Disk::Unread => {
                (0, "logouts fail, because the old session log cannot be removed")
            }
        };
        let problem = self.failure.as_ref().map(|Failure { cause, remedy }| {
            let path = self.folder.log_path();
            format!("cannot write {path:?} ({cause}), so {effect}; {remedy}")
        });
        let bytes = bytes + self.compaction.as_ref().map_or(0, |it| it.log.bytes());
        PersistenceStatus { bytes, problem, ..self.counts.clone() }
    }

    /// Writes and syncs changes and a new `summary`, then tells the stores. `served` gives the time to record, and
    /// learns whether there were changes.
    // Rules log-whole-states (J1), ends-synced-first (J2), views-synced-first (J3).
    pub(super) fn flush(
        &mut self,
        stores: &impl Stores,
        scope: Scope,
        summary: Option<&LogSummary>,
        served: impl FnOnce(bool) -> Time,
    ) {
        let mut is_awaited = scope == Scope::AllAwaited;
        let mut has_written = false;
        let mut taken = Vec::new();
        for shard in 0..usize::from(SHARDS) {
            let take = |store: &mut Store| {
                let is_due = scope != Scope::Awaited || store.has_due_changes();
                is_due.then(|| (store.take_changes(), store.bytes()))
            };
            let Some((changes, memory_bytes)) = stores.with_store(shard, take) else { continue };
            self.memory_bytes[shard] = memory_bytes;
            taken.push((shard, changes.number));
            is_awaited |= changes.is_awaited;
            if !changes.is_complete {
                self.fail(&io::Error::other("the disk is slower than the changes"));
            } else if !changes.records.is_empty() {
                self.append(Some(shard), || content::of_states(shard, &changes.records));
                self.outdated_since.get_or_insert_with(|| stores.now());
                has_written = true;
            }
        }
        let served = served(has_written);
        if std::mem::replace(&mut self.served, served) != served {
            self.append(None, || content::of_served(served));
            has_written = true;
        }
        // After the changes: a log with this view has what the members before it handed over.
        if let Some(summary) = summary.filter(|summary| **summary != self.summary) {
            self.summary.clone_from(summary);
            self.append(None, || content::of_summary(summary));
            has_written = true;
            is_awaited = true;
        }
        if has_written {
            self.sync(if is_awaited { Loss::Harmful } else { Loss::Harmless });
        }
        let is_safe = self.retire_log();
        for (shard, number) in taken {
            stores.with_store(shard, |store| match is_safe {
                true => store.handle_synced(number),
                false => store.handle_log_stuck(),
            });
        }
        if is_safe && summary.is_some() && !self.has_foreign_log() {
            self.set_aside.keep_only(self.summary.set_aside().collect(), &self.folder);
        }
    }

    /// Before the process starts: copies the sessions of the stores to the file with this id.
    pub(super) fn set_sessions_aside(&mut self, id: u64, stores: &impl Stores) {
        self.set_aside.write(id, &self.folder, &self.keys.read(), stores);
    }

    /// See [`SetAside::write_again`].
    pub(super) fn complete_set_aside(&mut self) -> bool {
        self.set_aside.write_again(&self.folder, &self.keys.read())
    }

    /// Before the process serves: replaces the log by one with this summary and the present content
    /// of the stores. A crash meanwhile leaves the old one.
    pub(super) fn replace_log(&mut self, summary: &LogSummary, stores: &impl Stores) {
        self.summary.clone_from(summary);
        let before = self.counts.compactions;
        self.begin_compaction();
        while self.is_compacting() {
            self.compact(stores);
        }
        if self.counts.compactions == before && matches!(self.disk, Disk::Open(_)) {
            self.disk = Disk::Stale;
        }
    }

    /// This process has become a member: sets a log with another key aside, and begins its own.
    pub(super) fn replace_foreign_log(&mut self, summary: &LogSummary, stores: &impl Stores) {
        self.disk = Disk::Unread;
        self.replace_log(summary, stores);
    }

    /// Passes some of the sessions with this id to the shards.
    pub(super) fn restore(
        &mut self,
        id: u64,
        stores: &impl Stores,
    ) -> Result<Restored, Unreadable> {
        let next = self.set_aside.next(id, &self.folder, &self.keys.read());
        let restored = next.map(|next| match next {
            None => Restored::All,
            Some((shard, sessions)) => match stores.restore_sessions(shard, sessions) {
                true => Restored::Some,
                false => Restored::None,
            },
        });
        match restored {
            Ok(Restored::Some) => self.set_aside.advance(id),
            Ok(Restored::All | Restored::None) | Err(_) => self.set_aside.close(),
        }
        restored
    }

    /// A new log gets only the changes of a `shard` that it has begun to copy.
    fn append(&mut self, shard: Option<usize>, content: impl FnOnce() -> Vec<u8>) {
        if !matches!(self.disk, Disk::Open(_)) && !self.is_compacting() {
            return;
        }
        let content = content();
        if let Disk::Open(log) = &mut self.disk
            && let Err(error) = log.append(&content)
        {
            return self.fail(&error);
        }
        self.compaction.iter_mut().for_each(|it| it.appended += content.len() as u64);
        let successor =
            self.compaction.as_mut().filter(|it| shard.is_some_and(|s| it.has_begun(s)));
        if let Some(Err(error)) = successor.map(|it| it.log.append(&content)) {
            self.abandon_compaction(&error);
        }
    }

    fn sync(&mut self, loss: Loss) {
        let Disk::Open(log) = &mut self.disk else { return };
        match log.sync(loss).and_then(|()| self.folder.check_lock()) {
            Ok(()) => self.counts.syncs += 1,
            Err(error) => self.fail(&error),
        }
    }

    /// The log misses a change. A sync is not repeated: the system may have dropped the data.
    pub(super) fn fail(&mut self, error: &io::Error) {
        if matches!(self.disk, Disk::Open(_)) {
            self.disk = Disk::Stale;
        }
        self.abandon_compaction(error);
    }

    fn abandon_compaction(&mut self, error: &io::Error) {
        self.compaction = None;
        self.folder.delete_new();
        self.counts.failures += 1;
        self.failure = Some(Failure::new(error, &self.folder));
        self.retry_at = Instant::now() + self.retry_after;
        self.retry_after = RETRY_MAX.min(2 * self.retry_after);
    }

    /// Removes a log that misses changes. False if such a log is still there.
    fn retire_log(&mut self) -> bool {
        let retired = match self.disk {
            Disk::Open(_) | Disk::Empty | Disk::Foreign => return true,
            Disk::Stale => self.folder.delete_log(),
            Disk::Unread => self.folder.set_log_aside(),
        };
        match &retired {
            Ok(()) => self.disk = Disk::Empty,
            Err(error) => _ = self.failure.get_or_insert_with(|| Failure::new(error, &self.folder)),
        }
        retired.is_ok()
    }

    /// A log must have the present format, and be readable with the first token key alone.
    pub(super) fn needs_new_log(&self) -> bool {
        match &self.disk {
            Disk::Open(log) => !log.is_current(&self.keys.read()),
            Disk::Foreign => false,
            Disk::Empty | Disk::Stale | Disk::Unread => true,
        }
    }

    fn all_memory_bytes(&self) -> usize {
        self.memory_bytes.iter().sum()
    }

    /// Begins a compaction if one is due.
    // Rule outdated-states-leave (J11).
    pub(super) fn plan_compaction(&mut self, now: Time) {
        let live = self.all_memory_bytes() as f64 * self.density;
        let bytes_max = COMPACT_BYTES_MIN.max((COMPACT_ABOVE * live) as u64);
        let is_large = matches!(&self.disk, Disk::Open(log) if log.bytes() > bytes_max);
        let is_outdated =
            self.outdated_since.is_some_and(|since| now.0.abs_diff(since.0) >= OUTDATED_KEPT_MS);
        let is_due = is_large || is_outdated || self.failure.is_some() || self.needs_new_log();
        if is_due && Instant::now() >= self.retry_at {
            self.begin_compaction();
        }
    }

    /// Before the process ends: a node that has handed everything over may never start again, so its
    /// log must not keep the sessions.
    // Rule outdated-states-leave (J11).
    pub(super) fn purge_if_empty(&mut self, stores: &impl Stores) {
        if self.outdated_since.is_some() && self.all_memory_bytes() == 0 {
            // A compaction that is under way may have copied sessions.
            self.compaction = None;
            self.begin_compaction();
            self.compact(stores);
        }
    }

    /// See [`Folder::delete_old_unreadable_logs`].
    pub(super) fn delete_old_unreadable_logs(&self) {
        self.folder.delete_old_unreadable_logs();
    }

    pub(super) fn begin_compaction(&mut self) {
        if self.is_compacting() {
            return;
        }
        if !self.folder.is_locked() {
            self.disk = Disk::Unread;
        }
        let begun = self.folder.lock().and_then(|()| self.folder.create_new());
        let begun = begun.and_then(|file| LogFile::create(file, &self.keys.read()));
        let is_safe = self.retire_log();
        match begun {
            Ok(log) if is_safe => {
                self.outdated_since = None;
                let memory_bytes = self.all_memory_bytes();
                self.compaction =
                    Some(Compaction { log, next_slot: 0, copied: 0, appended: 0, memory_bytes });
            }
            Ok(_) => self.abandon_compaction(&io::Error::other("it cannot be replaced")),
            Err(error) => self.abandon_compaction(&error),
        }
    }

    /// Does one step of the compaction, if there is one.
    pub(super) fn compact(&mut self, stores: &impl Stores) {
        let Some(mut compaction) = self.compaction.take() else { return };
        compaction.memory_bytes = compaction.memory_bytes.max(self.all_memory_bytes());
        match compaction.copy_slots(stores) {
            Ok(()) if compaction.next_slot < Slot::COUNT => self.compaction = Some(compaction),
            Ok(()) => self.switch_to(compaction),
            Err(error) => self.abandon_compaction(&error),
        }
    }

    fn switch_to(&mut self, Compaction { mut log, copied, memory_bytes, .. }: Compaction) {
        let complete = log
            .append(&content::of_served(self.served))
            .and_then(|()| log.append(&content::of_summary(&self.summary)))
            .and_then(|()| log.sync(Loss::Harmful));
        if let Err(error) = complete {
            return self.abandon_compaction(&error);
        }
        // After a failure it is unknown which of the two has the name.
        let old = std::mem::replace(&mut self.disk, Disk::Stale);
        if let Err(error) = self.folder.switch_to_new() {
            self.abandon_compaction(&error);
            self.retire_log();
            return;
        }
        self.disk = Disk::Open(log);
        if let Disk::Open(old) = old {
            // Without the thread, it is freed at once.
            let _ = std::thread::Builder::new().spawn(move || old.free_gradually());
        }
        if memory_bytes > 0 && copied > 0 {
            self.density = copied as f64 / memory_bytes as f64;
        }
        self.counts.compactions += 1;
        self.failure = None;
        self.retry_after = RETRY_MIN;
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.compaction = None;
        self.folder.delete_new();
    }
}

impl Failure {
    fn new(error: &io::Error, folder: &Folder) -> Self {
        let remedy = access_remedy(error, folder.path())
            .unwrap_or_else(|| "give persistence.dir a writable disk with free space".to_owned());
        Self { cause: error.to_string(), remedy }
    }
}

impl Compaction {
    fn has_begun(&self, shard: usize) -> bool {
        shard * usize::from(SLOTS_PER_SHARD) < usize::from(self.next_slot)
    }

    /// A shard is locked for one slot at a time.
    fn copy_slots(&mut self, stores: &impl Stores) -> io::Result<()> {
        let before = self.log.bytes();
        let behind = (COPIED_PER_APPENDED * self.appended).saturating_sub(self.copied);
        let step_bytes = behind.clamp(STEP_BYTES, STEP_BYTES_MAX);
        while let Some(slot) = Slot::new(self.next_slot)
            && self.log.bytes() - before < step_bytes
        {
            let shard = usize::from(slot.number() / SLOTS_PER_SHARD);
            let records = stores.with_store(shard, |store| store.records_of(slot));
            if !records.is_empty() {
                self.log.append(&content::of_states(shard, &records))?;
            }
            self.next_slot += 1;
        }
        self.copied += self.log.bytes() - before;
        // One large sync at the end would delay the syncs of the present log.
        self.log.sync(Loss::Harmless)
    }
}
