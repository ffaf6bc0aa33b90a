//! The layer for tower-sessions: what its store trait cannot do.

use std::pin::Pin;
use std::task::{Context, Poll};

use http::header::{CACHE_CONTROL, COOKIE, HeaderName, HeaderValue, SET_COOKIE};
use http::{Method, Request as HttpRequest, Response};
use tower::{Layer, Service};
use tower_sessions_core::Session;

use super::unsaved_record;
use crate::cookies::{DEFAULT_NAME, Sender, SessionCookies};
use crate::request::{Activity, Request, observe};
use crate::route::SentRoutes;
use crate::{ReplicaStore, caching};

/// The items of a `Service` that has the readiness, response and error of its field `inner: S`.
macro_rules! same_as_inner {
    () => {
        type Response = S::Response;
        type Error = S::Error;
        type Future = Pin<Box<dyn Future<Output = Result<S::Response, S::Error>> + Send>>;

        fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
            self.inner.poll_ready(context)
        }
    };
}

/// The layer of tower-sessions or axum-login, wrapped by [`ReplicaStore::layer`].
#[derive(Clone, Debug)]
pub struct StoreLayer<L> {
    store: ReplicaStore,
    library: L,
    cookie_name: &'static str,
}

impl ReplicaStore {
    /// Wraps the `SessionManagerLayer` or `AuthManagerLayer` that uses this store. See the
    /// [example](Self#with-tower-sessions).
    ///
    /// The store works without it, but cannot see requests and cookies. With it:
    ///
    /// - A request with the cookie of an ended or expired session does not remove or replace the
    ///   cookie of a parallel login. If it starts a session, that gets a second cookie,
    ///   `id.fallback`, until the next login.
    /// - A logout also ends the session to which a parallel `cycle_id` has just moved the user.
    ///   If that was before the request arrived, its method must not be `GET` or `HEAD`.
    /// - A login gets a fresh id, also without `cycle_id`, and also after `clear` with the cookie
    ///   of an expired session.
    /// - A logout by `clear`, or by removing the user's entry, holds although the request fails.
    /// - With [`with_spare_cookies`](Self::with_spare_cookies), a browser's request without cookies
    ///   does not sign its user out.
    /// - A login whose response is a 5xx, 408 or gRPC error signs nobody in, if the store
    ///   [knows the user](Self::with_user_entry). For any 4xx, see
    ///   [`with_strict_logins`](Self::with_strict_logins).
    /// - Caches show the pages of a session to nobody else, and not after the logout.
    /// - A session does not expire while a `POST`, `PUT`, `PATCH` or `DELETE` uses it.
    /// - With `session.cookie.route_name`, a cookie tells the load balancer where the session is.
    ///
    /// It loads the session before the handler runs, so keep static files outside of it.
    pub fn layer<L>(&self, sessions: L) -> StoreLayer<L> {
        StoreLayer { store: self.clone(), library: sessions, cookie_name: DEFAULT_NAME }
    }
}

impl<L> StoreLayer<L> {
    /// The name that you gave to `SessionManagerLayer::with_name`.
    #[must_use]
    pub fn with_cookie_name(mut self, name: &'static str) -> Self {
        self.cookie_name = name;
        self
    }
}

impl<S, L: Layer<StoreInnerService<S>>> Layer<S> for StoreLayer<L> {
    type Service = StoreService<L::Service>;

    fn layer(&self, inner: S) -> Self::Service {
        let inner = self.library.layer(StoreInnerService { store: self.store.clone(), inner });
        StoreService { store: self.store.clone(), cookie_name: self.cookie_name, inner }
    }
}

/// The part of a [`StoreLayer`] around the library. It sees the cookies.
#[derive(Clone, Debug)]
pub struct StoreService<S> {
    store: ReplicaStore,
    cookie_name: &'static str,
    inner: S,
}

impl<S, B, R> Service<HttpRequest<B>> for StoreService<S>
where
    S: Service<HttpRequest<B>, Response = Response<R>, Future: Send + 'static, Error: Send>,
    R: Send,
{
    same_as_inner!();

    fn call(&mut self, mut request: HttpRequest<B>) -> Self::Future {
        let activity = if request.method().is_safe() { Activity::Read } else { Activity::Write };
        let sender = Sender::of(|name| request.headers().get(name)?.to_str().ok());
        let headers = request.headers().get_all(COOKIE).iter().map(HeaderValue::as_bytes);
        let mut cookies = SessionCookies::new(&self.store, self.cookie_name, sender, headers);
        let headers = request.headers().get_all(COOKIE).iter().map(HeaderValue::as_bytes);
        let routes = SentRoutes::of(&self.store, self.cookie_name, headers);
        // The other cookies need not be ASCII, which a conversion from text may demand.
        if let Some(header) = &cookies.replaced_header
            && let Ok(header) = HeaderValue::from_bytes(header.as_bytes())
        {
            request.headers_mut().insert(COOKIE, header);
        }
        let response = self.inner.call(request);
        let store = self.store.clone();
        let request = Request::new(self.cookie_name);
        Box::pin(async move {
            let mut response = request.run(&store, activity, response).await?;
            let grpc_status = response.headers().get("grpc-status");
            if store.undoes_login_at(response.status().as_u16())
                || grpc_status.is_some_and(|it| it != "0")
            {
                request.undo_login(&store).await;
            }
            let observed = request.observed();
            cookies.look_for_withheld_user(&store, &observed).await;
            let headers = response.headers_mut();
            let set = headers.get_all(SET_COOKIE).iter().map(HeaderValue::as_bytes);
            cookies.check_name(&store, set, &observed);
            let set = headers.get_all(SET_COOKIE).iter().map(HeaderValue::as_bytes);
            if let Some(rewritten) = cookies.rewrite(set, &observed) {
                headers.remove(SET_COOKIE);
                for value in rewritten.into_iter().flat_map(HeaderValue::try_from) {
                    headers.append(SET_COOKIE, value);
                }
            }
            if caching::is_shared(headers.get(CACHE_CONTROL).map(HeaderValue::as_bytes))
                && cookies.are_among(headers.get_all(SET_COOKIE).iter().map(HeaderValue::as_bytes))
            {
                headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
            }
            if let Some(routes) = routes {
                let cache_control = headers.get(CACHE_CONTROL).map(HeaderValue::as_bytes);
                if let Some(cookie) = routes.correction(&store, &observed, cache_control)
                    && let Ok(value) = HeaderValue::try_from(cookie)
                {
                    headers.append(SET_COOKIE, value);
                }
            }
            for (name, value) in caching::headers(&observed, |name| headers.contains_key(name)) {
                headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
            }
            Ok(response)
        })
    }
}

/// The part of a [`StoreLayer`] between the library and the handler. It sees the session.
#[derive(Clone, Debug)]
pub struct StoreInnerService<S> {
    store: ReplicaStore,
    inner: S,
}

impl<S, B, R> Service<HttpRequest<B>> for StoreInnerService<S>
where
    S: Service<HttpRequest<B>, Response = Response<R>, Future: Send, Error: Send>,
    S: Clone + Send + 'static,
    B: Send + 'static,
    R: Send,
{
    same_as_inner!();

    fn call(&mut self, request: HttpRequest<B>) -> Self::Future {
        // Only the original is ready.
        let clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, clone);
        let store = self.store.clone();
        Box::pin(async move {
            let Some(session) = request.extensions().get::<Session>().cloned() else {
                tracing::error!(
                    "ReplicaStore::layer found no session in the request: pass it your \
                     SessionManagerLayer or AuthManagerLayer, and use tower-sessions 0.15"
                );
                return inner.call(request).await;
            };
            // Otherwise `clear` would keep the id of a session that has expired. The library logs
            // an error, and meets it again when the handler reads.
            let _ = session.get_value("").await;
            let is_page_view = matches!(*request.method(), Method::GET | Method::HEAD);
            let handled = Handled { store, session, request: Request::current(), is_page_view };
            let mut guard = SignOutOnDrop(Some(handled.clone()));
            let response = inner.call(request).await;
            // A login that the handler has saved itself holds.
            observe(|request| request.login = None);
            if response.as_ref().is_ok_and(|response| !response.status().is_server_error()) {
                handled.change_id_if_needed().await;
            } else {
                handled.keep_sign_out().await;
            }
            handled.finish_flush().await;
            guard.0 = None;
            response
        })
    }
}

/// The session of a request whose handler has run.
#[derive(Clone)]
struct Handled {
    store: ReplicaStore,
    session: Session,
    request: Request,
    /// True for GET and HEAD.
    is_page_view: bool,
}

impl Handled {
    /// A session cannot change its user, and a deleted one cannot be written.
    async fn change_id_if_needed(&self) {
        let Some((id, data)) = unsaved_record(&self.session).await else { return };
        let is_deleted = observe(|request| request.deleted.as_ref() == Some(&id)) == Some(true);
        if is_deleted || self.store.signs_in(&data) {
            // The library logs an error, and meets it again when it saves.
            let _ = self.session.cycle_id().await;
        }
    }

    /// tower-sessions saves nothing after a failure. If that would undo a logout, ends the session.
    async fn keep_sign_out(&self) {
        let Some((id, data)) = unsaved_record(&self.session).await else { return };
        if self.store.is_cleared(&data) {
            self.store.delete_after_failure(id).await;
            self.store.finish_logout().await;
        }
    }

    /// With a replaced id, the library deletes nothing at a logout.
    async fn finish_flush(&self) {
        // Without a loaded session, `remove("flash")` looks the same as `flush`.
        let is_guess = self.request.observed().loaded.is_none();
        if is_guess && self.is_page_view {
            return;
        }
        if self.session.is_modified() && self.session.is_empty().await {
            observe(|request| {
                request.changes_id = true;
                request.is_logout |= !is_guess;
            });
            self.store.finish_logout().await;
        }
    }
}

/// Keeps a logout if the handler panics or the request is cancelled.
struct SignOutOnDrop(Option<Handled>);

impl Drop for SignOutOnDrop {
    fn drop(&mut self) {
        if let Some(handled) = self.0.take() {
            let replica = handled.store.replica.clone();
            replica.spawn(handled.request.clone().scope(async move {
                handled.keep_sign_out().await;
                handled.finish_flush().await;
            }));
        }
    }
}
