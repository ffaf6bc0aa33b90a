//! Keeps users signed in when the configuration changes the names of the cookies.
//!
//! A session under the former names is copied into the configured cookies. As long as a browser has
//! the former cookies, responses update both sets. So nodes with either configuration serve it,
//! during the deploy and after a rollback, and a logout on any of them holds.

use std::sync::Arc;

use super::{Client, SentCookies};
use crate::session::Session;
use crate::session::credentials::refresh_cookie::CookieChange;
use crate::session::credentials::refresh_token::{RefreshToken, cookie_expiry};
use crate::session::repository::{Loaded, Repository};

impl Client {
    /// Opens the session that the configured or the former cookies name.
    pub(super) async fn open_with_former(&mut self, repository: &Arc<Repository>) -> Session {
        self.former.take_if(|former| !are_ours(former, repository));
        let cookies = &mut self.cookies;
        let Some(former) = &mut self.former else {
            return cookies.open_first_live(repository).await;
        };
        let lacks_refresh_token = cookies.refresh_tokens.is_empty();
        // Another subdomain, or a node with the former configuration, updates only one set.
        for version_token in &former.version_tokens {
            if !cookies.version_tokens.contains(version_token) {
                cookies.version_tokens.push(version_token.clone());
            }
        }
        former.version_tokens.clone_from(&cookies.version_tokens);
        for refresh_token in &former.refresh_tokens {
            if !cookies.refresh_tokens.contains(refresh_token) {
                cookies.refresh_tokens.push(refresh_token.clone());
            }
        }

        let configured = cookies.open_first_live(repository).await;
        if former.ids.iter().all(|id| cookies.ids.contains(id)) {
            return configured;
        }
        let session = former.open_first_live(repository).await;
        if !cookies.ids.is_empty() && !takes_precedence(&session, &configured) {
            // A node with the former configuration would take the exchanged secret for a theft.
            if configured.is_signed_in()
                && let [stale] = &former.verified_refresh_tokens(repository)[..]
                && let [newest] = &cookies.verified_refresh_tokens(repository)[..]
                && newest != stale
            {
                copy_refresh_token(&configured, &newest.secret()).await;
            }
            return configured;
        }
        if session.exists() && session.is_available() {
            session.working().note_stale_id();
        }
        if lacks_refresh_token
            && session.is_signed_in()
            && let Some(text) = former.refresh_tokens.first()
        {
            copy_refresh_token(&session, text).await;
        }
        session
    }

    /// True if the response must set and delete the former cookies too.
    pub(super) fn updates_former(&self, repository: &Repository, has_signed_out: bool) -> bool {
        // A logout from another site brings no cookies.
        let may_be_withheld = has_signed_out && !self.cookies.has_session_cookie();
        self.former.is_some() || (may_be_withheld && owns_former_names(repository))
    }
}

/// A user in the former cookies wins, because no other host can have planted a `__Host-` cookie.
fn takes_precedence(former: &Session, configured: &Session) -> bool {
    if former.is_signed_in() || !former.is_available() {
        return true;
    }
    if configured.exists() {
        return false;
    }
    let is_just_replaced = configured.working().is_just_replaced();
    if former.exists() {
        // The cookies of a parallel login may be on their way.
        return !is_just_replaced;
    }
    // Both have ended. A replaced id is the older one, and must not delay "stay signed in".
    is_just_replaced
}

/// False if the cookies may be those of another program on this host.
fn are_ours(former: &SentCookies, repository: &Repository) -> bool {
    if owns_former_names(repository) {
        return former.has_secret();
    }
    for id in &former.ids {
        if former.version_tokens.iter().any(|text| repository.verify(id.key(), text).is_some()) {
            return true;
        }
    }
    let mut tokens = former.refresh_tokens.iter().flat_map(|text| text.parse::<RefreshToken>());
    tokens.any(|token| repository.verify(token.key(), &token.version_token).is_some())
}

/// False if another program may use the former names, at another path or scheme of this host.
fn owns_former_names(repository: &Repository) -> bool {
    let section = &repository.cookie;
    let Some(former) = &section.former else { return false };
    former.path == section.path && former.secure == section.secure
}

/// Puts the refresh token into both cookies, so that every subdomain can use and end it.
async fn copy_refresh_token(session: &Session, text: &str) {
    let repository = session.repository();
    let Some(token) = repository.verify_refresh_token(text) else { return };
    let version_token = repository.verify(token.key(), &token.version_token);
    if let Ok(Loaded::Session { data, .. }) = repository.load(token.key(), version_token).await {
        let expires = cookie_expiry(&data.header, repository.now());
        session.working().refresh_cookie.change = CookieChange::Set((token, expires));
    }
}
