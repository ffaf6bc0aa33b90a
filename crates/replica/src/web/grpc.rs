//! gRPC, whose calls fail with HTTP status 200 and a code in `grpc-status`.

use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use http_body_util::BodyExt as _;

use super::error::percent_encode;
use super::head::Head;
use crate::error::Error;
use crate::session::Session;

pub(super) static STATUS: HeaderName = HeaderName::from_static("grpc-status");
static MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

const OK: i32 = 0;
const INVALID_ARGUMENT: i32 = 3;
const NOT_FOUND: i32 = 5;
const PERMISSION_DENIED: i32 = 7;
const RESOURCE_EXHAUSTED: i32 = 8;
const ABORTED: i32 = 10;
const OUT_OF_RANGE: i32 = 11;
const INTERNAL: i32 = 13;
const UNAVAILABLE: i32 = 14;
const UNAUTHENTICATED: i32 = 16;

impl Error {
    /// The gRPC status code of this error. With tonic, return
    /// `Status::new(error.grpc_code().into(), error.to_string())`.
    ///
    /// ```
    /// assert_eq!(replica::Error::NotSignedIn.grpc_code(), 16); // UNAUTHENTICATED
    /// ```
    #[must_use]
    pub fn grpc_code(&self) -> i32 {
        match self.status() {
            StatusCode::BAD_REQUEST => INVALID_ARGUMENT,
            StatusCode::UNAUTHORIZED | StatusCode::GONE => UNAUTHENTICATED,
            StatusCode::FORBIDDEN => PERMISSION_DENIED,
            StatusCode::CONFLICT => ABORTED,
            StatusCode::PAYLOAD_TOO_LARGE => RESOURCE_EXHAUSTED,
            StatusCode::SERVICE_UNAVAILABLE => UNAVAILABLE,
            _ => INTERNAL,
        }
    }
}

/// The content type of a request, if it is a call of gRPC or gRPC-Web.
pub(super) fn content_type(head: &Head<'_>) -> Option<HeaderValue> {
    head.content_type.filter(|it| it.as_bytes().starts_with(b"application/grpc")).cloned()
}

/// If these headers or trailers report a failed call, an HTTP status of the same class.
pub(super) fn failure(headers: &HeaderMap) -> Option<StatusCode> {
    match headers.get(&STATUS)?.to_str().ok().and_then(|code| code.parse().ok()) {
        Some(OK) => None,
        Some(INVALID_ARGUMENT | NOT_FOUND..=OUT_OF_RANGE | UNAUTHENTICATED) => {
            Some(StatusCode::BAD_REQUEST)
        }
        _ => Some(StatusCode::INTERNAL_SERVER_ERROR),
    }
}

/// Turns the `response` for `error` into a gRPC status. Its HTTP status stays: anybody can send the
/// content type of gRPC, and a proxy that asks for authorization takes 200 as consent.
pub(super) fn refusal(
    error: &Error,
    message: &str,
    content_type: HeaderValue,
    response: Response,
) -> Response {
    let message = HeaderValue::try_from(percent_encode(message));
    let mut response = response.map(|_| Body::empty());
    let headers = response.headers_mut();
    headers.remove(CONTENT_LENGTH);
    headers.insert(CONTENT_TYPE, content_type);
    headers.insert(&STATUS, error.grpc_code().into());
    headers.insert(&MESSAGE, message.expect("encoded text is ASCII"));
    response
}

/// A stream reports its failure in the trailers, when the client already has the session of its
/// sign-in. Ends that session then.
pub(super) fn end_at_failure(response: Response, session: Session) -> Response {
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            if frame.trailers_ref().and_then(failure).is_some() {
                session.undo_login();
            }
            frame
        }))
    })
}
