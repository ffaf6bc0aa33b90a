//! The layer: gives every request access to its session, and commits before the response is sent.

use std::fmt;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::extract::Request;
use axum::http::HeaderName;
use axum::response::{IntoResponse, Response};
use tower::{Layer, Service};

use super::cookies::CookieWriter;
use super::error::FailedRequest;
use super::request::{NestedRequest, RequestSession, SignOutOnDrop};
use crate::config::CookieSection;
use crate::error::Error;
use crate::replica::Replica;

/// Adds sessions to a router, or to any other tower service for HTTP requests. The other services
/// get the session from [`Session::from_extensions`](crate::Session::from_extensions).
///
/// After the handler, all edits of the request are committed together. The response waits for the
/// configured acknowledgements. An error replaces the response; [`on_error`](Self::on_error)
/// renders it.
///
/// The status of the response decides what is committed:
///
/// | status | committed |
/// |---|---|
/// | 5xx, 408 | only a sign-out |
/// | another 4xx, after `sign_in`, `renew` or `sign_out_others` | only a sign-out |
/// | any other | everything |
///
/// A failed gRPC call counts like the HTTP status of its code.
///
/// So if an inner layer answers for a handler, after a timeout or a panic, none of its edits take
/// effect. The same holds if a panic or an error reaches this layer, or the client disconnects.
/// But a failure never discards what ends access: [`sign_out`](crate::Session::sign_out) and
/// [`sign_out_others`](crate::Session::sign_out_others) hold in all these cases.
/// Edits that [`Session::save`](crate::Session::save) has committed stay in any case. Every
/// response carries their cookies, but a panic or an error has no response: inside of this layer,
/// turn both into one.
///
/// For a minute after a sign-in or a renewal, edits with the old id are not stored, because a new
/// session would replace the new cookies. They get 410, unless the request accepts `text/html`, makes
/// or checks a CSRF token, or is refused anyway: a login page works although its response was lost.
///
/// If the handler asked for the session, or a streamed body still can, the response has
/// `Vary: Cookie`. Unless the handler set its own, `Cache-Control` is `no-store` for a signed-in
/// user and `private` for others. A response that sets cookies always has `no-store`. For a browser
/// with a session, that is also the default of all other HTML pages: a script may fill them with
/// user data. A sign-out sends `Clear-Site-Data: "prefetchCache", "prerenderCache"`, unless the
/// handler set that header.
///
/// Nested layers for the same sessions act as one, with the innermost `on_error`. A failure that any
/// of them sees counts.
#[derive(Clone, Debug)]
pub struct SessionLayer {
    settings: Arc<Settings>,
}

/// What a layer, its services and their requests share.
#[derive(Clone)]
pub(super) struct Settings {
    pub(super) replica: Replica,
    pub(super) on_error: Option<Arc<Render>>,
    /// Carries the session instead of cookies.
    pub(super) session_header: Option<HeaderName>,
    pub(super) writer: CookieWriter,
    pub(super) former_writer: Option<CookieWriter>,
    /// The names of the cookies that only a logout reads.
    pub(super) dormant: CookieSection,
    pub(super) keeps_user: bool,
    pub(super) has_spare_cookies: bool,
    pub(super) prolongs_always: bool,
}

/// Renders errors for the application.
pub(super) type Render = dyn Fn(&Error, &FailedRequest, Response) -> Response + Send + Sync;

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").field("replica", &self.replica).finish_non_exhaustive()
    }
}

impl SessionLayer {
    /// Creates a layer for the sessions of this replica.
    #[must_use]
    pub fn new(replica: &Replica) -> Self {
        let settings = Settings {
            replica: replica.clone(),
            on_error: None,
            session_header: None,
            writer: CookieWriter::new(replica.cookie()),
            former_writer: replica.cookie().former.as_deref().map(CookieWriter::new),
            dormant: replica.cookie().with_other_prefix(),
            keeps_user: false,
            has_spare_cookies: true,
            prolongs_always: false,
        };
        Self { settings: Arc::new(settings) }
    }

    /// Renders the errors of this crate: commit errors, and errors that extractors and handlers
    /// return.
    ///
    /// `render` gets the error, the [request](FailedRequest), and the default response, with the
    /// status, the message, and `Retry-After` if another attempt may succeed. Unless the new
    /// response has its own `Retry-After` and `Cache-Control`, it keeps the default headers. Its
    /// status does not change what is committed.
    ///
    /// ```
    /// use axum::response::{Html, IntoResponse, Redirect};
    /// use replica::{Error, Replica, SessionLayer};
    ///
    /// fn layer(replica: &Replica) -> SessionLayer {
    ///     SessionLayer::new(replica).on_error(|error, request, response| match error {
    ///         _ if !request.accepts("text/html") => response, // for scripts
    ///         Error::NotSignedIn => {
    ///             Redirect::to(&format!("/login?next={}", request.encoded_page())).into_response()
    ///         }
    ///         _ => (response.status(), Html("<h1>Please try again</h1>")).into_response(),
    ///     })
    /// }
    /// ```
    #[must_use]
    pub fn on_error(
        mut self,
        render: impl Fn(&Error, &FailedRequest, Response) -> Response + Send + Sync + 'static,
    ) -> Self {
        Arc::make_mut(&mut self.settings).on_error = Some(Arc::new(render));
        self
    }

    /// Lets every request under this layer keep its session alive. By default, a request counts
    /// only if its handler asks for the session or the user.
    ///
    /// The other requests then cost a read, but their responses do not wait for it and do not
    /// change. [`do_not_prolong`](crate::Session::do_not_prolong) still exempts a request.
    #[must_use]
    pub fn prolong_on_every_request(mut self) -> Self {
        Arc::make_mut(&mut self.settings).prolongs_always = true;
        self
    }

    /// Sets only the id, its version token and, for "stay signed in", the refresh token.
    ///
    /// The other cookies keep a new anonymous session from displacing the session that a browser
    /// has. So choose this if your application starts no session before the login: it sets no
    /// attribute for an anonymous visitor, and calls no
    /// [`csrf_token`](crate::Session::csrf_token) for one. It overrides
    /// [`keep_user_across_sites`](Self::keep_user_across_sites). Of nested layers, the outermost
    /// decides.
    #[must_use]
    pub fn without_spare_cookies(mut self) -> Self {
        Arc::make_mut(&mut self.settings).has_spare_cookies = false;
        self
    }

    /// Keeps a user signed in when a request of another site, which lacks the cookies, sets
    /// attributes. Those attributes are lost then. By default, their new session replaces the user's.
    ///
    /// A SAML or `form_post` callback that stores its result and redirects must then call
    /// [`renew`](crate::Session::renew), or the next page sees the previous user. Of nested layers,
    /// the outermost decides.
    #[must_use]
    pub fn keep_user_across_sites(mut self) -> Self {
        Arc::make_mut(&mut self.settings).keeps_user = true;
        self
    }

    /// Carries the session in this header instead of cookies, for API clients.
    ///
    /// A response has the header whenever its value changes. The client sends the latest value with
    /// each request, until it gets an empty one. The value is a secret, like a password.
    /// [`SignIn::remember`](crate::SignIn::remember) needs cookies; give such clients a
    /// [refresh token](Replica::create_refresh_token) instead.
    ///
    /// **CSRF:** browsers do not add this header automatically, and cookies are ignored. So other
    /// web sites cannot use the session, and handlers need no [`Csrf`](crate::Csrf). For the pages
    /// of your application, use another layer with cookies: scripts cannot read those.
    ///
    /// **Caches:** responses have this header in `Vary`, and the same `Cache-Control` as
    /// with cookies. But many shared caches ignore `Vary`, and do not treat an unknown header as
    /// sensitive. So never declare a response `public` that depends on the session.
    ///
    /// ```
    /// # fn layer(replica: &replica::Replica) -> replica::SessionLayer {
    /// use axum::http::HeaderName;
    ///
    /// replica::SessionLayer::new(replica).session_header(HeaderName::from_static("x-session"))
    /// # }
    /// ```
    #[must_use]
    pub fn session_header(mut self, name: HeaderName) -> Self {
        Arc::make_mut(&mut self.settings).session_header = Some(name);
        self
    }
}

impl<S> Layer<S> for SessionLayer {
    type Service = SessionService<S>;

    fn layer(&self, inner: S) -> SessionService<S> {
        SessionService { inner, settings: self.settings.clone() }
    }
}

/// The service that [`SessionLayer`] creates.
#[derive(Clone, Debug)]
pub struct SessionService<S> {
    inner: S,
    settings: Arc<Settings>,
}

impl<S, B> Service<Request<B>> for SessionService<S>
where
    S: Service<Request<B>>,
    S::Response: IntoResponse,
    S::Future: Send + 'static,
{
    type Response = Response;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let request_session = RequestSession::new(&self.settings, &request);
        if let Some(outer) = request_session.join_outer() {
            request.extensions_mut().insert(outer.clone());
            let handled = self.inner.call(request);
            let settings = self.settings.clone();
            return Box::pin(async move {
                let nested = NestedRequest::new(outer);
                let response = handled.await?.into_response();
                Ok(nested.finish(&settings, response))
            });
        }
        request.extensions_mut().insert(request_session.clone());
        self.settings.replica.warn_without_drain();
        // Only the commit runs in this span. For the handler, the application's span stays current.
        let span = tracing::debug_span!("request", status = tracing::field::Empty);
        let handled = self.inner.call(request);
        Box::pin(async move {
            let guard = SignOutOnDrop(request_session);
            let request_session = &guard.0;
            let response = request_session.keep_alive_during(pin!(handled)).await?.into_response();
            let response = request_session.finish(response, &span).await;
            span.record("status", response.status().as_u16());
            Ok(response)
        })
    }
}
