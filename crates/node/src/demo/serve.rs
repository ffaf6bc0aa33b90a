//! The HTTP server of the demo.
//!
//! Three checks protect it from other websites: `Host` must be exactly this address, every button
//! needs the token of the page, and no response allows cross-origin access.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{any, get, post};
use axum::{Json, Router};
use serde::Deserialize;
use tokio::net::TcpListener;

use super::balancer::Balancer;
use super::fleet::Fleet;
use super::node::Action;
use super::page;
use super::token::Token;

/// Maximum size of a forwarded form, in bytes.
const FORM_BYTES_MAX: usize = 64 << 10;

const TOKEN: HeaderName = HeaderName::from_static("demo-token");

struct DemoState {
    fleet: Arc<Fleet>,
    balancer: Balancer,
    token: Token,
    /// Accepted values of `Host`.
    hosts: [String; 2],
}

/// Serves until it is dropped.
///
/// # Errors
/// Returns an error if there is no randomness for the token, or if the listener fails.
pub(super) async fn serve(
    listener: TcpListener,
    page: SocketAddr,
    fleet: Arc<Fleet>,
) -> io::Result<()> {
    let state = Arc::new(DemoState {
        balancer: Balancer::new(Arc::clone(&fleet)),
        fleet,
        token: Token::new()?,
        hosts: [page.to_string(), format!("localhost:{}", page.port())],
    });
    let router = Router::new()
        .route("/", get(show_page))
        .route("/demo/state", get(show_state))
        .route("/demo/nodes/{name}/{action}", post(act))
        .route("/demo/full-stop", post(full_stop))
        .route("/shop/{*path}", any(forward))
        .layer(DefaultBodyLimit::max(FORM_BYTES_MAX))
        .layer(from_fn_with_state(Arc::clone(&state), only_this_host))
        .with_state(state);
    axum::serve(listener, router).await
}

/// Protects against DNS rebinding.
async fn only_this_host(
    State(state): State<Arc<DemoState>>,
    request: Request<Body>,
    next: Next,
) -> Response {
    let mut hosts = request.headers().get_all(header::HOST).iter();
    let is_ours = hosts.next().is_some_and(|host| state.hosts.iter().any(|ours| host == ours));
    if is_ours && hosts.next().is_none() {
        return next.run(request).await;
    }
    let refusal = format!("this page is only served at http://{}/\n", state.hosts[0]);
    (StatusCode::MISDIRECTED_REQUEST, refusal).into_response()
}

async fn show_page(State(state): State<Arc<DemoState>>) -> Response {
    page::page(&state.token)
}

#[derive(Deserialize)]
struct StateQuery {
    /// Number of the last event that the page has.
    #[serde(default)]
    after: u64,
}

async fn show_state(
    State(state): State<Arc<DemoState>>,
    Query(query): Query<StateQuery>,
    headers: HeaderMap,
) -> Response {
    // The page of an earlier demo must not show these nodes as its own.
    if let Some(refusal) = refusal(&state, &headers) {
        return (StatusCode::FORBIDDEN, refusal).into_response();
    }
    Json(state.fleet.view(query.after)).into_response()
}

async fn act(
    State(state): State<Arc<DemoState>>,
    Path((name, action)): Path<(String, String)>,
    headers: HeaderMap,
) -> Response {
    if let Some(refusal) = refusal(&state, &headers) {
        return (StatusCode::FORBIDDEN, refusal).into_response();
    }
    let node = state.fleet.nodes.iter().find(|node| node.name() == name);
    let (Some(node), Ok(action)) = (node, serde_json::from_value::<Action>(action.into())) else {
        return (StatusCode::NOT_FOUND, "there is no such node or action\n").into_response();
    };
    match node.act(action) {
        Ok(done) => (StatusCode::OK, format!("{name} {done}\n")).into_response(),
        Err(reason) => (StatusCode::CONFLICT, format!("{name}: {reason}\n")).into_response(),
    }
}

/// Kills all nodes, and starts them again.
async fn full_stop(State(state): State<Arc<DemoState>>, headers: HeaderMap) -> Response {
    if let Some(refusal) = refusal(&state, &headers) {
        return (StatusCode::FORBIDDEN, refusal).into_response();
    }
    match state.fleet.nodes.iter().try_for_each(|node| node.kill_and_start().map(drop)) {
        Ok(()) => (StatusCode::OK, "all nodes were killed, and start again\n").into_response(),
        Err(reason) => (StatusCode::CONFLICT, format!("{reason}\n")).into_response(),
    }
}

/// Why a request is refused, unless it comes from the page of this demo.
fn refusal(state: &DemoState, headers: &HeaderMap) -> Option<String> {
    if !is_same_origin(headers) {
        let page = &state.hosts[0];
        return Some(format!("requests from another origin are not allowed: use http://{page}/\n"));
    }
    let token = headers.get(TOKEN).map_or(&[][..], |token| token.as_bytes());
    (!state.token.is(token)).then(|| "the demo was restarted: reload the page\n".to_owned())
}

/// Browsers send `Origin` with requests that change something; other clients may omit it.
fn is_same_origin(headers: &HeaderMap) -> bool {
    let (Some(origin), Some(host)) = (headers.get(header::ORIGIN), headers.get(header::HOST))
    else {
        return true;
    };
    let origin = origin.to_str().ok().and_then(|origin| origin.strip_prefix("http://"));
    origin.is_some_and(|origin| origin == host)
}

async fn forward(State(state): State<Arc<DemoState>>, request: Request<Body>) -> Response {
    let (head, body) = request.into_parts();
    let Ok(body) = axum::body::to_bytes(body, FORM_BYTES_MAX).await else {
        return (StatusCode::PAYLOAD_TOO_LARGE, "the form is too long\n").into_response();
    };
    let answer = state.balancer.forward(axum::http::Request::from_parts(head, body)).await;
    answer.map(Body::from).into_response()
}
