//! The HTTP routes of a node.

use std::net::SocketAddr;

use axum::extract::State;
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use axum::routing::get;
use axum::{Json, Router};
use replica::{Replica, Status};
use tower::layer::layer_fn;
use tower::util::MapResponseLayer;

use crate::host::OnlyLoopback;
use crate::{contract, shop};

/// Header with the name of the node that answered.
const NODE: HeaderName = HeaderName::from_static("replica-node");

/// All routes, or only `/health` if the address is not open.
pub(super) fn router(replica: &Replica, http: SocketAddr, is_open: bool) -> Router {
    if !is_open {
        return replica.health_routes();
    }
    let status = Router::new().route("/status.json", get(status)).with_state(replica.clone());
    let router = contract::routes(replica)
        .merge(shop::routes(replica))
        .merge(replica.health_routes())
        .merge(replica.metrics_routes())
        .merge(status);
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
pub(super) fn warn_beyond_loopback(http: SocketAddr, is_open: bool) {
    if is_open {
        tracing::warn!(
            "app.contract = true: endpoints without a password are served on {http}, beyond \
             loopback; use this only for private networks and benchmarks"
        );
    } else {
        tracing::warn!(
            "app.http = \"{http}\" is not on loopback: only /health is served there; \
             app.contract = true serves the pages and endpoints as well, which have no password"
        );
    }
}

async fn status(State(replica): State<Replica>) -> Json<Status> {
    Json(replica.status())
}
