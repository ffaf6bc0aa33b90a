//! What the node asks of the thread that writes its log, and what that thread has done.

use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use protocol::persistence::{DiscardReason, LogHistory, LogStatus, OwnLog, RestorePolicy};
use protocol::{Rule, View};
use session::{Slot, Time};

use super::writer::{Scope, Writer};
use super::{PersistenceStatus, Stores};
use crate::limits::SHARDS;

/// How often all changes are written. With the time for the sync, a crash loses a second at most.
const FLUSH_INTERVAL: Duration = Duration::from_millis(750);

/// How often an idle node records that it still serves, in milliseconds.
const SERVED_INTERVAL_MS: u64 = 60_000;

/// How long `/health` reports what was wrong with the log at the start.
const NOTICE_TIME: Duration = Duration::from_secs(600);

/// A write that takes longer is reported, and views no longer wait for it. Logouts have begun to
/// fail by then.
const HANGS_AFTER: Duration = Duration::from_millis(protocol::limits::SYNC_WAIT_MS);

/// The log of this process. No method waits for the disk.
pub(crate) struct LogControl {
    state: Mutex<State>,
    changed: Condvar,
    pub(crate) policy: RestorePolicy,
}

struct State {
    own: OwnLog,
    /// The history on the disk, unless the disk has failed.
    synced: LogHistory,
    /// Set until the sessions are gone from the memory and the disk.
    discard: Option<DiscardReason>,
    is_serving: bool,
    wants_sync: bool,
    is_closing: bool,
    /// When the writing thread began its present step; `None` while it waits for work.
    busy_since: Option<Instant>,
    status: PersistenceStatus,
    notice: Option<(String, Instant)>,
}

impl LogControl {
    pub(super) fn new(own: OwnLog, policy: RestorePolicy, notice: Option<String>) -> Self {
        let state = State {
            own,
            synced: LogHistory::default(),
            discard: None,
            is_serving: false,
            wants_sync: false,
            is_closing: false,
            busy_since: None,
            status: PersistenceStatus::default(),
            notice: notice.map(|notice| (notice, Instant::now())),
        };
        Self { state: Mutex::new(state), changed: Condvar::new(), policy }
    }

    pub(crate) fn log_status(&self) -> LogStatus {
        self.state.lock().own.status().clone()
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

    /// For a node without a cluster: gives up the sessions of the log if they do not count.
    pub(crate) fn review(&self, others: &[&LogStatus], waited_ms: u64, now: Time) {
        let mut state = self.state.lock();
        if state.discard.is_none() {
            state.discard = state.own.review(others, waited_ms, &self.policy, now);
            self.changed.notify_one();
        }
    }

    /// Gives up the sessions of the log. True once that is done, and this process may join.
    // Rule only-ends-join (J4).
    pub(crate) fn prepare_to_join(&self) -> bool {
        let mut state = self.state.lock();
        if state.own.status().waits() && !self.policy.rules.off(Rule::OnlyEndsJoin) {
            state.discard.get_or_insert(DiscardReason::ClusterRuns);
            self.changed.notify_one();
        }
        state.discard.is_none()
    }

    /// Logs a view. True once that is done or the disk hangs, and the shards may adopt it.
    // Rule views-synced-first (J3).
    pub(crate) fn prepare_for(&self, view: &View) -> bool {
        let mut state = self.state.lock();
        if state.discard.is_some() {
            return false;
        }
        let waited = state.own.status().waits();
        state.own.handle_view(view);
        let LogStatus { history, .. } = state.own.status();
        let is_member = view.members.iter().any(|it| Some(&it.start) == history.starts.last());
        let is_synced = *history == state.synced;
        if waited && !state.own.status().waits() {
            tracing::info!("the sessions in the log are restored");
        }
        state.is_serving = is_member && !view.is_restoring();
        self.changed.notify_one();
        is_synced || state.is_busy_for(HANGS_AFTER) || self.policy.rules.off(Rule::ViewsSyncedFirst)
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
    pub(super) fn run(&self, mut writer: Writer, stores: &impl Stores) -> bool {
        let mut next_flush = Instant::now();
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
            if is_closing {
                return self.complete(&mut writer, stores);
            }
            writer.plan_compaction();
            writer.compact(stores);
            self.publish(&writer);
        }
    }

    /// Does what was asked for, and at least `scope`.
    pub(super) fn write(&self, writer: &mut Writer, stores: &impl Stores, scope: Scope) {
        let mut state = self.state.lock();
        state.wants_sync = false;
        let history = state.own.status().history.clone();
        let discard = state.discard.clone();
        let is_asked = discard.is_some() || history != state.synced;
        let (is_serving, is_closing) = (state.is_serving, state.is_closing);
        drop(state);
        let discarded = discard.as_ref().map_or(0, |_| discard_sessions(stores));
        let (before, now) = (writer.served(), stores.now());
        let is_old = now.0.abs_diff(before.0) >= SERVED_INTERVAL_MS.min(self.policy.max_age_ms / 4);
        let served = |has_changes: bool| match is_serving {
            true if has_changes || is_old || is_asked || is_closing => now,
            true | false => before,
        };
        writer.flush(stores, if is_asked { Scope::AllAwaited } else { scope }, &history, served);
        let mut state = self.state.lock();
        state.synced = history;
        if let Some(reason) = discard {
            state.handle_discarded(&reason, discarded);
        }
        drop(state);
        if is_asked {
            stores.handle_log_progress();
        }
    }

    /// Leaves a log that the next process can use. False if the disk prevents that.
    pub(super) fn complete(&self, writer: &mut Writer, stores: &impl Stores) -> bool {
        if writer.begin_needed_log() {
            while writer.is_compacting() {
                writer.compact(stores);
                self.publish(writer);
            }
        }
        self.publish(writer);
        !writer.needs_new_log()
    }

    fn publish(&self, writer: &Writer) {
        let status = writer.status();
        let mut state = self.state.lock();
        state.busy_since = state.busy_since.map(|_| Instant::now());
        match &status.problem {
            problem if *problem == state.status.problem => {}
            Some(problem) => tracing::error!("{problem}"),
            None => tracing::info!("the log of sessions is written again"),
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
            || self.discard.is_some()
            || self.own.status().history != self.synced
    }

    fn handle_discarded(&mut self, reason: &DiscardReason, sessions: usize) {
        self.own.handle_discarded(reason);
        self.discard = None;
        let text = format!("the sessions in the log ({sessions}) are not restored: {reason}");
        match reason {
            DiscardReason::ClusterRuns | DiscardReason::LeftBehind => tracing::info!("{text}"),
            // The other nodes may well be running.
            DiscardReason::TooOld => tracing::warn!("{text}"),
            DiscardReason::Missing(_) | DiscardReason::ClockBehind => {
                tracing::error!("{text}");
                self.notice = Some((text, Instant::now()));
            }
        }
    }
}

/// Returns their number.
fn discard_sessions(stores: &impl Stores) -> usize {
    let now = stores.now();
    let discard = |slot: Slot| {
        let shard = usize::from(slot.number() / (Slot::COUNT / SHARDS));
        stores.with_store(shard, |store| store.discard_sessions(slot, now))
    };
    (0..Slot::COUNT).filter_map(Slot::new).map(discard).sum()
}
