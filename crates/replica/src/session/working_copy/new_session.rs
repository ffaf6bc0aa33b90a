//! All that a login needs from the working copy, read at one moment.

use protocol::Ack;
use session::reserved::{BROWSER, DEVICE, EARLIER_IDS, EXAMPLE, MADE_FROM, RENEWAL_CHECK, RENEWED};
use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, AttributeName, Edit, EditError, EndReason, SessionId, SessionKey,
    Time, UserName, VersionToken, VersionVector,
};

use super::WorkingCopy;
use crate::error::CommitError;
use crate::session::repository::time::Lifetime;
use crate::session::working_copy::earlier_ids::{self, EarlierId};
use crate::session::working_copy::form_key;
use crate::session::working_copy::plan::SessionAction;

/// Maximum size of the attribute that marks a renewed session.
const RENEWED_BYTES: usize = 64;

/// Maximum size of the attribute that names what a session was made from.
const MADE_FROM_BYTES: usize = 80;

/// Maximum size of the attribute that names the device, and of that with the earlier ids if it were
/// empty.
const DEVICE_BYTES: usize = 64;

/// The registers that describe one session, and do not pass to the next.
const MARKS: [&str; 7] = [RENEWED, RENEWAL_CHECK, MADE_FROM, DEVICE, EARLIER_IDS, BROWSER, EXAMPLE];

/// A session that is to be created.
pub(crate) struct NewSession {
    /// The step that creates it; never a sign-out.
    pub(crate) step: SessionAction,
    pub(crate) user: Option<UserName>,
    pub(crate) promised_id: Option<SessionId>,
    pub(crate) content: Vec<Edit>,
    /// The registers that say what the session continues.
    pub(crate) marks: Vec<Edit>,
    /// `None` if it is its own device, or that of its refresh token.
    pub(crate) device: Option<SessionKey>,
    /// A session that is too full to name its device is its own.
    pub(crate) has_room_for_device: bool,
    /// What the renewals before this one have replaced.
    pub(crate) earlier_ids: Vec<EarlierId>,
    pub(crate) lifetime: Lifetime,
    /// The idle timeout, if the application has chosen it for this session.
    pub(crate) chosen_idle_ms: Option<u64>,
    /// Lower limit for both timeouts.
    pub(crate) lifetime_ms_min: u64,
    /// Its hard deadline, if it inherits one.
    pub(crate) deadline: Option<Time>,
    /// `None` for the configured level.
    pub(crate) ack_level: Option<Ack>,
    /// The session that it replaces.
    pub(crate) old: Option<OldSession>,
    /// The device whose cookies it replaces, although the request has come without them.
    pub(crate) withheld_device: Option<SessionKey>,
    /// The session that the client has named and no node knows.
    pub(crate) unknown: Option<(SessionKey, Option<VersionToken>)>,
    /// The keys of what the client has named and another request has replaced, or may have.
    pub(crate) replaced_keys: Vec<SessionKey>,
    /// True if its id would overwrite the id that a parallel sign-in gives the client.
    pub(crate) would_displace_login: bool,
    /// True if the other sessions of its user end.
    pub(crate) ends_others: bool,
}

/// A session that is to be replaced.
pub(crate) struct OldSession {
    pub(crate) key: SessionKey,
    pub(crate) context: VersionVector,
    /// `None` for a guest, and if the session is unavailable.
    pub(crate) device: Option<SessionKey>,
    /// False if no node could serve it. The new session is then no copy of it.
    pub(crate) is_available: bool,
    /// True if the request already knows that another one has ended it.
    pub(crate) has_ended: bool,
    /// The conditional edits of the request. The new session has only their values.
    pub(crate) conditions: Vec<Edit>,
}

impl OldSession {
    /// The error of the request if another one has ended this session. That may have used up what a
    /// condition names.
    pub(crate) fn error_after(&self, reason: EndReason) -> CommitError {
        match self.conditions.first() {
            Some(edit) if reason == EndReason::Rotated => {
                EditError::Changed(edit.name().clone()).into()
            }
            Some(_) | None => CommitError::Gone(None),
        }
    }
}

impl WorkingCopy {
    pub(crate) fn new_session(&self) -> NewSession {
        let step = self.plan.step.clone();
        let user = if step == SessionAction::Keep { None } else { self.user().cloned() };
        let mut lifetime = self.plan.lifetime;
        let mut deadline = None;
        if step == SessionAction::Renew {
            // It inherits the timeouts that the request has not changed.
            let header = &self.data.header;
            deadline = lifetime.absolute_ms.is_none().then_some(header.hard_deadline);
            lifetime.idle_ms.get_or_insert(header.idle_ms);
            lifetime.absolute_ms.get_or_insert(ABSOLUTE_TIMEOUT_MS_MAX);
        }
        let old = self.found.key().map(|key| OldSession {
            key,
            context: self.found.context.clone(),
            device: self.device(),
            is_available: !self.found.is_unavailable(),
            has_ended: self.found.has_ended,
            conditions: self.plan.conditions(),
        });
        let mut content = self.data.to_edits();
        content.retain(|edit| !MARKS.contains(&edit.name().as_str()));
        let mark_bytes = RENEWED_BYTES + MADE_FROM_BYTES + DEVICE_BYTES;
        let mut earlier_ids = earlier_ids::of(&self.data);
        let all_bytes = mark_bytes + DEVICE_BYTES + earlier_ids::value_bytes(&earlier_ids);
        if step != SessionAction::Renew || !self.has_room(4, all_bytes) {
            earlier_ids.clear();
        }
        NewSession {
            marks: self.marks(user.as_ref()),
            device: self.next_device(),
            has_room_for_device: self.data.attributes.register(DEVICE).is_some()
                || self.has_room(3, mark_bytes),
            earlier_ids,
            step,
            user,
            promised_id: self.plan.promised_id.clone(),
            content,
            lifetime,
            chosen_idle_ms: self.plan.lifetime.idle_ms,
            lifetime_ms_min: self.options.lifetime_ms_min,
            deadline,
            ack_level: self.options.ack_level,
            old,
            unknown: self.found.unknown.as_deref().cloned(),
            withheld_device: self.replaced_device(),
            replaced_keys: self.replaced_keys().into_iter().chain(self.replaced_device()).collect(),
            would_displace_login: self.is_just_replaced(),
            ends_others: self.plan.end_others_of.is_some(),
        }
    }

    fn replaced_device(&self) -> Option<SessionKey> {
        self.found.withheld_device.filter(|_| self.plan.has_new_id)
    }

    /// A renewal stays on its device, and a sign-in begins a new one.
    // Rule device-ends (D20).
    fn next_device(&self) -> Option<SessionKey> {
        match &self.plan.step {
            SessionAction::Renew => self.device(),
            SessionAction::SignIn { user, .. } => Some(self.found.key()?.next_device(user)),
            SessionAction::Resume(user) => self.data.attributes.recorded_device(user.key()),
            SessionAction::Keep | SessionAction::SignOut => None,
        }
    }

    /// A full session gets a new id too, without marks; its event then counts as a sign-in.
    fn marks(&self, user: Option<&UserName>) -> Vec<Edit> {
        let mut marks = Vec::new();
        if self.plan.step == SessionAction::Renew && self.has_room(1, RENEWED_BYTES) {
            let key = form_key::to_pass_on(self).map(|key| key.0.to_vec());
            let name = AttributeName::from_static(RENEWED);
            marks.push(Edit::SetRegister(name, key.unwrap_or_default().into()));
        }
        if user.is_none()
            || matches!(self.plan.step, SessionAction::Resume(_))
            || !self.has_room(2, RENEWED_BYTES + MADE_FROM_BYTES)
        {
            return marks;
        }
        // With these keys, a later request of the same client finds the new session.
        let session = self.found.key().or_else(|| self.found.replaced_id().map(SessionId::key));
        let keys =
            session.into_iter().chain(self.refresh_cookie.key()).chain(self.replaced_device());
        let keys: Vec<u8> = keys.flat_map(|key| key.0).collect();
        if !keys.is_empty() {
            marks.push(Edit::SetRegister(AttributeName::from_static(MADE_FROM), keys.into()));
        } else if self.options.may_be_double_click {
            marks.push(Edit::SetRegister(AttributeName::from_static(BROWSER), Vec::new().into()));
        }
        marks
    }

    fn has_room(&self, attributes: usize, bytes: usize) -> bool {
        let limits = &self.options.limits;
        self.data.present_count() + attributes <= limits.attributes_max
            && self.data.size_bytes() + bytes <= limits.session_bytes_max
    }
}
