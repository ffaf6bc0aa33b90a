//! Counts a streamed body as one use of its session, although the commit has come before the body.

use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use http_body_util::BodyExt as _;

use super::event_stream::is_event_stream;
use super::request::RequestSession;
use crate::limits::SLOW_REQUEST;
use crate::runtime::Spawner;

/// False for event streams and upgrades: an idle tab opens them again and again.
pub(super) fn may_count(response: &Response) -> bool {
    !is_event_stream(response) && response.status() != StatusCode::SWITCHING_PROTOCOLS
}

/// Records the use when the body ends, or earlier if the body is slow. Recording it when the body
/// takes the session would leave no time to call `do_not_prolong`.
pub(super) fn count(response: Response, request: RequestSession, spawner: &Spawner) -> Response {
    let body_use = Arc::new(BodyUse(request));
    let streaming = Arc::downgrade(&body_use);
    spawner.spawn(async move {
        loop {
            tokio::time::sleep(SLOW_REQUEST).await;
            let Some(body_use) = streaming.upgrade() else { return };
            if body_use.0.record_deferred_use() {
                return;
            }
        }
    });
    response.map(|body| {
        // Unlike other adapters, `map_err` keeps both the length and the trailers.
        Body::new(body.map_err(move |error| {
            let _dropped_with_body = &body_use;
            error
        }))
    })
}

struct BodyUse(RequestSession);

impl Drop for BodyUse {
    fn drop(&mut self) {
        self.0.record_deferred_use();
    }
}
