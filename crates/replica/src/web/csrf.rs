//! The extractor that checks the CSRF token of a request.

use axum::Form;
use axum::body::{Body, Bytes};
use axum::extract::{FromRequest, Request};
use axum::http::HeaderName;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;

use super::extract::request_session;
use crate::error::Error;

const HEADER: HeaderName = HeaderName::from_static("x-csrf-token");

/// Accepts only requests from pages of the same session: those with its
/// [token](crate::Session::csrf_token) in the header `X-CSRF-Token` or in the form field `csrf`.
/// The response to others is 403. For forms with files (`multipart/form-data`), use the header or
/// [`Session::check_csrf`](crate::Session::check_csrf).
///
/// Most sites need only [`SameOriginLayer`](crate::SameOriginLayer); tokens also protect old
/// browsers. `Csrf` wraps the body extractor:
///
/// ```
/// use axum::Form;
/// use replica::{Csrf, LoginSession, Register, Session};
/// # #[derive(serde::Deserialize)]
/// # struct Settings { theme: String }
///
/// async fn save(session: Session, Csrf(Form(new)): Csrf<Form<Settings>>) -> replica::Result<()> {
///     session.set(Register::<String>::new("theme"), new.theme)
/// }
///
/// async fn log_out(LoginSession(session): LoginSession, _: Csrf) {
///     session.sign_out();
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Csrf<T = Bytes>(pub T);

#[derive(Deserialize)]
struct Field {
    csrf: String,
}

impl<T: FromRequest<S>, S: Send + Sync> FromRequest<S> for Csrf<T> {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<Self, Response> {
        let (parts, mut body) = request.into_parts();
        // A login must work even if the session is unavailable.
        let session = match request_session(&parts.extensions) {
            Ok(request) => request.session().await,
            Err(error) => return Err(Error::from(error).into_response()),
        };
        // A body that cannot be read must not sign anybody in.
        session.expect_csrf_check();
        let header = parts.headers.get(HEADER).and_then(|value| value.to_str().ok());
        let mut token = header.map(str::to_owned);
        if token.is_none() {
            let request = Request::from_parts(parts.clone(), body);
            let bytes = Bytes::from_request(request, state).await;
            let bytes = bytes.map_err(IntoResponse::into_response)?;
            body = Body::from(bytes.clone());
            let request = Request::from_parts(parts.clone(), Body::from(bytes));
            let form = Form::<Field>::from_request(request, state).await;
            token = form.ok().map(|Form(field)| field.csrf);
        }
        session.check_csrf(&token.unwrap_or_default()).map_err(IntoResponse::into_response)?;
        let inner = T::from_request(Request::from_parts(parts, body), state).await;
        inner.map(Self).map_err(IntoResponse::into_response)
    }
}
