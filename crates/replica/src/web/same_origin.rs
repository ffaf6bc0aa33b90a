//! CSRF protection without a token or a session: browsers say where a request comes from.

use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use axum::extract::Request;
use axum::http::Uri;
use axum::http::header::UPGRADE;
use axum::response::{IntoResponse, Response};
use tower::{Layer, Service};

use super::head::{Head, text};
use crate::error::Error;

/// Characters of a header that the log shows: enough for an ordinary origin.
const LOGGED_CHARACTERS_MAX: usize = 100;

/// Protects a router against cross-site request forgery (CSRF): it refuses the forms, scripts and
/// WebSockets of other origins with 403.
///
/// # Example
///
/// Add it before [`SessionLayer`](crate::SessionLayer), so that `on_error` renders its refusals.
/// Routes that you add after it are open to other sites, but get no session in their forms. A
/// callback that needs one gets a layer of its own, with [`trust_if`](Self::trust_if).
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let replica = replica::Replica::local().await?;
/// use axum::{Router, body::Body, http::Request, routing::post};
/// use replica::{SameOriginLayer, SessionLayer};
///
/// let app = Router::new()
///     .route("/order", post("ordered"))
///     .layer(SameOriginLayer::new().trust("https://app.example.com")) // `trust` is optional
///     .route("/paid", post("thank you")) // the callback of a payment provider
///     .layer(SessionLayer::new(&replica));
///
/// // In a test:
/// let mut browser = replica::testing::Browser::default();
/// for (path, origin, status) in [
///     ("/order", "https://other.example", 403),
///     ("/order", "https://app.example.com", 200),
///     ("/paid", "https://other.example", 200),
/// ] {
///     let form = Request::post(path).header("origin", origin).body(Body::empty())?;
///     assert_eq!(browser.send(&app, form).await.status(), status);
/// }
/// # Ok(()) }
/// ```
///
/// Forms need no token, so a login page creates no session.
///
/// # What passes
///
/// The layer reads `Sec-Fetch-Site`. Without that header, it compares `Origin` with `Host`. Your
/// other subdomains count as other origins. A request with neither header is not from a current
/// browser, and passes. So do GET, HEAD and OPTIONS: their handlers must change nothing.
///
/// The first refusal for each cause is logged as a warning, with the headers and the remedy. Later
/// ones are logged at the level `debug`.
#[derive(Clone, Default)]
pub struct SameOriginLayer {
    trusted: Arc<Vec<Arc<Trust>>>,
    /// The causes that a warning has named.
    reported: Arc<Mutex<BTreeSet<RefusalCause>>>,
}

/// True for a trusted origin.
type Trust = dyn Fn(&str) -> bool + Send + Sync;

impl fmt::Debug for SameOriginLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SameOriginLayer").finish_non_exhaustive()
    }
}

/// Request extension: a [`SameOriginLayer`] has let this request of another origin through.
#[derive(Clone)]
pub(super) struct TrustedOrigin;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RefusalCause {
    OtherSite,
    OtherSubdomain,
    HiddenOrigin,
    OtherHost,
}

impl RefusalCause {
    pub(super) const fn advice(self) -> &'static str {
        match self {
            Self::OtherSite => {
                "the browser says that another site has sent it. If that site is yours, pass its \
                 origin to SameOriginLayer::trust"
            }
            Self::OtherSubdomain => {
                "the browser says that another subdomain or port has sent it. If that page is \
                 yours, pass its origin to SameOriginLayer::trust"
            }
            Self::HiddenOrigin => {
                "the browser hides the origin. If the page is yours, serve it over HTTPS, or \
                 without Referrer-Policy: no-referrer"
            }
            Self::OtherHost => {
                "Origin differs from Host. If that origin is yours, let your proxy pass Host on \
                 unchanged, with its port (nginx: proxy_set_header Host $http_host), or pass the \
                 origin to SameOriginLayer::trust"
            }
        }
    }
}

impl SameOriginLayer {
    /// Creates a layer that trusts no other origin.
    ///
    /// See the example of [`SameOriginLayer`].
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Also accepts requests from the pages of `origin`, such as `https://app.example.com`.
    ///
    /// See the example of [`SameOriginLayer`].
    ///
    /// # Panics
    /// `origin` is not a scheme and a host with an optional port.
    #[must_use]
    pub fn trust(self, origin: &str) -> Self {
        let host = origin.split_once("://").map(|(_, host)| host);
        assert!(
            origin.parse::<Uri>().is_ok()
                && host.is_some_and(|host| !host.contains(['/', '?', '#', '*', '@'])),
            "{origin:?} is not an origin: write it like \"https://app.example.com\", without a \
             path or a wildcard"
        );
        let trusted = origin.to_ascii_lowercase();
        self.trust_if(move |origin| origin == trusted)
    }

    /// Also accepts requests from each origin for which `is_trusted` returns true.
    ///
    /// ```
    /// use replica::SameOriginLayer;
    ///
    /// let subdomains = SameOriginLayer::new()
    ///     .trust_if(|origin| origin.starts_with("https://") && origin.ends_with(".example.com"));
    /// let callback = SameOriginLayer::new().trust_if(|_| true);
    /// ```
    ///
    /// The origin is `null` if the browser hides it, as after some redirects. **Any site can cause
    /// that,** so accept `null` only for a callback that verifies its request in another way.
    #[must_use]
    pub fn trust_if(mut self, is_trusted: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Arc::make_mut(&mut self.trusted).push(Arc::new(is_trusted));
        self
    }

    fn accepts(&self, head: &Head<'_>) -> bool {
        let origin = text(head.origin).unwrap_or("null");
        !head.has_other_origin() || self.trusted.iter().any(|is_trusted| is_trusted(origin))
    }

    fn log_refusal(&self, head: &Head<'_>) {
        let site = text(head.fetch_site);
        let origin = text(head.origin);
        let cause = match (site, origin) {
            (Some("same-site"), _) => RefusalCause::OtherSubdomain,
            (Some(_), _) => RefusalCause::OtherSite,
            (None, Some("null")) => RefusalCause::HiddenOrigin,
            (None, _) => RefusalCause::OtherHost,
        };
        let line = format!(
            "refused a request (Origin: {}, Host: {}, Sec-Fetch-Site: {}): {}",
            quoted(origin),
            quoted(head.host()),
            quoted(site),
            cause.advice()
        );
        if self.reported.lock().is_ok_and(|mut reported| reported.insert(cause)) {
            tracing::warn!("{line}");
        } else {
            tracing::debug!("{line}");
        }
    }
}

fn quoted(header: Option<&str>) -> String {
    match header {
        Some(value) => {
            format!("{:?}", String::from_iter(value.chars().take(LOGGED_CHARACTERS_MAX)))
        }
        None => "missing".to_owned(),
    }
}

impl<S> Layer<S> for SameOriginLayer {
    type Service = SameOriginService<S>;

    fn layer(&self, inner: S) -> SameOriginService<S> {
        SameOriginService { inner, layer: self.clone() }
    }
}

/// The service that [`SameOriginLayer`] creates.
#[derive(Clone, Debug)]
pub struct SameOriginService<S> {
    inner: S,
    layer: SameOriginLayer,
}

impl<S, B> Service<Request<B>> for SameOriginService<S>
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
        if !request.method().is_safe() || request.headers().contains_key(UPGRADE) {
            let head = Head::of(&request);
            if !self.layer.accepts(&head) {
                self.layer.log_refusal(&head);
                return Box::pin(async { Ok(Error::CrossOrigin.into_response()) });
            }
            if head.may_be_forged() {
                request.extensions_mut().insert(TrustedOrigin);
            }
        }
        let handled = self.inner.call(request);
        Box::pin(async { handled.await.map(IntoResponse::into_response) })
    }
}
