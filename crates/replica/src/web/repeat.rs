//! Tells a browser to repeat a request whose cookies were replaced while it was on its way.

use axum::response::{IntoResponse, Redirect, Response};

use crate::limits::REPEAT_PAUSE;

/// A redirect to the same URL. Pages, forms and scripts follow it with their present cookies.
pub(super) async fn response() -> Response {
    tokio::time::sleep(REPEAT_PAUSE).await;
    // A proxy or a layer may have changed the path and query that the browser has, and browsers
    // ignore an empty location.
    Redirect::temporary("#").into_response()
}
