//! Carries out the plan of a request: writes, creates or ends its session.

use std::mem::take;
use std::time::Instant;

use protocol::{Ack, AckReport};
use session::{Edit, EditError, EndReason, SessionKey, Time, UserName, VersionVector};
use tracing::Instrument as _;

use crate::cluster::meters::{Meter, MeterSet, Meters};
use crate::error::{CommitError, Error, OpenError, Result};
use crate::limits::{UPDATE_PAUSE_MAX, UPDATE_PAUSE_MIN};
use crate::session::Session;
use crate::session::finish_on_drop::FinishOnDrop;
use crate::session::key::{Codec, Register};
use crate::session::plan::{Scope, Step};
use crate::session::refresh_cookie::CookieChange;
use crate::session::repository::{Loaded, worst_report};
use crate::session::successor::Successor;
use crate::session::working_copy::{Action, Attempt};

impl Session {
    /// Commits the edits made so far and loads the current state of the session. The layer commits
    /// automatically at the end of a request.
    ///
    /// A commit that gives the client another id, such as a sign-in, completes even if the caller
    /// drops this future.
    ///
    /// # Errors
    /// [`CommitError`] says whether the edits may have taken effect. After `Unavailable` and `Full`
    /// they have not, and the next commit retries them. After other errors they are discarded. A
    /// sign-out is always retried.
    pub async fn save(&self) -> Result<AckReport> {
        let report = self.commit(Scope::All).await?.unwrap_or_default();
        let loaded = self.reload().await;
        let mut working = self.working();
        // A step that the handler has planned meanwhile was meant for the session that it saw, even
        // if that has ended. The next commit reports it.
        if working.plan.step == Step::Keep {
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
    async fn reload(&self) -> Result<Loaded, OpenError> {
        let (key, version_token) = {
            let working = self.working();
            let Some(key) = working.found.key() else { return Ok(Loaded::NotFound) };
            (key, working.version_token())
        };
        self.repository().load(key, version_token).await
    }

    /// Replaces the value of a register by the result of `change`, and saves it. If another request
    /// writes the register meanwhile, calls `change` again with the new value, for about a second.
    ///
    /// The earlier edits of this request are [saved](Self::save) first.
    ///
    /// ```
    /// # async fn buy(session: &replica::Session) -> replica::Result<()> {
    /// const CREDIT: replica::Register<u32> = replica::Register::new("credit");
    /// session.update(CREDIT, |credit| credit.unwrap_or(100).saturating_sub(7)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`update_if`](Self::update_if) and [`save`](Self::save), and [`CommitError::Gone`] if
    /// the session has ended.
    pub async fn update<T, C: Codec<T>>(
        &self,
        key: Register<T, C>,
        mut change: impl FnMut(Option<T>) -> T,
    ) -> Result<AckReport> {
        let mut pause = UPDATE_PAUSE_MIN;
        loop {
            let existed = self.exists();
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
    pub(crate) async fn commit(&self, scope: Scope) -> Result<Option<AckReport>, CommitError> {
        let commit_lock = self.0.commit_lock.clone().lock_owned().await;
        let keeps_id = {
            let mut working = self.working();
            working.limit_to(scope);
            working.keeps_id()
        };
        if keeps_id {
            return self.attempt().await;
        }
        // If the caller is dropped, for example by a timeout, a sign-in must not leave two
        // sessions, or a client without its new id.
        let session = self.clone();
        FinishOnDrop::new(async move {
            let _lock = commit_lock;
            session.carry_out().await
        })
        .await
    }

    /// The last commit of a request. Nothing retries it, so after an error it carries out the
    /// endings of the plan on their own.
    #[cfg(feature = "axum")]
    pub(crate) async fn commit_last(&self, scope: Scope) -> Result<Option<AckReport>, CommitError> {
        let (signs_in, others_of) = {
            let working = self.working();
            let signs_in = matches!(working.plan.step, Step::SignIn { .. });
            (signs_in, working.plan.must_end_others_of(working.proven_user()))
        };
        let committed = self.commit(scope).await;
        if committed.is_ok() {
            return committed;
        }
        if let Some(user) = others_of {
            // The other devices are signed out even without a new id for this one. The client gets
            // the first error either way.
            let _ = Box::pin(self.end_others(&user)).await;
        }
        if signs_in && self.working().plan.step.signs_out() {
            Box::pin(self.commit(Scope::Endings)).await?;
        }
        committed
    }

    /// Carries out a plan that changes the id of the client. The caller holds `commit_lock`.
    async fn carry_out(&self) -> Result<Option<AckReport>, CommitError> {
        self.rebase_before_renewal().await?;
        let step = self.working().plan.step.clone();
        let mut ended = None;
        if step == Step::SignOut {
            // End all that could sign the visitor in again. The later edits then create a session.
            self.working().done.has_signed_out = true;
            let refresh_tokens_ended = self.end_refresh_tokens(EndReason::Logout);
            ended = self.attempt().await?;
            self.end_unknown().await?;
            refresh_tokens_ended.await?;
            Box::pin(self.end_renewal()).await?;
            self.working().note_sign_out();
        } else if step.signs_out() {
            self.end_unknown().await?;
        }
        let created = self.attempt().await?;
        Ok(ended.into_iter().chain(created).reduce(worst_report))
    }

    /// Executes the next action of the plan. Without one, the request still counts as a use.
    async fn attempt(&self) -> Result<Option<AckReport>, CommitError> {
        let attempt = self.working().take_attempt()?;
        let Some(attempt) = attempt else {
            self.touch();
            return Ok(None);
        };
        let span = tracing::debug_span!("commit", edits = attempt.action.edit_count());
        // Boxed, so that requests that only read have a small future.
        Box::pin(self.execute(attempt).instrument(span)).await.map(Some)
    }

    async fn execute(&self, mut attempt: Attempt) -> Result<AckReport, CommitError> {
        let repository = self.repository();
        let timer = CommitTimer::start(&repository.driver.meters);
        let committed = match &mut attempt.action {
            Action::Write { key, context, edits } => {
                self.write(*key, take(context), take(edits)).await
            }
            // Boxed: these futures are large and rarely needed.
            Action::Create(new) => {
                if attempt.end_others_of.is_some() {
                    Box::pin(self.keep_refresh_token(new)).await;
                }
                Box::pin(self.replace(new)).await
            }
            Action::End { key, context } => Box::pin(self.end(*key, take(context))).await,
            Action::Nothing => Ok(AckReport::default()),
        };
        timer.stop(&committed);
        let report = match committed {
            Ok(report) => report,
            Err(error) => {
                self.working().note_failure(attempt, &error, |user| repository.generate_id(user));
                return Err(error);
            }
        };
        if let Action::Create(new) = &attempt.action {
            self.end_replaced_refresh_token(new).await;
        }
        let others = match &attempt.end_others_of {
            Some(user) => Box::pin(self.end_others(user)).await,
            None => Ok(report),
        };
        if let Action::Create(new) = &attempt.action {
            self.create_refresh_token(new).await;
        }
        let report = worst_report(report, others?);
        self.working().note_success(report);
        Ok(report)
    }

    /// Records the time of use, at intervals. It does not wait for the touch, and ignores a session
    /// that has ended meanwhile.
    pub(crate) fn touch(&self) {
        let now = self.repository().now();
        let (key, context) = {
            let working = self.working();
            let prolongs = working.options.prolongs && !working.found.is_unavailable();
            let needs_touch = prolongs && working.data.needs_touch(now);
            let Some(key) = working.found.key().filter(|_| needs_touch) else { return };
            (key, working.found.context.clone())
        };
        if self.repository().touch(key, context) {
            self.working().data.last_access = now;
        }
    }

    pub(super) fn ack_level(&self) -> Ack {
        let own = self.working().options.ack_level;
        own.unwrap_or_else(|| self.repository().config.replication().ack)
    }

    async fn write(
        &self,
        key: SessionKey,
        context: VersionVector,
        edits: Vec<Edit>,
    ) -> Result<AckReport, CommitError> {
        let now = self.repository().now();
        let receipt = self.repository().write(key, context, edits, self.ack_level()).await?;
        self.working().note_write(&receipt, now);
        Ok(receipt.report)
    }

    /// If the next commit continues the session under another id, first merges concurrent writes.
    /// Otherwise a role that was just revoked would be back.
    async fn rebase_before_renewal(&self) -> Result<(), CommitError> {
        if !self.is_available() || self.working().plan.step != Step::Renew {
            return Ok(());
        }
        let loaded = self.reload().await.map_err(|_| CommitError::Unavailable)?;
        // If it has ended, the commit reports that.
        let Loaded::Session { data, .. } = loaded else { return Ok(()) };
        let mut working = self.working();
        if data.version == working.found.context || working.plan.step != Step::Renew {
            return Ok(());
        }
        working.try_rebase(*data)
    }

    async fn end(&self, key: SessionKey, context: VersionVector) -> Result<AckReport, CommitError> {
        let repository = self.repository();
        let is_signed_in = self.working().stored_user().is_some();
        // A parallel request may have renewed the session since this one opened it.
        let earlier_end =
            async { if is_signed_in { repository.driver.end_reason(key).await } else { None } };
        let end = async { repository.end(key, context, EndReason::Logout).await };
        // The end of its refresh token has gone ahead, and looks like this logout to the read.
        let is_remembered = self.working().refresh_cookie.change == CookieChange::Delete;
        let (is_replaced, report) = if is_remembered || repository.driver.owns(key) {
            (earlier_end.await == Some(EndReason::Rotated), end.await)
        } else {
            // Both go to an owner, in this order. If the logout overtakes the read, it hides
            // whether the session was replaced.
            let (earlier_end, report) = tokio::join!(biased; earlier_end, end);
            (matches!(earlier_end, Some(EndReason::Rotated | EndReason::Logout)), report)
        };
        let report = report?;
        let mut working = self.working();
        let replaced_id = working.found.id().filter(|_| is_replaced).cloned();
        working.note_end(replaced_id);
        Ok(report.unwrap_or_default())
    }

    /// Ends the session that the client named, although no node knew it: another cluster may.
    // Rule logout-outlasts-merge (D13).
    async fn end_unknown(&self) -> Result<(), CommitError> {
        let Some((key, version_token)) = self.working().found.unknown.clone() else {
            return Ok(());
        };
        let seen = version_token.unwrap_or_default().version;
        self.repository().end(key, seen, EndReason::Logout).await?;
        self.working().found.unknown = None;
        Ok(())
    }

    /// For a sign-out with a replaced id: ends the session whose cookies may still be on their way,
    /// unless it began with a sign-in. Otherwise a planted id could sign its victim out.
    async fn end_renewal(&self) -> Result<(), CommitError> {
        for key in self.replaced_keys() {
            self.repository().sign_out_successor(key, Successor::is_renewal).await?;
        }
        Ok(())
    }

    /// Ends all sessions of the user that began before this one, then any others that are known. If
    /// this one has ended too, ends all.
    // Rule sign-out-everywhere (D8).
    pub(super) async fn end_others(&self, user: &UserName) -> Result<AckReport, CommitError> {
        let (own, time) = {
            let working = self.working();
            let own = working.found.key().filter(|_| working.stored_user() == Some(user));
            (own, own.map_or(Time(u64::MAX), |_| working.data.header.created.hlc.time()))
        };
        let repository = self.repository();
        let mut report = repository.end_before(user, time).await?;
        // The clock of another node may have been ahead when they began.
        for session in repository.list(user.key()).await? {
            if Some(session.key) != own {
                let ended = repository.force_end(session.key).await?;
                report = worst_report(report, ended.unwrap_or_default());
            }
        }
        Ok(report)
    }
}

/// Measures a commit and counts its result. Without a result, the request was cancelled.
struct CommitTimer<'a> {
    meters: &'a Meters,
    started: Instant,
    counter: fn(&MeterSet) -> &Meter,
}

impl<'a> CommitTimer<'a> {
    fn start(meters: &'a Meters) -> Self {
        Self { meters, started: Instant::now(), counter: |set| &set.commits_unknown }
    }

    fn stop(mut self, committed: &Result<AckReport, CommitError>) {
        self.counter = match committed {
            Ok(report) if report.is_reached() => |set| &set.commits_ok,
            Ok(_) => |set| &set.commits_under_replicated,
            Err(CommitError::Gone(_)) => |set| &set.commits_ended,
            Err(CommitError::Refused(_) | CommitError::TooManySessions | CommitError::TooLate) => {
                |set| &set.commits_refused
            }
            Err(CommitError::Full) => |set| &set.commits_full,
            Err(CommitError::Unavailable) => |set| &set.commits_unavailable,
            Err(CommitError::Unknown) => |set| &set.commits_unknown,
        };
    }
}

impl Drop for CommitTimer<'_> {
    fn drop(&mut self) {
        let set: &MeterSet = self.meters;
        (self.counter)(set).count();
        set.commit_durations.record(self.started.elapsed());
    }
}
