//! Signs a visitor in again with the refresh token in the cookies of their browser.

use std::mem::take;

use protocol::UnavailableReason;
use session::{Edit, EditError, EndReason, SessionId, SessionKey, UserName, VersionVector};
use sha2::{Digest as _, Sha256};

use crate::error::{CommitError, Error, RefreshError, Result};
use crate::limits::REFRESH_TRIES_MAX;
use crate::session::Session;
use crate::session::credentials::refresh_cookie::{CookieChange, Sent};
use crate::session::credentials::refresh_token::{
    ExchangeStep, Exchanged, RefreshToken, cookie_expiry, link_to, mark_as_prolonging,
};
use crate::session::repository::Loaded;
use crate::session::repository::failure::Failure;
use crate::session::working_copy::found::Presence;
use crate::session::working_copy::plan::{Scope, SessionAction};

impl Session {
    /// Takes a refresh token that the browser sent, before the handler sees the session. If nobody
    /// is signed in, signs its user in.
    pub(super) async fn take_refresh_token(&self, token: RefreshToken) {
        let key = token.key();
        self.working().refresh_cookie.sent = Sent::Valid(token.clone());
        // A parallel request has just given the browser new cookies.
        if self.ended() == Some(EndReason::Rotated) && !self.was_replaced_by_exchange(&token).await
        {
            return;
        }
        if !self.is_available() {
            return;
        }
        let signed_in = self.working().user().map(|user| user.key().prefix());
        if let Some(prefix) = signed_in {
            // The refresh token of another user must not sign that user in later.
            if prefix != key.prefix() {
                drop(self.end_refresh_tokens(EndReason::Logout));
            }
            return;
        }
        let Err(Failure { error, cause }) = self.resume(&token).await else { return };
        let is_refused = matches!(error, Error::Refresh(_));
        let is_replaced = is_refused && self.was_just_replaced(key).await;
        let mut working = self.working();
        if is_replaced {
            // As with a replaced id, the response must not touch the browser's new cookies.
            working.refresh_cookie.sent = Sent::Replaced(key);
            if let Presence::Absent { ended, .. } = &mut working.found.presence {
                *ended = Some(EndReason::Rotated);
            }
        } else if is_refused {
            let cookie = &mut working.refresh_cookie;
            cookie.sent = Sent::Nothing;
            cookie.refused = Some(token);
            // Rule unrestored-is-not-absent (J7).
            let may_return = self.repository().driver.may_restore_sessions();
            cookie.change = if may_return { CookieChange::Keep } else { CookieChange::Delete };
        } else if matches!(error, Error::Commit(CommitError::TooManySessions)) {
            working.discard();
        } else {
            // The visitor must not be asked for a password only because a node does not answer.
            tracing::debug!("a visitor cannot be signed in again now: {error}");
            // No exchange follows. This node may be cut off, and the node that gets the repeated
            // request would not know the successor.
            working.refresh_cookie.sent = Sent::Valid(token);
            working.discard();
            working.found.unavailable = Some(cause.unwrap_or(UnavailableReason::NoAnswer));
        }
    }

    /// True if an exchange of `token` has replaced the session, and still gives its successor. The
    /// browser may have stored an older response last.
    async fn was_replaced_by_exchange(&self, token: &RefreshToken) -> bool {
        let peeked = self.repository().exchange(token.clone(), ExchangeStep::Peek).await;
        let earlier = peeked.ok().and_then(|exchanged| exchanged.earlier);
        earlier.is_some() && earlier.as_ref() == self.working().found.replaced_id()
    }

    async fn was_just_replaced(&self, key: SessionKey) -> bool {
        let repository = self.repository();
        let Ok(Loaded::Ended(tombstone)) = repository.load(key, None).await else { return false };
        tombstone.reason == EndReason::Rotated
            && tombstone.deadline >= repository.now()
            && repository.is_recently_replaced(key)
    }

    async fn resume(&self, token: &RefreshToken) -> Result<(), Failure<Error>> {
        let repository = self.repository();
        let arrived = repository.now();
        let exchanged = repository.exchange(token.clone(), ExchangeStep::First).await?;
        {
            let cookie = &mut self.working().refresh_cookie;
            cookie.sent = Sent::Used(token.clone());
            cookie.earlier_id.clone_from(&exchanged.earlier);
            cookie.change = CookieChange::Keep;
        }
        let mut id = exchanged.id.clone();
        for _ in 1..REFRESH_TRIES_MAX {
            match self.join_or_start(&exchanged, &id).await {
                // The owner that was to create the session has crashed or hangs.
                Err(Failure { error: Error::Commit(CommitError::Unknown), .. })
                    if repository.may_repeat(arrived) => {}
                resumed => return resumed,
            }
            if self.join_session(&id).await {
                return Ok(());
            }
            id = substitute_for(&id, &exchanged.refreshed.user);
        }
        self.join_or_start(&exchanged, &id).await
    }

    async fn join_or_start(
        &self,
        exchanged: &Exchanged,
        id: &SessionId,
    ) -> Result<(), Failure<Error>> {
        let repository = self.repository();
        // A parallel request may have started the session.
        if self.join_session(id).await {
            return Ok(());
        }
        if !matches!(repository.load(id.key(), None).await, Ok(Loaded::Ended(_))) {
            match self.start_session(exchanged, id.clone()).await {
                Err(Failure {
                    error: Error::Commit(CommitError::Refused(EditError::Changed(_))),
                    ..
                }) => {}
                started => return started,
            }
            if self.join_session(id).await {
                return Ok(());
            }
        }
        // That session was renewed or has expired since.
        let fresh_id = repository.generate_id(Some(&exchanged.refreshed.user));
        self.start_session(exchanged, fresh_id).await
    }

    async fn start_session(
        &self,
        exchanged: &Exchanged,
        id: SessionId,
    ) -> Result<(), Failure<Error>> {
        let Exchanged { refreshed, lifetime, stamp, .. } = exchanged;
        {
            let mut working = self.working();
            working.plan.step = SessionAction::Resume(refreshed.user.clone());
            working.plan.lifetime = *lifetime;
            working.plan.promised_id = Some(id);
            working.edit(link_to(refreshed.token.key())).map_err(Error::from)?;
            if let Some(device) = exchanged.device {
                working.edit(Edit::name_device(device)).map_err(Error::from)?;
            }
            working.set_stamp(*stamp).map_err(Error::from)?;
            working.set_sign_in_time(exchanged.signed_in);
            if exchanged.header.is_rolling() {
                working.edit(mark_as_prolonging()).map_err(Error::from)?;
            }
        }
        if let Some(label) = &refreshed.label {
            self.set_label(label)?;
        }
        self.commit(Scope::All).await?;
        Ok(())
    }

    /// Continues with the session `id` if it exists.
    async fn join_session(&self, id: &SessionId) -> bool {
        let opened = Self::open(self.repository(), id.clone(), None).await;
        let is_alive = opened.is_signed_in();
        if is_alive {
            let mut working = self.working();
            let refresh_cookie = take(&mut working.refresh_cookie);
            std::mem::swap(&mut *working, &mut *opened.working());
            working.refresh_cookie = refresh_cookie;
            working.note_stale_id();
        }
        is_alive
    }

    /// The response is about to leave. If the refresh token has signed the visitor in, exchanges it
    /// for its successor. A refused form leaves the browser as it was.
    pub(super) async fn exchange_refresh_token(&self) {
        let token = {
            let mut working = self.working();
            let Sent::Used(token) = &working.refresh_cookie.sent else { return };
            let token = token.clone();
            working.refresh_cookie.sent = Sent::Valid(token.clone());
            if working.forms.is_refused {
                return working.withhold_cookies();
            }
            token
        };
        let repository = self.repository();
        match Box::pin(repository.exchange(token, ExchangeStep::Second)).await.map_err(Error::from)
        {
            Ok(Exchanged { refreshed, header, .. }) => {
                let expires = cookie_expiry(&header, repository.now());
                let cookie = &mut self.working().refresh_cookie;
                cookie.sent = Sent::Valid(refreshed.token.clone());
                cookie.change = CookieChange::Set((refreshed.token, expires));
                if let Some(earlier) = &cookie.earlier_id {
                    repository.end_detached(
                        earlier.key(),
                        VersionVector::new(),
                        EndReason::Rotated,
                    );
                }
            }
            // The session has ended with it, and the browser may have newer cookies.
            Err(Error::Refresh(RefreshError::Ended)) => self.working().withhold_cookies(),
            Err(error) => tracing::debug!("a browser keeps its refresh token: {error}"),
        }
    }
}

/// The id for the next attempt, on which parallel requests agree. An owner that hangs may still
/// create the session `id`, and two creations of one id would end it.
// Rule refresh-outlasts-owner (F5).
fn substitute_for(id: &SessionId, user: &UserName) -> SessionId {
    let hash =
        Sha256::new().chain_update("substitute for ").chain_update(id.to_cookie()).finalize();
    SessionId::from_random(hash.into()).with_prefix(user.key().prefix())
}
