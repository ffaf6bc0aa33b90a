//! CSRF protection without a token or a session: browsers say where a request comes from.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::extract::Request;
use axum::http::Uri;
use axum::http::header::{ORIGIN, UPGRADE};
use axum::response::{IntoResponse, Response};
use tower::{Layer, Service};

use crate::error::Error;
use crate::session::request::Initiator;

/// Refuses forms, scripts and WebSockets of other origins with 403, also those of your other
/// subdomains. Forms need no token, so a login page creates no session.
///
/// It reads `Sec-Fetch-Site`. Without that header, it compares `Origin` with `Host`. A request with
/// neither is not from a current browser, and passes. So do GET, HEAD and OPTIONS: their handlers
/// must change nothing.
///
/// Add it before [`SessionLayer`](crate::SessionLayer), so that `on_error` renders its refusals.
/// Routes that you add after it are open to other sites:
///
/// ```
/// use axum::{Router, routing::post};
/// use replica::{Replica, SameOriginLayer, SessionLayer};
///
/// # async fn log_in() {}
/// # async fn paid() {}
/// fn app(replica: &Replica) -> Router {
///     Router::new()
///         .route("/login", post(log_in))
///         .layer(SameOriginLayer::new())
///         .route("/paid", post(paid))
///         .layer(SessionLayer::new(replica))
/// }
/// ```
#[derive(Clone, Debug, Default)]
pub struct SameOriginLayer {
    trusted: Arc<Vec<String>>,
}

impl SameOriginLayer {
    /// Creates a layer that trusts no other origin.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Also accepts requests from the pages of `origin`, such as `https://app.example.com`.
    ///
    /// # Panics
    /// `origin` is not a scheme and a host with an optional port.
    #[must_use]
    pub fn trust(mut self, origin: &str) -> Self {
        let host = origin.split_once("://").map(|(_, host)| host);
        assert!(
            origin.parse::<Uri>().is_ok()
                && host.is_some_and(|host| !host.contains(['/', '?', '#', '*', '@'])),
            "{origin:?} is not an origin: write it like \"https://app.example.com\", without a \
             path or a wildcard"
        );
        Arc::make_mut(&mut self.trusted).push(origin.to_ascii_lowercase());
        self
    }

    fn accepts<B>(&self, request: &Request<B>) -> bool {
        let headers = request.headers();
        let is_trusted = |origin| self.trusted.iter().any(|trusted| origin == trusted);
        (request.method().is_safe() && !headers.contains_key(UPGRADE))
            || !Initiator::of(request).is_other_origin()
            || headers.get(ORIGIN).is_some_and(is_trusted)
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

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let handled = self.layer.accepts(&request).then(|| self.inner.call(request));
        Box::pin(async move {
            match handled {
                Some(handled) => handled.await.map(IntoResponse::into_response),
                None => Ok(Error::CrossOrigin.into_response()),
            }
        })
    }
}
