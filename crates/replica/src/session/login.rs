//! A login from its first write to its last. A renewal and the first edit of a visitor take the same
//! steps, because they create a session too.

use std::pin::pin;

use protocol::limits::EDITS_MAX;
use protocol::{Ack, AckReport, CommitReceipt, Copies, UserSession};
use session::reserved::ENDED_BY;
use session::{
    AttributeName, Edit, EditError, EndReason, SessionHeader, SessionId, SessionKey, Timestamp,
    Tombstone, UserName, VersionVector,
};

use crate::cluster::driver::{Creation, millis};
use crate::error::CommitError;
use crate::limits::{FIRST_OWNER_WAIT, RIVAL_WAIT, ROTATION_MS};
use crate::session::Session;
use crate::session::commit::RunningCommit;
use crate::session::failure::Failure;
use crate::session::plan::SessionAction;
use crate::session::refresh_token::start_once;
use crate::session::repository::{FailedCreation, Loaded, Repository, worst_report};
use crate::session::successor::Successor;
use crate::session::time::TimeLimit;
use crate::session::working_copy::{NewSession, OldSession};

/// The error of a sign-in that has succeeded, but leaves the browser to a later, parallel one.
pub(super) const SUPERSEDED: CommitError = CommitError::Gone(Some(EndReason::Rotated));

/// A new session that parallel requests of its client may yet supersede.
struct Own<'v> {
    key: SessionKey,
    version: &'v VersionVector,
    created: Timestamp,
}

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
            Err(failure) => {
                let failure = commit.fail(failure);
                if new.step.signs_out() {
                    Box::pin(self.spare_winner(new, &failure.error)).await;
                }
                return Err(failure);
            }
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

    /// A sign-in has failed, and the sign-out before it is still planned. That must neither fail the
    /// parallel request that has won, nor delete the cookies of its sign-in.
    async fn spare_winner(&self, new: &NewSession, error: &CommitError) {
        let repository = self.repository();
        let mut has_new_login = *error == SUPERSEDED;
        if let (CommitError::Refused(EditError::Changed(_)), Some(old)) = (error, &new.old) {
            tokio::time::sleep(RIVAL_WAIT).await;
            let successors = repository.successors_of(old, new, |_| true).await;
            has_new_login = successors.is_some_and(|all| all.iter().any(|it| !it.is_renewal()));
        }
        if has_new_login {
            self.working().plan.finish_step();
        }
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
        if let Some(old) = &new.old {
            self.check_old_session(old).await?;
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

        let own = Own { key, version: &receipt.version, created: header.created };
        if let Some(successor) = successor {
            self.show_to_rivals(new, &own).await;
            let mut rivals = self.parallel_sign_ins(new, &new.replaced_keys, &own).await;
            rivals.retain(|rival| rival.key != successor.key);
            self.end_successor(successor).await;
            self.keep_latest(rivals, &own).await?;
        }
        if let Some(old) = &new.old {
            let report = self.take_place_of(old, new, &own).await?;
            receipt.report = worst_report(receipt.report, report);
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
        edits.extend_from_slice(&new.marks);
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

    /// Fails early if the end of `old` would fail. By then the new session may have displaced
    /// another device.
    async fn check_old_session(&self, old: &OldSession) -> Result<(), Failure> {
        if old.conditions.is_empty() && !old.has_ended {
            return Ok(());
        }
        if !old.is_available {
            return Err(Failure::unavailable(None));
        }
        match self.load(old.key, None).await {
            Ok(Loaded::Ended(tombstone)) => Err(old.error_after(tombstone.reason).into()),
            // A copy that is behind the request proves nothing.
            Ok(Loaded::Session { data, .. }) if data.version.covers_all(&old.context) => {
                match data.failed_condition(&old.conditions) {
                    Some(name) => Err(CommitError::from(EditError::Changed(name.clone())).into()),
                    None => Ok(()),
                }
            }
            Ok(Loaded::Session { .. } | Loaded::NotFound) | Err(_) => Ok(()),
        }
    }

    /// Ends the session `old`, in whose place `own` was created. If that fails, `own` ends instead.
    async fn take_place_of(
        &self,
        old: &OldSession,
        new: &NewSession,
        own: &Own<'_>,
    ) -> Result<AckReport, Failure> {
        let failure = match self.end_old_session(old, new, own).await {
            Ok(Some(report)) => {
                // Each owner may have ended its own copy for another sign-in.
                if old.conditions.is_empty() && self.driver.owns(old.key) {
                    let rivals = self.parallel_sign_ins(new, &[old.key], own).await;
                    self.keep_latest(rivals, own).await?;
                }
                return Ok(report);
            }
            Ok(None) if !old.is_available => return Ok(AckReport::default()),
            Ok(None) => match self.load(old.key, None).await {
                Ok(Loaded::Ended(Tombstone { reason: EndReason::Rotated, .. }))
                    if old.conditions.is_empty() && new.step.is_sign_in() =>
                {
                    self.show_to_rivals(new, own).await;
                    let rivals = self.parallel_sign_ins(new, &[old.key], own).await;
                    // The successor of a signed-in session may have been signed out. A copy of the
                    // old one must not outlive that.
                    if old.user.is_none() || rivals.iter().any(|rival| !rival.is_renewal()) {
                        self.keep_latest(rivals, own).await?;
                        return Ok(AckReport::default());
                    }
                    CommitError::Gone(None).into()
                }
                Ok(Loaded::Ended(tombstone)) => old.error_after(tombstone.reason).into(),
                // The first owner knows of an end that has yet to arrive here.
                Ok(Loaded::Session { .. }) => old.error_after(EndReason::Rotated).into(),
                Ok(Loaded::NotFound) | Err(_) => CommitError::Gone(None).into(),
            },
            Err(failure) => failure,
        };
        // The old session may have ended by a logout, which its copy must not outlive.
        let _ = self.end(own.key, own.version.clone(), EndReason::Rotated).await;
        Err(failure)
    }

    /// `None` if another request has ended it. The first owner decides between renewals, and on
    /// conditions. A plain sign-in does not wait for it, because parallel ones all succeed.
    async fn end_old_session(
        &self,
        old: &OldSession,
        new: &NewSession,
        own: &Own<'_>,
    ) -> Result<Option<AckReport>, Failure> {
        let end =
            |conditions| self.end_if(old.key, old.context.clone(), EndReason::Rotated, conditions);
        // Without a user, nothing lists the other successors, and a condition holds only once.
        let is_only_successor = async || {
            let rivals = self.successors_of(old, new, |other| other.key != own.key).await;
            rivals.is_some_and(|rivals| rivals.is_empty())
                && (new.user.is_some() || old.conditions.is_empty())
        };
        let answer = if old.conditions.is_empty() && new.step == SessionAction::Renew {
            // No session stores this name, so the condition only chooses the executor.
            let name = AttributeName::from_static(ENDED_BY);
            let always = Edit::CompareAndSet { name, value: Vec::new().into(), expected: None };
            let mut at_first_owner = pin!(end(vec![always]));
            match tokio::time::timeout(FIRST_OWNER_WAIT, &mut at_first_owner).await {
                Ok(Err(failure)) if failure.error != CommitError::Unknown => end(Vec::new()).await,
                Ok(answer) => answer,
                Err(_) => match end(Vec::new()).await? {
                    // The end that has come first may be that of this request.
                    None if is_only_successor().await => at_first_owner.await,
                    // The other successor may be signed out during the wait, and then looks absent.
                    None => return Ok(at_first_owner.await.unwrap_or(None)),
                    ended => Ok(ended),
                },
            }
        } else {
            end(old.conditions.clone()).await
        };
        if !matches!(answer, Err(Failure { error: CommitError::Unknown, .. })) {
            return answer;
        }
        if let Some(report) = end(old.conditions.clone()).await? {
            return Ok(Some(report));
        }
        // The executor may have ended the session for this request before it crashed.
        Ok(is_only_successor().await.then_some(AckReport { asked: 1, got: 0 }))
    }

    /// The sessions of the new user that were made from `old` and `may_be` meant. `None` unless
    /// `old` is known to be replaced: after a logout, nothing may continue it.
    async fn successors_of(
        &self,
        old: &OldSession,
        new: &NewSession,
        may_be: impl Fn(&UserSession) -> bool,
    ) -> Option<Vec<Successor>> {
        self.driver.tombstone(old.key).await.filter(|end| end.reason == EndReason::Rotated)?;
        let Some(user) = &new.user else { return Some(Vec::new()) };
        self.find_successors(user.key(), &[old.key], may_be).await.ok()
    }

    /// Waits until all owners have `own`, by writing its marks again. A sign-in that has not ended
    /// the old session has waited for no such round, so two of them could miss each other.
    async fn show_to_rivals(&self, new: &NewSession, own: &Own<'_>) {
        let _ = self.write(own.key, own.version.clone(), new.marks.clone(), Ack::All).await;
    }

    /// For a sign-in: the other sessions of its user that were just made from the `replaced` keys.
    async fn parallel_sign_ins(
        &self,
        new: &NewSession,
        replaced: &[SessionKey],
        own: &Own<'_>,
    ) -> Vec<Successor> {
        let SessionAction::SignIn { user, .. } = &new.step else { return Vec::new() };
        let earliest = own.created.hlc.time().minus(ROTATION_MS);
        let is_rival = |other: &UserSession| other.key != own.key && other.last_access >= earliest;
        let find = || self.find_successors(user.key(), replaced, is_rival);
        // Without the list, the user has one session more until it expires.
        let rivals = find().await.unwrap_or_default();
        if rivals.is_empty() || self.config.replication().copies == Copies::All {
            return rivals;
        }
        // A node without a copy saves the round trip for this list, and hands its id out. That
        // response must leave while the id is valid, and before the response that replaces it.
        tokio::time::sleep(RIVAL_WAIT).await;
        find().await.unwrap_or(rivals)
    }

    /// The latest of parallel sign-ins ends the others. They fail, so that their cookies cannot
    /// replace its own.
    async fn keep_latest(&self, rivals: Vec<Successor>, own: &Own<'_>) -> Result<(), Failure> {
        if rivals.iter().any(|rival| !rival.is_renewal() && rival.created() > own.created) {
            self.end_later(own.key, own.version.clone());
            return Err(SUPERSEDED.into());
        }
        for rival in rivals {
            self.end_successor(rival).await;
        }
        Ok(())
    }

    /// For a sign-in with a replaced id: the session of the same user that was made from that id.
    async fn successor_to_replace(&self, new: &NewSession) -> Option<Successor> {
        let SessionAction::SignIn { user, .. } = &new.step else { return None };
        if new.old.is_some() {
            return None;
        }
        let found = self.find_successors(user.key(), &new.replaced_keys, |_| true).await;
        found.ok()?.into_iter().next()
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
