//! Routes for balancers and for monitoring.

use axum::Router;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use crate::replica::Replica;

impl Replica {
    /// Serves `/health`: 200 with `ok` or `ok, but …` while this node serves every session,
    /// otherwise 503 with the reason. Merge these routes after adding the layer, because they need
    /// no session.
    pub fn health_routes<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        let replica = self.clone();
        Router::new().route("/health", get(move || std::future::ready(answer(&replica))))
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
