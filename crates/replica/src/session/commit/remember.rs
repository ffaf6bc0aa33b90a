//! "Stay signed in": creates a refresh token with a session, and ends the one that it replaces.

use std::time::Duration;

use protocol::TouchedCopy;
use session::reserved::{DEVICE, LABEL, MADE_FROM, PROLONGS_REFRESH_TOKEN, SIGNED_IN, STAMP};
use session::{Edit, EndReason, SessionKey, UserName, VersionVector};

use crate::error::{CommitError, Error};
use crate::session::Session;
use crate::session::credentials::refresh_cookie::CookieChange;
use crate::session::credentials::refresh_token::{
    LINK, NewRefreshToken, Validity, cookie_expiry, link_to, linked_refresh_token,
    mark_as_prolonging, stored_refresh_token,
};
use crate::session::repository::Loaded;
use crate::session::repository::failure::Failure;
use crate::session::repository::time::Lifetime;
use crate::session::working_copy::NewSession;
use crate::session::working_copy::plan::SessionAction;

impl Session {
    /// The next commit signs `user` in. Plans the refresh token of the new session, if it gets one.
    pub(in crate::session) fn plan_refresh_token(
        &self,
        user: &UserName,
        validity: Option<Validity>,
        lifetime: Lifetime,
    ) {
        let planned = validity.map(|validity| {
            let key = self.repository().generate_id(Some(user)).key();
            NewRefreshToken::new(key, validity, lifetime)
        });
        let edit = match &planned {
            Some(token) => link_to(token.key),
            None => Edit::Remove(LINK),
        };
        let mut working = self.working();
        let mut linked = working.edit(edit);
        if linked.is_ok() && matches!(validity, Some(Validity::Rolling(_))) {
            linked = working.edit(mark_as_prolonging());
        }
        let planned = planned.filter(|_| linked.is_ok());
        working.plan.refresh_token = planned.map(Box::new);
        if let Some(token) = planned {
            // Unless a form already depends on another id.
            working.plan.promised_id.get_or_insert_with(|| token.session_id(user));
        }
        if let Err(error) = linked {
            tracing::warn!("a visitor will not stay signed in: {error}");
        }
    }

    /// The other sessions of the user end, and with them the refresh token of this one. Plans a new
    /// one for the rest of its lifetime.
    pub(super) async fn keep_refresh_token(&self, new: &mut NewSession) {
        let repository = self.repository();
        let is_link = |edit: &Edit| *edit.name() == LINK;
        if let Some(planned) = &self.working().plan.refresh_token {
            // If a failed commit has planned it, the working copy still names the old one.
            new.content.retain(|edit| !is_link(edit));
            new.content.push(link_to(planned.key));
            return;
        }
        let Some(Edit::SetRegister(_, key)) = new.content.iter().find(|edit| is_link(edit)) else {
            return;
        };
        let key = key.bytes().try_into().map(SessionKey);
        new.content.retain(|edit| !is_link(edit));
        let Ok(key) = key else { return };
        let Some(user) = &new.user else { return };
        // A new refresh token may not have reached this node yet.
        let sent = self.working().refresh_cookie.valid().cloned();
        let version_token = sent.and_then(|sent| repository.verify(key, &sent.version_token));
        if let Ok(Loaded::Session { data, .. }) = repository.load(key, version_token).await {
            let header = &data.header;
            let validity = if header.is_rolling() {
                Validity::Rolling(Duration::from_millis(header.idle_ms))
            } else {
                let left_ms = header.hard_deadline.since(repository.now());
                Validity::Fixed(Duration::from_millis(left_ms.min(header.idle_ms)))
            };
            let key = repository.generate_id(Some(user)).key();
            new.content.push(link_to(key));
            let lifetime = stored_refresh_token(&data).map(|(_, lifetime)| lifetime);
            let planned = NewRefreshToken::new(key, validity, lifetime.unwrap_or_default());
            new.promised_id.get_or_insert_with(|| planned.session_id(user));
            self.working().plan.refresh_token = Some(Box::new(planned));
        }
    }

    /// A commit has created `new`. The refresh token of the browser ends, unless it belongs to the
    /// new session too.
    pub(super) async fn end_replaced_refresh_token(&self, new: &NewSession) {
        let is_replaced = matches!(new.step, SessionAction::SignIn { .. })
            || self.working().plan.refresh_token.is_some();
        if is_replaced
            && let Err(Failure { error, .. }) = self.end_refresh_tokens(EndReason::Rotated).await
        {
            tracing::warn!("a replaced refresh token may stay valid: {error}");
        }
    }

    /// Creates the planned refresh token for the new session `key`.
    pub(super) async fn create_refresh_token(&self, key: SessionKey, new: &NewSession) {
        let repository = self.repository();
        let Some(planned) = self.working().plan.refresh_token.take() else { return };
        let Some(user) = &new.user else { return };
        let mut inherited = self.working().data.to_edits();
        inherited.retain(|edit| [LABEL, STAMP, SIGNED_IN].contains(&edit.name().as_str()));
        // A sign-in with the replaced id must find it after its session has expired.
        let is_inherited = |mark: &&Edit| [DEVICE, MADE_FROM].contains(&mark.name().as_str());
        inherited.extend(new.marks.iter().filter(is_inherited).cloned());
        match Box::pin(repository.store_refresh_token(*planned, user, inherited)).await {
            // The request that has ended the session could not end this token yet.
            Ok((token, _)) if repository.has_ended_here(key).await => {
                drop(repository.end_refresh_token(&token, EndReason::Rotated));
            }
            Ok((token, header)) => {
                let expires = cookie_expiry(&header, header.created.hlc.time());
                self.working().refresh_cookie.change = CookieChange::Set((token, expires));
            }
            // Its device has ended.
            Err(Error::Commit(CommitError::Gone(_))) => {}
            Err(error) => tracing::warn!("a visitor will not stay signed in: {error}"),
        }
    }

    /// A use of the session has been recorded. Records it for a rolling refresh token too. `copy` is
    /// the session before that use.
    pub(super) fn touch_refresh_token(&self, copy: TouchedCopy) {
        let working = self.working();
        if working.data.attributes.register(PROLONGS_REFRESH_TOKEN).is_some()
            && let Some(key) = linked_refresh_token(&working.data)
        {
            drop(working);
            self.repository().touch(key, VersionVector::new(), copy.for_refresh_token());
        }
    }

    /// Deletes the cookie of the browser and ends its refresh tokens, even if the returned future
    /// is dropped.
    pub(in crate::session) fn end_refresh_tokens(
        &self,
        reason: EndReason,
    ) -> impl Future<Output = Result<(), Failure>> + use<> {
        let tokens = self.working().refresh_cookie.delete(reason);
        let end = |token| self.repository().end_refresh_token(token, reason);
        let endings: Vec<_> = tokens.iter().map(end).collect();
        async {
            for ending in endings {
                ending.await?;
            }
            Ok(())
        }
    }
}
