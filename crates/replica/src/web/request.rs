//! Lazy access to the session of one request: opened when the handler first asks for it, committed
//! before the response is sent.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::{ACCEPT, CACHE_CONTROL, RETRY_AFTER, SET_COOKIE, VARY};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt as _;
use protocol::AckReport;
use session::{EndReason, SessionId};
use tokio::sync::OnceCell;

use super::connection::UpgradedSession;
use super::cookies::{self, Cookies};
use super::error::{FailedRequest, accepts};
use super::event_stream;
use super::layer::Settings;
use crate::error::{CommitError, Error};
use crate::limits::{COOKIES_PER_NAME_MAX, SLOW_REQUEST};
use crate::session::Session;
use crate::session::finish_on_drop::FinishOnDrop;
use crate::session::system_time;
use crate::session::working_copy::{Keep, State};

/// Header with the acknowledgements of a write: `got/asked`.
const ACK: HeaderName = HeaderName::from_static("replica-ack");

/// Request extension in which the extractors find the session.
#[derive(Clone)]
pub(super) struct RequestSession(Arc<Inner>);

struct Inner {
    settings: Arc<Settings>,
    cookies: Cookies,
    /// True if the response would send a `Secure` cookie over plain HTTP.
    is_exposed: bool,
    accept: Option<HeaderValue>,
    /// For `on_error`; `None` without it.
    request: Option<FailedRequest>,
    /// Empty until a handler asks for the session.
    opened: OnceCell<Session>,
}

impl RequestSession {
    pub(super) fn new<B>(settings: &Arc<Settings>, request: &Request<B>) -> Self {
        let section = settings.replica.cookie();
        let headers = request.headers();
        let (cookies, is_exposed) = match &settings.session_header {
            Some(name) => (Cookies::of_header(headers, name, section), false),
            None => (Cookies::of(headers), section.secure && looks_plain(headers)),
        };
        let request = settings.on_error.is_some().then(|| FailedRequest::of(request));
        let (settings, opened) = (settings.clone(), OnceCell::new());
        let accept = headers.get(ACCEPT).cloned();
        Self(Arc::new(Inner { settings, cookies, is_exposed, accept, request, opened }))
    }

    /// Returns the session of this request, which may be unavailable. The first call opens it.
    pub(super) async fn session(&self) -> Session {
        self.0.opened.get_or_init(|| self.open()).await.clone()
    }

    async fn open(&self) -> Session {
        let session = self.open_by_id().await;
        if self.refresh_tokens().next().is_some() {
            // Rarely needed and large.
            Box::pin(self.take_refresh_tokens(&session)).await;
        }
        session
    }

    fn refresh_tokens(&self) -> impl Iterator<Item = &str> {
        let Inner { settings, cookies, .. } = &*self.0;
        let values = cookies.values(&settings.replica.cookie().refresh_token_name);
        values.filter_map(|value| std::str::from_utf8(value).ok()).take(COOKIES_PER_NAME_MAX)
    }

    /// Uses the first refresh token that has not ended. Without one, the cookie is deleted.
    async fn take_refresh_tokens(&self, session: &Session) {
        let replica = &self.0.settings.replica;
        let tokens = self.refresh_tokens().filter_map(|text| replica.verify_refresh_token(text));
        let tokens: Vec<_> = tokens.collect();
        if tokens.is_empty() {
            session.working().browser_token.answer = Some(None);
        }
        for token in tokens {
            session.take_refresh_token(token).await;
            if session.working().browser_token.key().is_some() {
                break;
            }
        }
    }

    /// Opens the first live session among the ids in the cookies. If a session is unavailable, it
    /// may still be alive, so later ids are not tried.
    async fn open_by_id(&self) -> Session {
        let Inner { settings, cookies, .. } = &*self.0;
        let replica = &settings.replica;
        let section = replica.cookie();
        let parsed = cookies.values(&section.name).filter_map(|value| {
            let id = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
            if id.is_none() {
                replica.shared.driver.meters.ids_refused.count();
            }
            id
        });
        let mut fallback: Option<Session> = None;
        for id in parsed.take(COOKIES_PER_NAME_MAX) {
            let token = self.token_of(&id);
            // Unlike `open`, this also returns an unavailable session. The extractor decides
            // whether that is an error.
            let session = replica.open_for_login(id, token).await;
            if session.exists() {
                return session;
            }
            // If a sign-in has just replaced one of the ids, remember it: this request must not
            // overwrite the browser's new cookie.
            if fallback.is_none() || session.ended() == Some(EndReason::Rotated) {
                fallback = Some(session);
            }
        }
        fallback.unwrap_or_else(|| replica.new_session())
    }

    /// The token for this session, among several token cookies.
    fn token_of(&self, id: &SessionId) -> Option<&str> {
        let Inner { settings, cookies, .. } = &*self.0;
        let replica = &settings.replica;
        let name = &replica.cookie().token_name;
        let texts = cookies.values(name).filter_map(|value| std::str::from_utf8(value).ok());
        let mut texts = texts.take(COOKIES_PER_NAME_MAX);
        let first = texts.next()?;
        let Some(second) = texts.next() else { return Some(first) };
        let (key, keys) = (id.key(), replica.shared.keys.read());
        let mut all = [first, second].into_iter().chain(texts);
        all.find(|text| keys.verify(key, text).is_ok()).or(Some(first))
    }

    /// Waits for the handler. Until it returns, the request counts as a use of its session.
    pub(super) async fn keep_alive_during<T>(&self, handler: impl Future<Output = T>) -> T {
        tokio::pin!(handler);
        loop {
            if let Ok(handled) = tokio::time::timeout(SLOW_REQUEST, &mut handler).await {
                return handled;
            }
            self.0.opened.get().inspect(|session| session.touch());
        }
    }

    /// Commits the changes selected by `keep`. A sign-out holds even if the sign-in after it fails.
    async fn commit(
        &self,
        session: &Session,
        keep: Keep,
    ) -> Result<Option<AckReport>, CommitError> {
        let signs_in = matches!(session.working().state, State::SigningIn { .. });
        let ends_others_of = {
            let working = session.working();
            let is_own = |user: &_| working.data.header.user.as_ref() == Some(user);
            working.end_others_of.clone().filter(is_own)
        };
        let mut committed = session.commit(keep).await;
        if let (Err(_), Some(user)) = (&committed, ends_others_of) {
            // The other devices are signed out even without a new id for this one. The client gets
            // the first error either way.
            let _ = Box::pin(session.end_others(&user)).await;
        }
        if committed.is_err() && signs_in && session.working().signs_out() {
            committed = Box::pin(session.commit(Keep::SignOut)).await.and(committed);
        }
        if session.working().has_signed_out {
            let ended = Box::pin(self.end_duplicates()).await;
            committed = committed.and_then(|report| ended.map(|()| report));
        }
        committed
    }

    /// Ends what further cookies with our names lead to. They belong to another path or domain, so
    /// the response cannot delete them, and the next request would use them.
    async fn end_duplicates(&self) -> Result<(), CommitError> {
        let Inner { settings, cookies, .. } = &*self.0;
        let replica = &settings.replica;
        let ids = cookies.values(&replica.cookie().name);
        let ids = ids.filter_map(|value| std::str::from_utf8(value).ok()?.parse().ok());
        let ids: Vec<SessionId> = ids.take(COOKIES_PER_NAME_MAX).collect();
        if ids.len() > 1 {
            for id in ids {
                let token = self.token_of(&id);
                let session = replica.open_for_login(id, token).await;
                session.sign_out();
                session.commit(Keep::All).await?;
            }
        }
        let texts: Vec<&str> = self.refresh_tokens().collect();
        if texts.len() > 1 {
            for text in texts {
                let Some(token) = replica.verify_refresh_token(text) else { continue };
                replica.start_ending(&token, EndReason::Logout).await?;
            }
        }
        Ok(())
    }

    /// Commits the changes that the status allows, and adds cookies to the response. An error
    /// replaces the response.
    pub(super) async fn finish(&self, mut response: Response) -> Response {
        let Some(session) = self.0.opened.get() else {
            return self.render(response);
        };
        session.exchange_refresh_token().await;
        if self.answers_without_storing(session, response.status()) {
            session.discard();
        }
        let keep = changes_to_keep(response.status(), session.working().has_new_id);
        let committed = self.commit(session, keep).await;
        session.working().is_answered = true;
        if let Err(error) = &committed {
            let signs_out = session.working().signs_out();
            session.discard();
            if signs_out {
                // The session may live on, but not in this browser.
                session.working().note_end();
            }
            response = Error::from(error.clone()).into_response();
        }
        // Render after the commit: `on_error` may change the status.
        response = self.render(response);
        self.set_headers(session, committed.err().as_ref(), response.headers_mut());
        if keep != Keep::All {
            response.headers_mut().remove(ACK);
        }
        self.mark_as_personal(response.headers_mut());
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            response.extensions_mut().insert(UpgradedSession(session.clone()));
        }
        event_stream::end_with(response, || {
            let session = session.clone();
            async move { session.until_ended().await }
        })
    }

    /// Edits with a replaced id cannot be stored. A script gets 410 and can repeat them. But if the
    /// new id was lost, pages and forms must work, or their user could not sign in again.
    fn answers_without_storing(&self, session: &Session, status: StatusCode) -> bool {
        let working = session.working();
        working.is_just_replaced()
            && (working.has_form
                || status.is_client_error()
                || accepts(self.0.accept.as_ref(), "text/html"))
    }

    /// Lets the application render an error of this crate.
    fn render(&self, mut response: Response) -> Response {
        let Inner { settings, request: Some(request), .. } = &*self.0 else { return response };
        let Some(render) = &settings.on_error else { return response };
        let Some(error) = response.extensions_mut().remove::<Arc<Error>>() else { return response };
        let names = [CACHE_CONTROL, RETRY_AFTER];
        let defaults = names.map(|name| (response.headers().get(&name).cloned(), name));
        let mut rendered = render(&error, request, response);
        for (value, name) in defaults {
            if let Some(value) = value {
                rendered.headers_mut().entry(name).or_insert(value);
            }
        }
        rendered
    }

    /// Sets cookies and other headers. A save before a failed commit stays valid, so the client
    /// must learn a new id even then.
    fn set_headers(&self, session: &Session, error: Option<&CommitError>, headers: &mut HeaderMap) {
        let replica = &self.0.settings.replica;
        let section = replica.cookie();
        let mut working = session.working();
        if let Some(token) = working.browser_token.answer.take() {
            let (value, max_age) = match token {
                Some((token, expires)) => {
                    let now = system_time(replica.shared.driver.clock.cluster_time());
                    (token.secret(), expires.duration_since(now))
                }
                None => (String::new(), Ok(Duration::ZERO)),
            };
            let name = &section.refresh_token_name;
            headers.append(SET_COOKIE, cookies::set(section, name, &value, max_age.ok()));
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        let is_stale = std::mem::take(&mut working.is_client_id_stale);
        // The session has ended elsewhere; the browser may already have a newer cookie.
        if matches!(error, Some(CommitError::Gone(_))) && !is_stale {
            return;
        }
        if let Some(report) = working.report.filter(|_| error.is_none()) {
            let text = format!("{}/{}", report.got, report.asked);
            headers.insert(ACK, HeaderValue::try_from(text).expect("digits"));
        }
        // `None` if the client has the present value, empty if it must forget its value.
        let id = working.id.as_ref();
        let new_id = is_stale.then(|| id.map(SessionId::to_cookie).unwrap_or_default());
        let now = replica.shared.driver.clock.cluster_time();
        let new_token = match (working.key, working.new_token(now)) {
            (Some(key), Some(token)) => Some(replica.shared.keys.read().sign(key, &token)),
            (Some(_), _) => None,
            (None, _) => is_stale.then(String::new),
        };
        if new_id.is_none() && new_token.is_none() {
            return;
        }
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Some(name) = &self.0.settings.session_header {
            // A new id always has a new token.
            let token = new_token.unwrap_or_default();
            let value = id.map(|id| format!("{}.{token}", id.to_cookie())).unwrap_or_default();
            headers.insert(name.clone(), cookies::secret(value));
            return;
        }
        drop(working);
        let max_age = session.cookie_age();
        for (name, value) in [(&section.name, new_id), (&section.token_name, new_token)] {
            if let Some(value) = value {
                headers.append(SET_COOKIE, cookies::set(section, name, &value, max_age));
            }
        }
        if self.0.is_exposed {
            replica.shared.plain_http_warning.call_once(|| {
                tracing::warn!(
                    "a Secure cookie was sent over plain HTTP, and browsers will drop it: make the \
                     reverse proxy send X-Forwarded-Proto: https, or set session.cookie.secure = false"
                );
            });
        }
    }

    /// Tells caches that the response depends on the user.
    fn mark_as_personal(&self, headers: &mut HeaderMap) {
        let varies_by = match &self.0.settings.session_header {
            Some(name) => name.clone().into(),
            None => HeaderValue::from_static("Cookie"),
        };
        headers.append(VARY, varies_by);
        if !headers.contains_key(CACHE_CONTROL) {
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("private"));
        }
    }
}

/// Commits a sign-out although the request ends without a response: after a panic, an error of the
/// inner service, or when the client disconnects.
pub(super) struct SignOutOnDrop(pub(super) RequestSession);

impl Drop for SignOutOnDrop {
    fn drop(&mut self) {
        let Some(session) = self.0.0.opened.get() else { return };
        let is_pending = {
            let working = session.working();
            !working.is_answered && (working.signs_out() || working.end_others_of.is_some())
        };
        if is_pending && tokio::runtime::Handle::try_current().is_ok() {
            let (request, session) = (self.0.clone(), session.clone());
            let commit = async move {
                if let Err(error) = request.commit(&session, Keep::SignOut).await {
                    tracing::warn!("a request without a response could not sign out: {error}");
                }
            };
            // The first poll passes the end to this node, before the client's next request.
            FinishOnDrop::new(commit).now_or_never();
        }
    }
}

/// Which changes to commit, by the status of the response. `has_new_id` is true if the handler
/// called `sign_in` or `renew`.
fn changes_to_keep(status: StatusCode, has_new_id: bool) -> Keep {
    // The handler may have stopped at any point.
    let has_failed = status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT;
    // A refused login must not sign anyone in. Other refused requests may have edits, for example a
    // count of failed attempts.
    if has_failed || (status.is_client_error() && has_new_id) { Keep::SignOut } else { Keep::All }
}

/// True if no header indicates TLS and the client is on another machine.
fn looks_plain(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let forwarded = text("x-forwarded-proto").is_some_and(|proto| proto.starts_with("https"))
        || text("forwarded").is_some_and(|text| text.to_ascii_lowercase().contains("proto=https"));
    !forwarded && text("host").is_some_and(|host| !is_loopback(host))
}

fn is_loopback(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or(rest),
        None => host.split(':').next().unwrap_or(host),
    };
    let address = name.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback());
    address || name == "localhost" || name.ends_with(".localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_http_to_another_machine_looks_plain() {
        let is_plain = |pairs: &[(&str, &str)]| {
            let header =
                |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
            looks_plain(&pairs.iter().map(header).collect())
        };
        for local in ["localhost:8080", "127.0.0.1:1", "[::1]:80", "[::1]", "a.localhost"] {
            assert!(!is_plain(&[("host", local)]), "{local}");
        }
        let remote = ("host", "shop.example");
        assert!(is_plain(&[remote]));
        assert!(!is_plain(&[remote, ("x-forwarded-proto", "https")]));
        assert!(!is_plain(&[remote, ("forwarded", "for=1.2.3.4;Proto=https")]));
    }

    #[test]
    fn the_status_decides_what_is_kept() {
        for (statuses, plain, with_new_id) in [
            (&[101, 200, 204, 302, 304][..], Keep::All, Keep::All),
            (&[400, 401, 403, 404, 409, 410, 413, 422, 429, 499], Keep::All, Keep::SignOut),
            (&[408, 500, 501, 502, 503, 504, 599], Keep::SignOut, Keep::SignOut),
        ] {
            for status in statuses {
                let status = StatusCode::from_u16(*status).unwrap();
                assert_eq!(
                    (changes_to_keep(status, false), changes_to_keep(status, true)),
                    (plain, with_new_id)
                );
            }
        }
    }
}
