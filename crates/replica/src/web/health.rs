//! Routes for balancers and for monitoring.

use axum::Router;
use axum::body::Body;
use axum::extract::{RawPathParams, Request};
use axum::http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderName, Method, StatusCode};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tower::ServiceExt as _;

use crate::replica::Replica;

const HEALTH: &str = "/health";
const LIVE: &str = "/live";

impl Replica {
    /// Serves `/health`: 200 with `ok` or `ok, but …` while this node serves every session,
    /// otherwise 503 with the reason. Write `replica.health_routes().merge(app)`, after adding your
    /// layers to `app`. In the other order, axum hides paths without a route from those layers,
    /// unless `app` has a fallback.
    ///
    /// See the example of [`stop_after`](Self::stop_after). [`serve`](Self::serve) adds these
    /// routes for you.
    pub fn health_routes<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        self.health_routes_at(HEALTH)
    }

    /// Like [`health_routes`](Self::health_routes) under another path, for an application that has
    /// its own `/health`.
    ///
    /// # Panics
    /// The path does not begin with `/`.
    pub fn health_routes_at<S: Clone + Send + Sync + 'static>(&self, path: &str) -> Router<S> {
        let replica = self.clone();
        Router::new().route(path, get(move || std::future::ready(answer(&replica))))
    }

    /// Serves a liveness probe under this path, usually `/live`: 200 with `ok`, or 503 with the
    /// reason if only a restart helps, because the node has [failed](Self::failed). A node that
    /// starts, drains or is cut off is alive: a restart would lose its sessions.
    ///
    /// # Panics
    /// The path does not begin with `/`.
    pub fn live_routes_at<S: Clone + Send + Sync + 'static>(&self, path: &str) -> Router<S> {
        let replica = self.clone();
        Router::new().route(path, get(move || std::future::ready(liveness(&replica))))
    }

    /// Serves the [metrics](Self::metrics) under `/metrics`, for Prometheus.
    ///
    /// They tell how many users are signed in, and the names of your nodes. So
    /// [`serve`](Self::serve) does not add this route to the pages for your visitors. Serve it on
    /// an address that only your monitoring reaches, or behind a layer that checks a password:
    ///
    /// ```no_run
    /// # async fn serve_metrics(replica: &replica::Replica) -> std::io::Result<()> {
    /// let listener = tokio::net::TcpListener::bind("10.0.0.1:9100").await?;
    /// let routes: axum::Router = replica.metrics_routes();
    /// tokio::spawn(async { axum::serve(listener, routes).await });
    /// # Ok(())
    /// # }
    /// ```
    pub fn metrics_routes<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        const HEADERS: [(HeaderName, &str); 2] =
            [(CONTENT_TYPE, "text/plain; version=0.0.4"), (CACHE_CONTROL, "no-store")];
        let replica = self.clone();
        Router::new().route("/metrics", get(async move || (HEADERS, replica.metrics())))
    }
}

/// Answers `/health` and `/live` beside an application.
#[derive(Clone)]
pub(super) struct Probes {
    replica: Replica,
    /// A copy of the application, with the health routes. It must serve no other path, because the
    /// merge has removed the layers from its default fallback.
    routes: Router,
    /// The node answers `/live` if the application refuses it. A route would take the path away
    /// from wildcards and fallbacks.
    answers_live: bool,
}

impl Probes {
    pub(super) async fn new(replica: &Replica, app: &Router) -> Self {
        let added = if has_route(app, HEALTH).await {
            tracing::info!(
                "the application answers {HEALTH} itself: to tell a balancer when this node is \
                 ready or drains, use Replica::health there, or merge Replica::health_routes_at"
            );
            Router::new()
        } else {
            replica.health_routes()
        };
        // Even an empty router replaces the default fallback, so no layer sees a probe without a
        // route.
        let routes = app.clone().merge(added);
        Self { replica: replica.clone(), routes, answers_live: !has_route(app, LIVE).await }
    }

    pub(super) fn covers(request: &Request) -> bool {
        matches!(request.uri().path(), HEALTH | LIVE)
    }

    pub(super) async fn answer(&self, request: Request) -> Response {
        let asks_live =
            request.uri().path() == LIVE && matches!(*request.method(), Method::GET | Method::HEAD);
        let Ok(response) = self.routes.clone().oneshot(request).await;
        if asks_live && self.answers_live && response.status().is_client_error() {
            return liveness(&self.replica);
        }
        response
    }
}

/// True if `app` has a route for a GET of exactly this path. A router does not list its routes, so
/// this asks a copy in which no handler or layer of the application runs.
async fn has_route(app: &Router, path: &str) -> bool {
    // A route such as `/{page}` matches too, but does not conflict.
    let found = async |captures: RawPathParams, _: Request, _: Next| {
        if captures.iter().next().is_none() { StatusCode::OK } else { StatusCode::NOT_FOUND }
    };
    if !app.has_routes() {
        return false;
    }
    let copy = app.clone().fallback(StatusCode::NOT_FOUND).route_layer(from_fn(found));
    let request = Request::get(path).body(Body::empty()).expect("the path is valid");
    let Ok(response) = copy.oneshot(request).await;
    // `Allow` says that the route has only other methods.
    response.status() == StatusCode::OK && !response.headers().contains_key(ALLOW)
}

fn answer(replica: &Replica) -> Response {
    let health = replica.health();
    let text = health.to_string();
    let no_store = [(CACHE_CONTROL, "no-store")];
    if health.is_ready() {
        return (no_store, text).into_response();
    }
    let retry = [(RETRY_AFTER, "1")];
    (StatusCode::SERVICE_UNAVAILABLE, no_store, retry, text).into_response()
}

fn liveness(replica: &Replica) -> Response {
    // A shard that is locked for good makes the probe time out.
    replica.shared.driver.for_each_shard(|_| {});
    let no_store = [(CACHE_CONTROL, "no-store")];
    match replica.shared.fatal.borrow().clone() {
        None => (no_store, "ok").into_response(),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, no_store, reason).into_response(),
    }
}

#[cfg(feature = "local")]
#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_is_alive_until_it_has_failed() {
        let replica = Replica::local().await.unwrap();
        assert_eq!(liveness(&replica).status(), StatusCode::OK);
        replica.shared.driver.endpoint.shutdown(std::time::Duration::ZERO).await;
        replica.failed().await;
        assert_eq!(liveness(&replica).status(), StatusCode::SERVICE_UNAVAILABLE);
    }
}
