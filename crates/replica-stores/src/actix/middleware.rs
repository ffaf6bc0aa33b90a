//! The middleware for actix-session: what its store trait cannot do.

use std::future::{Ready, ready};
use std::pin::Pin;

use actix_web::Error;
use actix_web::dev::{Service, ServiceRequest, ServiceResponse, Transform, forward_ready};
use actix_web::http::header::{COOKIE, HeaderValue, SET_COOKIE};
use replica::SessionId;

use super::{Ending, ending_of};
use crate::ReplicaStore;
use crate::cookies::{DEFAULT_NAME, SessionCookies};
use crate::request::{Activity, Request};

/// See [`ReplicaStore::middleware`].
#[derive(Clone, Debug)]
pub struct StoreMiddleware {
    store: ReplicaStore,
    cookie_name: &'static str,
}

impl ReplicaStore {
    /// A middleware to put around the `SessionMiddleware` that uses this store:
    /// `.wrap(sessions).wrap(store.middleware())`. The store works without it, but cannot see
    /// requests and cookies. With it:
    ///
    /// - A request with the cookie from before a login does not replace the new cookie. If it
    ///   starts a session, that gets a second cookie, `id.fallback`, until the next login.
    /// - `purge` holds although another middleware fails, the handler panics, or the request is
    ///   cancelled.
    /// - A session does not expire while a `POST`, `PUT`, `PATCH` or `DELETE` uses it.
    #[must_use]
    pub fn middleware(&self) -> StoreMiddleware {
        StoreMiddleware { store: self.clone(), cookie_name: DEFAULT_NAME }
    }
}

impl StoreMiddleware {
    /// The name that you gave to `SessionMiddlewareBuilder::cookie_name`.
    #[must_use]
    pub fn with_cookie_name(mut self, name: &'static str) -> Self {
        self.cookie_name = name;
        self
    }
}

impl<S, B> Transform<S, ServiceRequest> for StoreMiddleware
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = Error, Future: 'static>,
{
    type Response = S::Response;
    type Error = Error;
    type Transform = StoreMiddlewareService<S>;
    type InitError = ();
    type Future = Ready<Result<Self::Transform, ()>>;

    fn new_transform(&self, inner: S) -> Self::Future {
        ready(Ok(StoreMiddlewareService { settings: self.clone(), inner }))
    }
}

/// The service of a [`StoreMiddleware`].
#[derive(Debug)]
pub struct StoreMiddlewareService<S> {
    settings: StoreMiddleware,
    inner: S,
}

impl<S, B> Service<ServiceRequest> for StoreMiddlewareService<S>
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = Error, Future: 'static>,
{
    type Response = S::Response;
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, Error>>>>;

    forward_ready!(inner);

    fn call(&self, mut request: ServiceRequest) -> Self::Future {
        let headers = request.headers().get_all(COOKIE).map(HeaderValue::as_bytes);
        let cookies = SessionCookies::new(self.settings.cookie_name, headers);
        if let Some(Ok(header)) = cookies.replaced_header.as_deref().map(HeaderValue::try_from) {
            request.headers_mut().insert(COOKIE, header);
        }
        let activity = if request.method().is_safe() { Activity::Read } else { Activity::Write };
        let guard = PurgeOnDrop {
            store: self.settings.store.clone(),
            request: Request::default(),
            ending: Box::new(ending_of(&request)),
        };
        let response = self.inner.call(request);
        Box::pin(async move {
            let response = guard.request.run(&guard.store, activity, response).await;
            if let Some(id) = guard.unfinished_purge() {
                guard
                    .request
                    .run(&guard.store, Activity::Read, guard.store.delete_after_failure(id))
                    .await;
            }
            let mut response = response?;
            let mut observed = guard.request.observed();
            observed.changes_id |= (guard.ending)().is_some();
            let headers = response.headers_mut();
            let set = headers.get_all(SET_COOKIE).map(HeaderValue::as_bytes);
            if let Some(rewritten) = cookies.rewrite(set, &observed) {
                headers.remove(SET_COOKIE);
                for value in rewritten.into_iter().flat_map(HeaderValue::try_from) {
                    headers.append(SET_COOKIE, value);
                }
            }
            Ok(response)
        })
    }
}

/// Keeps a logout if the handler panics or the request is cancelled.
struct PurgeOnDrop {
    store: ReplicaStore,
    request: Request,
    ending: Box<dyn Fn() -> Option<Ending>>,
}

impl PurgeOnDrop {
    /// The session that the handler has purged, if the library has not deleted it.
    fn unfinished_purge(&self) -> Option<SessionId> {
        let observed = self.request.observed();
        let is_unfinished = (self.ending)() == Some(Ending::Purged) && observed.deleted.is_none();
        observed.loaded.filter(|_| is_unfinished)
    }
}

impl Drop for PurgeOnDrop {
    fn drop(&mut self) {
        if let Some(id) = self.unfinished_purge()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let store = self.store.clone();
            runtime.spawn(async move { store.delete_after_failure(id).await });
        }
    }
}
