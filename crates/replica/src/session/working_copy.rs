//! The session as one request sees it: a copy with the edits of the request applied, the edits that
//! are not committed yet, and what the next commit does with the session.

mod commits;

use protocol::{Ack, AckReport, CommitReceipt, limits::EDITS_MAX};
use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, AttributeMap, AttributeName, DeltaBody, Edit, EndReason, HybridTime,
    Incarnation, Session as Data, SessionHeader, SessionId, SessionKey, SessionLimits, Time,
    Timestamp, UserName, VersionToken, VersionVector, purge_after,
};

pub(crate) use self::commits::{Changes, Keep};
use crate::error::{CommitError, WriteError};
use crate::session::remember::BrowserToken;
use crate::session::sign_in::{Attributes, Lifetime, SignIn};

/// Writer of the stamps in a working copy. They are never sent: the committing node assigns new
/// ones.
const DRAFT_WRITER: Incarnation = Incarnation(u64::MAX);

/// What the next commit does with the session, besides writing the edits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Keep the session. If there is none, the first edit creates it.
    Open,
    /// Replace it by a new session of this user.
    SigningIn {
        user: UserName,
        /// True if the request had signed out before. The sign-out stays if the sign-in fails.
        signs_out: bool,
    },
    /// Replace it by a new session with the same user and the same hard deadline.
    Renewing,
    /// End it. The edits go to a new anonymous session.
    SignedOut,
}

/// The session of a request as its handler sees it.
pub(crate) struct WorkingCopy {
    /// `None` before the first commit and after the session has ended.
    pub(crate) key: Option<SessionKey>,
    /// The secret id behind `key`. Also `None` if the session was opened by its handle.
    pub(crate) id: Option<SessionId>,
    /// True if no reachable node has the session. It looks empty and can only be replaced or ended
    /// (rule D7).
    pub(crate) is_unavailable: bool,
    /// The session that the client named and no node knows, with its token.
    pub(crate) unknown: Option<(SessionKey, Option<VersionToken>)>,
    /// Id for the next session that this request creates, generated early because a form depends on
    /// it. The session is then created even without an edit.
    promised_id: Option<SessionId>,
    /// Why the session that the client named has ended.
    pub(crate) ended: Option<EndReason>,
    /// The id that the client named, if a sign-in or a renewal has replaced it.
    pub(crate) replaced_id: Option<SessionId>,
    pub(crate) state: State,
    /// The data that reads see.
    pub(crate) data: Data,
    limits: SessionLimits,
    /// The versions that the client has seen, including this request (rule K1).
    pub(crate) seen: VersionVector,
    /// The version at which the request opened the session.
    pub(crate) context: VersionVector,
    /// Uncommitted edits, in order.
    edits: Vec<Edit>,
    /// The attributes as they were before the edits, if they have changed.
    before: Option<AttributeMap>,
    /// The timeouts of the next session that this request creates.
    pub(super) lifetime: Lifetime,
    /// Lower limit for both timeouts, for adapters.
    pub(super) lifetime_ms_min: u64,
    /// False if this request does not count as a use of the session.
    pub(crate) prolongs: bool,
    pub(crate) browser_token: BrowserToken,
    /// The user whose other sessions the next commit ends, until that has succeeded.
    pub(crate) end_others_of: Option<UserName>,
    /// True once the request has called `sign_in` or `renew`.
    pub(crate) has_new_id: bool,
    /// True if the last sign-in of this request starts without the earlier attributes.
    pub(crate) starts_empty: bool,
    /// True once a commit has tried to sign the visitor out.
    pub(crate) has_signed_out: bool,
    /// The token that the client sent.
    pub(crate) client_token: Option<VersionToken>,
    /// True once a commit has changed or removed the id that the client must hold.
    pub(crate) is_client_id_stale: bool,
    /// The acknowledgement level of later commits; `None` for the configured one.
    pub(crate) ack_level: Option<Ack>,
    /// The worst acknowledgement among the commits of this request.
    pub(crate) report: Option<AckReport>,
    /// True once the request has made or checked a CSRF token.
    #[cfg(feature = "axum")]
    pub(crate) has_form: bool,
    /// The form keys of other sessions that the browser was given at the same time.
    #[cfg(feature = "axum")]
    pub(crate) other_form_keys: Vec<SessionKey>,
    /// True once the response is sent: later edits are lost unless they are saved.
    pub(crate) is_answered: bool,
}

impl WorkingCopy {
    /// A copy of `data` that belongs to no session yet.
    pub(crate) fn new(data: Data, limits: SessionLimits) -> Self {
        Self {
            key: None,
            id: None,
            is_unavailable: false,
            unknown: None,
            promised_id: None,
            ended: None,
            replaced_id: None,
            state: State::Open,
            context: data.version.clone(),
            seen: data.version.clone(),
            data,
            limits,
            edits: Vec::new(),
            before: None,
            lifetime: Lifetime::default(),
            lifetime_ms_min: 0,
            prolongs: true,
            browser_token: BrowserToken::default(),
            end_others_of: None,
            has_new_id: false,
            starts_empty: false,
            has_signed_out: false,
            client_token: None,
            is_client_id_stale: false,
            ack_level: None,
            report: None,
            #[cfg(feature = "axum")]
            has_form: false,
            #[cfg(feature = "axum")]
            other_form_keys: Vec::new(),
            is_answered: false,
        }
    }

    /// An empty copy, for a request without a session.
    pub(crate) fn empty(idle_ms: u64, now: Time, limits: SessionLimits) -> Self {
        Self::new(empty_data(idle_ms, now), limits)
    }

    // --- reads ---

    /// The user that is signed in, or will be after the next commit.
    pub(crate) fn user(&self) -> Option<&UserName> {
        match &self.state {
            State::Open | State::Renewing => self.data.header.user.as_ref(),
            State::SigningIn { user, .. } => Some(user),
            State::SignedOut => None,
        }
    }

    /// True if another request has just given the client a new id, and this one does not sign in or
    /// out. It must create no session: those cookies may still be on their way.
    #[cfg(feature = "axum")]
    pub(crate) fn is_just_replaced(&self) -> bool {
        self.state == State::Open && self.ended == Some(EndReason::Rotated)
    }

    // Rule token-is-version (K1).
    pub(crate) fn token(&self) -> Option<VersionToken> {
        self.key?;
        if self.is_unavailable {
            return self.client_token.clone();
        }
        let may_expire = purge_after(&self.data.header, self.data.last_access);
        Some(VersionToken { version: self.seen.clone(), may_expire })
    }

    /// The token that the client must get; `None` if its own will do. With `Vary: Cookie`, a new
    /// cookie voids the browser's cache. So a use that writes nothing changes the token only when
    /// the old one promises less than half of the idle timeout.
    // Rule token-is-version (K1).
    #[cfg(feature = "axum")]
    pub(crate) fn new_token(&self, now: Time) -> Option<VersionToken> {
        let token = self.token()?;
        let needed = token.may_expire.min(now.plus(self.data.header.idle_ms / 2));
        let will_do = |own: &VersionToken| own.version == token.version && own.may_expire >= needed;
        (!self.client_token.as_ref().is_some_and(will_do)).then_some(token)
    }

    /// The write that a register must still contain for a conditional edit to succeed: the last one
    /// that this request saw.
    pub(crate) fn expected(&self, name: &AttributeName) -> Option<Timestamp> {
        let attributes = self.before.as_ref().unwrap_or(&self.data.attributes).clone();
        Data { attributes, ..self.data.clone() }.attribute(name)?.since
    }

    pub(crate) fn is_dirty(&self) -> bool {
        match self.state {
            _ if self.end_others_of.is_some() => true,
            State::Open => {
                !self.edits.is_empty() || (self.key.is_none() && self.promised_id.is_some())
            }
            State::SigningIn { .. } | State::Renewing => true,
            State::SignedOut => self.key.is_some(),
        }
    }

    // --- edits ---

    /// Applies an edit to the working copy. The next commit writes it, unless it changes nothing.
    pub(crate) fn edit(&mut self, edit: Edit) -> Result<(), WriteError> {
        if self.edits.len() >= EDITS_MAX {
            return Err(WriteError::TooMany { max: EDITS_MAX });
        }
        if self.apply(&edit)? {
            self.record(edit);
        }
        Ok(())
    }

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
        let stamp = Timestamp { hlc: self.data.version.newest().next(), incarnation: DRAFT_WRITER };
        let (edits, context) = (std::slice::from_ref(plain), &self.data.version);
        // The delta needs a key, but never leaves this function.
        let key = SessionKey([0; SessionKey::BYTES]);
        let Some(delta) = self.data.make_delta(key, edits, context, stamp, &self.limits)? else {
            return Ok(false);
        };
        if let DeltaBody::Fragment(change) = delta.body {
            self.before.get_or_insert_with(|| self.data.attributes.clone());
            self.data.merge_unchecked(&change);
        }
        Ok(true)
    }

    /// Records an edit. Merges it with the previous edit of the same attribute where the result is
    /// the same.
    fn record(&mut self, edit: Edit) {
        let last = self.edits.iter_mut().rfind(|earlier| earlier.name() == edit.name());
        match (last, &edit) {
            (Some(Edit::SetRegister(_, earlier)), Edit::SetRegister(_, value)) => {
                *earlier = value.clone();
            }
            (Some(Edit::Add(_, sum)), Edit::Add(_, amount))
                if sum.checked_add(*amount).is_some() =>
            {
                *sum += amount;
            }
            _ => self.edits.push(edit),
        }
    }

    // --- sign-in and sign-out ---

    /// Replaces the session by a new one of `user`. By default it keeps the attributes of an
    /// anonymous session or of the same user, and drops those of another user.
    pub(crate) fn sign_in(&mut self, user: UserName, options: SignIn) {
        let is_other = self.user().is_some_and(|present| *present != user);
        let default = if is_other { Attributes::Clear } else { Attributes::Keep };
        self.starts_empty = options.attributes.unwrap_or(default) == Attributes::Clear;
        if self.starts_empty {
            self.clear();
        }
        self.lifetime = options.lifetime;
        // Rule keys-by-user (D3).
        self.promised_id = self.promised_id.take().filter(|id| id.has_prefix_of(&user));
        self.state = State::SigningIn { user, signs_out: self.signs_out() };
        self.has_new_id = true;
    }

    /// Ends all other sessions of the user. This one gets a fresh id.
    pub(crate) fn sign_out_others(&mut self) {
        self.end_others_of = self.user().cloned();
        if self.end_others_of.is_some() {
            self.renew();
        }
    }

    /// Gives the session a fresh id. A session that is not created yet gets one anyway.
    pub(crate) fn renew(&mut self) {
        if self.state == State::Open && self.key.is_some() {
            self.state = State::Renewing;
            self.lifetime = Lifetime::default();
        }
        self.has_new_id = true;
    }

    /// Ends the session; reads see an empty one.
    pub(crate) fn sign_out(&mut self) {
        self.clear();
        self.state = State::SignedOut;
        self.promised_id = None;
        self.lifetime = Lifetime::default();
        self.browser_token.planned = None;
    }

    pub(crate) fn signs_out(&self) -> bool {
        matches!(self.state, State::SignedOut | State::SigningIn { signs_out: true, .. })
    }

    fn clear(&mut self) {
        self.edits.clear();
        let attributes = std::mem::take(&mut self.data.attributes);
        self.before.get_or_insert(attributes);
    }

    /// The next session gets this id, unless a form already depends on another one.
    pub(crate) fn promise_id(&mut self, id: SessionId) {
        self.promised_id.get_or_insert(id);
    }

    /// The id that the client will have in its next request, for a form that depends on it.
    pub(crate) fn next_id(
        &mut self,
        generate: impl FnOnce(Option<&UserName>) -> SessionId,
    ) -> SessionId {
        match &self.id {
            Some(id) if self.state == State::Open => id.clone(),
            _ => {
                let user = self.user().cloned();
                self.promised_id.get_or_insert_with(|| generate(user.as_ref())).clone()
            }
        }
    }

    /// The id on which a form of an earlier response depends.
    #[cfg(feature = "axum")]
    pub(crate) fn present_id(&self) -> Option<&SessionId> {
        self.id.as_ref().or(self.promised_id.as_ref())
    }
}

/// An empty session that exists on no node.
fn empty_data(idle_ms: u64, now: Time) -> Data {
    let created = Timestamp { hlc: HybridTime::at(now), incarnation: DRAFT_WRITER };
    let header = SessionHeader { created, hard_deadline: now, idle_ms, user: None };
    Data { version: VersionVector::new(), ..Data::new(header) }
}

#[cfg(test)]
mod tests;
