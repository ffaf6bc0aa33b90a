//! Event streams (`text/event-stream`) that end when the server shuts down, or when their session
//! ends. They have no end of their own, and browsers reconnect.

use axum::body::Body;
use axum::http::HeaderValue;
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use futures_util::StreamExt as _;

/// If the response is an event stream, ends it once the future of `closed` completes.
pub(super) fn end_with<F>(mut response: Response, closed: impl FnOnce() -> F) -> Response
where
    F: Future<Output: Send> + Send + 'static,
{
    if !is_event_stream(&response) {
        return response;
    }
    // Otherwise nginx holds events back until its buffer is full.
    response
        .headers_mut()
        .entry("x-accel-buffering")
        .or_insert(const { HeaderValue::from_static("no") });
    response.map(|events| Body::from_stream(events.into_data_stream().take_until(closed())))
}

pub(super) fn is_event_stream(response: &Response) -> bool {
    let content = response.headers().get(CONTENT_TYPE);
    content.is_some_and(|content| content.as_bytes().starts_with(b"text/event-stream"))
}
