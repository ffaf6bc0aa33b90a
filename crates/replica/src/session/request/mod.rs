//! The session of a web request, from the cookies that arrive to the cookies that leave.
//!
//! ```text
//! Client ──► ClientSession::open ──► the handler plans ──► ClientSession::finish ──► Reply
//! ```

mod client;
mod device_cookie;
mod find;
mod former_cookies;
mod repeats;
mod reply;
mod resume;
mod spare_cookies;

use std::sync::Arc;

use protocol::{Ack, TouchedCopy, UnavailableReason};
use session::VersionVector;

pub(crate) use self::client::{Carrier, Client, CookieKind, Initiator, SentCookies};
pub(crate) use self::reply::{Reply, SetCookie};
use crate::session::Session;
use crate::session::credentials::refresh_token::ExchangeStep;
use crate::session::repository::Repository;
use crate::session::repository::failure::Failure;
use crate::session::working_copy::plan::Scope;

/// A session, and the request that has opened it.
pub(crate) struct ClientSession {
    session: Session,
    /// The session in the cookie `~guest` of a signed-in user. It may have ended.
    guest: Option<Session>,
    /// Boxed, so that the futures of all handlers stay small.
    client: Box<Client>,
}

/// What the status of a response says about its handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandlerOutcome {
    Succeeded,
    /// It has refused the request.
    Refused,
    /// It may have stopped at any point.
    Failed,
}

impl HandlerOutcome {
    /// Which part of the plan to carry out. `has_new_id` is true if the handler called `sign_in` or
    /// `renew`.
    pub(crate) const fn scope(self, has_new_id: bool) -> Scope {
        match self {
            // A refused login must not sign anyone in. Other refused requests may have edits, for
            // example a count of failed attempts.
            Self::Refused if has_new_id => Scope::Endings,
            Self::Succeeded | Self::Refused => Scope::All,
            Self::Failed => Scope::Endings,
        }
    }
}

impl ClientSession {
    /// Opens the session that the cookies lead to. It may be new or unavailable.
    pub(crate) async fn open(repository: &Arc<Repository>, mut client: Box<Client>) -> Self {
        for _ in 0..client.cookies.invalid_ids {
            repository.driver.meters.ids_refused.count();
        }
        let mut session = if client.former.is_some() {
            Box::pin(client.open_with_former(repository)).await
        } else {
            client.cookies.open_first_live(repository).await
        };
        let spare = client.spare_cookies(repository);
        if spare.may_replace(&session.working()) {
            session = Box::pin(spare.open_instead_of(&session)).await.unwrap_or(session);
        }
        if !client.cookies.refresh_tokens.is_empty() {
            Box::pin(client.cookies.use_refresh_tokens(&session)).await;
        }
        let mut guest = None;
        if client.cookies.guest.is_some() && session.is_signed_in() {
            guest = Box::pin(spare.open_guest_beside()).await;
        }
        {
            let mut working = session.working();
            working.guest.clone_from(&guest);
            working.found.withheld_device = spare.withheld_device();
            spare.accept_forms(&mut working);
            working.options.requested_at = Some(repository.now());
            working.options.may_be_double_click =
                client.is_browser && repository.config.session().max_per_user.is_some();
        }
        Self { session, guest, client }
    }

    /// Commits what the `outcome` allows of the plan. `is_page` tells whether a browser will show
    /// the response.
    pub(crate) async fn finish(
        &self,
        outcome: HandlerOutcome,
        is_page: impl FnOnce() -> bool,
    ) -> Reply {
        let Self { session, guest, client } = self;
        if !client.cookies.refresh_tokens.is_empty() {
            session.exchange_refresh_token().await;
        }
        let (scope, signs_in) = {
            let mut working = session.working();
            let spare = client.spare_cookies(session.repository());
            if working.forms.is_refused && spare.have_led_to(&working) {
                working.withhold_cookies();
            }
            // Edits with a replaced id cannot be stored. A script gets 410 and can repeat them. But
            // if the new id was lost, pages and forms must work, or their user could not sign in.
            if working.is_just_replaced()
                && (working.forms.has_form || outcome == HandlerOutcome::Refused || is_page())
            {
                working.discard();
            }
            // A renewal replaces the login that the request cannot see, even with an empty session.
            if spare.replaces_withheld(&working) && working.user().is_none() {
                working.promise_id_for_renewal(|| session.repository().generate_id(None));
            }
            (outcome.scope(working.plan.has_new_id), working.plan.step.is_sign_in())
        };
        let failure = self.commit_with_endings(scope).await.err();
        if let Some(guest) = guest.as_ref().filter(|guest| guest.working().is_dirty())
            && failure.is_none()
        {
            // No version token tells the next node that the messages are taken. If this fails, a
            // page shows them again.
            guest.set_ack_level(Ack::All);
            let _ = Box::pin(guest.commit(scope)).await;
        }
        let mut reply = self.reply(failure.map(|failure| session.note_cause(failure)));
        match scope {
            Scope::All => reply.has_signed_in = signs_in && reply.error.is_none(),
            Scope::Endings => reply.report = None,
        }
        reply
    }

    /// Counts a request whose handler has not asked for the session as a use. It starts no session
    /// and changes no cookie.
    pub(crate) async fn prolong(repository: Arc<Repository>, mut client: Box<Client>) {
        let session = client.open_with_former(&repository).await;
        session.touch();
        if session.is_signed_in() {
            return;
        }
        for token in client.cookies.verified_refresh_tokens(&repository) {
            let key = token.key();
            let peeked = repository.exchange(token, ExchangeStep::Peek).await;
            if peeked.is_ok_and(|token| token.header.is_rolling()) {
                repository.touch(key, VersionVector::new(), TouchedCopy::UNKNOWN);
            }
        }
    }

    pub(crate) const fn session(&self) -> &Session {
        &self.session
    }

    /// The request counts as a use of the session.
    pub(crate) fn touch(&self) {
        self.session.touch();
    }

    /// Keeps commits without edits from counting as a use, until
    /// [`record_deferred_use`](Self::record_deferred_use).
    pub(crate) fn defer_use(&self) {
        self.session.working().options.defers_use = true;
    }

    /// Only the first call after [`defer_use`](Self::defer_use) counts.
    pub(crate) fn record_deferred_use(&self) {
        let was_deferred = std::mem::take(&mut self.session.working().options.defers_use);
        if was_deferred {
            self.touch();
            // A stream may reload its session with `save` for as long as its tab is open.
            self.session.do_not_prolong();
        }
    }

    /// Discards at once what the `outcome` does not allow.
    pub(crate) fn limit_plan(&self, outcome: HandlerOutcome) {
        let mut working = self.session.working();
        let scope = outcome.scope(working.plan.has_new_id);
        working.limit_to(scope);
    }

    /// Why a commit or the read of this request has found the session unavailable.
    pub(crate) fn unavailable_reason(&self) -> Option<UnavailableReason> {
        let working = self.session.working();
        working.done.failure_cause.or(working.found.unavailable)
    }

    /// True if the handler has planned a sign-out, and no response has been sent.
    pub(crate) fn has_pending_sign_out(&self) -> bool {
        let working = self.session.working();
        !working.done.is_answered && working.plan.ends_access()
    }

    /// Commits the sign-out of a request that ends without a response.
    pub(crate) async fn abort(&self) {
        if let Err(Failure { error, .. }) = self.commit_with_endings(Scope::Endings).await {
            tracing::warn!("a request without a response could not sign out: {error}");
        }
    }

    /// Nothing retries the last commit of a request. So if it fails, whatever ends access is
    /// carried out on its own.
    async fn commit_with_endings(&self, scope: Scope) -> Result<(), Failure> {
        let session = &self.session;
        let (signs_in, others_of) = {
            let working = session.working();
            (working.plan.step.is_sign_in(), working.plan.must_end_others_of(working.proven_user()))
        };
        let mut committed = session.commit(scope).await.map(drop);
        if committed.is_err() {
            if let Some(user) = others_of {
                // The other devices are signed out even without a new id for this one. The client
                // gets the first error either way.
                let _ = Box::pin(session.end_device_if_replaced()).await;
                let _ = Box::pin(session.end_others(&user)).await;
            }
            if signs_in && session.working().plan.step.signs_out() {
                committed = Box::pin(session.commit(Scope::Endings)).await.and(committed);
            }
        }
        if session.working().done.has_signed_out {
            committed = committed.and(Box::pin(self.end_duplicates()).await);
        }
        committed
    }

    /// Ends what further cookies with our names lead to. They belong to another path, domain or
    /// configuration. The response cannot delete all of them, and a later request could use them.
    async fn end_duplicates(&self) -> Result<(), Failure> {
        let repository = self.session.repository();
        let cookies = &self.client.cookies;
        if let Some((id, version_token)) = self.client.spare_cookies(repository).other_login() {
            find::sign_out(repository, id, Some(version_token)).await?;
        }
        for others in [&self.client.former, &self.client.dormant].into_iter().flatten() {
            others.end_sessions(repository).await?;
            others.end_refresh_tokens(repository).await?;
        }
        if cookies.ids.len() > 1 || self.client.former.is_some() {
            cookies.end_sessions(repository).await?;
        }
        if cookies.refresh_tokens.len() > 1 {
            cookies.end_refresh_tokens(repository).await?;
        }
        Ok(())
    }
}
