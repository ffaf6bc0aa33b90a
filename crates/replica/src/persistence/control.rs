//! What the node asks of the thread that writes its log, and what that thread has done.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use protocol::limits::SERVED_INTERVAL_MS;
use protocol::persistence::{
    ListId, LogReport, LogSummary, Observed, OwnLog, ProcessList, Processes, RestorePolicy,
};
use protocol::{ListState, MemberName, View};
use session::Time;

use super::file::Unreadable;
use super::writer::{Restored, Scope, Writer};
use super::{PersistenceStatus, Stores};
use crate::fatal::Fatal;

/// How often all changes are written. With the time for the sync, a crash loses a second at most.
const FLUSH_INTERVAL: Duration = Duration::from_millis(750);

/// How often the folder is searched for unreadable logs that are too old.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3_600);

/// How long `/health` reports what was wrong with the log at the start.
const NOTICE_TIME: Duration = Duration::from_secs(600);

/// A write that takes longer is reported, and views no longer wait for it. Logouts have begun to
/// fail by then.
const HANGS_AFTER: Duration = Duration::from_millis(protocol::limits::SYNC_WAIT_MS);

const FOLDER_LOST: &str = "this node has lost its folder in persistence.dir, because another process \
                           took it for crashed; restart this node";

/// The log of this process. No method waits for the disk.
pub(crate) struct LogControl {
    state: Mutex<State>,
    changed: Condvar,
    policy: RestorePolicy,
}

struct State {
    own: OwnLog,
    /// The summary on the disk, unless the disk has failed.
    synced: LogSummary,
    wants_sync: bool,
    is_closing: bool,
    /// When the writing thread began its present step; `None` while it waits for work.
    busy_since: Option<Instant>,
    status: PersistenceStatus,
    notice: Option<(String, Instant)>,
    /// The last line of [`log_restore`](Self::log_restore).
    logged_restore: String,
}

impl LogControl {
    pub(super) fn new(own: OwnLog, policy: RestorePolicy, notice: Option<String>) -> Self {
        let state = State {
            own,
            synced: LogSummary::default(),
            wants_sync: false,
            is_closing: false,
            busy_since: None,
            status: PersistenceStatus::default(),
            notice: notice.map(|notice| (notice, Instant::now())),
            logged_restore: String::new(),
        };
        Self { state: Mutex::new(state), changed: Condvar::new(), policy }
    }

    /// For the other nodes, as of the last [`review`](Self::review).
    pub(crate) fn report(&self) -> LogReport {
        self.state.lock().report()
    }

    /// The epoch of the last logged view.
    pub(crate) fn epoch(&self) -> Option<u64> {
        self.state.lock().own.summary().history.view.as_ref().map(|view| view.epoch)
    }

    /// See [`OwnLog::refuses_time`].
    pub(crate) fn refuses_time(&self, offered: Time, now: Time) -> bool {
        self.state.lock().own.refuses_time(offered, now)
    }

    /// See [`OwnLog::expires_within`].
    pub(crate) fn expires_within(&self, ms: i64, now: Time) -> bool {
        self.state.lock().own.expires_within(ms, now)
    }

    /// True if the last logged view has no other member.
    pub(crate) fn ran_alone(&self) -> bool {
        let state = self.state.lock();
        state.own.summary().history.view.as_ref().is_some_and(|view| view.members.len() == 1)
    }

    /// See [`LogHistory::last_list`](protocol::persistence::LogHistory::last_list).
    pub(crate) fn last_list(&self, saved: Option<(u64, ListState)>) -> Option<ListState> {
        self.state.lock().own.summary().history.last_list(saved)
    }

    /// See [`OwnLog::resumes_alone`].
    pub(crate) fn resumes_alone(&self) -> bool {
        self.state.lock().own.resumes_alone()
    }

    /// See [`OwnLog::is_spreading`].
    pub(crate) fn is_spreading(&self) -> bool {
        self.state.lock().own.is_spreading()
    }

    /// See [`LogSummary::is_redundant`].
    pub(crate) fn is_redundant(&self) -> bool {
        self.state.lock().own.summary().is_redundant()
    }

    /// See [`OwnLog::list_id`].
    pub(crate) fn list_id(&self) -> Option<ListId> {
        self.state.lock().own.list_id()
    }

    /// See [`OwnLog::list`].
    pub(crate) fn list(&self) -> Option<ProcessList> {
        self.state.lock().own.list()
    }

    pub(crate) fn status(&self) -> PersistenceStatus {
        let state = self.state.lock();
        let hangs = state.is_busy_for(HANGS_AFTER).then(|| {
            "the disk of persistence.dir does not answer, so logouts fail; check it".to_owned()
        });
        let notice = state.notice.as_ref().filter(|(_, since)| since.elapsed() < NOTICE_TIME);
        let notice = || notice.map(|(notice, _)| notice.clone());
        let problem = hangs.or_else(|| state.status.problem.clone()).or_else(notice);
        PersistenceStatus { problem, ..state.status.clone() }
    }

    /// A confirmation waits for the disk.
    pub(crate) fn request_sync(&self) {
        self.state.lock().wants_sync = true;
        self.changed.notify_one();
    }

    /// The next [`review`](Self::review) reads it.
    pub(crate) fn handle_list(&self, peer: MemberName, list: ProcessList) {
        self.state.lock().own.handle_list(peer, list);
    }

    /// See [`OwnLog::give_up`].
    pub(crate) fn give_up(&self, processes: &Processes, now: Time) {
        self.state.lock().own.give_up(processes, now);
    }

    /// Takes the next steps of a restore, and returns the report.
    pub(crate) fn review(&self, observed: &Observed<'_>) -> LogReport {
        let mut state = self.state.lock();
        state.own.review(observed);
        state.log_restore();
        if state.has_work() {
            self.changed.notify_one();
        }
        state.report()
    }

    /// Logs a view. True once that is done or the disk hangs, and the shards may adopt it.
    // Rule views-synced-first (J3).
    pub(crate) fn prepare_for(&self, view: &View, now: Time) -> bool {
        let mut state = self.state.lock();
        state.own.handle_view(view, now);
        let is_synced = state.own.summary().history == state.synced.history;
        self.changed.notify_one();
        is_synced || state.is_busy_for(HANGS_AFTER)
    }

    /// True if one step of the writing thread has taken this long.
    pub(super) fn is_busy_for(&self, time: Duration) -> bool {
        self.state.lock().is_busy_for(time)
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closing = true;
        self.changed.notify_one();
    }

    /// The work of the writing thread, until [`close`](Self::close). False if the next process
    /// will not find all changes.
    pub(super) fn run(&self, mut writer: Writer, stores: &impl Stores, fatal: &Fatal) -> bool {
        let mut next_flush = Instant::now();
        let mut next_cleanup = Instant::now();
        loop {
            let mut state = self.state.lock();
            if !writer.is_compacting() {
                state.busy_since = None;
                self.changed.wait_while_until(&mut state, |state| !state.has_work(), next_flush);
            }
            state.busy_since = Some(Instant::now());
            let is_closing = state.is_closing;
            drop(state);
            let is_due = Instant::now() >= next_flush;
            if is_due || is_closing {
                next_flush = Instant::now() + FLUSH_INTERVAL;
            }
            self.write(
                &mut writer,
                stores,
                if is_due || is_closing { Scope::All } else { Scope::Awaited },
            );
            // Rule free-logs-are-borrowed (J12): the log would lack every later end, and still count.
            if writer.has_failed() && writer.folder().is_lost() {
                fatal.note(FOLDER_LOST.to_owned());
            }
            if is_closing {
                self.publish(&writer);
                writer.purge_if_empty(stores);
                return self.complete(&mut writer, stores);
            }
            self.restore(&mut writer, stores);
            if Instant::now() >= next_cleanup {
                next_cleanup = Instant::now() + CLEANUP_INTERVAL;
                writer.delete_old_unreadable_logs();
            }
            writer.plan_compaction(stores.now());
            writer.compact(stores);
            self.publish(&writer);
        }
    }

    /// Does one step of the restore, if there is one.
    pub(super) fn restore(&self, writer: &mut Writer, stores: &impl Stores) {
        let Some(id) = self.state.lock().own.sessions_to_read() else { return };
        match writer.restore(id, stores) {
            Ok(Restored::Some) => return,
            Ok(Restored::None) => return self.state.lock().own.handle_interruption(),
            Ok(Restored::All) => tracing::info!("the sessions on disk are restored"),
            Err(why) => {
                let notice = format!("some sessions are not restored: their file {why}");
                tracing::error!("{notice}");
                let mut state = self.state.lock();
                state.notice = Some((notice, Instant::now()));
                if matches!(why, Unreadable::Io(error) if error.kind() != ErrorKind::NotFound) {
                    return state.own.handle_read_failure(stores.now());
                }
            }
        }
        // The file is about to be deleted.
        self.write(writer, stores, Scope::AllAwaited);
        let mut state = self.state.lock();
        state.own.handle_read(id);
        state.log_restore();
        drop(state);
        stores.handle_log_progress();
    }

    /// Flushes `scope`, or more if the log's summary has changed.
    pub(super) fn write(&self, writer: &mut Writer, stores: &impl Stores, scope: Scope) {
        let mut state = self.state.lock();
        state.wants_sync = false;
        let summary = Some(state.own.summary()).filter(|it| **it != state.synced).cloned();
        let is_asked = summary.is_some();
        let is_serving = state.own.is_member();
        let is_closing = state.is_closing;
        drop(state);
        if is_serving
            && writer.has_foreign_log()
            && let Some(summary) = &summary
        {
            writer.replace_foreign_log(summary, stores);
        }
        let before = writer.served();
        let now = stores.now();
        let is_old = now.0.abs_diff(before.0) >= SERVED_INTERVAL_MS.min(self.policy.max_age_ms / 4);
        let served = |has_changes: bool| match is_serving {
            true if has_changes || is_old || is_asked || is_closing => now,
            true | false => before,
        };
        let scope = if is_asked { Scope::AllAwaited } else { scope };
        writer.flush(stores, scope, summary.as_ref(), served);
        if let Some(summary) = summary {
            self.state.lock().synced = summary;
            stores.handle_log_progress();
        }
    }

    /// Leaves a log that the next process can use. False if the disk prevents that.
    pub(super) fn complete(&self, writer: &mut Writer, stores: &impl Stores) -> bool {
        if writer.needs_new_log() {
            writer.begin_compaction();
            while writer.is_compacting() {
                writer.compact(stores);
                self.publish(writer);
            }
        }
        self.publish(writer);
        writer.complete_set_aside() && !writer.needs_new_log()
    }

    fn publish(&self, writer: &Writer) {
        let status = writer.status();
        let mut state = self.state.lock();
        state.busy_since = state.busy_since.map(|_| Instant::now());
        match &status.problem {
            problem if *problem == state.status.problem => {}
            Some(problem) => tracing::error!("{problem}"),
            None => tracing::info!("the session log is written again"),
        }
        state.status = status;
    }
}

impl State {
    fn is_busy_for(&self, time: Duration) -> bool {
        self.busy_since.is_some_and(|since| since.elapsed() >= time)
    }

    fn has_work(&self) -> bool {
        self.wants_sync
            || self.is_closing
            || self.own.sessions_to_read().is_some()
            || *self.own.summary() != self.synced
    }

    /// Logs the stage of the restore, and what it means for requests, whenever these change.
    fn log_restore(&mut self) {
        if !tracing::enabled!(tracing::Level::DEBUG) {
            return;
        }
        let LogReport { unrestored, sessions, missing, is_established, .. } = self.own.report();
        let stage = if self.own.sessions_to_read().is_some() {
            "reading the sessions that wait to be restored"
        } else if self.own.is_spreading() {
            "spreading the sessions to their owners"
        } else if self.own.summary().set_aside().next().is_none() {
            "no sessions wait to be restored"
        } else if self.own.list_id().is_none() {
            "waiting for a stable view"
        } else if *sessions == 0 {
            "waiting for other session logs, while the cluster has gone on without a loss"
        } else if missing.is_empty() {
            "waiting for a member's list or later stop, or for the clock or the disk"
        } else {
            "waiting for the missing session logs"
        };
        let missing = Vec::from_iter(missing.values().map(|name| &name.0));
        let line = format!(
            "{stage} missing={missing:?} unrestored={unrestored:?} established={is_established}"
        );
        if line != self.logged_restore {
            tracing::debug!("restore: {line}");
            self.logged_restore = line;
        }
    }

    fn report(&self) -> LogReport {
        LogReport { is_written: self.status.bytes > 0, ..self.own.report().clone() }
    }
}
