//! What a request wants done to its session, as plain data, and what a failure leaves of it.
//!
//! **A failure may discard what grants access, never what ends it.** [`Plan::endings`] says what
//! outlasts a failed request; [`SessionAction::is_retried_after`] and [`Plan::give_up`] say what
//! outlasts a failed commit.

use session::{Edit, EndReason, SessionId, UserName};

use crate::error::CommitError;
use crate::session::credentials::refresh_token::NewRefreshToken;
use crate::session::credentials::stamp::StampDigest;
use crate::session::repository::time::Lifetime;

/// The changes of a request that are not committed yet.
#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) step: SessionAction,
    /// In the order in which the request has made them.
    pub(in crate::session) edits: Vec<Edit>,
    /// Conditional edits that a sign-in or a sign-out has dropped. A sign-in still depends on them.
    dropped_conditions: Vec<Edit>,
    /// The timeouts of the next session that this request creates.
    pub(in crate::session) lifetime: Lifetime,
    /// The id of that session, generated early because a form or a refresh token depends on it. The
    /// session is then created even without an edit.
    pub(in crate::session) promised_id: Option<SessionId>,
    /// The refresh token that is created with that session.
    pub(in crate::session) refresh_token: Option<Box<NewRefreshToken>>,
    /// The user whose other sessions end, until that has succeeded.
    pub(crate) end_others_of: Option<UserName>,
    /// The stamp that the stored login gets when its user's other sessions end. It is among the
    /// edits too, but outlasts a failure of the request.
    pub(in crate::session) changed_stamp: Option<StampDigest>,
    /// True if the sign-out follows from a wrong stamp, and the user has not asked for it.
    pub(in crate::session) is_outdated: bool,
    /// True once the request has called `sign_in` or `renew`, even if that is committed. A new
    /// timeout changes the id too, but grants nothing and does not count.
    pub(crate) has_new_id: bool,
}

/// What happens to the session, besides the edits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum SessionAction {
    /// Keep it. If there is none, the first edit creates it.
    #[default]
    Keep,
    /// Replace it by a new session of this user.
    SignIn {
        user: UserName,
        /// True if the new session gets none of the earlier attributes.
        starts_empty: bool,
        /// True if the request had signed out before.
        follows_sign_out: bool,
    },
    /// Replace it by the session that the browser's refresh token starts for this user. Parallel
    /// requests try to create the same session, and only one of them may succeed.
    #[cfg_attr(not(feature = "axum"), allow(dead_code, reason = "only browsers resume"))]
    Resume(UserName),
    /// Replace it by a new session with the same user and the same hard deadline.
    Renew,
    /// End it. The edits go to a new anonymous session.
    SignOut,
}

/// Which part of a plan to carry out. The rest is discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    All,
    /// Only its [endings](Plan::endings).
    Endings,
}

/// Whether a new session keeps the attributes when its visitor signs in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attributes {
    /// Keep all attributes (Spring Security calls this `migrateSession`).
    Keep,
    /// Start empty (`newSession`).
    Clear,
}

impl Plan {
    // --- making the plan ---

    /// Adds an edit. Merges it with the previous edit of the same attribute where the result is the
    /// same.
    pub(in crate::session) fn edit(&mut self, edit: Edit) {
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

    pub(in crate::session) fn sign_in(
        &mut self,
        user: UserName,
        attributes: Attributes,
        lifetime: Lifetime,
    ) {
        if attributes == Attributes::Clear {
            self.drop_edits();
        }
        // A second sign-in does not bring back what the first has left behind.
        let starts_empty = attributes == Attributes::Clear
            || matches!(self.step, SessionAction::SignIn { starts_empty: true, .. });
        self.lifetime = lifetime;
        // Rule keys-by-user (D3).
        self.promised_id = self.promised_id.take().filter(|id| id.has_prefix_of(&user));
        self.step =
            SessionAction::SignIn { user, starts_empty, follows_sign_out: self.step.signs_out() };
        self.has_new_id = true;
    }

    /// Gives the session a fresh id. One that does not exist yet gets one anyway.
    pub(in crate::session) fn renew(&mut self, exists: bool) {
        self.replace_session(exists);
        self.has_new_id = true;
    }

    /// Continues the session under another id, unless a step already replaces the session.
    pub(in crate::session) fn replace_session(&mut self, exists: bool) {
        if self.step == SessionAction::Keep && exists {
            self.step = SessionAction::Renew;
            self.lifetime = Lifetime::default();
        }
    }

    pub(in crate::session) fn sign_out(&mut self) {
        self.drop_edits();
        self.step = SessionAction::SignOut;
        self.lifetime = Lifetime::default();
        self.promised_id = None;
        self.refresh_token = None;
        self.changed_stamp = None;
    }

    fn drop_edits(&mut self) {
        self.dropped_conditions = self.conditions();
        self.edits.clear();
    }

    /// The conditional edits that were made from the attributes of the present session.
    pub(in crate::session) fn conditions(&self) -> Vec<Edit> {
        let mut conditions = self.dropped_conditions.clone();
        if !self.step.drops_attributes() {
            conditions.extend(self.edits.iter().filter(|edit| edit.is_conditional()).cloned());
        }
        conditions
    }

    /// The step is complete or given up, and the session that follows is to be kept.
    pub(in crate::session) fn finish_step(&mut self) {
        self.step = SessionAction::Keep;
        self.dropped_conditions.clear();
    }

    /// The reason with which a sign-out ends the session and its refresh token.
    pub(in crate::session) const fn end_reason(&self) -> EndReason {
        if self.is_outdated { EndReason::Forced } else { EndReason::Logout }
    }

    /// True if a commit has nothing to write.
    pub(in crate::session) fn is_empty(&self, exists: bool) -> bool {
        match self.step {
            _ if self.end_others_of.is_some() => false,
            SessionAction::Keep => self.edits.is_empty() && (exists || self.promised_id.is_none()),
            SessionAction::SignIn { .. } | SessionAction::Resume(_) | SessionAction::Renew => false,
            SessionAction::SignOut => !exists,
        }
    }

    // --- failures ---

    /// True if the plan must be carried out even without a response.
    #[cfg(feature = "axum")]
    pub(crate) fn ends_access(&self) -> bool {
        self.step.signs_out() || self.end_others_of.is_some()
    }

    /// The user whose other sessions end whatever fails: the one who is or was `signed_in`, not one
    /// whose sign-in is only planned.
    pub(in crate::session) fn must_end_others_of(
        &self,
        signed_in: Option<&UserName>,
    ) -> Option<UserName> {
        self.end_others_of.clone().filter(|user| Some(user) == signed_in)
    }

    /// What is left of the plan when its request has failed: a sign-out, and the end of the other
    /// sessions of the user who is `signed_in`. The latter includes a fresh id, as the old one may
    /// be stolen, and the changed stamp.
    pub(in crate::session) fn endings(&self, signed_in: Option<&UserName>, exists: bool) -> Self {
        let end_others_of = self.must_end_others_of(signed_in);
        let mut endings = Self { end_others_of, is_outdated: self.is_outdated, ..Self::default() };
        if endings.end_others_of.is_some() {
            endings.renew(exists);
            endings.changed_stamp = self.changed_stamp;
        }
        if self.step.signs_out() {
            endings.sign_out();
        }
        endings
    }

    /// Takes back the edits of a commit that is [retried](SessionAction::is_retried_after).
    /// `fresh_id` replaces its promised id: under that, the next commit could find remains of the
    /// failed one.
    pub(super) fn retry(&mut self, mut edits: Vec<Edit>, fresh_id: Option<SessionId>) {
        edits.append(&mut self.edits);
        self.edits = edits;
        self.promised_id = self.promised_id.take().or(fresh_id);
    }

    /// Discards a step that is not retried, except for the sign-out before it. Another step that
    /// the request has planned meanwhile stays.
    pub(super) fn give_up(&mut self, failed: &SessionAction) {
        self.refresh_token = None;
        if self.step != *failed {
            return;
        }
        if failed.signs_out() {
            self.sign_out();
        } else {
            self.finish_step();
        }
    }
}

impl SessionAction {
    /// True if a session with another id takes the place of the present session.
    pub(super) const fn replaces_session(&self) -> bool {
        matches!(self, Self::SignIn { .. } | Self::Resume(_) | Self::Renew)
    }

    pub(in crate::session) const fn is_sign_in(&self) -> bool {
        matches!(self, Self::SignIn { .. })
    }

    pub(crate) fn signs_out(&self) -> bool {
        matches!(self, Self::SignOut | Self::SignIn { follows_sign_out: true, .. })
    }

    /// True if the next session gets none of the stored attributes.
    pub(super) fn drops_attributes(&self) -> bool {
        self.signs_out() || matches!(self, Self::SignIn { starts_empty: true, .. })
    }

    /// True if the next commit tries this step and its edits again: if they certainly did not take
    /// effect and may succeed later, and a sign-out always.
    pub(super) fn is_retried_after(&self, error: &CommitError) -> bool {
        *self == Self::SignOut || matches!(error, CommitError::Unavailable | CommitError::Full)
    }
}

#[cfg(test)]
mod tests;
