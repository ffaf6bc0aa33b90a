//! Event streams (`text/event-stream`) that end when the server shuts down, or when their session
//! ends. They have no end of their own, and browsers reconnect.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use http_body::Frame;

/// If the response is an event stream, ends it once the future of `closed` completes.
pub(super) fn end_with<F>(response: Response, closed: impl FnOnce() -> F) -> Response
where
    F: Future<Output = ()> + Send + 'static,
{
    let content = response.headers().get(CONTENT_TYPE);
    if !content.is_some_and(|content| content.as_bytes().starts_with(b"text/event-stream")) {
        return response;
    }
    response.map(|events| Body::new(EventStream(Some((events, Box::pin(closed()))))))
}

/// Completes when the stream must end.
type Closed = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The events until then; afterwards nothing.
struct EventStream(Option<(Body, Closed)>);

impl HttpBody for EventStream {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some((events, closed)) = &mut self.0 else { return Poll::Ready(None) };
        if closed.as_mut().poll(context).is_ready() {
            self.0 = None;
            return Poll::Ready(None);
        }
        Pin::new(events).poll_frame(context)
    }
}
