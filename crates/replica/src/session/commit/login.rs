//! A login from its first write to its last. A renewal and the first edit of a visitor take the same
//! steps, because they create a session too.

use std::pin::pin;

use futures_util::future::join;
use protocol::limits::EDITS_MAX;
use protocol::{Ack, AckReport, CommitReceipt};
use session::reserved::{ENDED_BY, RENEWAL_CHECK};
use session::{
    AttributeName, Edit, EditError, EndReason, SessionHeader, SessionId, SessionKey, Tombstone,
    UserName, VersionVector,
};

use crate::cluster::driver::{Creation, millis};
use crate::error::CommitError;
use crate::limits::FIRST_OWNER_WAIT;
use crate::session::Session;
use crate::session::commit::RunningCommit;
use crate::session::credentials::refresh_token::start_once;
use crate::session::repository::failure::Failure;
use crate::session::repository::time::TimeLimit;
use crate::session::repository::{FailedCreation, Loaded, Repository, worst_report};
use crate::session::working_copy::earlier_ids;
use crate::session::working_copy::plan::SessionAction;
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
    /// 2. The old session ends, at a sign-in with its device. A failure up to here leaves the client with its old id.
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
        {
            let mut working = self.working();
            working.note_creation(&new.step, key, id, header, receipt.version);
            let own_device = || working.data.attributes.started_by(key).unwrap_or(key).own_device();
            working.found.device = Some(new.device.unwrap_or_else(own_device));
        }
        self.end_replaced_refresh_token(new).await;
        let others_ended = match end_others_of {
            Some(user) => Box::pin(self.end_others(user)).await,
            None => Ok(receipt.report),
        };
        self.create_refresh_token(key, new).await;
        Ok(worst_report(receipt.report, others_ended?))
    }

    /// A sign-in has failed, and the sign-out before it is still planned. That must neither fail the
    /// parallel request that has won, nor delete the cookies of its sign-in.
    async fn spare_winner(&self, new: &NewSession, error: &CommitError) {
        if let (CommitError::Refused(EditError::Changed(_)), Some(old)) = (error, &new.old)
            && self.repository().is_replaced_by_sign_in(old).await
        {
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
        let lost_device = Box::pin(self.continue_earlier_login(new)).await?;
        let replaced_device =
            lost_device.or_else(|| new.old.as_ref()?.device).or(new.withheld_device);

        let stored = self.store_new_session(key, new, replaced_device).await;
        if let (Err(Failure { error: CommitError::Gone(_), .. }), Some(old)) = (&stored, &new.old) {
            // A sign-in may have ended the device, and used up what a condition names.
            self.check_old_session(old).await?;
        }
        let (header, mut receipt) = stored?;

        for device in [lost_device, new.withheld_device].into_iter().flatten() {
            let ended = self.end(device, VersionVector::new(), EndReason::Rotated).await;
            if let Err(Failure { error, .. }) = ended {
                tracing::warn!("a replaced login may stay valid: {error}");
            }
        }
        if let Some(old) = &new.old {
            match self.take_place_of(old, new, key, &receipt.version).await {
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

    /// Edits beyond the limit of one commit follow in further commits. The `replaced_device`
    /// does not count for `session.max_per_user`.
    async fn store_new_session(
        &self,
        key: SessionKey,
        new: &mut NewSession,
        replaced_device: Option<SessionKey>,
    ) -> Result<(SessionHeader, CommitReceipt), Failure> {
        let level = new.ack_level.unwrap_or_else(|| self.config.replication().ack);
        let creation = self.creation(new, replaced_device);
        new.device.take_if(|_| !new.has_room_for_device);
        new.marks.extend(new.device.map(Edit::name_device));
        new.marks.extend(earlier_ids::to_edit(&new.earlier_ids, self.now()));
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
    pub(in crate::session) fn creation(
        &self,
        new: &NewSession,
        replaces: Option<SessionKey>,
    ) -> Creation {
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

    /// Ends the session `old`, in whose place `own` was created.
    async fn take_place_of(
        &self,
        old: &OldSession,
        new: &NewSession,
        own: SessionKey,
        own_version: &VersionVector,
    ) -> Result<AckReport, Failure> {
        // Another owner may end its own copy for a sign-in, and the device with it. The id of a
        // renewal is then invalid, and must not replace that of the sign-in in the browser. Parallel
        // requests that end other sessions end each other's too, and one of them must still succeed.
        let is_exposed =
            new.step == SessionAction::Renew && old.device.is_some() && !new.ends_others;
        let check = async { is_exposed && self.is_refused_by_owner(own, own_version).await };
        let (ended, is_refused) = join(self.end_old_session(old, new, own), check).await;
        if let Some(report) = ended? {
            if is_refused || (is_exposed && self.has_ended_here(own).await) {
                return Err(CommitError::Gone(None).into());
            }
            return Ok(report);
        }
        if !old.is_available {
            return Ok(AckReport::default());
        }
        let error = match self.load(old.key, None).await {
            Ok(Loaded::Ended(Tombstone { reason: EndReason::Rotated, .. }))
                if old.conditions.is_empty() && new.step.is_sign_in() =>
            {
                // A renewal may have revoked rights that the copy of this request still has.
                if old.device.is_none() || self.is_replaced_by_sign_in(old).await {
                    return Ok(AckReport::default());
                }
                CommitError::Gone(None)
            }
            Ok(Loaded::Ended(tombstone)) => old.error_after(tombstone.reason),
            // The first owner knows of an end that has yet to arrive here.
            Ok(Loaded::Session { .. }) => old.error_after(EndReason::Rotated),
            Ok(Loaded::NotFound) | Err(_) => CommitError::Gone(None),
        };
        Err(error.into())
    }

    /// True if an owner has ended the session `key`. The write that asks has a condition, so it
    /// follows the end of the old session through the first owner, within the same round trips.
    async fn is_refused_by_owner(&self, key: SessionKey, version: &VersionVector) -> bool {
        let name = AttributeName::from_static(RENEWAL_CHECK);
        let edit = Edit::CompareAndSet { name, value: Vec::new().into(), expected: None };
        let written = self.write(key, version.clone(), vec![edit], Ack::All);
        let answer = tokio::time::timeout(FIRST_OWNER_WAIT, written).await;
        matches!(answer, Ok(Err(Failure { error: CommitError::Gone(_), .. })))
    }

    /// Only a sign-in ends the device as rotated. The renewal of a guest counts as one.
    async fn is_replaced_by_sign_in(&self, old: &OldSession) -> bool {
        let end = self.driver.tombstone(old.device.unwrap_or(old.key)).await;
        end.is_some_and(|end| end.reason == EndReason::Rotated)
    }

    /// `None` if another request has ended it. The first owner decides between renewals, and on
    /// conditions. A plain sign-in does not wait for it, because parallel ones all succeed.
    async fn end_old_session(
        &self,
        old: &OldSession,
        new: &NewSession,
        own: SessionKey,
    ) -> Result<Option<AckReport>, Failure> {
        let device = old.device.filter(|_| new.step.is_sign_in());
        let end = |mut edits: Vec<Edit>| {
            edits.extend(device.map(Edit::name_device));
            self.end_if(old.key, old.context.clone(), EndReason::Rotated, edits)
        };
        let is_own_end = || Box::pin(self.may_have_ended(old, new, own));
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
                    None if is_own_end().await => at_first_owner.await,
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
        Ok(is_own_end().await.then_some(AckReport { asked: 1, got: 0 }))
    }

    /// True if `old` is replaced, and by no other session than `own` as far as the nodes know.
    async fn may_have_ended(&self, old: &OldSession, new: &NewSession, own: SessionKey) -> bool {
        let end = self.driver.tombstone(old.key).await;
        if end.is_none_or(|end| end.reason != EndReason::Rotated) {
            return false;
        }
        match &new.user {
            Some(user) => self.is_only_successor(user, old.key, own).await,
            // Nothing lists the other successors, and a condition holds only once.
            None => old.conditions.is_empty(),
        }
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
