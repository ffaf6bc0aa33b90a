//! The middleware for actix-session: what its store trait cannot do.

use std::future::{Ready, ready};
use std::pin::Pin;

use actix_session::SessionStatus::{Changed, Purged, Renewed, Unchanged};
use actix_session::{Session, SessionExt as _};
use actix_web::Error;
use actix_web::dev::{Service, ServiceRequest, ServiceResponse, Transform, forward_ready};
use actix_web::http::header::{CACHE_CONTROL, COOKIE, HeaderName, HeaderValue, SET_COOKIE};

use crate::cookies::{DEFAULT_NAME, Sender, SessionCookies};
use crate::request::{Activity, Request};
use crate::route::SentRoutes;
use crate::{ReplicaStore, caching};

/// See [`ReplicaStore::middleware`].
#[derive(Clone, Debug)]
pub struct StoreMiddleware {
    store: ReplicaStore,
    cookie_name: &'static str,
}

impl ReplicaStore {
    /// A middleware to put around the `SessionMiddleware` that uses this store:
    /// `.wrap(sessions).wrap(store.middleware())`. See the [example](Self#with-actix-session).
    ///
    /// The store works without it, but cannot see requests and cookies. With it:
    ///
    /// - A request with the cookie of an ended or expired session does not replace the cookie of a
    ///   parallel login. If it starts a session, that gets a second cookie, `id.fallback`, until
    ///   the next login.
    /// - `purge` also ends the session to which a parallel `renew` has just moved the user.
    /// - A logout by `purge`, `clear` or removing the user's entry holds although another middleware
    ///   fails, the handler panics, or the request is cancelled.
    /// - With [`with_spare_cookies`](Self::with_spare_cookies), a browser's request without cookies
    ///   does not sign its user out.
    /// - A login whose response is a 5xx or 408 signs nobody in, if the store
    ///   [knows the user](Self::with_user_entry). For any 4xx, see
    ///   [`with_strict_logins`](Self::with_strict_logins).
    /// - Caches show the pages of a session to nobody else, and not after the logout.
    /// - A session does not expire while a `POST`, `PUT`, `PATCH` or `DELETE` uses it.
    /// - With `session.cookie.route_name`, a cookie tells the load balancer where the session is.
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
        let activity = if request.method().is_safe() { Activity::Read } else { Activity::Write };
        let sender = Sender::of(|name| request.headers().get(name)?.to_str().ok());
        let headers = request.headers().get_all(COOKIE).map(HeaderValue::as_bytes);
        let mut cookies =
            SessionCookies::new(&self.settings.store, self.settings.cookie_name, sender, headers);
        let headers = request.headers().get_all(COOKIE).map(HeaderValue::as_bytes);
        let routes = SentRoutes::of(&self.settings.store, self.settings.cookie_name, headers);
        // The other cookies need not be ASCII, which a conversion from text may demand.
        if let Some(header) = &cookies.replaced_header
            && let Ok(header) = HeaderValue::from_bytes(header.as_bytes())
        {
            request.headers_mut().insert(COOKIE, header);
        }
        let guard = PurgeOnDrop {
            store: self.settings.store.clone(),
            request: Request::new(self.settings.cookie_name),
            session: request.get_session(),
        };
        let response = self.inner.call(request);
        Box::pin(async move {
            let response = guard.request.run(&guard.store, activity, response).await;
            if let Some(purge) = guard.unfinished_purge() {
                purge.await;
            }
            let status = response.as_ref().ok().map(|it| it.status().as_u16());
            if status.is_none_or(|status| guard.store.undoes_login_at(status)) {
                guard.request.undo_login(&guard.store).await;
            }
            let mut response = response?;
            let mut observed = guard.request.observed();
            observed.changes_id |= guard.ending().is_some();
            observed.is_logout = guard.ending() == Some(Ending::Purged);
            cookies.look_for_withheld_user(&guard.store, &observed).await;
            let headers = response.headers_mut();
            let set = headers.get_all(SET_COOKIE).map(HeaderValue::as_bytes);
            cookies.check_name(&guard.store, set, &observed);
            let set = headers.get_all(SET_COOKIE).map(HeaderValue::as_bytes);
            if let Some(rewritten) = cookies.rewrite(set, &observed) {
                headers.remove(SET_COOKIE);
                for value in rewritten.into_iter().flat_map(HeaderValue::try_from) {
                    headers.append(SET_COOKIE, value);
                }
            }
            if caching::is_shared(headers.get(CACHE_CONTROL).map(HeaderValue::as_bytes))
                && cookies.are_among(headers.get_all(SET_COOKIE).map(HeaderValue::as_bytes))
            {
                headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
            }
            if let Some(routes) = routes {
                let cache_control = headers.get(CACHE_CONTROL).map(HeaderValue::as_bytes);
                if let Some(cookie) = routes.correction(&guard.store, &observed, cache_control)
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

/// How a handler has asked to end its session.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Purged,
    /// It has cleared the record or removed its user, and the library has not stored that.
    Cleared,
    Renewed,
}

/// Keeps a logout if the handler panics or the request is cancelled.
struct PurgeOnDrop {
    store: ReplicaStore,
    request: Request,
    session: Session,
}

impl PurgeOnDrop {
    fn ending(&self) -> Option<Ending> {
        match self.session.status() {
            Purged => Some(Ending::Purged),
            Changed | Renewed if self.is_cleared() => Some(Ending::Cleared),
            Renewed => Some(Ending::Renewed),
            Changed | Unchanged => None,
        }
    }

    fn is_cleared(&self) -> bool {
        let observed = self.request.observed();
        // To store the entries, the library takes them out of the session.
        observed.loaded.is_some()
            && !observed.is_storing
            && self.store.signs_out(&self.session.entries(), observed.loaded_user.as_deref())
    }

    /// What is left to do if the handler has signed out: the library has not deleted the session,
    /// or a parallel request may have renewed it.
    fn unfinished_purge(&self) -> Option<impl Future<Output = ()> + Send + use<>> {
        let observed = self.request.observed();
        let undeleted = observed.loaded.filter(|_| observed.deleted.is_none());
        let is_unfinished = undeleted.is_some() || observed.deleted_elsewhere.is_some();
        if !is_unfinished || !matches!(self.ending(), Some(Ending::Purged | Ending::Cleared)) {
            return None;
        }
        let store = self.store.clone();
        Some(self.request.scope(async move {
            if let Some(id) = undeleted {
                store.delete_after_failure(id).await;
            }
            store.finish_logout().await;
        }))
    }
}

impl Drop for PurgeOnDrop {
    fn drop(&mut self) {
        if let Some(purge) = self.unfinished_purge() {
            self.store.replica.spawn(purge);
        }
    }
}
