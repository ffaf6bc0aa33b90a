//! The layer: gives every request access to its session, and commits before the response is sent.

use std::fmt;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::extract::Request;
use axum::http::HeaderName;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use tower::{Layer, Service};

use super::cookies::CookieWriter;
use super::error::FailedRequest;
use super::request::{NestedRequest, RequestSession, SignOutOnDrop};
use super::tenant_cache::TenantCache;
use crate::config::CookieSection;
use crate::error::{Error, OpenError};
use crate::replica::Replica;

/// Gives the handlers of a router their sessions: it reads the cookies, stores the edits, and sets
/// the new cookies.
///
/// # Example
///
/// Add it after the routes and the middleware that use a [`Session`](crate::Session):
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use axum::{Router, routing::get};
/// use replica::{Counter, Replica, SameOriginLayer, Session, SessionLayer};
///
/// const VISITS: Counter = Counter::new("visits");
///
/// async fn visit(session: Session) -> replica::Result<String> {
///     Ok(format!("Visit {}", session.add(VISITS, 1)?))
/// }
///
/// let replica = Replica::local().await?;
/// let app = Router::new()
///     .route("/", get(visit))
///     .layer(SameOriginLayer::new()) // refuses the forms of other sites
///     .layer(SessionLayer::new(&replica));
///
/// // In a test:
/// let mut browser = replica::testing::Browser::default();
/// assert_eq!(browser.get(&app, "/").await.body(), "Visit 1");
/// assert_eq!(browser.get(&app, "/").await.body(), "Visit 2");
/// # Ok(()) }
/// ```
///
/// Timeouts and the names of the cookies are [settings](crate::config) of the node. The layer also
/// wraps any other tower service for HTTP requests, which then calls
/// [`Session::from_extensions`](crate::Session::from_extensions).
///
/// # What is stored
///
/// After the handler, the layer *commits* the edits of the request: it stores them all at once. The
/// response waits until as many nodes have them as `replication.ack` asks for. If the commit fails,
/// an error replaces the response; [`on_error`](Self::on_error) renders it.
///
/// The status of the response decides what is committed:
///
/// | status | committed |
/// |---|---|
/// | 5xx, 408 | only a sign-out |
/// | another 4xx, after `sign_in`, `renew` or `sign_out_others` | only a sign-out |
/// | any other | everything |
///
/// - A failed gRPC call counts like the HTTP status of its code.
/// - A panic or an error that reaches this layer counts like a 5xx. So does a client that
///   disconnects.
/// - [`sign_out`](crate::Session::sign_out) and
///   [`sign_out_others`](crate::Session::sign_out_others) hold in all these cases.
/// - Edits that [`Session::save`](crate::Session::save) has committed stay too, but their cookies
///   need a response. So put the middleware that turns panics and errors into responses inside of
///   this layer.
///
/// # Requests during a login
///
/// A sign-in or a renewal changes the id, and another tab may still send the old one. A browser is
/// then told to repeat its request, up to three times, before the handler runs. A handler that takes
/// `LoginSession` is exempt.
///
/// Otherwise the handler sees a guest, and for a minute the layer drops its edits, because a new
/// session would replace the new cookies. The request gets 410, unless it accepts `text/html`, makes
/// or checks a CSRF token, or is refused anyway. So a visitor can use the login page again if the
/// response to a login was lost.
///
/// # Requests from other sites
///
/// A handler gets no session, but 403, if the browser says that a page of another origin has sent
/// a POST or another unsafe method. [`SameOriginLayer`](crate::SameOriginLayer) lets trusted
/// origins through, and also protects WebSockets, older browsers and routes without a session.
///
/// # Caches
///
/// The layer keeps the pages of a session out of caches:
///
/// - If the handler asked for the session, or a streamed body still can, the response has
///   `Vary: Cookie`. Unless the handler set its own, `Cache-Control` is `no-store` for a signed-in
///   user and `private` for others.
/// - A response that sets cookies always has `no-store`.
/// - For a browser with a session, `no-store` is also the default of all other HTML pages, because
///   a script may fill them with user data.
/// - A sign-out sends `Clear-Site-Data: "prefetchCache", "prerenderCache"`, unless the handler set
///   that header.
///
/// # Nested layers
///
/// Nested layers for the same sessions act as one, with the innermost `on_error`. A failure that
/// any of them sees counts.
#[derive(Clone, Debug)]
pub struct SessionLayer {
    settings: Arc<Settings>,
}

/// Names the tenant of a request.
type ChooseTenant = dyn Fn(&Parts) -> Option<String> + Send + Sync;

/// Request extension: the name that a layer further out has chosen.
#[derive(Clone)]
struct Tenant(String);

/// What a layer, its services and their requests share.
#[derive(Clone)]
pub(super) struct Settings {
    pub(super) replica: Replica,
    pub(super) on_error: Option<Arc<Render>>,
    /// Carries the session instead of cookies.
    pub(super) session_header: Option<HeaderName>,
    /// True if a request without that header has its session in cookies.
    pub(super) accepts_cookies: bool,
    pub(super) writer: CookieWriter,
    pub(super) former_writer: Option<CookieWriter>,
    /// The names of the cookies that only a logout reads.
    pub(super) dormant: CookieSection,
    pub(super) keeps_user: bool,
    pub(super) has_spare_cookies: bool,
    pub(super) prolongs_always: bool,
    choose_tenant: Option<Arc<ChooseTenant>>,
    tenants: Arc<TenantCache>,
}

impl Settings {
    pub(super) fn new(replica: Replica) -> Self {
        Self {
            on_error: None,
            session_header: None,
            accepts_cookies: true,
            writer: CookieWriter::new(replica.cookie()),
            former_writer: replica.cookie().former.as_deref().map(CookieWriter::new),
            dormant: replica.cookie().with_other_prefix(),
            keeps_user: false,
            has_spare_cookies: true,
            prolongs_always: false,
            choose_tenant: None,
            tenants: Arc::default(),
            replica,
        }
    }

    fn for_tenant(&self, name: &str) -> Result<Self, OpenError> {
        let tenant = self.replica.tenant(name)?;
        Ok(Self {
            on_error: self.on_error.clone(),
            session_header: self.session_header.clone(),
            accepts_cookies: self.accepts_cookies,
            keeps_user: self.keeps_user,
            has_spare_cookies: self.has_spare_cookies,
            prolongs_always: self.prolongs_always,
            ..Self::new(tenant)
        })
    }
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
    ///
    /// See the example of [`SessionLayer`].
    #[must_use]
    pub fn new(replica: &Replica) -> Self {
        Self { settings: Arc::new(Settings::new(replica.clone())) }
    }

    /// Shows your own pages for the errors of this crate, or redirects to your login page.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # use axum::{Router, body::Body, http::Request, routing::get};
    /// use axum::response::{Html, IntoResponse, Redirect};
    /// use replica::{AuthUser, Error, SessionLayer};
    ///
    /// let layer = SessionLayer::new(&replica).on_error(|error, request, response| match error {
    ///     _ if !request.accepts("text/html") => response, // scripts keep the default
    ///     Error::NotSignedIn => {
    ///         Redirect::to(&format!("/login?next={}", request.encoded_page())).into_response()
    ///     }
    ///     _ => (response.status(), Html("<h1>Please try again</h1>")).into_response(),
    /// });
    /// let app = Router::new().route("/orders", get(async |_: AuthUser| "none")).layer(layer);
    ///
    /// // In a test:
    /// let mut browser = replica::testing::Browser::default();
    /// let page = Request::get("/orders").header("accept", "text/html").body(Body::empty())?;
    /// assert_eq!(browser.send(&app, page).await.headers()["location"], "/login?next=/orders");
    /// assert_eq!(browser.get(&app, "/orders").await.status(), 401); // has no `Accept`
    /// # Ok(()) }
    /// ```
    ///
    /// Anybody can make a link with another `next`, so your login page must redirect only to paths
    /// of your own site.
    ///
    /// `render` is called for each [`Error`] of a commit, an extractor or a handler. It gets the
    /// error, the [request](FailedRequest), and the default response, with the status, the message,
    /// and `Retry-After` if another attempt may succeed. Unless the new response has its own
    /// `Retry-After` and `Cache-Control`, it keeps the default headers. Its status does not change
    /// what is committed.
    #[must_use]
    pub fn on_error(
        mut self,
        render: impl Fn(&Error, &FailedRequest, Response) -> Response + Send + Sync + 'static,
    ) -> Self {
        self.settings_mut().on_error = Some(Arc::new(render));
        self
    }

    /// Gives each [tenant](Replica::tenant) its own sessions, users and cookies. `choose` names the
    /// tenant of a request, for example by its host.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # use axum::{Router, routing::get};
    /// # use replica::{AuthUser, SessionLayer, testing::Browser};
    /// let layer = SessionLayer::new(&replica)
    ///     .per_tenant(|request| Some(request.uri.path().split('/').nth(1)?.to_owned()));
    /// let app = Router::new().route("/{shop}/orders", get(async |_: AuthUser| "none")).layer(layer);
    ///
    /// // In a test:
    /// let mut ada = Browser::signed_in(&replica.tenant("acme")?, "7").await?;
    /// assert_eq!(ada.get(&app, "/acme/orders").await.status(), 200);
    /// assert_eq!(ada.get(&app, "/other/orders").await.status(), 401);
    /// # Ok(()) }
    /// ```
    ///
    /// Return one name for all spellings of a tenant. For a name from your database, let a
    /// middleware further out put it into the extensions. After `None` or an invalid name, the
    /// response is [`OpenError::NoTenant`], HTTP 400, and no handler runs.
    ///
    /// A handler that takes a [`Replica`] gets that of its tenant. All tenants share one route
    /// cookie. A layer further in serves the same tenant, also in another
    /// [namespace](Replica::namespace), unless it names a tenant itself.
    #[must_use]
    pub fn per_tenant(
        mut self,
        choose: impl Fn(&Parts) -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        self.settings_mut().choose_tenant = Some(Arc::new(choose));
        self
    }

    /// Lets every request under this layer keep its session alive. By default, a request counts
    /// only if its handler or its streamed body asks for the session or the user.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # use std::time::Duration;
    /// # use axum::{Router, routing::get};
    /// # use replica::{SessionLayer, testing::Browser};
    /// let app = Router::new()
    ///     .route("/article", get("This page needs no session."))
    ///     .layer(SessionLayer::new(&replica).prolong_on_every_request());
    ///
    /// // In a test, with the default idle timeout of 30 minutes:
    /// let mut ada = Browser::signed_in(&replica, "ada").await?;
    /// for _ in 0..3 {
    ///     replica.advance_clock(Duration::from_secs(20 * 60));
    ///     ada.get(&app, "/article").await;
    /// }
    /// assert_eq!(replica.sessions_of("ada").await?.len(), 1);
    /// # Ok(()) }
    /// ```
    ///
    /// The other requests then cost a read, but their responses do not wait for it and do not
    /// change. [`do_not_prolong`](crate::Session::do_not_prolong) still exempts a request.
    #[must_use]
    pub fn prolong_on_every_request(mut self) -> Self {
        self.settings_mut().prolongs_always = true;
        self
    }

    /// Sets only the id, its version token and, for "stay signed in", the refresh token. A cookie that
    /// counts [repeated requests](Self#requests-during-a-login) may appear for a few seconds.
    ///
    /// The other cookies keep a new anonymous session from displacing the session that a browser
    /// has. So choose this if your application starts no session before the login: it sets no
    /// attribute for an anonymous visitor, and calls no
    /// [`csrf_token`](crate::Session::csrf_token) for one. Nor may another site post a login to it, as
    /// with SAML: that could not end the browser's previous session. It overrides
    /// [`keep_user_across_sites`](Self::keep_user_across_sites). Of nested layers, the outermost
    /// decides.
    #[must_use]
    pub fn without_spare_cookies(mut self) -> Self {
        self.settings_mut().has_spare_cookies = false;
        self
    }

    /// With `SameSite=Strict`, keeps a user signed in when a link on another site, or in a mail,
    /// leads to a handler that sets attributes. For the forms of other sites, that is the default.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// let layer = replica::SessionLayer::new(&replica).keep_user_across_sites();
    /// # Ok(()) }
    /// ```
    ///
    /// The browser sends such a request without the cookies. By default, the attributes start a new
    /// session, which replaces the user's. With this option, the attributes are lost instead.
    ///
    /// An OAuth callback that stores its result and redirects must then call
    /// [`renew`](crate::Session::renew), or the next page sees the previous user. Of nested layers,
    /// the outermost decides.
    #[must_use]
    pub fn keep_user_across_sites(mut self) -> Self {
        self.settings_mut().keeps_user = true;
        self
    }

    /// Carries the session in this header instead of cookies, for API clients.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # use axum::{Router, body::Body, http::Request, routing::get};
    /// # use replica::{Counter, Session, SessionLayer};
    /// # async fn visit(session: Session) -> replica::Result<String> {
    /// #     Ok(format!("Visit {}", session.add(Counter::new("visits"), 1)?))
    /// # }
    /// use axum::http::HeaderName;
    ///
    /// let header = HeaderName::from_static("x-session");
    /// let layer = SessionLayer::new(&replica).session_header(header);
    /// let app = Router::new().route("/", get(visit)).layer(layer);
    ///
    /// // In a test:
    /// let mut client = replica::testing::Browser::default();
    /// let first = client.get(&app, "/").await;
    /// let second = Request::get("/").header("x-session", &first.headers()["x-session"]);
    /// assert_eq!(client.send(&app, second.body(Body::empty())?).await.body(), "Visit 2");
    /// # Ok(()) }
    /// ```
    ///
    /// A response has the header whenever its value changes. The client sends the latest value with
    /// each request, until it gets an empty one. The value is a secret, like a password.
    /// After [`SignIn::remember`](crate::SignIn::remember), it includes the refresh token.
    ///
    /// **CSRF:** browsers do not add this header automatically, and cookies are ignored. So other
    /// web sites cannot use the session, and handlers need no [`Csrf`](crate::Csrf). For the pages
    /// of your application, [use cookies](Self::session_header_or_cookies): scripts cannot read those.
    ///
    /// **Caches:** responses have this header in `Vary`, and the same `Cache-Control` as
    /// with cookies. But many shared caches ignore `Vary`, and do not treat an unknown header as
    /// sensitive. So never declare a response `public` that depends on the session.
    #[must_use]
    pub fn session_header(mut self, name: HeaderName) -> Self {
        let settings = self.settings_mut();
        settings.session_header = Some(name);
        settings.accepts_cookies = false;
        self
    }

    /// Serves browsers and apps with one router. A request with this header is treated as by
    /// [`session_header`](Self::session_header), and its cookies are ignored. All others use cookies.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # use axum::{Router, body::Body, http::{HeaderName, Request}, routing::post};
    /// # use replica::{LoginSession, SessionLayer};
    /// # async fn log_in(LoginSession(session): LoginSession) -> replica::Result<()> {
    /// #     session.sign_in("ada")
    /// # }
    /// let header = HeaderName::from_static("x-session");
    /// let layer = SessionLayer::new(&replica).session_header_or_cookies(header);
    /// let app = Router::new().route("/login", post(log_in)).layer(layer);
    ///
    /// // In a test:
    /// let mut phone = replica::testing::Browser::default();
    /// let login = Request::post("/login").header("x-session", "").body(Body::empty())?;
    /// assert!(phone.send(&app, login).await.headers().contains_key("x-session"));
    /// assert!(phone.cookies.is_empty());
    /// # Ok(()) }
    /// ```
    ///
    /// An app sends the header with every request, empty until it has a session. Only such a request
    /// gets the header back, so a script cannot read the session of its page.
    #[must_use]
    pub fn session_header_or_cookies(mut self, name: HeaderName) -> Self {
        let settings = self.settings_mut();
        settings.session_header = Some(name);
        settings.accepts_cookies = true;
        self
    }

    fn settings_mut(&mut self) -> &mut Settings {
        let settings = Arc::make_mut(&mut self.settings);
        settings.tenants = Arc::default();
        settings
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
        if let Some(choose) = &self.settings.choose_tenant {
            let (mut parts, body) = request.into_parts();
            // The empty name is invalid.
            let name = choose(&parts).unwrap_or_default();
            parts.extensions.insert(Tenant(name));
            request = Request::from_parts(parts, body);
        }
        let mut for_tenant = None;
        if let Some(Tenant(name)) = request.extensions().get()
            && (self.settings.choose_tenant.is_some() || !self.settings.replica.is_tenant())
        {
            match self.settings.tenants.get_or_build(name, || self.settings.for_tenant(name)) {
                Ok(settings) => for_tenant = Some(settings),
                Err(error) => {
                    let refusal = Error::from(error).into_response();
                    let refusal = RequestSession::new(&self.settings, &request).render(refusal);
                    return Box::pin(async { Ok(refusal) });
                }
            }
        }
        let settings = for_tenant.as_ref().unwrap_or(&self.settings);
        let request_session = RequestSession::new(settings, &request);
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
            #[cfg(feature = "testing")]
            request_session.replica().shared.driver.settle_for_test().await;
            span.record("status", response.status().as_u16());
            Ok(response)
        })
    }
}
