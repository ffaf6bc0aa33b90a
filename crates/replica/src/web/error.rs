//! HTTP responses for errors: status, message and `Retry-After`. Caches must not store them. Also
//! the request details that the application gets to render them.

use std::sync::{Arc, Weak};

use axum::Extension;
use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::{OriginalUri, Request};
use axum::http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderValue, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use protocol::UnavailableReason;
use session::EditError;

use super::head::Head;
use crate::error::{CommitError, Error, OpenError, ReadError, WriteError};

impl Error {
    /// The HTTP status of this error.
    ///
    /// ```
    /// use replica::{Error, OpenError};
    ///
    /// assert_eq!(Error::NotSignedIn.status(), 401);
    /// assert_eq!(Error::Open(OpenError::Unavailable).status(), 503);
    /// ```
    ///
    /// To answer a request, prefer `into_response`. Only that response has `Retry-After`, and
    /// reaches [`on_error`](crate::SessionLayer::on_error).
    #[must_use]
    pub fn status(&self) -> StatusCode {
        use {CommitError as Commit, WriteError as Write};
        match self {
            Self::Write(Write::Name(_) | Write::Reserved) | Self::Open(OpenError::NoTenant) => {
                StatusCode::BAD_REQUEST
            }
            Self::Refresh(_) | Self::NoSession | Self::NotSignedIn => StatusCode::UNAUTHORIZED,
            Self::Csrf | Self::CrossOrigin | Self::Open(OpenError::CrossOrigin) => {
                StatusCode::FORBIDDEN
            }
            Self::Read(ReadError::Kind { .. }) | Self::Commit(Commit::TooManySessions) => {
                StatusCode::CONFLICT
            }
            Self::Commit(Commit::Gone(_)) | Self::Open(OpenError::Replaced) => StatusCode::GONE,
            Self::Write(Write::TooMany { .. }) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Write(Write::Refused(error)) | Self::Commit(Commit::Refused(error)) => {
                match error {
                    EditError::Kind { .. } | EditError::Changed(_) | EditError::Overflow(_) => {
                        StatusCode::CONFLICT
                    }
                    EditError::TooManyAttributes { .. } | EditError::TooLarge { .. } => {
                        StatusCode::PAYLOAD_TOO_LARGE
                    }
                }
            }
            Self::Open(OpenError::NoLayer)
            | Self::Write(Write::Encode { .. } | Write::Unreadable { .. })
            | Self::Read(ReadError::Decode { .. })
            | Self::Commit(Commit::TooLate) => StatusCode::INTERNAL_SERVER_ERROR,
            Self::Open(OpenError::Unavailable)
            | Self::Commit(Commit::Unavailable | Commit::Unknown | Commit::Full) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        }
    }

    /// The message with its cause, if this error says that a session is unavailable and the cause
    /// is known.
    pub(super) fn with_cause(
        &self,
        reason: impl FnOnce() -> Option<UnavailableReason>,
    ) -> Option<String> {
        let what = if matches!(self, Self::Open(OpenError::Unavailable)) {
            "read"
        } else if matches!(self, Self::Commit(CommitError::Unavailable)) {
            "written"
        } else {
            return None;
        };
        Some(format!("the session cannot be {what} now: {}; try again", reason()?))
    }
}

/// Response extension that points to the text in the body of an error. An application may keep the
/// extensions and replace the body; the text is then gone.
#[derive(Clone)]
struct OwnBody(Weak<[u8]>);

/// Puts `message` into the response for an error, unless the application has replaced its body.
pub(super) fn reword(response: &mut Response, message: String) {
    let is_own = response.extensions().get().is_some_and(|OwnBody(text)| text.strong_count() > 0);
    // A middleware that compresses the body keeps the text inside of a stream.
    let is_streamed = response.body().size_hint().exact().is_none();
    if is_own && !is_streamed {
        response.headers_mut().remove(CONTENT_LENGTH);
        *response.body_mut() = Body::from(message);
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let status = self.status();
        if status == StatusCode::INTERNAL_SERVER_ERROR {
            tracing::error!("{self}");
        }
        let text = Arc::<[u8]>::from(self.to_string().into_bytes());
        let marker = Extension(OwnBody(Arc::downgrade(&text)));
        let content_type = [(CONTENT_TYPE, "text/plain; charset=utf-8")];
        let mut response = (status, marker, content_type, Bytes::from_owner(text)).into_response();
        // Browsers cache a 410 indefinitely, but this one concerns a single session.
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        // For `SessionLayer::on_error`.
        response.extensions_mut().insert(Arc::new(self));
        response
    }
}

/// The request to which an error belongs, for
/// [`SessionLayer::on_error`](crate::SessionLayer::on_error).
///
/// It has neither the other headers nor the extensions. The handler consumes the request, so the
/// layer must copy these parts beforehand, even for the many requests that succeed. They are cheap
/// to copy, because a copy shares their memory; a map of all headers is not. Without `on_error`,
/// nothing is copied.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FailedRequest {
    /// The method.
    pub method: Method,
    /// The URI as the client sent it, even if the layer is in a nested router.
    pub uri: Uri,
    accept: Option<HeaderValue>,
    /// The page of this origin that has sent a form.
    form_page: Option<HeaderValue>,
}

impl FailedRequest {
    pub(super) fn of<B>(request: &Request<B>, head: &Head<'_>) -> Self {
        let original = request.extensions().get().map(|OriginalUri(uri)| uri);
        let is_own_form = !request.method().is_safe() && !head.has_other_origin();
        Self {
            method: request.method().clone(),
            uri: original.unwrap_or_else(|| request.uri()).clone(),
            accept: head.accept.cloned(),
            form_page: head.referer.filter(|_| is_own_form).cloned(),
        }
    }

    /// True if the header `Accept` names this media type, such as `text/html`. Browsers name it
    /// when they load a page. Scripts usually send `*/*`, for which this is false. See the
    /// [example](crate::SessionLayer::on_error).
    #[must_use]
    pub fn accepts(&self, media_type: &str) -> bool {
        accepts(self.accept.as_ref(), media_type)
    }

    /// The page to show after a login, encoded as a value for the query of another URL: append it to
    /// `/login?next=`. For a GET, it is the path and query of the request. A redirect cannot repeat
    /// a POST, so it is then the page with the form (`Referer`), or `/` if that is unknown. See the
    /// [example](crate::SessionLayer::on_error).
    ///
    /// **The login page must check the value**, because anybody can make such a link. Redirect only
    /// to paths of your own site, as `cargo run --example login` does.
    #[must_use]
    pub fn encoded_page(&self) -> String {
        if self.method.is_safe() {
            return self.encoded_path();
        }
        let page = self.form_page.as_ref().and_then(|page| Uri::try_from(page.as_bytes()).ok());
        let path = page.as_ref().and_then(Uri::path_and_query);
        percent_encode(path.map_or("/", |path| path.as_str()))
    }

    /// Path and query, whatever the method, encoded as a value for the query of another URL. To
    /// return after a login, use [`encoded_page`](Self::encoded_page).
    #[must_use]
    pub fn encoded_path(&self) -> String {
        percent_encode(self.uri.path_and_query().map_or("/", |path| path.as_str()))
    }
}

pub(super) fn percent_encode(text: &str) -> String {
    const ENCODED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ENCODED).to_string()
}

/// True if this value of the header `Accept` names the media type.
pub(super) fn accepts(accept: Option<&HeaderValue>, media_type: &str) -> bool {
    let accept = accept.and_then(|value| value.to_str().ok()).unwrap_or_default();
    let mut types = accept.split(',').filter_map(|range| range.split(';').next());
    types.any(|named| named.trim().eq_ignore_ascii_case(media_type))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(uri: &str, accept: &str) -> FailedRequest {
        let request = Request::get(uri).header("accept", accept).body(()).unwrap();
        FailedRequest::of(&request, &Head::of(&request))
    }

    #[test]
    fn a_body_of_the_application_is_not_reworded_even_if_it_is_as_long() {
        let error = || Error::Open(OpenError::Unavailable);
        let length = |response: &Response| response.body().size_hint().exact().unwrap();
        let mut own = error().into_response();
        let mut page =
            error().into_response().map(|_| Body::from(error().to_string().to_uppercase()));
        reword(&mut own, "why".to_owned());
        reword(&mut page, "why".to_owned());
        assert_eq!((length(&own), length(&page)), (3, error().to_string().len() as u64));
    }

    #[test]
    fn a_path_fits_into_a_query() {
        for (uri, encoded) in [
            ("/cart", "/cart"),
            ("/find?q=a+b%20c&page=2", "/find%3Fq%3Da%2Bb%2520c%26page%3D2"),
            ("https://shop.example/cart", "/cart"),
            ("https://shop.example", "/"),
        ] {
            assert_eq!(of(uri, "").encoded_path(), encoded);
        }
    }

    #[test]
    fn a_login_returns_to_a_page_of_this_site() {
        for (method, site, referer, page) in [
            ("GET", "same-origin", "https://shop.example/cart", "/buy"),
            ("POST", "same-origin", "https://shop.example/cart?a=1", "/cart%3Fa%3D1"),
            ("POST", "cross-site", "https://other.example/cart", "/"),
            ("POST", "same-origin", "", "/"),
        ] {
            let request = Request::builder().method(method).uri("/buy");
            let request = request.header("sec-fetch-site", site).header("referer", referer);
            let request = request.body(()).unwrap();
            assert_eq!(FailedRequest::of(&request, &Head::of(&request)).encoded_page(), page);
        }
    }

    #[test]
    fn only_a_named_media_type_is_accepted() {
        let accepts = |accept| of("/", accept).accepts("text/html");
        assert!(accepts("text/html") && accepts("application/xml;q=0.9, Text/HTML;q=0.8,*/*"));
        assert!(!accepts("*/*") && !accepts("") && !accepts("application/json, text/html5"));
    }
}
