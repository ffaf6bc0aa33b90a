//! Tells a browser to repeat a request whose cookies were replaced while it was on its way.

use axum::http::Uri;
use axum::http::header::CACHE_CONTROL;
use axum::response::{IntoResponse, Redirect, Response};

use crate::limits::REPEAT_PAUSE;

/// A redirect to the same URL. Pages, forms and scripts follow it with their present cookies.
pub(super) async fn response(uri: &Uri) -> Response {
    tokio::time::sleep(REPEAT_PAUSE).await;
    // Relative, because a proxy may have removed a prefix, and a path may begin like another host.
    let segment = uri.path().rsplit('/').next().unwrap_or_default();
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let redirect = Redirect::temporary(&format!("./{segment}{query}"));
    ([(CACHE_CONTROL, "no-store")], redirect).into_response()
}
