//! The part of the plan that one commit takes out of the working copy, and what its result leaves
//! there.

use std::mem::take;

use protocol::{AckReport, CommitReceipt};
use session::{
    AttributeMap, Edit, EndReason, SessionHeader, SessionId, SessionKey, Time, UserName,
    VersionVector,
};

use super::{NewSession, WorkingCopy};
use crate::error::CommitError;
use crate::session::repository::failure::Failure;
use crate::session::repository::worst_report;
use crate::session::working_copy::found::Presence;
use crate::session::working_copy::plan::SessionAction;

/// The input of one commit. It is moved out of the working copy, which therefore stays unlocked
/// while the commit waits for other nodes.
pub(crate) struct Attempt {
    pub(crate) action: Action,
    /// The user whose other sessions end too.
    pub(crate) end_others_of: Option<UserName>,
    pub(crate) undo: Undo,
}

/// What the working copy gets back if an attempt fails.
#[derive(Default)]
pub(crate) struct Undo {
    step: SessionAction,
    /// The planned edits, and the attributes without them.
    edits: Vec<Edit>,
    before: Option<AttributeMap>,
    /// True if a form or a refresh token depends on the id of the new session.
    has_promised_id: bool,
    /// The user of the new session.
    user: Option<UserName>,
}

/// What a commit does with the session of its request.
pub(crate) enum Action {
    Write {
        key: SessionKey,
        context: VersionVector,
        edits: Vec<Edit>,
    },
    Create(Box<NewSession>),
    End {
        key: SessionKey,
        context: VersionVector,
        /// The device that ends too.
        device: Option<SessionKey>,
    },
    /// It has ended. Only the other sessions of its user are left.
    Nothing,
}

impl Action {
    pub(crate) fn edit_count(&self) -> usize {
        match self {
            Self::Write { edits, .. } => edits.len(),
            Self::Create(new) => new.content.len(),
            Self::End { .. } | Self::Nothing => 0,
        }
    }
}

impl WorkingCopy {
    /// True if the plan neither creates nor ends the session of this request.
    pub(crate) fn keeps_id(&self) -> bool {
        self.plan.step == SessionAction::Keep && (self.found.exists() || !self.is_dirty())
    }

    /// Takes out what the next commit does; `None` if there is nothing.
    pub(crate) fn take_attempt(&mut self) -> Result<Option<Attempt>, Failure> {
        if self.plan.step == SessionAction::Renew {
            self.keep_sign_in_time();
        }
        let step = &self.plan.step;
        if !self.is_dirty() {
            // There is no session to end, but the client still holds an id that no node knows.
            self.done.is_client_id_stale |= *step == SessionAction::SignOut;
            return Ok(None);
        }
        // Both need the content of the session.
        if self.found.is_unavailable() && matches!(step, SessionAction::Keep | SessionAction::Renew)
        {
            return Err(Failure::unavailable(self.found.unavailable));
        }
        let context = || self.found.context.clone();
        let action = match (step, self.found.key()) {
            (SessionAction::Keep, Some(key)) => {
                Action::Write { key, context: context(), edits: self.plan.edits.clone() }
            }
            (SessionAction::SignOut, Some(key)) => {
                // A change of the stamp may have continued the device meanwhile.
                let device = self.device().filter(|_| !self.plan.is_outdated);
                Action::End { key, context: context(), device }
            }
            // After the response, the client could not learn its new id.
            _ if self.done.is_answered => return Err(CommitError::TooLate.into()),
            (SessionAction::SignOut, None) => Action::Nothing,
            (SessionAction::Keep, None)
            | (SessionAction::SignIn { .. } | SessionAction::Resume(_) | SessionAction::Renew, _) => {
                Action::Create(Box::new(self.new_session()))
            }
        };
        let end_others_of = self.plan.end_others_of.clone();
        let mut undo = Undo { step: step.clone(), ..Undo::default() };
        if let Action::Create(new) = &action {
            undo.has_promised_id = new.promised_id.is_some();
            undo.user.clone_from(&new.user);
        }
        // What follows a sign-out belongs to the next session.
        if *step != SessionAction::SignOut {
            undo.edits = take(&mut self.plan.edits);
            undo.before = self.before.take();
            self.plan.promised_id = None;
        }
        Ok(Some(Attempt { action, end_others_of, undo }))
    }

    /// Records that a commit has written to the session; true if that has moved its last access.
    pub(crate) fn note_write(&mut self, receipt: &CommitReceipt, now: Time) -> bool {
        self.found.seen.join(&receipt.version);
        let is_touched = self.data.needs_touch(now);
        if is_touched {
            self.data.last_access = now;
        }
        is_touched
    }

    /// Records that `step` has created the session `id` with this `key`, replacing the previous one.
    pub(crate) fn note_creation(
        &mut self,
        step: &SessionAction,
        key: SessionKey,
        id: SessionId,
        header: SessionHeader,
        version: VersionVector,
    ) {
        // Leave a step that the handler has planned meanwhile to the next commit.
        if self.plan.step == *step {
            self.plan.finish_step();
        }
        self.data.last_access = header.created.hlc.time();
        self.data.header = header;
        self.found.presence = Presence::Exists { key, id: Some(id) };
        self.found.unavailable = None;
        self.found.context = version.clone();
        self.found.seen = version;
        self.note_stale_id();
    }

    /// Records that the client holds neither the id nor a version token of this session.
    pub(crate) fn note_stale_id(&mut self) {
        self.found.version_token = None;
        self.done.is_client_id_stale = true;
    }

    /// Records that the session has ended. If a parallel request has replaced it, `replaced_id` is
    /// its id.
    pub(crate) fn note_end(&mut self, replaced_id: Option<SessionId>) {
        self.found.presence = Presence::Absent { ended: Some(self.plan.end_reason()), replaced_id };
        self.found.unavailable = None;
        self.done.ended_user = self.data.header.user.take();
        self.done.is_client_id_stale = true;
    }

    /// Gives up the plan, because the session has ended elsewhere. The response leaves the client's
    /// id alone.
    pub(crate) fn give_way(&mut self, reason: EndReason, now: Time) {
        self.discard();
        self.note_ended_elsewhere(reason, now);
        self.done.is_client_id_stale = false;
    }

    /// Records that a sign-out is complete. The edits after it are left for a new session.
    pub(crate) fn note_sign_out(&mut self) {
        self.before = Some(AttributeMap::default());
        if self.found.replaced_id().is_some() || self.found.ended() == Some(EndReason::Rotated) {
            let ended = Some(EndReason::Logout);
            self.found.presence = Presence::Absent { ended, replaced_id: None };
        }
        if self.plan.step == SessionAction::SignOut {
            self.plan.finish_step();
        }
    }

    /// Records that an attempt is complete, including the end of the user's other sessions.
    pub(crate) fn note_success(&mut self, report: AckReport) {
        self.plan.end_others_of = None;
        self.plan.changed_stamp = None;
        let worst = self.done.report.map_or(report, |earlier| worst_report(earlier, report));
        self.done.report = Some(worst);
    }

    /// Records that an attempt has failed. Edits that the request has made meanwhile stay.
    pub(crate) fn note_failure(
        &mut self,
        undo: Undo,
        error: &CommitError,
        generate: impl FnOnce(Option<&UserName>) -> SessionId,
    ) {
        self.before = undo.before.or_else(|| self.before.take());
        if undo.step.is_retried_after(error) {
            let fresh_id = undo.has_promised_id.then(|| generate(undo.user.as_ref()));
            return self.plan.retry(undo.edits, fresh_id);
        }
        let later = take(&mut self.plan.edits);
        self.plan.give_up(&undo.step);
        self.undo_edits();
        self.replay(later);
    }
}
