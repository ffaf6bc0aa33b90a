//! Carries out the plan of a request: writes, creates or ends its session.

mod device;
pub(crate) mod finish_on_drop;
mod login;
mod logout;
mod remember;
mod successor;

use std::mem::take;
use std::time::Instant;

use protocol::{Ack, AckReport, TouchedCopy};
use session::{Edit, EditError, SessionKey, VersionVector};
use tokio::sync::SemaphorePermit;
use tracing::Instrument as _;

use crate::cluster::meters::{Meter, MeterSet};
use crate::error::{CommitError, Error, OpenError, Result};
use crate::limits::{UPDATE_PAUSE_MAX, UPDATE_PAUSE_MIN};
use crate::session::Session;
use crate::session::commit::finish_on_drop::FinishOnDrop;
use crate::session::key::{Codec, Register};
use crate::session::repository::failure::Failure;
use crate::session::repository::{Loaded, worst_report};
use crate::session::working_copy::plan::{Scope, SessionAction};
use crate::session::working_copy::{Action, Attempt, Undo};

impl Session {
    /// Commits the edits made so far, and loads the current state of the session. Call it in
    /// background jobs and streamed bodies. After a handler, the layer commits for you.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// const PROGRESS: replica::Register<u8> = replica::Register::new("progress");
    ///
    /// let session = replica.new_session();
    /// session.set(PROGRESS, 50)?;
    /// assert!(!session.exists());
    /// session.save().await?;
    /// assert!(session.exists());
    /// # Ok(()) }
    /// ```
    ///
    /// A commit that gives the client another id, such as a sign-in, completes even if the caller
    /// drops this future.
    ///
    /// # Errors
    /// [`CommitError`] says whether the edits may have taken effect. After `Unavailable` and `Full`
    /// they have not, and the next commit retries them. After other errors they are discarded. A
    /// sign-out is always retried.
    pub async fn save(&self) -> Result<AckReport> {
        let committed = self.commit(Scope::All).await;
        if committed.is_err() {
            // The application will not store the new credentials, so the old stamp stays right.
            self.working().plan.changed_stamp = None;
        }
        let report = committed.map_err(|failure| self.note_cause(failure))?.unwrap_or_default();
        #[cfg(feature = "testing")]
        self.repository().driver.settle_for_test().await;
        let loaded = self.reload().await;
        let mut working = self.working();
        // A step that the handler has planned meanwhile was meant for the session that it saw, even
        // if that has ended. The next commit reports it.
        if working.plan.step == SessionAction::Keep {
            match loaded {
                Ok(Loaded::Session { data, .. }) => working.rebase(*data),
                Ok(Loaded::Ended(tombstone)) => {
                    working.note_ended_elsewhere(tombstone.reason, self.repository().now());
                }
                // Keep the present copy.
                Ok(Loaded::NotFound) | Err(_) => {}
            }
        }
        Ok(report)
    }

    /// Loads the current state of this session.
    async fn reload(&self) -> Result<Loaded, Failure<OpenError>> {
        let (key, version_token) = {
            let working = self.working();
            let Some(key) = working.found.key() else { return Ok(Loaded::NotFound) };
            (key, working.version_token())
        };
        self.repository().load(key, version_token).await
    }

    /// Changes the value of a register without overwriting the change of a parallel request, and
    /// saves it.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// const SEARCHES: replica::Register<Vec<String>> = replica::Register::new("searches");
    ///
    /// let add_search = |searches: Option<Vec<String>>| {
    ///     let mut searches = searches.unwrap_or_default();
    ///     searches.insert(0, "tea".to_owned());
    ///     searches.truncate(10);
    ///     searches
    /// };
    /// session.update(SEARCHES, add_search).await?;
    /// assert_eq!(session.get(SEARCHES)?.unwrap_or_default(), ["tea"]);
    /// # Ok(()) }
    /// ```
    ///
    /// If another request writes the register meanwhile, `change` is called again with the new
    /// value, for about a second. The earlier edits of this request are [saved](Self::save) first.
    ///
    /// Two nodes may each accept an update during a network partition, or when a node hangs,
    /// crashes, joins or leaves. Keep money in a database.
    ///
    /// # Errors
    /// As for [`update_if`](Self::update_if) and [`save`](Self::save), and [`CommitError::Gone`] if
    /// another request has ended the session.
    pub async fn update<T, C: Codec<T>>(
        &self,
        key: Register<T, C>,
        mut change: impl FnMut(Option<T>) -> T,
    ) -> Result<AckReport> {
        let mut pause = UPDATE_PAUSE_MIN;
        loop {
            let existed = self.exists() && !self.working().plan.step.signs_out();
            // Also loads the current value.
            self.save().await?;
            if existed && !self.exists() {
                // The value belongs to the session that has ended, not to a new one.
                return Err(CommitError::Gone(None).into());
            }
            self.update_if(key.clone(), &mut change)?;
            match self.save().await {
                Err(Error::Commit(CommitError::Refused(EditError::Changed(_))))
                    if pause < UPDATE_PAUSE_MAX => {}
                saved => return saved,
            }
            tokio::time::sleep(pause).await;
            pause *= 2;
        }
    }

    /// Carries out the part of the plan that is in `scope`, and discards the rest. Returns the
    /// acknowledgements if anything was written.
    pub(super) async fn commit(&self, scope: Scope) -> Result<Option<AckReport>, Failure> {
        let permit = self.0.commit_lock.acquire().await.expect("it is never closed");
        let keeps_id = {
            let mut working = self.working();
            working.limit_to(scope);
            working.keeps_id()
        };
        if keeps_id {
            return self.run_next_action().await;
        }
        // If the caller is dropped, for example by a timeout, a sign-in must not leave two
        // sessions, or a client without its new id.
        let locked = LockedSession::new(self, permit);
        FinishOnDrop::new(&self.repository().spawner, async move {
            let session = &locked.0;
            session.rebase_before_renewal().await?;
            let step = session.working().plan.step.clone();
            let mut ended = None;
            if step == SessionAction::SignOut {
                ended = Box::pin(session.log_out()).await?;
            } else if step.signs_out() {
                session.end_unknown().await?;
            }
            // After a logout, the later edits create a session.
            let created = session.run_next_action().await?;
            Ok(ended.into_iter().chain(created).reduce(worst_report))
        })
        .await
    }

    /// Writes, creates or ends the session. If the plan is empty, the request still counts as a
    /// use. The caller holds `commit_lock`.
    pub(super) async fn run_next_action(&self) -> Result<Option<AckReport>, Failure> {
        let action = self.working().take_attempt()?.map(|attempt| {
            let span = tracing::debug_span!("commit", edits = attempt.action.edit_count());
            // Each future is boxed, so that a read has a small one, and a write none for a login.
            Box::pin(self.run_attempt(attempt)).instrument(span)
        });
        let Some(action) = action else {
            self.touch();
            return Ok(None);
        };
        let report = action.await?;
        self.working().note_success(report);
        Ok(Some(report))
    }

    async fn run_attempt(&self, attempt: Attempt) -> Result<AckReport, Failure> {
        let commit = self.start_commit(attempt.undo);
        let end_others_of = attempt.end_others_of.as_ref();
        let committed = match attempt.action {
            Action::Create(mut new) => {
                return Box::pin(self.log_in(&mut new, end_others_of, commit)).await;
            }
            Action::Write { key, context, edits } => self.write(key, context, edits).await,
            Action::End { key, context, device } => Box::pin(self.end(key, context, device)).await,
            Action::Nothing => Ok(AckReport::default()),
        };
        let report = match committed {
            Ok(report) => self.repository().count_other_side(report),
            Err(failure) => return Err(commit.fail(failure)),
        };
        commit.succeed(report);
        match end_others_of {
            Some(user) => Ok(worst_report(report, Box::pin(self.end_others(user)).await?)),
            None => Ok(report),
        }
    }

    /// Records the time of use, at intervals. It does not wait for the touch, and ignores a session
    /// that has ended meanwhile.
    pub(super) fn touch(&self) {
        let now = self.repository().now();
        let (key, context, copy) = {
            let working = self.working();
            let is_use = working.options.prolongs && !working.options.defers_use;
            let prolongs = is_use && !working.found.is_unavailable();
            let needs_touch = prolongs && working.data.needs_touch(now);
            let Some(key) = working.found.key().filter(|_| needs_touch) else { return };
            (key, working.found.context.clone(), TouchedCopy::of(&working.data))
        };
        if self.repository().touch(key, context, copy) {
            self.working().data.last_access = now;
        }
        self.touch_refresh_token(copy);
    }

    pub(super) fn ack_level(&self) -> Ack {
        let own = self.working().options.ack_level;
        own.unwrap_or_else(|| self.repository().config.replication().ack)
    }

    async fn write(
        &self,
        key: SessionKey,
        context: VersionVector,
        mut edits: Vec<Edit>,
    ) -> Result<AckReport, Failure> {
        if let Some(mark) = self.repository().missing_example_mark(&self.working().data.attributes)
        {
            edits.push(mark);
        }
        let now = self.repository().now();
        let for_siblings = self.working().options.edits_device.then(|| edits.clone());
        let receipt = self.repository().write(key, context, edits, self.ack_level()).await?;
        if let Some(edits) = for_siblings {
            // The edits have taken effect in part.
            Box::pin(self.write_to_siblings(key, &edits)).await.or(Err(CommitError::Unknown))?;
        }
        let copy = TouchedCopy::of(&self.working().data);
        let is_touched = self.working().note_write(&receipt, now);
        if is_touched {
            self.touch_refresh_token(copy);
        }
        Ok(receipt.report)
    }

    /// If the next commit continues the session under another id, first merges concurrent writes.
    /// Otherwise a role that was just revoked would be back.
    async fn rebase_before_renewal(&self) -> Result<(), Failure> {
        if !self.is_available() || self.working().plan.step != SessionAction::Renew {
            return Ok(());
        }
        let loaded = self.reload().await.map_err(|failure| Failure::unavailable(failure.cause))?;
        let mut working = self.working();
        // The commit reports that.
        working.found.has_ended = matches!(loaded, Loaded::Ended(_));
        let Loaded::Session { data, .. } = loaded else { return Ok(()) };
        if data.version == working.found.context || working.plan.step != SessionAction::Renew {
            return Ok(());
        }
        Ok(working.try_rebase(*data)?)
    }

    /// Starts to measure the write that decides whether an attempt succeeds.
    fn start_commit(&self, undo: Undo) -> RunningCommit<'_> {
        let counter: fn(&MeterSet) -> &Meter = |set| &set.commits_unknown;
        RunningCommit { session: self, undo, started: Instant::now(), counter }
    }

    /// Keeps the cause of a failure for the response, and returns the error for the application.
    pub(super) fn note_cause(&self, failure: Failure) -> CommitError {
        self.working().done.failure_cause = failure.cause;
        failure.error
    }
}

/// Holds the `commit_lock` of a session without borrowing it.
struct LockedSession(Session);

impl LockedSession {
    fn new(session: &Session, permit: SemaphorePermit<'_>) -> Self {
        permit.forget();
        Self(session.clone())
    }
}

impl Drop for LockedSession {
    fn drop(&mut self) {
        self.0.0.commit_lock.add_permits(1);
    }
}

/// Measures a commit and counts its result. Without a result, the request was cancelled.
pub(super) struct RunningCommit<'s> {
    session: &'s Session,
    undo: Undo,
    started: Instant,
    counter: fn(&MeterSet) -> &Meter,
}

impl RunningCommit<'_> {
    pub(super) fn succeed(mut self, report: AckReport) {
        self.counter = if report.is_reached() {
            |set| &set.commits_ok
        } else {
            |set| &set.commits_under_replicated
        };
    }

    /// Gives the working copy back what the failure leaves of the plan.
    pub(super) fn fail(mut self, failure: Failure) -> Failure {
        self.counter = match failure.error {
            CommitError::Gone(_) => |set| &set.commits_ended,
            CommitError::Refused(_) | CommitError::TooManySessions | CommitError::TooLate => {
                |set| &set.commits_refused
            }
            CommitError::Full => |set| &set.commits_full,
            CommitError::Unavailable => |set| &set.commits_unavailable,
            CommitError::Unknown => |set| &set.commits_unknown,
        };
        let repository = self.session.repository();
        let mut working = self.session.working();
        working.note_failure(take(&mut self.undo), &failure.error, |user| {
            repository.generate_id(user)
        });
        failure
    }
}

impl Drop for RunningCommit<'_> {
    fn drop(&mut self) {
        let set: &MeterSet = &self.session.repository().driver.meters;
        (self.counter)(set).count();
        set.commit_durations.record(self.started.elapsed());
    }
}
