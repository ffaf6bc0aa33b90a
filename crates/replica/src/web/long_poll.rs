//! Long polls that end with their session.

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;

use crate::error::Result;
use crate::session::Session;

/// Middleware for routes that wait for updates. If the session ends meanwhile, on any node, the
/// handler is dropped and the response is 410. These requests [do not
/// prolong](Session::do_not_prolong) the session.
///
/// ```
/// use axum::{Router, middleware::from_fn, routing::get};
///
/// # async fn news() {}
/// fn app(replica: &replica::Replica) -> Router {
///     Router::new()
///         .route("/news", get(news).layer(from_fn(replica::long_poll)))
///         .layer(replica::SessionLayer::new(replica))
/// }
/// ```
///
/// # Errors
/// As for [`Session::while_alive`].
pub async fn long_poll(session: Session, request: Request, next: Next) -> Result<Response> {
    session.do_not_prolong();
    session.while_alive(next.run(request)).await
}
