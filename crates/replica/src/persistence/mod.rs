//! Keeps the sessions of this node in a log on disk, so that they survive a stop of all nodes.
//!
//! ```text
//!  membership task ─ views ─► LogControl ◄─ "an end waits" ─ driver
//!                                 │ one thread                 ▲
//!                               Writer ◄────── changes ──── Stores
//!                                 │
//!                    content ─► LogFile in a Folder, and the sessions that are SetAside
//! ```
//!
//! The decisions are in [`protocol::persistence`].

mod borrow;
mod claim;
mod content;
mod control;
mod file;
mod folder;
mod free_folders;
mod progress;
mod set_aside;
#[cfg(test)]
mod tests;
mod writer;

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use membership_machine::LISTEN_MS;
use parking_lot::Mutex;
use protocol::persistence::{FoundLog, OwnLog, RestorePolicy, Verdict};
use protocol::{Copies, Node, Options, Store, View};
use serde::Serialize;
use session::{Delta, Slot, Time, TokenKeys};

use crate::error::StopError;
use crate::fatal::Fatal;
use crate::limits::SHARDS;
use crate::read_mostly::ReadMostly;
use borrow::Borrower;
use content::Content;
pub(crate) use control::LogControl;
use file::{Reader, Unreadable};
pub(crate) use folder::{Folder, InUse};
pub(crate) use free_folders::take_latest_free;
pub use progress::RestoreStatus;
use writer::{Disk, Scope, Writer};

/// A stop gives up on a write that has taken this long. Supervisors commonly kill after 30 s.
const CLOSE_WAIT: Duration = Duration::from_secs(10);

const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A log with another key keeps its node from founding a cluster until it is this old, in
/// milliseconds. That is time to undo a wrong secret. An operator who meant it must not wait for weeks.
const FOREIGN_LOG_WAIT_MS: u64 = 3_600_000;

/// The log of this node in `persistence.dir`.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct PersistenceStatus {
    /// Its size in bytes; during a compaction, with its successor.
    pub bytes: u64,
    /// Syncs of the disk since the start.
    pub syncs: u64,
    /// How often it was written anew.
    pub compactions: u64,
    /// How often it could not be written.
    pub failures: u64,
    /// What is wrong, or was wrong when the node started a few minutes ago, and what to do.
    pub problem: Option<String>,
}

/// The stores of all shards.
pub(crate) trait Stores {
    fn with_store<T>(&self, shard: usize, call: impl FnOnce(&mut Store) -> T) -> T;

    /// Merges sessions that were set aside. False while this process is not a member.
    fn restore_sessions(&self, shard: usize, sessions: Vec<Delta>) -> bool;

    /// The cluster time.
    fn now(&self) -> Time;

    /// A view is logged, or sessions are restored.
    fn handle_log_progress(&self);
}

/// The stores before the node has started.
struct Loading {
    shards: RefCell<Vec<Node>>,
    now: Time,
}

impl Loading {
    fn with_slot<T>(&self, slot: Slot, call: impl FnOnce(&mut Store) -> T) -> T {
        self.with_store(usize::from(slot.number() / (Slot::COUNT / SHARDS)), call)
    }

    fn sessions(&self) -> usize {
        self.shards.borrow().iter().map(|shard| shard.store().sessions()).sum()
    }

    fn bytes(&self) -> usize {
        self.shards.borrow().iter().map(|shard| shard.store().bytes()).sum()
    }

    fn discard_sessions(&self) {
        for slot in all_slots() {
            self.with_slot(slot, |store| store.discard_sessions(slot, self.now));
        }
    }
}

fn all_slots() -> impl Iterator<Item = Slot> {
    (0..Slot::COUNT).filter_map(Slot::new)
}

impl Stores for Loading {
    fn with_store<T>(&self, shard: usize, call: impl FnOnce(&mut Store) -> T) -> T {
        call(self.shards.borrow_mut()[shard].store_mut())
    }

    fn restore_sessions(&self, _: usize, _: Vec<Delta>) -> bool {
        false
    }

    fn now(&self) -> Time {
        self.now
    }

    fn handle_log_progress(&self) {}
}

/// What is needed to open a log.
pub(crate) struct LogSettings {
    pub(crate) folder: Folder,
    pub(crate) keys: Arc<ReadMostly<TokenKeys>>,
    /// Those of shard 0. The incarnation is the start number of this process.
    pub(crate) options: Options,
    pub(crate) max_age_ms: u64,
    /// True if sessions are restored although logs are missing.
    pub(crate) restores_without_all: bool,
    /// True if the configuration makes this node the only member.
    pub(crate) is_alone: bool,
    pub(crate) now: Time,
}

impl LogSettings {
    fn policy(&self) -> RestorePolicy {
        // Nodes that start together need a moment to find each other. No log comes to a fixed member.
        let wait_ms = if self.is_alone { 0 } else { self.options.return_within_ms.max(LISTEN_MS) };
        RestorePolicy {
            max_age_ms: self.max_age_ms,
            wait_ms,
            restores_without_all: self.restores_without_all,
        }
    }
}

/// A log that is loaded, and names this process as its writer.
pub(crate) struct OpenLog {
    pub(crate) control: Arc<LogControl>,
    /// If the log has another key: when it no longer keeps the node from founding a cluster.
    pub(crate) foreign_log_expires: Option<Time>,
    writer: Writer,
}

impl OpenLog {
    /// Returns the log and its shards. Blocks. Whatever is wrong with the disk, the node can start.
    pub(crate) fn open(settings: LogSettings) -> (Self, Vec<Node>) {
        let policy = settings.policy();
        let LogSettings { folder, keys, options, is_alone, now, .. } = settings;
        let token_keys = keys.read().clone();
        let FolderState { content, disk, notice } = find(&folder, &token_keys, &options, now);
        let sessions = content.sessions() as u64;
        let Content { summary, served, shards } = content;
        let (disk, failure) = match disk {
            Ok(disk) => (disk, None),
            Err(error) => (Disk::Stale, Some(error)),
        };
        let mut foreign_log_expires = None;
        if matches!(disk, Disk::Foreign) {
            // The times inside of that log cannot be read.
            let written = now.minus(millis_since_write(&folder));
            foreign_log_expires = Some(written.plus(policy.max_age_ms.min(FOREIGN_LOG_WAIT_MS)));
        }
        let mut writer = Writer::new(folder, keys, disk, served);
        failure.inspect(|error| writer.fail(error));
        let start = options.incarnation.0;
        let found = FoundLog { summary, served, sessions };
        let (mut own, verdict) = OwnLog::new(found, &options.name, start, policy, now);
        let stores = Loading { shards: RefCell::new(shards), now };
        match verdict {
            Verdict::Keep => tracing::debug!(sessions, "restore: keeping the sessions of the log"),
            Verdict::SetAside(id) => {
                tracing::debug!(sessions, "restore: the sessions of the log wait for other logs");
                writer.set_sessions_aside(id, &stores);
            }
            // The other nodes may well be running.
            Verdict::TooOld => tracing::warn!(
                "the sessions on disk ({sessions}) are not restored: the node was down for \
                 longer than persistence.max_age"
            ),
        }
        let borrower = Borrower::new(&stores, &token_keys, &options);
        if verdict != Verdict::Keep {
            stores.discard_sessions();
        }
        let has_borrowed = borrower.borrow_free_logs(&mut own, writer.folder());
        stores.shards.borrow_mut().iter_mut().for_each(|shard| shard.store_mut().keep_log());
        if verdict != Verdict::Keep || has_borrowed {
            writer.replace_log(own.summary(), &stores);
        }
        let control = LogControl::new(own, policy, notice);
        if is_alone {
            let mut view = View::fixed([options.name], Copies::All);
            view.members.iter_mut().for_each(|member| member.start = start);
            control.prepare_for(&view, now);
        }
        control.write(&mut writer, &stores, Scope::All);
        control.complete(&mut writer, &stores);
        (
            Self { control: Arc::new(control), foreign_log_expires, writer },
            stores.shards.into_inner(),
        )
    }

    /// Starts the thread that writes the changes of these stores.
    pub(crate) fn follow<S>(self, stores: Arc<S>, fatal: Fatal) -> LogThread
    where
        S: Stores + Send + Sync + 'static,
    {
        let Self { control, writer, .. } = self;
        let shared = control.clone();
        let runtime = tokio::runtime::Handle::current();
        let run = move || {
            // A sync releases messages, which this thread sends.
            let _context = runtime.enter();
            catch_unwind(AssertUnwindSafe(|| shared.run(writer, &*stores, &fatal))).unwrap_or_else(
                |_| {
                    fatal.note("the session log has failed; restart this node".to_owned());
                    false
                },
            )
        };
        let thread = std::thread::Builder::new().name("replica-log".to_owned()).spawn(run);
        LogThread { control, thread: Mutex::new(Some(thread.expect("a thread can be started"))) }
    }
}

/// The thread that writes the log. Dropping this writes the last changes and frees the folder.
pub(crate) struct LogThread {
    control: Arc<LogControl>,
    /// Its result is true if the log is complete.
    thread: Mutex<Option<JoinHandle<bool>>>,
}

impl LogThread {
    /// The same as dropping it, without blocking.
    pub(crate) async fn close(&self) -> Result<(), StopError> {
        let Some(thread) = self.thread.lock().take() else { return Ok(()) };
        let control = self.control.clone();
        let closed = tokio::task::spawn_blocking(move || close(&control, thread)).await;
        closed.unwrap_or(Err(StopError::NotLogged))
    }
}

impl Drop for LogThread {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.get_mut().take()
            && let Err(error) = close(&self.control, thread)
        {
            tracing::error!("{error}");
        }
    }
}

/// Waits until the thread has written the last changes, or leaves it behind if the disk hangs.
fn close(control: &LogControl, thread: JoinHandle<bool>) -> Result<(), StopError> {
    control.close();
    while !thread.is_finished() {
        if control.is_busy_for(CLOSE_WAIT) {
            return Err(StopError::NotLogged);
        }
        std::thread::sleep(CLOSE_POLL_INTERVAL);
    }
    if thread.join().unwrap_or(false) { Ok(()) } else { Err(StopError::NotLogged) }
}

/// The age of the log by the time of its file; 0 if that time is unknown or in the future.
fn millis_since_write(folder: &Folder) -> u64 {
    let Ok(metadata) = std::fs::metadata(folder.log_path()) else { return 0 };
    let Ok(written) = metadata.modified() else { return 0 };
    let age = written.elapsed().unwrap_or_default();
    u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
}

/// What a starting process finds in its folder.
struct FolderState {
    content: Content,
    /// An error if the log can be read, but not written.
    disk: std::io::Result<Disk>,
    /// What was wrong with the log.
    notice: Option<String>,
}

fn find(folder: &Folder, keys: &TokenKeys, options: &Options, now: Time) -> FolderState {
    let path = folder.log_path();
    let began = Instant::now();
    let read = || -> Result<_, Unreadable> {
        let Some(file) = folder.open_to_read()? else { return Ok(None) };
        let mut reader = Reader::open(file, keys)?;
        Ok(Some((Content::read(&mut reader, options, now)?, reader)))
    };
    let (content, reader) = match read() {
        Ok(Some(found)) => found,
        Ok(None) => {
            return FolderState {
                content: Content::empty(options),
                disk: Ok(Disk::Empty),
                notice: None,
            };
        }
        Err(why) => {
            let (disk, effect) = if matches!(why, Unreadable::Key) {
                (Disk::Foreign, "the sessions on disk are not restored")
            } else {
                (Disk::Unread, "a session log is not loaded, and its sessions are not restored")
            };
            let mut notice = format!("{effect}: {path:?} {why}");
            if let Unreadable::Io(error) = &why
                && let Some(remedy) = folder::access_remedy(error, &path)
            {
                notice = format!("{effect}: {path:?} cannot be read ({error}); {remedy}");
            }
            tracing::error!("{notice}");
            let content = Content::empty(options);
            return FolderState { content, disk: Ok(disk), notice: Some(notice) };
        }
    };
    tracing::info!("read {} sessions from {path:?} in {:.1?}", content.sessions(), began.elapsed());
    let notice = Some(reader.torn_bytes()).filter(|bytes| *bytes > 0).map(|bytes| {
        format!(
            "{path:?} had a torn end of {bytes} bytes, as after a crash: the last second of writes \
             may be lost, but no logout"
        )
    });
    notice.iter().for_each(|notice| tracing::warn!("{notice}"));
    let disk = folder.open_to_write().and_then(|file| reader.into_log(file)).map(Disk::Open);
    FolderState { content, disk, notice }
}
