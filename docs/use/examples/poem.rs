//! Sessions in Poem. `docs/use/frameworks.md` lists the crates that this needs.

use axum::http;
use futures_util::TryStreamExt;
use poem::{Body, EndpointExt, Request, Response, Route, Server, endpoint::make_sync};
use poem::{http::StatusCode, listener::TcpAcceptor, middleware::TowerLayerCompatExt};
use replica::{Replica, SameOriginLayer, Session, SessionLayer, shutdown_signal};

async fn run(
    replica: Replica,
    acceptor: TcpAcceptor,
    pages: Route,
) -> Result<(), replica::ServeError> {
    let sessions = tower::ServiceBuilder::new()
        .map_response(|response: axum::response::Response| {
            let (parts, body) = response.into_parts();
            let body =
                Body::from_bytes_stream(body.into_data_stream().map_err(std::io::Error::other));
            let mut response = Response::builder().status(parts.status).body(body);
            *response.headers_mut() = parts.headers;
            response
        })
        .map_request(wrap)
        .layer(SessionLayer::new(&replica))
        .layer(SameOriginLayer::new())
        .map_request(unwrap)
        .map_response(|response: Response| http::Response::from(response));
    // An error must become a response inside the layer, so that it gets its cookies.
    let pages = pages.catch_all_error(async |error| error.into_response()).with(sessions.compat());
    let node = replica.clone();
    let health = make_sync(move |_| {
        let health = node.health();
        let status =
            if health.is_ready() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        (status, health.to_string())
    });
    let app = Route::new().at("/health", health).nest("/", pages);
    let drained = replica.drain_on(shutdown_signal());
    replica
        .stop_after(
            Server::new_with_acceptor(acceptor).run_with_graceful_shutdown(app, drained, None),
        )
        .await
}

fn wrap(request: Request) -> http::Request<Request> {
    let (mut parts, ()) = http::Request::new(()).into_parts();
    parts.method = request.method().clone();
    parts.uri = request.original_uri().clone();
    parts.headers = request.headers().clone();
    http::Request::from_parts(parts, request)
}

fn unwrap(request: http::Request<Request>) -> Request {
    let (parts, mut request) = request.into_parts();
    request.extensions_mut().extend(parts.extensions);
    request
}

/// Call this in your handlers.
async fn session(request: &Request) -> Result<Session, StatusCode> {
    let session = Session::from_extensions(request.extensions()).await;
    session.map_err(|error| replica::Error::from(error).status())
}
