//! A login from its first write to its last. A renewal and the first edit of a visitor take the same
//! steps, because they create a session too.

use protocol::limits::EDITS_MAX;
use protocol::{AckReport, CommitReceipt};
use session::{
    EndReason, SessionHeader, SessionId, SessionKey, Timestamp, UserName, VersionVector,
};

use crate::cluster::driver::{Creation, millis};
use crate::error::CommitError;
use crate::session::Session;
use crate::session::commit::RunningCommit;
use crate::session::failure::Failure;
use crate::session::plan::SessionAction;
use crate::session::refresh_token::start_once;
use crate::session::repository::{FailedCreation, Loaded, Repository, worst_report};
use crate::session::successor::Successor;
use crate::session::time::TimeLimit;
use crate::session::working_copy::{NewSession, OldSession};

/// A new session whose id the client may learn.
struct Created {
    id: SessionId,
    key: SessionKey,
    header: SessionHeader,
    receipt: CommitReceipt,
}

impl Session {
    /// Gives the client a new session. Each step waits for the one before it:
    ///
    /// 1. The new session is stored.
    /// 2. The old session ends. A failure up to here leaves the client with its old id.
    /// 3. The old refresh token ends.
    /// 4. The other sessions of `end_others_of` end.
    /// 5. The new refresh token is stored, so that step 4 cannot end it.
    pub(super) async fn log_in(
        &self,
        new: &mut NewSession,
        end_others_of: Option<&UserName>,
        commit: RunningCommit<'_>,
    ) -> Result<AckReport, Failure> {
        if end_others_of.is_some() {
            Box::pin(self.keep_refresh_token(new)).await;
        }
        let replaced = self.repository().replace_session(new).await;
        let Created { id, key, header, receipt } = match replaced {
            Ok(created) => created,
            Err(failure) => return Err(commit.fail(failure)),
        };
        commit.succeed(receipt.report);
        self.working().note_creation(&new.step, key, id, header, receipt.version);
        self.end_replaced_refresh_token(new).await;
        let others_ended = match end_others_of {
            Some(user) => Box::pin(self.end_others(user)).await,
            None => Ok(receipt.report),
        };
        self.create_refresh_token(new).await;
        Ok(worst_report(receipt.report, others_ended?))
    }
}

impl Repository {
    /// Stores the new session, then ends the sessions that it replaces, at the level `all`. The old
    /// id does not lead to the new one.
    // Rule login-rotates-id (D2).
    async fn replace_session(&self, new: &mut NewSession) -> Result<Created, Failure> {
        if new.would_displace_login {
            return Err(CommitError::Gone(Some(EndReason::Rotated)).into());
        }
        let id = new.promised_id.clone().unwrap_or_else(|| self.generate_id(new.user.as_ref()));
        let key = id.key();
        let successor = self.successor_to_replace(new).await;
        if let Some(successor) = &successor
            && let SessionAction::SignIn { starts_empty: false, .. } = new.step
        {
            successor.pass_attributes_to(&mut new.content);
        }
        let same_device = match (&successor, &new.old) {
            (Some(successor), _) => Some(successor.key),
            (None, Some(old)) if old.user.is_some() && old.user == new.user => Some(old.key),
            (None, _) => None,
        };

        let (header, mut receipt) = self.store_new_session(key, new, same_device).await?;

        if let Some(successor) = successor {
            self.end_successor(successor).await;
        }
        if let Some(old) = &new.old {
            match self.end_old_session(old, &new.step, key, header.created).await {
                Ok(report) => receipt.report = worst_report(receipt.report, report),
                Err(failure) => {
                    // The old session may have ended by a logout, which its copy must not outlive.
                    let _ = self.end(key, receipt.version, EndReason::Rotated).await;
                    return Err(failure);
                }
            }
        }
        if let Some((unknown, seen)) = self.unknown_to_replace(new) {
            let ended = self.end(unknown, seen, EndReason::Rotated).await;
            let ended = ended.inspect_err(|_| self.abandon(key, receipt.version.clone()))?;
            receipt.report = worst_report(receipt.report, ended.unwrap_or_default());
        }
        Ok(Created { id, key, header, receipt })
    }

    // --- the new session ---

    /// Edits beyond the limit of one commit follow in further commits. The session `same_device`
    /// does not count for `session.max_per_user`.
    async fn store_new_session(
        &self,
        key: SessionKey,
        new: &mut NewSession,
        same_device: Option<SessionKey>,
    ) -> Result<(SessionHeader, CommitReceipt), Failure> {
        let level = new.ack_level.unwrap_or_else(|| self.config.replication().ack);
        let creation = self.creation(new, same_device);
        // The marks must be in the first commit.
        let mut edits = self.origin_marks();
        edits.append(&mut new.marks);
        edits.append(&mut new.content);
        let resumes = matches!(new.step, SessionAction::Resume(_));
        if resumes {
            edits.iter_mut().for_each(start_once);
        }
        let rest = edits.split_off(edits.len().min(EDITS_MAX));
        let (header, mut receipt) = match self.create(key, &creation, edits, level).await {
            Ok(created) => created,
            Err(FailedCreation { failure, remains }) => {
                // A parallel request may use a session that the refresh token has started.
                if !resumes && let Some(version) = remains {
                    self.abandon(key, version);
                }
                return Err(failure);
            }
        };
        let life_ms = header.hard_deadline.since(header.created.hlc.time());
        if new.chosen_idle_ms.is_some_and(|idle_ms| idle_ms > life_ms) {
            self.warn_of_cut(TimeLimit::IdleBeyondAbsolute, life_ms);
        }
        for edits in rest.chunks(EDITS_MAX) {
            let next = self.write(key, receipt.version.clone(), edits.to_vec(), level).await;
            let next = next.inspect_err(|_| self.abandon(key, receipt.version.clone()))?;
            let report = worst_report(receipt.report, next.report);
            receipt = CommitReceipt { version: next.version, report };
        }
        Ok((header, receipt))
    }

    /// The user and the timeouts of a new session.
    pub(super) fn creation(&self, new: &NewSession, replaces: Option<SessionKey>) -> Creation {
        let section = self.config.session();
        let idle = match &new.user {
            Some(_) => section.idle_timeout,
            None => section.anonymous_idle_timeout,
        };
        let absolute_ms =
            new.lifetime.absolute_ms.unwrap_or_else(|| millis(section.absolute_timeout));
        let idle_ms = new.lifetime.idle_ms.unwrap_or_else(|| millis(idle)).min(absolute_ms);
        Creation {
            user: new.user.clone(),
            absolute_ms: absolute_ms.max(new.lifetime_ms_min),
            deadline: new.deadline,
            idle_ms: idle_ms.max(new.lifetime_ms_min),
            replaces,
        }
    }

    /// Ends the remains of a failed creation, whose id no client learns. Best effort: if a session
    /// stays, it is never used and expires.
    fn abandon(&self, key: SessionKey, context: VersionVector) {
        self.end_detached(key, context, EndReason::Rotated);
    }

    // --- the sessions that it replaces ---

    /// Ends the session in whose place `step` has `created` the session `own`. If the old session
    /// has ended elsewhere, that is an error, unless `own` may outlive it.
    async fn end_old_session(
        &self,
        old: &OldSession,
        step: &SessionAction,
        own: SessionKey,
        created: Timestamp,
    ) -> Result<AckReport, Failure> {
        if let Some(report) = self.end(old.key, old.context.clone(), EndReason::Rotated).await? {
            return Ok(report);
        }
        if !old.is_available || self.joins_parallel_sign_in(old, step, own, created).await {
            return Ok(AckReport::default());
        }
        Err(CommitError::Gone(None).into())
    }

    /// The session `old` has ended during the step that created `own`. True if this is a sign-in
    /// and a parallel one has replaced it, as at a double click. The earlier of the two then ends.
    async fn joins_parallel_sign_in(
        &self,
        old: &OldSession,
        step: &SessionAction,
        own: SessionKey,
        created: Timestamp,
    ) -> bool {
        let SessionAction::SignIn { user, .. } = step else { return false };
        let is_replaced = matches!(self.load(old.key, None).await,
            Ok(Loaded::Ended(tombstone)) if tombstone.reason == EndReason::Rotated);
        if !is_replaced {
            return false;
        }
        match self.find_successor(user.key(), &[old.key], Some(own)).await {
            Ok(Some(other)) if !other.is_renewal() => {
                if other.created() < created {
                    self.end_successor(other).await;
                }
                true
            }
            // The successor of a signed-in session may have been signed out. A copy of the old one
            // must not outlive that.
            Ok(_) | Err(_) => old.user.is_none(),
        }
    }

    /// For a sign-in with a replaced id: the session of the same user that was made from that id.
    async fn successor_to_replace(&self, new: &NewSession) -> Option<Successor> {
        let SessionAction::SignIn { user, .. } = &new.step else { return None };
        if new.old.is_some() {
            return None;
        }
        // Without the list, the user has one session more until it expires.
        self.find_successor(user.key(), &new.replaced_keys, None).await.ok()?
    }

    /// The session that a login replaces, if no node knows it although it may live. One that a
    /// refresh token has started ends with that token, and may have the id of the new session.
    // Rule logout-outlasts-merge (D13).
    fn unknown_to_replace(&self, new: &NewSession) -> Option<(SessionKey, VersionVector)> {
        let (key, Some(version_token)) = new.unknown.clone()? else { return None };
        let is_login = new.user.is_some() && !matches!(new.step, SessionAction::Resume(_));
        let may_live = version_token.may_expire > self.now();
        (is_login && may_live).then_some((key, version_token.version))
    }
}
