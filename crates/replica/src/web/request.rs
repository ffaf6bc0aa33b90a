//! Lazy access to the session of one request: opened when the handler first asks for it, committed
//! before the response is sent.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, SET_COOKIE, VARY};
use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt as _;
use futures_util::future::{Either, select};
use parking_lot::Mutex;
use protocol::{AckReport, UnavailableReason};
use smallvec::SmallVec;
use tokio::sync::OnceCell;
use tracing::{Instrument as _, Span};

use super::connection::UpgradedSession;
use super::cookies::{self, Cookies};
use super::error::{FailedRequest, accepts, reword};
use super::head::Head;
use super::layer::{Render, Settings};
use super::refused_cookies::CookieRefusal;
use super::same_origin::TrustedOrigin;
use super::{body_use, event_stream, grpc, other_tenants, repeat};
use crate::error::{Error, OpenError};
use crate::limits::SLOW_REQUEST;
use crate::replica::Replica;
use crate::session::Session;
use crate::session::commit::finish_on_drop::FinishOnDrop;
use crate::session::request::{
    Carrier, Client, ClientSession, HandlerOutcome, Initiator, Reply, SentCookies, SetCookie,
};

/// Header with the acknowledgements of a write: `got/asked`.
const ACK: HeaderName = HeaderName::from_static("replica-ack");

const CLEAR_SITE_DATA: HeaderName = HeaderName::from_static("clear-site-data");

/// Chromium keeps these pages in spite of `no-store`. `"cache"` would clear them too, but can stall
/// the browser for seconds.
const PRELOADED_PAGES: HeaderValue =
    HeaderValue::from_static(r#""prefetchCache", "prerenderCache""#);

const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");
const PRIVATE: HeaderValue = HeaderValue::from_static("private");

/// Request extension in which the extractors find the session.
#[derive(Clone)]
pub(super) struct RequestSession(Arc<Inner>);

struct Inner {
    settings: Arc<Settings>,
    carrier: Carrier,
    cookies: Cookies,
    cookie_refusal: Option<CookieRefusal>,
    accept: Option<HeaderValue>,
    is_browser: bool,
    loads_page: bool,
    initiator: Initiator,
    is_method_safe: bool,
    /// True if the request needs the approval of a `SameOriginLayer` to get its session.
    may_be_forged: bool,
    follows_redirects: bool,
    /// The content type, if the request is a gRPC call.
    grpc: Option<HeaderValue>,
    /// The `on_error` of the innermost layer that has one.
    on_error: Mutex<Option<(Arc<Render>, Box<FailedRequest>)>>,
    /// The same request in the next layer around this one.
    outer: Weak<Self>,
    /// Empty until a handler asks for the session.
    opened: OnceCell<ClientSession>,
    /// True once the application has asked for the session, or a layer prolongs on every request.
    is_use: AtomicBool,
    /// Set if the last extractor has refused a replaced id: the cookie that counts the repeat.
    repeat: Mutex<Option<Box<SetCookie>>>,
}

impl Inner {
    /// The header that carries the session of this request.
    fn session_header(&self) -> Option<&HeaderName> {
        self.settings.session_header.as_ref().filter(|_| self.carrier == Carrier::Header)
    }
}

impl RequestSession {
    pub(super) fn new<B>(settings: &Arc<Settings>, request: &Request<B>) -> Self {
        let section = settings.replica.cookie();
        let headers = request.headers();
        let session_header = settings.session_header.as_ref();
        let session_header =
            session_header.filter(|name| !settings.accepts_cookies || headers.contains_key(*name));
        let cookies = match session_header {
            Some(name) => Cookies::of_header(headers, name, section),
            None => Cookies::of(headers),
        };
        let head = Head::of(request);
        let failed_request = || Box::new(FailedRequest::of(request, &head));
        let on_error = settings.on_error.clone().map(|render| (render, failed_request()));
        let outer = request.extensions().get().map(|Self(outer)| Arc::downgrade(outer));
        Self(Arc::new(Inner {
            settings: settings.clone(),
            carrier: if session_header.is_some() { Carrier::Header } else { Carrier::Cookies },
            cookies,
            cookie_refusal: CookieRefusal::of(&head, section),
            accept: head.accept.cloned(),
            is_browser: head.is_from_browser(),
            loads_page: head.fetch_destination.is_some_and(|it| it == "document"),
            initiator: head.initiator(),
            is_method_safe: request.method().is_safe(),
            may_be_forged: session_header.is_none() && head.may_be_forged(),
            follows_redirects: head.follows_redirects(),
            grpc: grpc::content_type(&head),
            on_error: Mutex::new(on_error),
            outer: outer.unwrap_or_default(),
            opened: OnceCell::new(),
            is_use: AtomicBool::new(false),
            repeat: Mutex::new(None),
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
                && it.settings.replica.namespace_name() == settings.replica.namespace_name()
                && it.session_header() == self.0.session_header()
                && it.cookies.values(name).eq(cookies.values(name))
        })?;
        if let Some(own) = on_error.lock().take() {
            *outer.on_error.lock() = Some(own);
        }
        Some(Self(outer))
    }

    pub(super) fn replica(&self) -> &Replica {
        &self.0.settings.replica
    }

    /// Refuses a request of another origin, unless a `SameOriginLayer` has let it through.
    pub(super) fn check_origin(&self, extensions: &Extensions) -> Result<(), OpenError> {
        if !self.0.may_be_forged || extensions.get::<TrustedOrigin>().is_some() {
            return Ok(());
        }
        // `on_error` may hide the message.
        if self.0.settings.replica.shared.cookie_warnings.lock().insert("another origin") {
            tracing::warn!("{}", OpenError::CrossOrigin);
        }
        Err(OpenError::CrossOrigin)
    }

    /// Refuses a request that its browser can repeat with newer cookies, before the handler takes its
    /// user for a guest.
    pub(super) fn check_replaced(&self) -> Result<(), OpenError> {
        if !self.0.follows_redirects || self.0.grpc.is_some() {
            return Ok(());
        }
        let mut repeat = self.0.repeat.lock();
        *repeat = self.0.opened.get().and_then(ClientSession::next_repeat).map(Box::new);
        if repeat.is_some() { Err(OpenError::Replaced) } else { Ok(()) }
    }

    /// A login or logout is never repeated. The last extractor decides, which is that of the handler.
    pub(super) fn note_login(&self) {
        *self.0.repeat.lock() = None;
    }

    /// Returns the session of this request, which may be unavailable. The first call opens it.
    pub(super) async fn session(&self) -> Session {
        let opened = self.open().await;
        self.0.is_use.store(true, Ordering::Relaxed);
        opened.session().clone()
    }

    async fn open(&self) -> &ClientSession {
        let repository = &self.0.settings.replica.repository;
        self.0.opened.get_or_init(|| ClientSession::open(repository, self.client())).await
    }

    /// All that the request says about its session.
    fn client(&self) -> Box<Client> {
        let Inner { settings, cookies, initiator, is_method_safe, .. } = &*self.0;
        let mut client = Box::new(Client {
            cookies: SentCookies::default(),
            former: None,
            dormant: None,
            carrier: self.0.carrier,
            initiator: *initiator,
            is_browser: self.0.is_browser,
            loads_page: self.0.loads_page,
            is_method_safe: *is_method_safe,
            keeps_user: settings.keeps_user,
            has_spare_cookies: settings.has_spare_cookies,
        });
        let section = settings.replica.cookie();
        for (name, value) in cookies.iter() {
            if let Some(kind) = cookies::kind_of(name, section) {
                client.cookies.add(kind, value);
            } else if let Some(former) = &section.former
                && let Some(kind) = cookies::kind_of(name, former)
            {
                client.former.get_or_insert_default().add(kind, value);
            } else if let Some(kind) = cookies::kind_of(name, &settings.dormant) {
                client.dormant.get_or_insert_default().add(kind, value);
            }
        }
        client
    }

    /// Waits for the handler. Until it returns, the request counts as a use of its session.
    pub(super) async fn keep_alive_during<T>(
        &self,
        handler: Pin<&mut impl Future<Output = T>>,
    ) -> T {
        // A handler that waits for nothing is done before a timer exists.
        match select(handler, pin!(self.keep_alive())).await {
            Either::Left((handled, _)) => handled,
            Either::Right((never, _)) => match never {},
        }
    }

    async fn keep_alive(&self) -> Infallible {
        loop {
            tokio::time::sleep(SLOW_REQUEST).await;
            if let Some(opened) = self.0.opened.get() {
                opened.touch();
            }
            if self.0.settings.prolongs_always {
                self.prolong_unless_opened();
            }
        }
    }

    /// Carries out what the status allows of the plan, and adds cookies to the response. An error
    /// replaces the response.
    pub(super) async fn finish(&self, mut response: Response, span: &Span) -> Response {
        if self.0.settings.prolongs_always {
            self.0.is_use.store(true, Ordering::Relaxed);
        }
        // A streamed body or a task has kept the request, and may ask for the session when the
        // headers have left.
        if Arc::strong_count(&self.0) > 1 && !self.0.opened.initialized() {
            let opened = Box::pin(self.open()).await;
            if body_use::may_count(&response) {
                opened.defer_use();
                response = body_use::count(
                    response,
                    self.clone(),
                    &self.0.settings.replica.shared.spawner,
                );
            } else {
                opened.session().do_not_prolong();
            }
        }
        let Some(opened) = self.0.opened.get() else {
            if self.0.is_use.load(Ordering::Relaxed) {
                self.prolong_unless_opened();
            }
            self.keep_page_out_of_history(response.headers_mut());
            return self.end_event_stream(self.render(response));
        };
        let outcome = outcome_of(self.status_of(&response));
        // Pinned, because wrapping the future itself would copy it.
        let mut reply =
            pin!(opened.finish(outcome, || self.is_for_page())).instrument(span.clone()).await;
        if let Some(error) = reply.error.take() {
            response = Error::from(error).into_response();
        } else if reply.has_signed_in && self.0.grpc.is_some() {
            response = grpc::end_at_failure(response, opened.session().clone());
        } else if let Some(count) = self.take_repeat(outcome, &reply) {
            reply.cookies.push(*count);
            response = Box::pin(repeat::response()).await;
        }
        // Render after the commit: `on_error` may change the status.
        response = self.render(response);
        self.write_reply(&reply, response.headers_mut());
        if !reply.cookies.is_empty() && self.replica().is_tenant() {
            let headers = response.headers_mut();
            Box::pin(other_tenants::make_room(self.replica(), &self.0.cookies, headers)).await;
        }
        if let Some(name) = &self.0.settings.replica.cookie().route_name {
            self.correct_route(name, opened, response.headers_mut());
        }
        self.mark_as_personal(&reply, response.headers_mut());
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            response.extensions_mut().insert(UpgradedSession(opened.session().clone()));
        }
        self.end_event_stream(response)
    }

    /// Counts a request that has not opened its session as a use.
    fn prolong_unless_opened(&self) {
        if !self.0.opened.initialized() {
            let replica = &self.0.settings.replica;
            let prolong = ClientSession::prolong(replica.repository.clone(), self.client());
            // If another node has the session, a new task waits for it.
            FinishOnDrop::new(&replica.shared.spawner, prolong).now_or_never();
        }
    }

    /// Records the use that [`finish`](Self::finish) has left to the body. Returns false if the
    /// request is no use so far.
    pub(super) fn record_deferred_use(&self) -> bool {
        let is_use = self.0.is_use.load(Ordering::Relaxed);
        if is_use && let Some(opened) = self.0.opened.get() {
            opened.record_deferred_use();
        }
        is_use
    }

    /// A script may fill a page with user data although its handler has not asked for the session.
    /// After the logout, the Back button would show the page as the script has left it.
    fn keep_page_out_of_history(&self, headers: &mut HeaderMap) {
        let content_type = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
        if content_type.starts_with(b"text/html")
            && self.is_for_page()
            && self.client().has_secret()
        {
            headers.entry(CACHE_CONTROL).or_insert(NO_STORE);
        }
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

    /// The cookie for a repeat, unless the handler has gone on in spite of the refusal, and may have
    /// changed something.
    fn take_repeat(&self, outcome: HandlerOutcome, reply: &Reply) -> Option<Box<SetCookie>> {
        let has_stopped = outcome != HandlerOutcome::Succeeded || self.0.is_method_safe;
        self.0
            .repeat
            .lock()
            .take()
            .filter(|_| has_stopped && !reply.has_user && !reply.has_signed_out)
    }

    /// An event stream ends with its session, and when the node has drained: it would keep the
    /// server from stopping.
    fn end_event_stream(&self, response: Response) -> Response {
        event_stream::end_with(response, || {
            let replica = self.0.settings.replica.clone();
            let session = self.0.opened.get().map(|opened| opened.session().clone());
            async move {
                let Some(session) = session else { return replica.drained().await };
                let _ = session.while_alive(replica.drained()).await;
            }
        })
    }

    /// True if a browser will show the response.
    fn is_for_page(&self) -> bool {
        accepts(self.0.accept.as_ref(), "text/html")
    }

    /// Renders an error of this crate, as the application or gRPC wants it.
    pub(super) fn render(&self, mut response: Response) -> Response {
        let Some(error) = response.extensions().get::<Arc<Error>>().cloned() else {
            return response;
        };
        let with_cause = error.with_cause(|| self.unavailable_reason());
        if let Some(message) = &with_cause {
            reword(&mut response, message.clone());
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

    /// Why the session of this request is unavailable. An error of another session, as from
    /// `end_all`, has a cause only if the whole node does not serve.
    fn unavailable_reason(&self) -> Option<UnavailableReason> {
        let own = self.0.opened.get().and_then(ClientSession::unavailable_reason);
        own.or_else(|| self.0.settings.replica.shared.driver.unavailable_reason())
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
    fn write_reply(&self, reply: &Reply, headers: &mut HeaderMap) {
        let Settings { replica, writer, former_writer, session_header, .. } = &*self.0.settings;
        if let Some(report) = reply.report {
            headers.insert(ACK, ack_value(report));
        }
        if let (Some(name), Some(value)) = (session_header, &reply.header) {
            headers.insert(name.clone(), cookies::secret(value.clone()));
        }
        for cookie in &reply.cookies {
            writer.write(cookie, headers);
            if reply.updates_former
                && cookie.applies_to_former()
                && let Some(former_writer) = former_writer
            {
                former_writer.write(cookie, headers);
            }
        }
        if let Some(refusal) = self.0.cookie_refusal
            && refusal.affects(reply)
            && replica.shared.cookie_warnings.lock().insert(refusal.warning())
        {
            tracing::warn!("{}", refusal.warning());
        }
    }

    /// Sets or deletes the route cookie `name`, if the request has a wrong one.
    fn correct_route(&self, name: &str, opened: &ClientSession, headers: &mut HeaderMap) {
        let Some(target) = opened.route_target() else { return };
        let sent: SmallVec<&[u8], 1> = self.0.cookies.values(name).collect();
        let replica = &self.0.settings.replica;
        if let Some(cookie) = replica.route_cookie(target.session, &sent, target.max_age) {
            headers.append(SET_COOKIE, cookies::secret(cookie));
            headers.insert(CACHE_CONTROL, NO_STORE);
        }
    }

    /// Tells caches that the response depends on the user.
    fn mark_as_personal(&self, reply: &Reply, headers: &mut HeaderMap) {
        let Settings { session_header, accepts_cookies, .. } = &*self.0.settings;
        if *accepts_cookies {
            headers.append(VARY, const { HeaderValue::from_static("Cookie") });
        }
        if let Some(name) = session_header {
            headers.append(VARY, name.clone().into());
        }
        if reply.header.is_some() || !reply.cookies.is_empty() {
            headers.insert(CACHE_CONTROL, NO_STORE);
        } else {
            // The Back button shows a `private` page without asking the server.
            headers.entry(CACHE_CONTROL).or_insert(if reply.has_user { NO_STORE } else { PRIVATE });
        }
        if reply.has_signed_out {
            headers.entry(CLEAR_SITE_DATA).or_insert(PRELOADED_PAGES);
        }
    }
}

/// Commits a sign-out although the request ends without a response: after a panic, an error of the
/// inner service, or when the client disconnects.
pub(super) struct SignOutOnDrop(pub(super) RequestSession);

impl Drop for SignOutOnDrop {
    fn drop(&mut self) {
        let is_pending = self.0.0.opened.get().is_some_and(ClientSession::has_pending_sign_out);
        if is_pending && tokio::runtime::Handle::try_current().is_ok() {
            let RequestSession(request) = self.0.clone();
            let commit = async move {
                if let Some(opened) = request.opened.get() {
                    opened.abort().await;
                }
            };
            // The first poll passes the end to this node, before the client's next request.
            FinishOnDrop::new(&self.0.0.settings.replica.shared.spawner, commit).now_or_never();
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
        if settings.prolongs_always {
            if body_use::may_count(&response) {
                self.request.0.is_use.store(true, Ordering::Relaxed);
            } else {
                self.request.prolong_unless_opened();
            }
        }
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
        if let Some(opened) = self.request.0.opened.get() {
            opened.limit_plan(outcome_of(self.status));
        }
    }
}

fn outcome_of(status: StatusCode) -> HandlerOutcome {
    if status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT {
        HandlerOutcome::Failed
    } else if status.is_client_error() {
        HandlerOutcome::Refused
    } else {
        HandlerOutcome::Succeeded
    }
}

fn ack_value(AckReport { got, asked }: AckReport) -> HeaderValue {
    match (got, asked) {
        // Nearly every write at the default level has this value.
        (1, 1) => const { HeaderValue::from_static("1/1") },
        _ => HeaderValue::try_from(format!("{got}/{asked}")).expect("digits"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::working_copy::plan::Scope;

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
                    (outcome_of(status).scope(false), outcome_of(status).scope(true)),
                    (plain, with_new_id)
                );
            }
        }
    }
}
