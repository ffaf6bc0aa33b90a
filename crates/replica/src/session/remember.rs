//! "Stay signed in": the refresh token in the cookies of a browser.

use std::time::{Duration, SystemTime};

use protocol::{LABEL, OpenOutcome, STARTED_BY};
use session::{
    AttributeName, Edit, EncodedValue, EndReason, Session as Data, SessionKey, UserName,
};

use crate::error::CommitError;
use crate::replica::Replica;
use crate::session::Session;
use crate::session::refresh_token::{NewToken, RefreshToken, stored_token};
use crate::session::sign_in::SignIn;
use crate::session::working_copy::{Changes, State};
#[cfg(feature = "axum")]
use {
    crate::error::RefreshError,
    crate::error::{Error, Result},
    crate::session::refresh_token::{ExchangeStep, Exchanged},
    crate::session::working_copy::Keep,
    session::{EditError, SessionId, VersionVector},
};

/// What a request does with the refresh token of its browser.
#[derive(Default)]
pub(crate) struct BrowserToken {
    /// The valid token that the browser has.
    present: Option<RefreshToken>,
    /// The token that the browser sent, if no node accepts it. It may yet return from a log.
    refused: Option<RefreshToken>,
    /// The key of the token that the browser sent, if another request has just replaced it.
    pub(crate) replaced: Option<SessionKey>,
    /// True if the token has signed the visitor in, and the response must bring its successor.
    is_used: bool,
    /// The session that the token started before this request.
    #[cfg(feature = "axum")]
    pub(crate) earlier_id: Option<SessionId>,
    /// True if the CSRF token of the request was wrong.
    #[cfg(feature = "axum")]
    pub(crate) is_form_refused: bool,
    /// The token that the next commit creates.
    pub(crate) planned: Option<NewToken>,
    /// True while the token signs the visitor in. Parallel requests try to create the same session,
    /// and only one of them may succeed.
    pub(crate) is_starting: bool,
    /// The new cookie and when it expires, or `Some(None)` to delete it.
    pub(crate) answer: Option<Option<(RefreshToken, SystemTime)>>,
}

/// Names the refresh token that started a session.
const TOKEN_LINK: AttributeName = AttributeName::from_static(STARTED_BY);

fn link_to_token(token: SessionKey) -> Edit {
    Edit::SetRegister(TOKEN_LINK, token.0.as_slice().into())
}

/// The key of the refresh token that started this session.
pub(crate) fn linked_token(data: &Data) -> Option<SessionKey> {
    data.attributes.register(STARTED_BY)?.try_into().ok().map(SessionKey)
}

/// Makes a creation fail if the session exists, and sends it to the one node that can know.
pub(super) fn start_once(edit: &mut Edit) {
    if let Edit::SetRegister(name, value) = edit
        && *name == TOKEN_LINK
    {
        let (name, value) = (name.clone(), value.clone());
        *edit = Edit::CompareAndSet { name, value, expected: None };
    }
}

impl Session {
    /// The next commit signs `user` in. Plans the refresh token of the new session, if it gets one.
    pub(crate) fn plan_refresh_token(&self, user: &UserName, options: SignIn) {
        let planned = options.remember_ms.map(|valid_ms| {
            let key = self.0.replica.shared.generate_id(Some(user)).key();
            NewToken::new(key, valid_ms, options.lifetime)
        });
        let edit = match &planned {
            Some(token) => link_to_token(token.key),
            None => Edit::Remove(TOKEN_LINK),
        };
        let mut working = self.working();
        let linked = working.edit(edit);
        working.browser_token.planned = planned.filter(|_| linked.is_ok());
        if let Some(token) = working.browser_token.planned {
            working.promise_id(token.session_id(user));
        }
        if let Err(error) = linked {
            tracing::warn!("a visitor will not stay signed in: {error}");
        }
    }

    /// The other sessions of the user end, and with them the refresh token of this one. Plans a new
    /// one for the rest of its lifetime.
    pub(crate) async fn keep_refresh_token(&self, changes: &mut Changes) {
        let names_token = |edit: &Edit| *edit.name() == TOKEN_LINK;
        if let Some(planned) = self.working().browser_token.planned {
            // If a failed commit has planned it, the working copy still names the old token.
            changes.edits.retain(|edit| !names_token(edit));
            changes.edits.push(link_to_token(planned.key));
            return;
        }
        let Some(Edit::SetRegister(_, key)) = changes.edits.iter().find(|edit| names_token(edit))
        else {
            return;
        };
        let key = key.bytes().try_into().map(SessionKey);
        changes.edits.retain(|edit| !names_token(edit));
        let (Ok(key), Some(user)) = (key, &changes.user) else { return };
        let driver = self.driver();
        // A new token may not have reached this node yet.
        let sent = self.working().browser_token.present.clone();
        let seen = sent.and_then(|it| self.0.replica.shared.keys.read().verify(key, &it.seen).ok());
        if let OpenOutcome::Session { session, .. } = self.0.replica.load(key, seen).await {
            let valid_ms = session.header.hard_deadline.since(driver.clock.cluster_time());
            let key = self.0.replica.shared.generate_id(Some(user)).key();
            changes.edits.push(link_to_token(key));
            let lifetime = stored_token(&session).map(|(_, lifetime)| lifetime).unwrap_or_default();
            let planned = NewToken::new(key, valid_ms, lifetime);
            changes.promised_id.get_or_insert_with(|| planned.session_id(user));
            self.working().browser_token.planned = Some(planned);
        }
    }

    /// A commit has replaced the session. The old refresh token of the browser ends, unless it
    /// started the new session too.
    pub(crate) async fn end_refresh_token(&self, changes: &Changes) {
        let ended = {
            let token = &mut self.working().browser_token;
            let is_other =
                matches!(changes.state, State::SigningIn { .. }) || token.planned.is_some();
            (is_other && !token.is_starting).then(|| token.end(&self.0.replica, EndReason::Rotated))
        };
        if let Some(ended) = ended
            && let Err(error) = ended.await
        {
            tracing::warn!("a replaced refresh token may stay valid: {error}");
        }
    }

    /// Creates the planned refresh token for the new session.
    pub(crate) async fn create_refresh_token(&self, changes: &Changes) {
        let replica = &self.0.replica;
        let (planned, label) = {
            let mut working = self.working();
            let label = working.data.attributes.register(LABEL).map(EncodedValue::from);
            (working.browser_token.planned.take(), label)
        };
        let (Some(planned), Some(user)) = (planned, &changes.user) else { return };
        match Box::pin(replica.store_refresh_token(planned, user, label)).await {
            Ok(token) => {
                let now = super::system_time(self.driver().clock.cluster_time());
                let answer = (token, now + Duration::from_millis(planned.valid_ms));
                self.working().browser_token.answer = Some(Some(answer));
            }
            Err(error) => tracing::warn!("a visitor will not stay signed in: {error}"),
        }
    }
}

impl BrowserToken {
    /// The key of the token that the browser sent, unless that is invalid or has long ended.
    pub(crate) fn key(&self) -> Option<SessionKey> {
        self.present.as_ref().map(|token| token.handle().0).or(self.replaced)
    }

    /// The visitor signs out, or signs in without it. Also ends a token that the browser has not
    /// received yet. It ends even if the returned future is dropped.
    pub(crate) fn end(
        &mut self,
        replica: &Replica,
        reason: EndReason,
    ) -> impl Future<Output = Result<(), CommitError>> + use<> {
        self.is_used = false;
        let had_token = self.answer.is_some() || self.refused.is_some();
        let answer = self.answer.take().flatten().map(|(token, _)| token);
        let refused = self.refused.take().filter(|_| reason == EndReason::Logout);
        let tokens = self.present.take().into_iter().chain(answer).chain(refused);
        let endings: Vec<_> = tokens.map(|token| replica.start_ending(&token, reason)).collect();
        if had_token || !endings.is_empty() || self.replaced.is_some() {
            self.answer = Some(None);
        }
        async {
            for ending in endings {
                ending.await?;
            }
            Ok(())
        }
    }
}

#[cfg(feature = "axum")]
impl Session {
    /// Takes a refresh token that the browser sent. If nobody is signed in, signs its user in.
    pub(crate) async fn take_refresh_token(&self, token: RefreshToken) {
        let (replica, key) = (&self.0.replica, token.handle().0);
        self.working().browser_token.present = Some(token.clone());
        // A parallel request has just given the browser new cookies.
        if self.ended() == Some(EndReason::Rotated) && !self.was_replaced_by_exchange(&token).await
        {
            return;
        }
        {
            let mut working = self.working();
            if working.is_unavailable {
                return;
            }
            let user = working.user().map(|user| user.key().prefix());
            if let Some(prefix) = user {
                // The token of another user must not sign that user in later.
                if prefix != key.prefix() {
                    drop(working.browser_token.end(replica, EndReason::Logout));
                }
                return;
            }
        }
        let signed_in = self.sign_in_again(token).await;
        let is_replaced =
            matches!(signed_in, Err(Error::Refresh(_))) && self.was_just_replaced(key).await;
        let mut working = self.working();
        working.has_new_id = false;
        working.browser_token.is_starting = false;
        match signed_in {
            Ok(()) => {}
            // As with a replaced id, the response must not touch the browser's new cookies.
            Err(Error::Refresh(_)) if is_replaced => {
                working.browser_token.present = None;
                working.browser_token.replaced = Some(key);
                if working.key.is_none() {
                    working.ended = Some(EndReason::Rotated);
                }
            }
            Err(Error::Refresh(_)) => {
                working.browser_token.refused = working.browser_token.present.take();
                // Rule unrestored-is-not-absent (J7).
                working.browser_token.answer =
                    (!self.driver().may_restore_sessions()).then_some(None);
            }
            Err(Error::Commit(CommitError::TooManySessions)) => working.discard(),
            // The visitor must not be asked for a password only because a node does not answer.
            Err(error) => {
                tracing::debug!("a visitor cannot be signed in again now: {error}");
                working.discard();
                working.is_unavailable = true;
            }
        }
    }

    /// True if an exchange of `token` has replaced the session, and still gives its successor. The
    /// browser may have stored an older response last.
    async fn was_replaced_by_exchange(&self, token: &RefreshToken) -> bool {
        let peeked = self.0.replica.exchange(token.clone(), ExchangeStep::Peek).await;
        peeked.is_ok_and(|it| it.earlier.is_some() && it.earlier == self.working().replaced_id)
    }

    async fn was_just_replaced(&self, token: SessionKey) -> bool {
        let replica = &self.0.replica;
        let OpenOutcome::Ended(tombstone) = replica.load(token, None).await else { return false };
        let clock = &self.driver().clock;
        tombstone.reason == EndReason::Rotated
            && tombstone.deadline >= clock.cluster_time()
            && replica.application.rotated.lock().is_recent(token, clock.now())
    }

    async fn sign_in_again(&self, token: RefreshToken) -> Result<()> {
        let replica = &self.0.replica;
        let exchanged = replica.exchange(token, ExchangeStep::First).await?;
        {
            let browser = &mut self.working().browser_token;
            browser.answer = None;
            browser.earlier_id.clone_from(&exchanged.earlier);
            browser.is_used = true;
            browser.is_starting = true;
        }
        // A parallel request may have started the session.
        let id = &exchanged.id;
        if self.join_session(id).await {
            return Ok(());
        }
        if !matches!(replica.load(id.key(), None).await, OpenOutcome::Ended(_)) {
            match self.start_session(&exchanged, id.clone()).await {
                Err(Error::Commit(CommitError::Refused(EditError::Changed(_)))) => {}
                started => return started,
            }
            if self.join_session(id).await {
                return Ok(());
            }
        }
        // That session was renewed or has expired since.
        let fresh_id = replica.shared.generate_id(Some(&exchanged.refreshed.user));
        self.start_session(&exchanged, fresh_id).await
    }

    async fn start_session(&self, exchanged: &Exchanged, id: SessionId) -> Result<()> {
        let Exchanged { refreshed, lifetime, .. } = exchanged;
        {
            let mut working = self.working();
            working
                .sign_in(refreshed.user.clone(), SignIn { lifetime: *lifetime, ..SignIn::new() });
            working.edit(link_to_token(refreshed.token.handle().0))?;
            working.promise_id(id);
        }
        if let Some(label) = &refreshed.label {
            self.set_label(label)?;
        }
        self.commit(Keep::All).await?;
        Ok(())
    }

    /// The response is about to leave. If the refresh token has signed the visitor in, exchanges it
    /// for its successor. A refused form leaves the browser as it was.
    pub(crate) async fn exchange_refresh_token(&self) {
        let replica = &self.0.replica;
        let (token, is_refused) = {
            let browser = &mut self.working().browser_token;
            let is_used = std::mem::take(&mut browser.is_used);
            let Some(token) = browser.present.clone().filter(|_| is_used) else { return };
            (token, browser.is_form_refused)
        };
        if is_refused {
            return self.withhold_cookies();
        }
        match Box::pin(replica.exchange(token, ExchangeStep::Second)).await {
            Ok(Exchanged { refreshed, .. }) => {
                let browser = &mut self.working().browser_token;
                browser.present = Some(refreshed.token.clone());
                browser.answer = Some(Some((refreshed.token, refreshed.expires)));
                if let Some(earlier) = &browser.earlier_id {
                    drop(replica.end(earlier.key(), VersionVector::new(), EndReason::Rotated));
                }
            }
            // The session has ended with it, and the browser may have newer cookies.
            Err(Error::Refresh(RefreshError::Ended)) => self.withhold_cookies(),
            Err(error) => tracing::debug!("a browser keeps its refresh token: {error}"),
        }
    }

    /// The browser does not learn of a session that another cookie than its id has led to.
    pub(crate) fn withhold_cookies(&self) {
        let mut working = self.working();
        working.is_client_id_stale = false;
        working.client_token = working.token();
    }

    /// Continues with the session `id` if it exists.
    async fn join_session(&self, id: &SessionId) -> bool {
        let opened = self.0.replica.open_for_login(id.clone(), None).await;
        let is_alive = opened.is_signed_in();
        if is_alive {
            let (working, joined) = (&mut *self.working(), &mut *opened.working());
            std::mem::swap(working, joined);
            working.browser_token = std::mem::take(&mut joined.browser_token);
            working.is_client_id_stale = true;
        }
        is_alive
    }
}
