//! Tells a browser to repeat a request whose cookies were replaced while it was on its way.

use axum::http::Uri;
use axum::http::header::CACHE_CONTROL;
use axum::response::{IntoResponse, Redirect, Response};

use crate::limits::REPEAT_PAUSE;

/// A redirect to the same URL. Pages, forms and scripts follow it with their present cookies.
pub(super) async fn response(uri: &Uri) -> Response {
    tokio::time::sleep(REPEAT_PAUSE).await;
    // Without a path, because a proxy or a layer may have changed the one that the browser has.
    let redirect = Redirect::temporary(&format!("?{}", uri.query().unwrap_or_default()));
    ([(CACHE_CONTROL, "no-store")], redirect).into_response()
}
