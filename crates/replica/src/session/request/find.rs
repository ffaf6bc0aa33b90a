//! Finds the session of a request among its cookies.

use std::sync::Arc;

use session::{EndReason, SessionId, SessionKey, Time};

use super::SentCookies;
use crate::session::Session;
use crate::session::credentials::refresh_cookie::CookieChange;
use crate::session::credentials::refresh_token::RefreshToken;
use crate::session::repository::failure::Failure;
use crate::session::repository::{Loaded, Repository};
use crate::session::working_copy::plan::Scope;

impl SentCookies {
    /// Opens the first live session among the ids. If a session is unavailable, it may still be
    /// alive, so later ids are not tried.
    pub(super) async fn open_first_live(&self, repository: &Arc<Repository>) -> Session {
        let mut fallback = None;
        for id in &self.ids {
            let version_token = self.version_token_of(repository, id);
            let session = Session::open(repository, id.clone(), version_token).await;
            if session.exists() {
                return session;
            }
            // If a sign-in has just replaced one of the ids, remember it: this request must not
            // overwrite the browser's new cookie.
            if fallback.is_none() || session.ended() == Some(EndReason::Rotated) {
                fallback = Some(session);
            }
        }
        fallback.unwrap_or_else(|| Session::empty(repository))
    }

    /// The newest version token for this session, among several cookies.
    fn version_token_of(&self, repository: &Repository, id: &SessionId) -> Option<&str> {
        let first = self.version_tokens.first()?;
        if self.version_tokens.len() == 1 {
            return Some(first);
        }
        let key = id.key();
        let mut newest = first;
        for other in &self.version_tokens[1..] {
            if is_newer(repository, key, other, newest) {
                newest = other;
            }
        }
        Some(newest)
    }

    /// Uses the first refresh token that has not ended. Without one, the cookie is deleted.
    pub(super) async fn use_refresh_tokens(&self, session: &Session) {
        let refresh_tokens = self.verified_refresh_tokens(session.repository());
        if refresh_tokens.is_empty() {
            session.working().refresh_cookie.change = CookieChange::Delete;
        }
        for refresh_token in refresh_tokens {
            session.take_refresh_token(refresh_token).await;
            if session.working().refresh_cookie.key().is_some() {
                break;
            }
        }
    }

    /// Of several cookies with one refresh token, only the newest counts. A response cannot replace
    /// the cookie of another host or path, and its exchanged secret would look stolen.
    pub(super) fn verified_refresh_tokens(&self, repository: &Repository) -> Vec<RefreshToken> {
        let mut verified: Vec<RefreshToken> = Vec::new();
        for text in &self.refresh_tokens {
            let Some(token) = repository.verify_refresh_token(text) else { continue };
            let key = token.key();
            let Some(known) = verified.iter_mut().find(|known| known.key() == key) else {
                verified.push(token);
                continue;
            };
            if is_newer(repository, key, &token.version_token, &known.version_token) {
                *known = token;
            }
        }
        verified
    }

    /// Whether these cookies lead to a user, and when they were last used. A login that cannot be
    /// read counts as in use.
    pub(crate) async fn last_use(&self, repository: &Repository) -> (bool, Time) {
        let mut named = Vec::new();
        for id in &self.ids {
            named.push((id.key(), self.version_token_of(repository, id).map(str::to_owned)));
        }
        for token in self.verified_refresh_tokens(repository) {
            named.push((token.key(), Some(token.version_token)));
        }
        let mut last = (false, Time(0));
        for (key, text) in named {
            let version_token = text.and_then(|text| repository.verify(key, &text));
            last = last.max(match repository.load(key, version_token).await {
                Ok(Loaded::Session { data, .. }) => (data.header.user.is_some(), data.used_at()),
                Ok(Loaded::Ended(_) | Loaded::NotFound) => continue,
                Err(_) => (true, repository.now()),
            });
        }
        last
    }

    /// Ends what these cookies lead to, because the response deletes them. Best effort.
    pub(crate) async fn sign_out(&self, repository: &Arc<Repository>) {
        let ended = self.end_sessions(repository).await;
        if let Err(Failure { error, .. }) = ended.and(self.end_refresh_tokens(repository).await) {
            tracing::warn!("a login stays valid although its cookies are deleted: {error}");
        }
    }

    /// Signs out of the sessions of all these ids.
    pub(super) async fn end_sessions(&self, repository: &Arc<Repository>) -> Result<(), Failure> {
        for id in &self.ids {
            sign_out(repository, id.clone(), self.version_token_of(repository, id)).await?;
        }
        Ok(())
    }

    pub(super) async fn end_refresh_tokens(&self, repository: &Repository) -> Result<(), Failure> {
        for refresh_token in self.verified_refresh_tokens(repository) {
            repository.end_refresh_token(&refresh_token, EndReason::Logout).await?;
        }
        Ok(())
    }
}

/// True if `one` is a version token for `key`, and `other` is an older one or none.
fn is_newer(repository: &Repository, key: SessionKey, one: &str, other: &str) -> bool {
    let Some(one) = repository.verify(key, one) else { return false };
    let Some(other) = repository.verify(key, other) else { return true };
    (one.version.newest(), one.may_expire) > (other.version.newest(), other.may_expire)
}

pub(super) async fn sign_out(
    repository: &Arc<Repository>,
    id: SessionId,
    version_token: Option<&str>,
) -> Result<(), Failure> {
    let session = Session::open(repository, id, version_token).await;
    session.sign_out();
    session.commit(Scope::All).await.map(drop)
}
