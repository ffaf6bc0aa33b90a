//! Finds the session of a request among its cookies.

use std::sync::Arc;

use session::{EndReason, SessionId, SessionKey};

use super::SentCookies;
use crate::session::Session;
use crate::session::failure::Failure;
use crate::session::plan::Scope;
use crate::session::refresh_cookie::CookieChange;
use crate::session::refresh_token::RefreshToken;
use crate::session::repository::Repository;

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
