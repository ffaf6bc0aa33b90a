//! CSRF protection: a token that only pages of the same session can contain.

use axum::Form;
use axum::body::{Body, Bytes};
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::HeaderName;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use session::{SessionId, SessionKey, VersionToken};
use sha2::{Digest as _, Sha256};

use super::extract::LoginSession;
use crate::error::Error;
use crate::session::Session;

const HEADER: HeaderName = HeaderName::from_static("x-csrf-token");

impl Session {
    /// Returns the CSRF token of this session. Put it into a hidden field `csrf` of each form, and
    /// let scripts send it in the header `X-CSRF-Token`. [`Csrf`] checks it. It changes at sign-in.
    /// Creates the session if there is none. After [`sign_out`](Self::sign_out), redirect to the
    /// next form instead of rendering it: the token would not be valid.
    #[must_use]
    pub fn csrf_token(&self) -> String {
        let id = self.working().next_id(|user| self.0.replica.shared.generate_id(user));
        self.0.replica.shared.keys.read().sign(derived(&id.to_cookie()), &VersionToken::default())
    }

    /// Checks a token that was submitted in another way than [`Csrf`] expects.
    ///
    /// # Errors
    /// [`Error::Csrf`], which is HTTP 403: the form does not belong to this session.
    pub fn check_csrf(&self, token: &str) -> Result<(), Error> {
        let id = self.working().present_id().map(SessionId::to_cookie);
        let key = derived(&id.ok_or(Error::Csrf)?);
        let verified = self.0.replica.shared.keys.read().verify(key, token);
        verified.map(|_| ()).map_err(|_| Error::Csrf)
    }
}

/// Accepts only requests from pages of the same session: those with its
/// [token](Session::csrf_token) in the header `X-CSRF-Token` or in the form field `csrf`. The
/// response to others is 403. For forms with files (`multipart/form-data`), use the header or
/// [`Session::check_csrf`].
///
/// It wraps the body extractor:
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
        let (mut parts, mut body) = request.into_parts();
        // A login must work even if the session is unavailable.
        let session = LoginSession::from_request_parts(&mut parts, state).await;
        let LoginSession(session) = session.map_err(IntoResponse::into_response)?;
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

/// Derives a separate signing key, so that a version token is never valid as a CSRF token.
fn derived(secret: &str) -> SessionKey {
    let mut hash = Sha256::new();
    hash.update("form of ");
    hash.update(secret);
    let hash = hash.finalize();
    let mut key = [0; SessionKey::BYTES];
    key.copy_from_slice(&hash[..SessionKey::BYTES]);
    SessionKey(key)
}
