//! The session as one request sees it: what it has read, what it plans, and what it has done. This
//! is plain data; `commit` carries the plan out.

mod attempt;
#[cfg(feature = "axum")]
mod changes;
pub(super) mod earlier_ids;
pub(super) mod form_key;
pub(super) mod found;
pub(super) mod login_time;
mod new_session;
pub(crate) mod plan;

use protocol::{Ack, AckReport, UnavailableReason, limits::EDITS_MAX};
use session::{
    AttributeMap, AttributeName, DeltaBody, Edit, EndReason, HybridTime, Incarnation,
    Session as Data, SessionHeader, SessionId, SessionKey, SessionLimits, Time, Timestamp,
    UserName, VersionToken, VersionVector, purge_after,
};

pub(super) use self::attempt::{Action, Attempt, Undo};
#[cfg(feature = "axum")]
pub(super) use self::changes::ClientChanges;
pub(super) use self::new_session::{NewSession, OldSession};
use crate::error::{CommitError, WriteError};
use crate::session::Session;
use crate::session::credentials::refresh_cookie::RefreshCookie;
use crate::session::credentials::stamp::{STAMP_ATTRIBUTE, StampDigest};
use crate::session::repository::time::Lifetime;
use crate::session::working_copy::found::{Found, Presence};
use crate::session::working_copy::plan::{Attributes, Plan, Scope, SessionAction};

/// Writer of the stamps in a working copy. They are never sent: the committing node assigns new
/// ones.
const DRAFT_WRITER: Incarnation = Incarnation(u64::MAX);

/// The session of a request as its handler sees it.
pub(super) struct WorkingCopy {
    pub(super) found: Found,
    pub(super) plan: Plan,
    pub(super) done: Done,
    /// The data that reads see: the session with the planned edits.
    pub(super) data: Data,
    /// The attributes without the plan, if it has changed them.
    before: Option<AttributeMap>,
    pub(super) options: Options,
    pub(super) refresh_cookie: RefreshCookie,
    /// A session that a request of another site has started beside this one. Only its messages count.
    pub(super) guest: Option<Session>,
    #[cfg(feature = "axum")]
    pub(super) forms: Forms,
}

/// What a request has done. No failure takes it back.
#[derive(Default)]
pub(super) struct Done {
    /// True once a commit has tried to sign the visitor out.
    pub(super) has_signed_out: bool,
    /// The user whose session this request has ended.
    ended_user: Option<UserName>,
    /// True once the client holds another id than it must.
    is_client_id_stale: bool,
    /// The worst acknowledgement among the commits.
    report: Option<AckReport>,
    /// Why the last failed commit found the session unavailable.
    pub(super) failure_cause: Option<UnavailableReason>,
    /// True once the response is sent: later edits are lost unless they are saved.
    pub(super) is_answered: bool,
}

/// How a request commits. Discarding its plan does not change this.
pub(super) struct Options {
    limits: SessionLimits,
    /// The acknowledgement level of later commits; `None` for the configured one.
    pub(super) ack_level: Option<Ack>,
    /// False if this request does not count as a use of the session.
    pub(super) prolongs: bool,
    /// True while a streamed body has yet to show whether the request is a use.
    pub(super) defers_use: bool,
    /// When a web request has opened the session. Other callers use a session only by saving it.
    pub(super) requested_at: Option<Time>,
    /// Lower limit for both timeouts of a new session, for adapters.
    pub(super) lifetime_ms_min: u64,
    /// True if a sign-in without a session may be one click of a double click, and a limit cares.
    pub(super) may_be_double_click: bool,
    /// True if the edits are meant for all sessions of the device.
    pub(super) edits_device: bool,
}

/// What a request knows about the forms of its browser.
#[cfg(feature = "axum")]
#[derive(Default)]
pub(super) struct Forms {
    /// True once the request has made or checked a CSRF token.
    pub(super) has_form: bool,
    /// True if the CSRF token of the request is wrong, or could not be read.
    pub(super) is_refused: bool,
    /// The form keys of other sessions that the browser was given at the same time.
    pub(super) other_keys: Vec<SessionKey>,
}

impl WorkingCopy {
    /// A copy of `data` that belongs to no session yet.
    pub(super) fn new(data: Data, limits: SessionLimits) -> Self {
        let version = &data.version;
        Self {
            found: Found { context: version.clone(), seen: version.clone(), ..Found::default() },
            plan: Plan::default(),
            done: Done::default(),
            data,
            before: None,
            options: Options {
                limits,
                ack_level: None,
                prolongs: true,
                defers_use: false,
                requested_at: None,
                lifetime_ms_min: 0,
                may_be_double_click: false,
                edits_device: false,
            },
            refresh_cookie: RefreshCookie::default(),
            guest: None,
            #[cfg(feature = "axum")]
            forms: Forms::default(),
        }
    }

    /// A copy of the stored session `key`.
    pub(super) fn of_session(key: SessionKey, data: Data, limits: SessionLimits) -> Self {
        let mut working = Self::new(data, limits);
        working.found.device = device_of(key, &working.data);
        working
    }

    /// An empty copy, for a request without a session.
    pub(super) fn empty(idle_ms: u64, now: Time, limits: SessionLimits) -> Self {
        Self::new(empty_data(idle_ms, now), limits)
    }

    // --- reads ---

    /// The user that is signed in, or will be after the next commit.
    pub(super) fn user(&self) -> Option<&UserName> {
        match &self.plan.step {
            SessionAction::Keep | SessionAction::Renew => self.stored_user(),
            SessionAction::SignIn { user, .. } | SessionAction::Resume(user) => Some(user),
            SessionAction::SignOut => None,
        }
    }

    /// The user that is signed in, whatever the plan is.
    pub(super) fn stored_user(&self) -> Option<&UserName> {
        self.data.header.user.as_ref()
    }

    /// The device of the user that is signed in, whatever the plan is.
    pub(super) fn device(&self) -> Option<SessionKey> {
        self.stored_user().and(self.found.device)
    }

    /// The user that is signed in, or was until this request ended the session.
    pub(super) fn proven_user(&self) -> Option<&UserName> {
        self.stored_user().or(self.done.ended_user.as_ref())
    }

    /// True if another request has just given the client a new id, and this one does not sign in or
    /// out. It must create no session: those cookies may still be on their way.
    pub(super) fn is_just_replaced(&self) -> bool {
        self.plan.step == SessionAction::Keep && self.found.ended() == Some(EndReason::Rotated)
    }

    /// The keys of what the client has named and another request has replaced.
    pub(super) fn replaced_keys(&self) -> Vec<SessionKey> {
        let session = self.found.replaced_id().map(SessionId::key);
        session.into_iter().chain(self.refresh_cookie.replaced()).collect()
    }

    /// The names of the application's attributes.
    pub(super) fn names(&self) -> impl Iterator<Item = AttributeName> {
        let names = self.data.present().map(|(name, _)| name);
        names.filter(|name| !name.as_str().starts_with(session::reserved::PREFIX))
    }

    // Rule token-is-version (K1).
    pub(super) fn version_token(&self) -> Option<VersionToken> {
        self.found.key()?;
        if self.found.is_unavailable() {
            return self.found.version_token.clone();
        }
        let may_expire = purge_after(&self.data.header, self.data.last_access);
        Some(VersionToken { version: self.found.seen.clone(), may_expire })
    }

    /// The write that a register must still contain for a conditional edit to succeed: the last one
    /// that this request saw.
    pub(super) fn expected(&self, name: &AttributeName) -> Option<Timestamp> {
        let attributes = self.before.as_ref().unwrap_or(&self.data.attributes).clone();
        Data { attributes, ..self.data.clone() }.attribute(name)?.since
    }

    pub(super) fn is_dirty(&self) -> bool {
        !self.plan.is_empty(self.found.exists())
    }

    /// True if the next commit gives the client a session with another id.
    pub(super) const fn awaits_new_id(&self) -> bool {
        self.plan.step.replaces_session() && !self.done.is_answered
    }

    /// The last use of the session. This request counts before its use is recorded.
    pub(super) fn last_use(&self) -> Time {
        let is_use = (self.options.prolongs || self.is_dirty()) && !self.found.is_unavailable();
        match self.options.requested_at {
            Some(requested_at) if is_use => requested_at.max(self.data.last_access),
            Some(_) | None => self.data.last_access,
        }
    }

    /// The id on which a form of an earlier response depends.
    #[cfg(feature = "axum")]
    pub(super) fn present_id(&self) -> Option<&SessionId> {
        self.found.id().or(self.plan.promised_id.as_ref())
    }

    // --- changes to the plan ---

    /// Applies an edit to the working copy. The next commit writes it, unless it changes nothing.
    pub(super) fn edit(&mut self, edit: Edit) -> Result<(), WriteError> {
        if self.plan.edits.len() >= EDITS_MAX {
            return Err(WriteError::TooMany { max: EDITS_MAX });
        }
        if self.apply(&edit)? {
            self.plan.edit(edit);
        }
        Ok(())
    }

    /// Replaces the session by a new one of `user`. By default it keeps the attributes of an
    /// anonymous session or of the same user, and drops those of another user.
    pub(super) fn sign_in(
        &mut self,
        user: UserName,
        attributes: Option<Attributes>,
        lifetime: Lifetime,
    ) {
        let is_other = self.user().is_some_and(|present| *present != user);
        if is_other {
            self.guest = None;
        }
        let default = if is_other { Attributes::Clear } else { Attributes::Keep };
        let attributes = attributes.unwrap_or(default);
        if attributes == Attributes::Clear {
            self.hide_attributes();
        }
        self.plan.sign_in(user, attributes, lifetime);
    }

    pub(super) fn renew(&mut self) {
        self.plan.renew(self.found.exists());
    }

    /// The timeouts of the next session. The present session cannot change its timeouts, so the next
    /// commit replaces it.
    pub(super) fn next_lifetime(&mut self) -> &mut Lifetime {
        self.plan.replace_session(self.found.exists());
        &mut self.plan.lifetime
    }

    /// Ends all other sessions of the user. This one gets a fresh id.
    pub(super) fn sign_out_others(&mut self) {
        self.plan.end_others_of = self.user().cloned();
        if self.plan.end_others_of.is_some() {
            self.renew();
        }
    }

    /// Like `sign_out_others`, and the session with the fresh id has this stamp.
    pub(super) fn change_stamp(&mut self, stamp: StampDigest) {
        if self.user().is_none() {
            return;
        }
        self.sign_out_others();
        // If a planned sign-in fails, its stamp must not pass to the stored login.
        if self.plan.step == SessionAction::Renew {
            self.plan.changed_stamp = Some(stamp);
        }
        self.set_changed_stamp(stamp);
    }

    /// Gives the next session this stamp or none, whichever stamp the present session has.
    pub(super) fn set_stamp(&mut self, stamp: Option<StampDigest>) -> Result<(), WriteError> {
        match stamp {
            Some(stamp) => self.edit(stamp.to_edit()),
            None if StampDigest::stored_in(&self.data).is_some() => {
                self.edit(Edit::Remove(STAMP_ATTRIBUTE))
            }
            None => Ok(()),
        }
    }

    /// Records in the next session when its user signed in. `None` stands for its creation.
    pub(super) fn set_sign_in_time(&mut self, time: Option<Time>) {
        let edit = match time {
            Some(time) => login_time::to_edit(time),
            None if self.data.recorded_sign_in().is_some() => Edit::Remove(login_time::ATTRIBUTE),
            None => return,
        };
        // A full session gets its new id all the same.
        let _ = self.edit(edit);
    }

    /// The time of the sign-in must not follow from the creation of a renewed session.
    fn keep_sign_in_time(&mut self) {
        if self.data.recorded_sign_in().is_none()
            && let Some(time) = login_time::of(&self.data)
        {
            let _ = self.apply(&login_time::to_edit(time));
        }
    }

    fn set_changed_stamp(&mut self, stamp: StampDigest) {
        if let Err(error) = self.edit(stamp.to_edit()) {
            tracing::warn!("a login cannot get its new stamp, and will be signed out: {error}");
        }
    }

    /// Ends the session; reads see an empty one.
    pub(super) fn sign_out(&mut self) {
        self.hide_attributes();
        self.plan.sign_out();
        self.plan.is_outdated = false;
    }

    /// Ends the session because its login has a wrong stamp.
    pub(super) fn sign_out_outdated(&mut self) {
        self.sign_out();
        self.plan.is_outdated = true;
    }

    /// The id that the client will have in its next request, for a form that depends on it.
    pub(super) fn next_id(
        &mut self,
        generate: impl FnOnce(Option<&UserName>) -> SessionId,
    ) -> SessionId {
        match self.found.id() {
            Some(id) if self.plan.step == SessionAction::Keep => id.clone(),
            _ => {
                let user = self.user().cloned();
                self.plan.promised_id.get_or_insert_with(|| generate(user.as_ref())).clone()
            }
        }
    }

    /// Makes the next commit create a session, although the handler has stored nothing.
    #[cfg(feature = "axum")]
    pub(super) fn promise_id_for_renewal(&mut self, generate: impl FnOnce() -> SessionId) {
        if self.plan.step == SessionAction::Keep && !self.done.has_signed_out {
            self.next_id(|_| generate());
        }
    }

    /// Discards the part of the plan that is outside of `scope`.
    pub(super) fn limit_to(&mut self, scope: Scope) {
        if scope == Scope::Endings {
            self.plan = self.plan.endings(self.proven_user(), self.found.exists());
            self.undo_edits();
            self.guest.iter().for_each(Session::discard);
            if let Some(stamp) = self.plan.changed_stamp {
                self.set_changed_stamp(stamp);
            }
        }
    }

    pub(super) fn discard(&mut self) {
        self.plan = Plan::default();
        self.undo_edits();
        self.guest.iter().for_each(Session::discard);
    }

    // --- fresh copies ---

    /// Replaces the data by a fresh copy and applies the planned edits to it.
    pub(super) fn rebase(&mut self, data: Data) {
        self.found.unavailable = None;
        self.found.seen.join(&data.version);
        self.found.context = data.version.clone();
        self.found.device = self.found.key().and_then(|key| device_of(key, &data));
        self.data = data;
        self.before = None;
        let edits = std::mem::take(&mut self.plan.edits);
        self.replay(edits);
    }

    /// Like `rebase`, unless an edit of this request no longer fits, for example because another
    /// request has changed the kind of the attribute. Then only the endings are left.
    pub(super) fn try_rebase(&mut self, data: Data) -> Result<(), CommitError> {
        let own = std::mem::replace(&mut self.data, data.clone());
        let edits = std::mem::take(&mut self.plan.edits);
        let applied = edits.iter().try_for_each(|edit| self.apply(edit).map(drop));
        self.data = own;
        self.plan.edits = edits;
        if applied.is_err() {
            self.limit_to(Scope::Endings);
        }
        self.rebase(data);
        applied.map_err(CommitError::Refused)
    }

    /// Records that the session has ended elsewhere: reads no longer see its content or its user.
    /// Planned edits go to a new session.
    pub(super) fn note_ended_elsewhere(&mut self, reason: EndReason, now: Time) {
        let replaced_id = self.found.id().filter(|_| reason == EndReason::Rotated).cloned();
        self.found.presence = Presence::Absent { ended: Some(reason), replaced_id };
        self.found.seen = VersionVector::new();
        self.rebase(empty_data(self.data.header.idle_ms, now));
    }

    // --- the data that reads see ---

    /// Applies an edit to the data; false if it changes nothing.
    fn apply(&mut self, edit: &Edit) -> Result<bool, session::EditError> {
        // The committing node checks for concurrent writes.
        let plain = match edit {
            Edit::CompareAndSet { name, value, .. } => {
                &Edit::SetRegister(name.clone(), value.clone())
            }
            Edit::SetRegister(..)
            | Edit::Remove(_)
            | Edit::Add(..)
            | Edit::Reset(_)
            | Edit::Insert(..)
            | Edit::RemoveElement(..) => edit,
        };
        let context = &self.data.version;
        let stamp = Timestamp { hlc: context.newest().next(), incarnation: DRAFT_WRITER };
        let edits = std::slice::from_ref(plain);
        // The delta needs a key, but never leaves this function.
        let key = SessionKey([0; SessionKey::BYTES]);
        let limits = &self.options.limits;
        let Some(delta) = self.data.make_delta(key, edits, context, stamp, limits)? else {
            return Ok(false);
        };
        if let DeltaBody::Fragment(change) = delta.body {
            self.before.get_or_insert_with(|| self.data.attributes.clone());
            self.data.merge_unchecked(&change);
        }
        Ok(true)
    }

    /// Applies and plans edits again. The committing node refuses an edit that no longer fits.
    fn replay(&mut self, edits: Vec<Edit>) {
        for edit in edits {
            let _ = self.apply(&edit);
            self.plan.edits.push(edit);
        }
    }

    fn hide_attributes(&mut self) {
        let attributes = std::mem::take(&mut self.data.attributes);
        self.before.get_or_insert(attributes);
    }

    /// Shows the attributes as the planned step leaves them without any edit.
    fn undo_edits(&mut self) {
        if let Some(before) = self.before.take() {
            self.data.attributes = before;
        }
        if self.plan.step.drops_attributes() {
            self.hide_attributes();
        }
    }
}

fn device_of(key: SessionKey, data: &Data) -> Option<SessionKey> {
    data.header.user.is_some().then(|| data.attributes.device(key))
}

/// An empty session that exists on no node.
fn empty_data(idle_ms: u64, now: Time) -> Data {
    let created = Timestamp { hlc: HybridTime::at(now), incarnation: DRAFT_WRITER };
    let header = SessionHeader { created, hard_deadline: now, idle_ms, user: None };
    Data { version: VersionVector::new(), ..Data::new(header) }
}

#[cfg(test)]
mod tests;
