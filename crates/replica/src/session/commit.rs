//! Commits the changes of a request: creates, writes, replaces or ends its session.

use std::time::Instant;

use protocol::limits::EDITS_MAX;
use protocol::{
    Ack, AckReport, Commit, CommitOutcome, CommitReceipt, Lifecycle, OpenOutcome, RENEWED,
};
use session::{
    AttributeName, Edit, EditError, EndReason, SessionHeader, SessionId, SessionKey, VersionVector,
};
use tracing::Instrument as _;

use crate::cluster::driver::{Creation, millis};
use crate::cluster::meters::{Meter, MeterSet, Meters};
use crate::error::{CommitError, Error, Result};
use crate::limits::{UPDATE_PAUSE_MAX, UPDATE_PAUSE_MIN};
use crate::replica::Replica;
use crate::session::Session;
use crate::session::finish_on_drop::FinishOnDrop;
use crate::session::form_key;
use crate::session::key::{Codec, Register};
use crate::session::remember::start_once;
use crate::session::successor::MADE_FROM;
use crate::session::working_copy::{Changes, Keep, State};

/// Maximum size of the attribute that marks a renewed session.
const RENEWED_BYTES: usize = 64;

/// Maximum size of the attribute that names what a session was made from.
const MADE_FROM_BYTES: usize = 80;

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
        let report = self.commit(Keep::All).await?.unwrap_or_default();
        let Some(opened) = self.reload().await else { return Ok(report) };
        let mut working = self.working();
        // Changes that the handler requested meanwhile were meant for the session that it saw, even
        // if that has ended. The next commit reports it.
        if working.state == State::Open {
            match opened {
                OpenOutcome::Session { session, .. } => working.rebase(*session),
                OpenOutcome::Ended(tombstone) => {
                    let now = self.driver().clock.cluster_time();
                    working.note_ended_elsewhere(tombstone.reason, now);
                }
                // Keep the present copy.
                OpenOutcome::NotFound | OpenOutcome::Unavailable => {}
            }
        }
        Ok(report)
    }

    /// Loads the current state of this session; `None` if it does not exist.
    async fn reload(&self) -> Option<OpenOutcome> {
        let (key, token) = {
            let working = self.working();
            (working.key?, working.token())
        };
        Some(self.0.replica.load(key, token).await)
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

    /// Commits the changes selected by `keep` and discards the others. Returns the acknowledgements
    /// if anything was written.
    pub(crate) async fn commit(&self, keep: Keep) -> Result<Option<AckReport>, CommitError> {
        let commit_lock = self.0.commit_lock.clone().lock_owned().await;
        let (is_dirty, keeps_id) = {
            let mut working = self.working();
            working.keep(keep);
            let is_dirty = working.is_dirty() || working.state == State::SignedOut;
            (is_dirty, working.key.is_some() && working.state == State::Open)
        };
        if keeps_id || !is_dirty {
            return self.commit_locked().await;
        }
        // If the caller is dropped, for example by a timeout, a sign-in must not leave two
        // sessions, or a client without its new id.
        let session = self.clone();
        FinishOnDrop::new(async move {
            let _lock = commit_lock;
            session.rebase_before_renewal().await?;
            session.commit_locked().await
        })
        .await
    }

    /// The caller holds the lock `commit_lock`.
    async fn commit_locked(&self) -> Result<Option<AckReport>, CommitError> {
        if self.working().state == State::SignedOut {
            return Box::pin(self.commit_sign_out()).await;
        }
        if self.working().signs_out() {
            Box::pin(self.end_unknown()).await?;
        }
        self.commit_changes().await
    }

    /// Ends all that could sign the visitor in again. Then stores the later edits in a new session.
    async fn commit_sign_out(&self) -> Result<Option<AckReport>, CommitError> {
        let token_ended = {
            let mut working = self.working();
            working.has_signed_out = true;
            working.browser_token.end(&self.0.replica, EndReason::Logout)
        };
        let ended = self.commit_changes().await?;
        self.end_unknown().await?;
        token_ended.await?;
        self.end_renewal().await?;
        self.working().note_sign_out();
        let created = self.commit_changes().await?;
        Ok(ended.into_iter().chain(created).reduce(worst_report))
    }

    async fn commit_changes(&self) -> Result<Option<AckReport>, CommitError> {
        let changes = self.working().take_changes()?;
        let Some(changes) = changes else {
            self.touch();
            return Ok(None);
        };
        let span = tracing::debug_span!("commit", edits = changes.edits.len());
        // Boxed, so that requests that only read have a small future.
        Box::pin(self.execute(changes).instrument(span)).await
    }

    /// Ends the session that the client named, although no node knew it: another cluster may.
    // Rule logout-outlasts-merge (D13).
    async fn end_unknown(&self) -> Result<(), CommitError> {
        let Some((key, token)) = self.working().unknown.clone() else { return Ok(()) };
        let seen = token.map(|token| token.version).unwrap_or_default();
        self.0.replica.end(key, seen, EndReason::Logout).await?;
        self.working().unknown = None;
        Ok(())
    }

    /// If the next commit continues the session under another id, first merges concurrent writes.
    /// Otherwise a role that was just revoked would be back.
    async fn rebase_before_renewal(&self) -> Result<(), CommitError> {
        if !self.is_available() || self.working().state != State::Renewing {
            return Ok(());
        }
        let latest = match self.reload().await {
            Some(OpenOutcome::Session { session, .. }) => *session,
            Some(OpenOutcome::Unavailable) => return Err(CommitError::Unavailable),
            // The commit reports it.
            Some(OpenOutcome::Ended(_) | OpenOutcome::NotFound) | None => return Ok(()),
        };
        let mut working = self.working();
        if latest.version == working.context || working.state != State::Renewing {
            return Ok(());
        }
        working.try_rebase(latest)
    }

    async fn execute(&self, mut changes: Changes) -> Result<Option<AckReport>, CommitError> {
        let timer = CommitTimer::start(&self.driver().meters);
        if changes.end_others_of.is_some() {
            Box::pin(self.keep_refresh_token(&mut changes)).await;
        }
        let committed = match (&changes.state, changes.key) {
            (State::Open, Some(key)) => self.write(key, &mut changes).await,
            (State::SignedOut, Some(key)) => self.end(key, &changes).await,
            // Only the other sessions of the user are left to end.
            (State::SignedOut, None) => Ok(AckReport::default()),
            // Boxed: this future is large and rarely needed.
            (State::Open, None) | (State::SigningIn { .. } | State::Renewing, _) => {
                Box::pin(self.replace(&mut changes)).await
            }
        };
        timer.stop(&committed);
        let report = match committed {
            Ok(report) => report,
            Err(error) => {
                let generate = |_| self.0.replica.shared.generate_id(changes.user.as_ref());
                let fresh_id = changes.promised_id.as_ref().map(generate);
                self.working().note_failure(changes, &error, fresh_id);
                return Err(error);
            }
        };
        let is_new = changes.state != State::Open || changes.key.is_none();
        if is_new {
            self.end_refresh_token(&changes).await;
        }
        let others = match &changes.end_others_of {
            Some(user) => Box::pin(self.end_others(user)).await,
            None => Ok(report),
        };
        if is_new {
            self.create_refresh_token(&changes).await;
        }
        let report = worst_report(report, others?);
        let mut working = self.working();
        working.end_others_of = None;
        working.report = Some(working.report.map_or(report, |other| worst_report(other, report)));
        Ok(Some(report))
    }

    /// Records the time of use, at intervals. It does not wait for the touch, and ignores a session
    /// that has ended meanwhile.
    pub(crate) fn touch(&self) {
        let driver = self.driver();
        let now = driver.clock.cluster_time();
        let (key, context) = {
            let working = self.working();
            let prolongs = working.prolongs && !working.is_unavailable;
            let needs_touch = prolongs && working.data.needs_touch(now);
            let Some(key) = working.key.filter(|_| needs_touch) else { return };
            (key, working.context.clone())
        };
        let (lifecycle, level) = (Lifecycle::Keep, Ack::Local);
        let commit = Commit { key, lifecycle, context, edits: Vec::new(), level };
        if driver.commit_detached(commit) {
            self.working().data.last_access = now;
        }
    }

    fn ack_level(&self) -> Ack {
        let own = self.working().ack_level;
        own.unwrap_or_else(|| self.0.replica.shared.config.replication().ack)
    }

    async fn write(
        &self,
        key: SessionKey,
        changes: &mut Changes,
    ) -> Result<AckReport, CommitError> {
        let driver = self.driver();
        let now = driver.clock.cluster_time();
        let level = self.ack_level();
        let (context, edits) = (changes.context.clone(), std::mem::take(&mut changes.edits));
        let commit = Commit { key, lifecycle: Lifecycle::Keep, context, edits, level };
        let acked = into_receipt(driver.commit(commit).await)?;
        self.working().note_write(&acked, now);
        Ok(acked.report)
    }

    /// Creates a session, then ends the session that it replaces, if any, at the level `all`. The
    /// old id does not lead to the new one.
    // Rule login-rotates-id (D2).
    async fn replace(&self, changes: &mut Changes) -> Result<AckReport, CommitError> {
        // A concurrent sign-in gives the browser another id. An id from this request would
        // overwrite it.
        let rotated = Some(EndReason::Rotated);
        if changes.state == State::Open && self.working().ended == rotated {
            return Err(CommitError::Gone(rotated));
        }
        let generate = || self.0.replica.shared.generate_id(changes.user.as_ref());
        let id = changes.promised_id.clone().unwrap_or_else(generate);
        let successor = self.successor_to_replace(changes).await;
        if let Some(successor) = successor.as_ref().filter(|_| !self.working().starts_empty) {
            successor.pass_attributes_to(&mut changes.edits);
        }
        let same_user = changes.key.filter(|_| changes.keeps_user);
        let replaces = successor.as_ref().map(|successor| successor.key).or(same_user);
        let (header, acked) = self.create(&id, changes, replaces).await?;
        if let Some(successor) = successor {
            self.0.replica.end_successor(successor).await;
        }
        let mut report = acked.report;
        if let Some(old) = changes.key {
            let ended = self.0.replica.end(old, changes.context.clone(), EndReason::Rotated);
            match ended.await.and_then(|ended| ended.ok_or(CommitError::Gone(None))) {
                Ok(ended) => report = worst_report(report, ended),
                // The new session is not a copy of the old one, so it may outlive it.
                Err(CommitError::Gone(_)) if self.working().is_unavailable => {}
                Err(CommitError::Gone(_))
                    if self
                        .joins_parallel_sign_in(changes, old, (id.key(), header.created))
                        .await => {}
                Err(error) => {
                    // No client learns the id of the new session, so end it. The client keeps its
                    // old session, unless that was ended elsewhere, perhaps by a logout: a copy of
                    // it must not outlive the logout.
                    let _ = self.0.replica.end(id.key(), acked.version, EndReason::Rotated).await;
                    return Err(error);
                }
            }
        }
        if let Some((old, seen)) = self.unknown_to_replace(changes) {
            match self.0.replica.end(old, seen, EndReason::Rotated).await {
                Ok(ended) => report = ended.into_iter().fold(report, worst_report),
                Err(error) => {
                    self.abandon(id.key(), acked.version);
                    return Err(error);
                }
            }
        }
        self.working().note_creation(&changes.state, id, header, acked);
        Ok(report)
    }

    /// The session that a login replaces, if no node knows it although it may live. One that a
    /// refresh token has started ends with that token, and may have the id of the new session.
    // Rule logout-outlasts-merge (D13).
    fn unknown_to_replace(&self, changes: &Changes) -> Option<(SessionKey, VersionVector)> {
        let working = self.working();
        let (key, Some(token)) = working.unknown.clone()? else { return None };
        let is_login = changes.user.is_some() && !working.browser_token.is_starting;
        let may_live = token.may_expire > self.driver().clock.cluster_time();
        (is_login && may_live).then_some((key, token.version))
    }

    /// Creates a session. Edits beyond the limit of one commit follow in further commits.
    async fn create(
        &self,
        id: &SessionId,
        changes: &mut Changes,
        replaces: Option<SessionKey>,
    ) -> Result<(SessionHeader, CommitReceipt), CommitError> {
        let replica = &self.0.replica.shared;
        let (section, level) = (replica.config.session(), self.ack_level());
        let idle = match &changes.user {
            Some(_) => section.idle_timeout,
            None => section.anonymous_idle_timeout,
        };
        let absolute_ms =
            changes.lifetime.absolute_ms.unwrap_or_else(|| millis(section.absolute_timeout));
        let idle_ms = changes.lifetime.idle_ms.unwrap_or_else(|| millis(idle)).min(absolute_ms);
        let lifetime_ms_min = self.working().lifetime_ms_min;
        let creation = Creation {
            user: changes.user.clone(),
            absolute_ms: absolute_ms.max(lifetime_ms_min),
            deadline: changes.deadline,
            idle_ms: idle_ms.max(lifetime_ms_min),
            replaces,
        };
        let key = id.key();
        // The attributes of the previous session may include its marks.
        changes.edits.retain(|edit| ![RENEWED, MADE_FROM].contains(&edit.name().as_str()));
        // First, because further edits may follow in another commit.
        let mut edits = self.marks(changes);
        edits.append(&mut changes.edits);
        let is_starting = self.working().browser_token.is_starting;
        if is_starting {
            edits.iter_mut().for_each(start_once);
        }
        let mut rest = edits.split_off(edits.len().min(EDITS_MAX));
        let (header, outcome) = replica.driver.create(key, &creation, edits, level).await;
        let header = header.ok_or(CommitError::Unavailable)?;
        let created = into_receipt(outcome);
        let mut acked = created.inspect_err(|error| {
            // A parallel request may use a session that the refresh token has started.
            if *error == CommitError::Unknown && !is_starting {
                self.abandon(key, header.created.into());
            }
        })?;
        while !rest.is_empty() {
            let next = rest.split_off(rest.len().min(EDITS_MAX));
            let (edits, context) = (std::mem::replace(&mut rest, next), acked.version.clone());
            let commit = Commit { key, lifecycle: Lifecycle::Keep, context, edits, level };
            let further = into_receipt(replica.driver.commit(commit).await);
            let further = further.inspect_err(|_| self.abandon(key, acked.version.clone()))?;
            let report = worst_report(acked.report, further.report);
            acked = CommitReceipt { version: further.version, report };
        }
        Ok((header, acked))
    }

    /// The registers that say where a new session belongs, and what it continues. A full session
    /// gets a new id too, without the latter; its event then counts as a sign-in.
    fn marks(&self, changes: &Changes) -> Vec<Edit> {
        let limits = &self.0.replica.shared.config.session().limits;
        let origin = self.origin_mark(changes);
        let working = self.working();
        let has_room = |attributes: usize, bytes: usize| {
            working.data.present().count() + attributes <= limits.attributes_max
                && working.data.size_bytes() + bytes <= limits.session_bytes_max
        };
        let mut marks = Vec::from_iter(self.0.replica.application.namespace.mark());
        if changes.state == State::Renewing && has_room(1, RENEWED_BYTES) {
            let key = form_key::to_pass_on(&working).map(|key| key.0.to_vec());
            let name = AttributeName::from_static(RENEWED);
            marks.push(Edit::SetRegister(name, key.unwrap_or_default().into()));
        }
        marks.extend(origin.filter(|_| has_room(2, RENEWED_BYTES + MADE_FROM_BYTES)));
        marks
    }

    /// Ends the remains of a failed creation, whose id no client learns. Best effort: if a session
    /// stays, it is never used and expires.
    fn abandon(&self, key: SessionKey, context: VersionVector) {
        drop(self.0.replica.end(key, context, EndReason::Rotated));
    }

    async fn end(&self, key: SessionKey, changes: &Changes) -> Result<AckReport, CommitError> {
        // A parallel request may have renewed the session since this one opened it.
        let is_signed_in = self.working().data.header.user.is_some();
        let is_replaced = is_signed_in && self.driver().is_replaced(key).await;
        let report = self.0.replica.end(key, changes.context.clone(), EndReason::Logout).await?;
        let mut working = self.working();
        if is_replaced {
            working.replaced_id = working.id.clone();
        }
        working.note_end();
        Ok(report.unwrap_or_default())
    }
}

impl Replica {
    /// Starts to end a session on all nodes at once, even if the returned future is dropped. The
    /// result is `None` if the session had already ended.
    pub(crate) fn end(
        &self,
        key: SessionKey,
        context: VersionVector,
        reason: EndReason,
    ) -> impl Future<Output = Result<Option<AckReport>, CommitError>> + use<> {
        let lifecycle = Lifecycle::End(reason);
        let commit = Commit { key, lifecycle, context, edits: Vec::new(), level: Ack::All };
        let outcome = self.shared.driver.commit(commit);
        async {
            match into_receipt(outcome.await) {
                Ok(acked) => Ok(Some(acked.report)),
                Err(CommitError::Gone(_)) => Ok(None),
                Err(error) => Err(error),
            }
        }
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

pub(crate) fn into_receipt(outcome: CommitOutcome) -> Result<CommitReceipt, CommitError> {
    match outcome {
        CommitOutcome::Done(acked) => Ok(acked),
        CommitOutcome::Gone => Err(CommitError::Gone(None)),
        CommitOutcome::Refused(error) => Err(CommitError::Refused(error)),
        CommitOutcome::Full => Err(CommitError::Full),
        CommitOutcome::Unavailable => Err(CommitError::Unavailable),
        // Only a request for a list is answered with one.
        CommitOutcome::Unknown | CommitOutcome::Sessions(_) => Err(CommitError::Unknown),
        CommitOutcome::TooManySessions => Err(CommitError::TooManySessions),
    }
}

/// Returns the report with more missing acknowledgements.
pub(crate) fn worst_report(one: AckReport, other: AckReport) -> AckReport {
    let missing = |report: AckReport| report.asked.saturating_sub(report.got);
    if (missing(other), other.asked) > (missing(one), one.asked) { other } else { one }
}
