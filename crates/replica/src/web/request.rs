//! Lazy access to the session of one request: opened when the handler first asks for it, committed
//! before the response is sent.

use std::sync::{Arc, Weak};

use axum::extract::Request;
use axum::http::header::{ACCEPT, CACHE_CONTROL, RETRY_AFTER, VARY};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use protocol::{AckReport, Doubt};
use session::{EndReason, SessionId};
use tokio::sync::OnceCell;

use super::connection::UpgradedSession;
use super::cookies::{self, Cookies};
use super::error::{FailedRequest, accepts, reword};
use super::layer::{Render, Settings};
use super::origin::{Initiator, is_plain_http};
use super::spare_cookies::SpareCookies;
use super::{event_stream, grpc};
use crate::error::{CommitError, Error};
use crate::limits::{COOKIES_PER_NAME_MAX, SLOW_REQUEST};
use crate::session::Session;
use crate::session::finish_on_drop::FinishOnDrop;
use crate::session::plan::{Scope, Step};
use crate::session::refresh_cookie::CookieChange;
use crate::session::time::system_time;
use crate::session::working_copy::{Carrier, Reply};

/// Header with the acknowledgements of a write: `got/asked`.
const ACK: HeaderName = HeaderName::from_static("replica-ack");

const CLEAR_SITE_DATA: HeaderName = HeaderName::from_static("clear-site-data");

/// Request extension in which the extractors find the session.
#[derive(Clone)]
pub(super) struct RequestSession(Arc<Inner>);

struct Inner {
    settings: Arc<Settings>,
    cookies: Cookies,
    /// True if the response would send a `Secure` cookie over plain HTTP.
    is_exposed: bool,
    accept: Option<HeaderValue>,
    initiator: Initiator,
    is_method_safe: bool,
    /// The content type, if the request is a gRPC call.
    grpc: Option<HeaderValue>,
    /// The `on_error` of the innermost layer that has one.
    on_error: Mutex<Option<(Arc<Render>, FailedRequest)>>,
    /// The same request in the next layer around this one.
    outer: Weak<Self>,
    /// Empty until a handler asks for the session.
    opened: OnceCell<Session>,
}

impl RequestSession {
    pub(super) fn new<B>(settings: &Arc<Settings>, request: &Request<B>) -> Self {
        let section = settings.replica.cookie();
        let headers = request.headers();
        let (cookies, is_exposed) = match &settings.session_header {
            Some(name) => (Cookies::of_header(headers, name, section), false),
            None => (Cookies::of(headers), section.secure && is_plain_http(headers)),
        };
        let on_error = settings.on_error.clone().map(|render| (render, FailedRequest::of(request)));
        let outer = request.extensions().get().map(|Self(outer)| Arc::downgrade(outer));
        Self(Arc::new(Inner {
            settings: settings.clone(),
            cookies,
            is_exposed,
            accept: headers.get(ACCEPT).cloned(),
            initiator: Initiator::of(request),
            is_method_safe: request.method().is_safe(),
            grpc: grpc::content_type(headers),
            on_error: Mutex::new(on_error),
            outer: outer.unwrap_or_default(),
            opened: OnceCell::new(),
        }))
    }

    /// If a layer further out serves the same session, passes `on_error` to it and returns its
    /// request. Two working copies would overwrite each other's cookies.
    pub(super) fn join_outer(&self) -> Option<Self> {
        let Inner { settings, cookies, on_error, outer, .. } = &*self.0;
        let name = &settings.replica.cookie().name;
        let application = &settings.replica.repository.application;
        let outer = std::iter::successors(outer.upgrade(), |it| it.outer.upgrade()).find(|it| {
            Arc::ptr_eq(&it.settings.replica.repository.application, application)
                && it.settings.session_header == settings.session_header
                && it.cookies.values(name).eq(cookies.values(name))
        })?;
        if let Some(own) = on_error.lock().take() {
            *outer.on_error.lock() = Some(own);
        }
        Some(Self(outer))
    }

    fn spare_cookies(&self) -> SpareCookies<'_> {
        let Inner { settings, cookies, initiator, is_method_safe, .. } = &*self.0;
        SpareCookies {
            replica: &settings.replica,
            settings: &settings.spare,
            writer: &settings.writer,
            sent: cookies,
            initiator: *initiator,
            is_method_safe: *is_method_safe,
        }
    }

    /// Returns the session of this request, which may be unavailable. The first call opens it.
    pub(super) async fn session(&self) -> Session {
        self.0.opened.get_or_init(|| self.open()).await.clone()
    }

    async fn open(&self) -> Session {
        let mut session = self.open_by_id().await;
        let spare = self.spare_cookies();
        let is_anonymous = session.working().user().is_none();
        if is_anonymous && session.is_available() && spare.name_a_session() {
            session = Box::pin(spare.open_instead_of(&session)).await.unwrap_or(session);
        }
        if self.refresh_tokens().next().is_some() {
            // Rarely needed and large.
            Box::pin(self.take_refresh_tokens(&session)).await;
        }
        spare.accept_forms(&session);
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
        let verified =
            self.refresh_tokens().filter_map(|text| replica.repository.verify_refresh_token(text));
        let verified: Vec<_> = verified.collect();
        if verified.is_empty() {
            session.working().refresh_cookie.change = CookieChange::Delete;
        }
        for refresh_token in verified {
            session.take_refresh_token(refresh_token).await;
            if session.working().refresh_cookie.key().is_some() {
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
            let version_token = self.version_token_of(&id);
            // Unlike `open`, this also returns an unavailable session. The extractor decides
            // whether that is an error.
            let session = replica.open_for_login(id, version_token).await;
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

    /// The version token for this session, among several cookies.
    fn version_token_of(&self, id: &SessionId) -> Option<&str> {
        let Inner { settings, cookies, .. } = &*self.0;
        let replica = &settings.replica;
        let name = &replica.cookie().token_name;
        let texts = cookies.values(name).filter_map(|value| std::str::from_utf8(value).ok());
        let mut texts = texts.take(COOKIES_PER_NAME_MAX);
        let first = texts.next()?;
        let Some(second) = texts.next() else { return Some(first) };
        let key = id.key();
        let mut all = [first, second].into_iter().chain(texts);
        all.find(|text| replica.repository.verify(key, text).is_some()).or(Some(first))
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

    /// The last commit. After a sign-out, it also ends what further cookies lead to.
    async fn commit(
        &self,
        session: &Session,
        scope: Scope,
    ) -> Result<Option<AckReport>, CommitError> {
        let mut committed = session.commit_last(scope).await;
        if session.working().done.has_signed_out {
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
        let mut others =
            Vec::from_iter(self.spare_cookies().other_login().map(|(id, text)| (id, Some(text))));
        if ids.len() > 1 {
            others.extend(ids.iter().map(|id| (id.clone(), self.version_token_of(id))));
        }
        for (id, version_token) in others {
            let session = replica.open_for_login(id, version_token).await;
            session.sign_out();
            session.commit(Scope::All).await?;
        }
        let texts: Vec<&str> = self.refresh_tokens().collect();
        if texts.len() > 1 {
            for text in texts {
                let Some(refresh_token) = replica.repository.verify_refresh_token(text) else {
                    continue;
                };
                replica.repository.end_refresh_token(&refresh_token, EndReason::Logout).await?;
            }
        }
        Ok(())
    }

    /// Carries out what the status allows of the plan, and adds cookies to the response. An error
    /// replaces the response.
    pub(super) async fn finish(&self, mut response: Response) -> Response {
        // A streamed body or a task has kept the request, and may ask for the session when the
        // headers have left.
        if Arc::strong_count(&self.0) > 1 && !self.0.opened.initialized() {
            Box::pin(self.session()).await.do_not_prolong();
        }
        let Some(session) = self.0.opened.get() else {
            return self.end_event_stream(self.render(response));
        };
        session.exchange_refresh_token().await;
        let is_form_refused = session.working().forms.is_refused;
        if is_form_refused && self.spare_cookies().have_led_to(session) {
            session.working().withhold_cookies();
        }
        let status = self.status_of(&response);
        if self.answers_without_storing(session, status) {
            session.discard();
        }
        let scope = scope_after(status, session.working().plan.has_new_id);
        let is_grpc_sign_in = self.0.grpc.is_some()
            && scope == Scope::All
            && matches!(session.working().plan.step, Step::SignIn { .. });
        let committed = self.commit(session, scope).await;
        session.working().note_answer(committed.as_ref().err());
        if let Err(error) = &committed {
            response = Error::from(error.clone()).into_response();
        } else if is_grpc_sign_in {
            response = grpc::end_at_failure(response, session.clone());
        }
        // Render after the commit: `on_error` may change the status.
        response = self.render(response);
        self.set_headers(session, committed.err().as_ref(), response.headers_mut());
        if scope != Scope::All {
            response.headers_mut().remove(ACK);
        }
        self.mark_as_personal(session, response.headers_mut());
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            response.extensions_mut().insert(UpgradedSession(session.clone()));
        }
        self.end_event_stream(response)
    }

    /// The status that decides what is committed.
    fn status_of(&self, response: &Response) -> StatusCode {
        let status = match response.extensions().get::<RenderedStatus>() {
            Some(status) if status.after == response.status() => status.before,
            _ => response.status(),
        };
        let failure = self.0.grpc.as_ref().and_then(|_| grpc::failure(response.headers()));
        failure.map_or(status, |failure| failure.max(status))
    }

    /// An event stream ends with its session, and when the node has drained: it would keep the
    /// server from stopping.
    fn end_event_stream(&self, response: Response) -> Response {
        event_stream::end_with(response, || {
            let replica = self.0.settings.replica.clone();
            let session = self.0.opened.get().cloned();
            async move {
                let Some(session) = session else { return replica.drained().await };
                let _ = session.while_alive(replica.drained()).await;
            }
        })
    }

    /// Edits with a replaced id cannot be stored. A script gets 410 and can repeat them. But if the
    /// new id was lost, pages and forms must work, or their user could not sign in again.
    fn answers_without_storing(&self, session: &Session, status: StatusCode) -> bool {
        let working = session.working();
        working.is_just_replaced()
            && (working.forms.has_form
                || status.is_client_error()
                || accepts(self.0.accept.as_ref(), "text/html"))
    }

    /// Renders an error of this crate, as the application or gRPC wants it.
    fn render(&self, mut response: Response) -> Response {
        let Some(error) = response.extensions().get::<Arc<Error>>().cloned() else {
            return response;
        };
        let with_cause = error.with_cause(|| self.doubt());
        if let Some(message) = &with_cause {
            reword(&mut response, &error, message.clone());
        }
        response = self.call_on_error(&error, response);
        match &self.0.grpc {
            Some(content_type) if !response.headers().contains_key(&grpc::STATUS) => {
                let message = with_cause.unwrap_or_else(|| error.to_string());
                grpc::refusal(&error, &message, content_type.clone(), response)
            }
            _ => response,
        }
    }

    /// Why the session of this request is unavailable, or why others are.
    fn doubt(&self) -> Option<Doubt> {
        let own = self.0.opened.get().and_then(|session| session.working().found.doubt);
        own.or_else(|| self.0.settings.replica.shared.driver.likely_doubt())
    }

    fn call_on_error(&self, error: &Error, mut response: Response) -> Response {
        let on_error = self.0.on_error.lock();
        let Some((render, request)) = &*on_error else { return response };
        response.extensions_mut().remove::<Arc<Error>>();
        let names = [CACHE_CONTROL, RETRY_AFTER];
        let defaults = names.map(|name| (response.headers().get(&name).cloned(), name));
        let mut rendered = render(error, request, response);
        for (value, name) in defaults {
            if let Some(value) = value {
                rendered.headers_mut().entry(name).or_insert(value);
            }
        }
        rendered
    }

    /// Writes the reply of the session into cookies and other headers.
    fn set_headers(&self, session: &Session, error: Option<&CommitError>, headers: &mut HeaderMap) {
        let Settings { replica, writer, session_header, .. } = &*self.0.settings;
        let repository = &replica.repository;
        let now = repository.now();
        let carrier = if session_header.is_some() { Carrier::Header } else { Carrier::Cookies };
        let Reply { id, version_token, refresh_token, has_form, report } =
            session.working().take_reply(error, carrier, now);
        let name = &replica.cookie().refresh_token_name;
        match refresh_token {
            CookieChange::Keep => {}
            CookieChange::Set((refresh_token, expires)) => {
                let max_age = expires.duration_since(system_time(now)).ok();
                writer.set(headers, name, &refresh_token.secret(), max_age);
            }
            CookieChange::Delete => writer.delete(headers, name),
        }
        if let Some(report) = report {
            let text = format!("{}/{}", report.got, report.asked);
            headers.insert(ACK, HeaderValue::try_from(text).expect("digits"));
        }
        let id = new_value(&id, SessionId::to_cookie);
        let version_token = new_value(&version_token, |(key, new)| repository.sign(*key, new));
        let has_changed = id.is_some() || version_token.is_some();
        match session_header {
            Some(name) if has_changed => {
                // A new id always has a new version token.
                let version_token = version_token.unwrap_or_default();
                let value = session.id().map(|id| format!("{}.{version_token}", id.to_cookie()));
                headers.insert(name.clone(), cookies::secret(value.unwrap_or_default()));
                headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
            }
            None if has_changed || has_form => {
                self.set_cookies(session, id.as_deref(), version_token.as_deref(), headers);
            }
            _ => {}
        }
    }

    /// Gives the browser its new id and version token, if any. Empty ones delete their cookies.
    fn set_cookies(
        &self,
        session: &Session,
        id: Option<&str>,
        version_token: Option<&str>,
        headers: &mut HeaderMap,
    ) {
        let Settings { replica, writer, .. } = &*self.0.settings;
        let section = replica.cookie();
        let spare = self.spare_cookies();
        if let Some((id, version_token)) = id.zip(version_token).filter(|_| spare.is_guest(session))
        {
            spare.set_guest(id, version_token, headers);
        } else {
            let max_age = session.cookie_age();
            for (name, value) in [(&section.name, id), (&section.token_name, version_token)] {
                if let Some(value) = value {
                    writer.set(headers, name, value, max_age);
                }
            }
            if id.is_some() {
                spare.follow(session, version_token.unwrap_or_default(), headers);
            }
        }
        if session.working().forms.has_form {
            spare.keep_form(session, headers);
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
    fn mark_as_personal(&self, session: &Session, headers: &mut HeaderMap) {
        let varies_by = match &self.0.settings.session_header {
            Some(name) => name.clone().into(),
            None => const { HeaderValue::from_static("Cookie") },
        };
        headers.append(VARY, varies_by);
        let working = session.working();
        // The Back button shows a `private` page without asking the server.
        let default = match working.user() {
            Some(_) => const { HeaderValue::from_static("no-store") },
            None => const { HeaderValue::from_static("private") },
        };
        headers.entry(CACHE_CONTROL).or_insert(default);
        if working.done.has_signed_out {
            // For pages that may be stored, such as one that a script has filled with user data.
            headers
                .entry(CLEAR_SITE_DATA)
                .or_insert(const { HeaderValue::from_static("\"cache\"") });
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
            !working.done.is_answered && working.plan.ends_access()
        };
        if is_pending && tokio::runtime::Handle::try_current().is_ok() {
            let request = self.0.clone();
            let session = session.clone();
            let commit = async move {
                if let Err(error) = request.commit(&session, Scope::Endings).await {
                    tracing::warn!("a request without a response could not sign out: {error}");
                }
            };
            // The first poll passes the end to this node, before the client's next request.
            FinishOnDrop::new(commit).now_or_never();
        }
    }
}

/// The request in a layer that has [joined](RequestSession::join_outer) another. It drops the changes
/// of a failure at once, because a middleware between the layers may answer with another status.
pub(super) struct NestedRequest {
    request: RequestSession,
    /// A server error until the handler has answered.
    status: StatusCode,
}

impl NestedRequest {
    pub(super) const fn new(request: RequestSession) -> Self {
        Self { request, status: StatusCode::INTERNAL_SERVER_ERROR }
    }

    /// A layer with its own `on_error` renders here, so that middleware further out gets that page.
    pub(super) fn finish(mut self, settings: &Settings, mut response: Response) -> Response {
        self.status = self.request.status_of(&response);
        if settings.on_error.is_some() {
            response = self.request.render(response);
            let status = RenderedStatus { before: self.status, after: response.status() };
            response.extensions_mut().insert(status);
        }
        response
    }
}

/// Response extension: the status of an inner `on_error` must not change what is committed.
#[derive(Clone)]
struct RenderedStatus {
    before: StatusCode,
    after: StatusCode,
}

impl Drop for NestedRequest {
    fn drop(&mut self) {
        let Some(session) = self.request.0.opened.get() else { return };
        let mut working = session.working();
        let scope = scope_after(self.status, working.plan.has_new_id);
        working.limit_to(scope);
    }
}

/// The new value of a cookie: `None` if the client has it, empty if it must forget its value.
fn new_value<T>(change: &CookieChange<T>, encode: impl FnOnce(&T) -> String) -> Option<String> {
    match change {
        CookieChange::Keep => None,
        CookieChange::Set(value) => Some(encode(value)),
        CookieChange::Delete => Some(String::new()),
    }
}

/// Which part of the plan to carry out, by the status of the response. `has_new_id` is true if the
/// handler called `sign_in` or `renew`.
fn scope_after(status: StatusCode, has_new_id: bool) -> Scope {
    // The handler may have stopped at any point.
    let has_failed = status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT;
    // A refused login must not sign anyone in. Other refused requests may have edits, for example a
    // count of failed attempts.
    if has_failed || (status.is_client_error() && has_new_id) { Scope::Endings } else { Scope::All }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_decides_what_is_kept() {
        for (statuses, plain, with_new_id) in [
            (&[101, 200, 204, 302, 304][..], Scope::All, Scope::All),
            (&[400, 401, 403, 404, 409, 410, 413, 422, 429, 499], Scope::All, Scope::Endings),
            (&[408, 500, 501, 502, 503, 504, 599], Scope::Endings, Scope::Endings),
        ] {
            for status in statuses {
                let status = StatusCode::from_u16(*status).unwrap();
                assert_eq!(
                    (scope_after(status, false), scope_after(status, true)),
                    (plain, with_new_id)
                );
            }
        }
    }
}
