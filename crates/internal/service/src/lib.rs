//! The web service that `replica-node` runs. It uses only the public API of `replica`.
//!
//! The simulator and the benchmarks serve these routes too, without the commands of `replica-node`.
//! It sets the global allocator, so do not depend on it from your own service.
//!
//! ```text
//! contract  plain HTTP endpoints for any client
//! shop      pages for browsers
//! confine   closes both in a cluster with an application
//! host      the check of the `Host` header on loopback
//! memory    the allocator, and `/mem`
//! ```

mod confine;
mod contract;
mod host;
mod memory;
mod shop;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::State;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Json, Router};
use futures_util::future::BoxFuture;
use replica::Replica;
use tokio::net::TcpListener;
use tower::layer::layer_fn;
use tower::util::MapResponseLayer;

use crate::host::OnlyLoopback;
pub use crate::memory::{mem, mem_with_node};

/// Header with the name of the node that answered.
const NODE: HeaderName = HeaderName::from_static("replica-node");

/// Serves HTTP until the node has drained after `signal`. Unless `is_open`, the only routes are
/// `/health`, `/live` and `/metrics`. The futures are boxed so that the server is compiled in this
/// crate.
pub fn serve(
    replica: Replica,
    listener: TcpListener,
    is_open: bool,
    signal: BoxFuture<'static, ()>,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        let http = listener.local_addr()?;
        if !http.ip().is_loopback() {
            warn_beyond_loopback(http, is_open);
        }
        let mut router = probes(&replica).merge(replica.metrics_routes());
        if is_open {
            router = router.merge(example(&replica));
        }
        let router = with_layers(router, &replica, http);
        replica.serve_requests(signal, listener, router).await.map_err(io::Error::other)
    })
}

/// Like [`serve`], for a node that runs beside an application: it serves `/health`, `/live` and
/// `/metrics`, to which `more_metrics` adds. The example has no password and takes memory from the
/// application's sessions, so it is served only if `is_open`. `/health` also fails while there is
/// a `problem`.
#[doc(hidden)]
pub fn serve_sidecar(
    replica: Replica,
    listener: TcpListener,
    is_open: bool,
    more_metrics: Arc<dyn Fn() -> String + Send + Sync>,
    problem: Arc<dyn Fn() -> Option<&'static str> + Send + Sync>,
    signal: BoxFuture<'static, ()>,
) -> BoxFuture<'static, io::Result<()>> {
    const HEADERS: [(HeaderName, &str); 2] =
        [(CONTENT_TYPE, "text/plain; version=0.0.4"), (CACHE_CONTROL, "no-store")];
    Box::pin(async move {
        let http = listener.local_addr()?;
        let node = replica.clone();
        let metrics = get(async move || (HEADERS, node.metrics() + &more_metrics()));
        let health = replica.health_routes().route_layer(MapResponseLayer::new(
            move |response: Response| match problem().filter(|_| response.status().is_success()) {
                Some(text) => (StatusCode::SERVICE_UNAVAILABLE, HEADERS, text).into_response(),
                None => response,
            },
        ));
        let mut routes = health.merge(replica.live_routes_at("/live")).route("/metrics", metrics);
        if is_open {
            if !http.ip().is_loopback() {
                warn_beyond_loopback(http, is_open);
            }
            routes = routes.merge(example(&replica));
        }
        let router = with_layers(routes, &replica, http);
        replica.serve_requests(signal, listener, router).await.map_err(io::Error::other)
    })
}

/// The probes and the plain endpoints, for a test that calls them without a listener.
#[doc(hidden)]
pub fn plain_routes(replica: &Replica) -> Router {
    probes(replica).merge(contract::routes(replica))
}

fn probes(replica: &Replica) -> Router {
    replica.health_routes().merge(replica.live_routes_at("/live"))
}

/// The routes without a password.
fn example(replica: &Replica) -> Router {
    let status =
        Router::new().route("/status.json", get(status)).route("/mem", get(memory::mem_with_node));
    let sessions = contract::routes(replica).merge(shop::routes(replica));
    confine::to_plain_nodes(sessions, replica).merge(status.with_state(replica.clone()))
}

fn with_layers(router: Router, replica: &Replica, http: SocketAddr) -> Router {
    let name = HeaderValue::try_from(replica.name()).expect("the name of a node is a DNS label");
    let add_name = MapResponseLayer::new(move |mut response: Response| {
        response.headers_mut().insert(NODE, name);
        response
    });
    match http.ip().is_loopback() {
        // One call with both, because each call of `layer` costs time in every request.
        true => router.layer((layer_fn(OnlyLoopback), add_name)),
        false => router.layer(add_name),
    }
}

/// Warns in the log about routes that are reachable beyond loopback, or missing there.
fn warn_beyond_loopback(http: SocketAddr, is_open: bool) {
    if is_open {
        tracing::warn!(
            "app.contract = true: endpoints without a password are served on {http}, beyond \
             loopback; use this only for private networks and benchmarks"
        );
    } else {
        tracing::info!(
            "app.http = \"{http}\" is not on loopback: only /health, /live and /metrics are served \
             there; app.contract = true adds the pages and endpoints, which have no password"
        );
    }
}

async fn status(State(replica): State<Replica>) -> Json<replica::Status> {
    Json(replica.status())
}
