//! The extractors: a handler that takes a [`Session`] opens it. Other requests cost nothing.

use axum::extract::{FromRequestParts, OptionalFromRequestParts};
use axum::http::Extensions;
use axum::http::request::Parts;
use session::UserName;

use super::request::RequestSession;
use crate::error::{Error, OpenError};
use crate::replica::Replica;
use crate::session::Session;

impl Session {
    /// The session of a request, for services without extractors; a new one if the request has
    /// none. [`SessionLayer`](super::SessionLayer) provides it.
    ///
    /// ```
    /// use axum::extract::Request;
    /// use replica::{Counter, Session};
    ///
    /// async fn visit(request: Request) -> replica::Result<String> {
    ///     let session = Session::from_extensions(request.extensions()).await?;
    ///     Ok(format!("visit {}", session.add(Counter::new("visits"), 1)?))
    /// }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let app = axum::Router::new().fallback(visit).layer(replica::SessionLayer::new(&replica));
    /// # assert_eq!(replica::testing::Browser::default().get(&app, "/").await.body(), "visit 1");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`OpenError::Unavailable`] if no reachable node has the session;
    /// [`OpenError::Replaced`]; [`OpenError::CrossOrigin`]; [`OpenError::NoLayer`].
    pub async fn from_extensions(extensions: &Extensions) -> Result<Self, OpenError> {
        let request = request_session(extensions)?;
        let session = request.session().await;
        request.check_replaced()?;
        if session.is_available() { Ok(session) } else { Err(OpenError::Unavailable) }
    }
}

/// The session of the request; a new one if the request has none.
impl<S: Send + Sync> FromRequestParts<S> for Session {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Error> {
        Ok(Self::from_extensions(&parts.extensions).await?)
    }
}

/// The node, in the namespace of the request's layer or tenant. This does not open the session.
impl<S: Send + Sync> FromRequestParts<S> for Replica {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Error> {
        let request: &RequestSession = parts.extensions.get().ok_or(OpenError::NoLayer)?;
        Ok(request.replica().clone())
    }
}

/// Extracts the session in a handler that signs the visitor in or out.
///
/// ```
/// use axum::{Form, Router, routing::post};
/// use replica::{Error, LoginSession, SessionLayer};
///
/// #[derive(serde::Deserialize)]
/// struct Login {
///     user: String,
///     password: String,
/// }
///
/// async fn log_in(
///     LoginSession(session): LoginSession,
///     Form(login): Form<Login>,
/// ) -> replica::Result<()> {
///     if !is_password_right(&login).await {
///         return Err(Error::NotSignedIn);
///     }
///     session.sign_in(&login.user)
/// }
///
/// async fn log_out(LoginSession(session): LoginSession) {
///     session.sign_out();
/// }
///
/// # async fn is_password_right(login: &Login) -> bool { login.password == "right" }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let replica = replica::Replica::local().await?;
/// let app = Router::new()
///     .route("/login", post(log_in))
///     .route("/logout", post(log_out))
///     .layer(SessionLayer::new(&replica));
/// # let mut ada = replica::testing::Browser::default();
/// # for (path, password, sessions) in [("/login", "wrong", 0), ("/login", "right", 1), ("/logout", "", 0)] {
/// #     ada.post(&app, path, Form([("user", "ada"), ("password", password)])).await;
/// #     assert_eq!(replica.sessions_of("ada").await?.len(), sessions);
/// # }
/// # Ok(())
/// # }
/// ```
///
/// Extracting a [`Session`] fails with 503 if no reachable node has it. Sign-in and sign-out need
/// not wait: they get a session that [looks empty](Session::is_available), and take effect on the
/// old session as soon as its nodes are reachable.
#[derive(Clone, Debug)]
pub struct LoginSession(pub Session);

impl<S: Send + Sync> FromRequestParts<S> for LoginSession {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Error> {
        let request = request_session(&parts.extensions)?;
        request.note_login();
        Ok(Self(request.session().await))
    }
}

/// Extracts the name of the signed-in user. Take `AuthUser` to require a login, or
/// `Option<AuthUser>` to serve guests too.
///
/// ```
/// use axum::{Router, middleware::from_extractor, routing::get};
/// use replica::{AuthUser, SessionLayer};
///
/// async fn account(AuthUser(user): AuthUser) -> String {
///     format!("The account of {user}")
/// }
///
/// async fn home(user: Option<AuthUser>) -> String {
///     match user {
///         Some(AuthUser(user)) => format!("Hello, {user}."),
///         None => "Hello, guest.".to_owned(),
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let replica = replica::Replica::local().await?;
/// let app = Router::new()
///     .route("/orders", get("your orders"))
///     .route_layer(from_extractor::<AuthUser>()) // protects the routes above
///     .route("/account", get(account))
///     .route("/", get(home))
///     .layer(SessionLayer::new(&replica));
/// # let mut ada = replica::testing::Browser::signed_in(&replica, "ada").await?;
/// # assert_eq!(ada.get(&app, "/account").await.body(), "The account of ada");
/// # let mut guest = replica::testing::Browser::default();
/// # assert_eq!(guest.get(&app, "/").await.body(), "Hello, guest.");
/// # assert_eq!(guest.get(&app, "/orders").await.status(), 401);
/// # Ok(())
/// # }
/// ```
///
/// Without a user, `AuthUser` answers 401; [`on_error`](crate::SessionLayer::on_error) can redirect
/// to your login page instead. If the session is unavailable, both forms answer 503, so that a
/// signed-in user is never taken for a guest.
///
/// **It does not check that the account still exists, or that its password is unchanged.** Call
/// [`end_all`](crate::Replica::end_all) after such a change, or load the user from your database in
/// each request and call [`check_stamp`](Session::check_stamp), as
/// `docs/use/accounts.md` in the repository does.
#[derive(Clone, Debug)]
pub struct AuthUser(pub UserName);

impl<S: Send + Sync> FromRequestParts<S> for AuthUser {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Error> {
        Session::from_extensions(&parts.extensions).await?.require_user().map(Self)
    }
}

/// `None` if nobody is signed in.
impl<S: Send + Sync> OptionalFromRequestParts<S> for AuthUser {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Option<Self>, Error> {
        Ok(Session::from_extensions(&parts.extensions).await?.user().map(Self))
    }
}

/// The request, if it may have its session.
pub(super) fn request_session(extensions: &Extensions) -> Result<&RequestSession, OpenError> {
    let request: &RequestSession = extensions.get().ok_or(OpenError::NoLayer)?;
    request.check_origin(extensions)?;
    Ok(request)
}

/// The session of the request; `None` if it has none.
impl<S: Send + Sync> OptionalFromRequestParts<S> for Session {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Option<Self>, Error> {
        let session = <Self as FromRequestParts<S>>::from_request_parts(parts, state).await?;
        Ok(session.exists().then_some(session))
    }
}
