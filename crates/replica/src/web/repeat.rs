//! Tells a browser to repeat a request whose cookies were replaced while it was on its way.

use axum::http::header::CACHE_CONTROL;
use axum::response::{IntoResponse, Redirect, Response};

use crate::limits::{REPEAT_PAUSE, REPEATS_MAX};

/// A redirect to the same URL. Pages, forms and scripts follow it with their present cookies. `None`
/// if the browser has repeated its request often enough.
///
/// Each redirect may reach another node, and no node knows when an id was replaced. So the query
/// counts the redirects by a trailing `&` each, which its parsers skip.
pub(super) async fn response(query: &str) -> Option<Response> {
    if query.len() - query.trim_end_matches('&').len() >= REPEATS_MAX {
        return None;
    }
    tokio::time::sleep(REPEAT_PAUSE).await;
    // Without a path, because a proxy or a layer may have changed the one that the browser has.
    let redirect = Redirect::temporary(&format!("?{query}&"));
    Some(([(CACHE_CONTROL, "no-store")], redirect).into_response())
}
