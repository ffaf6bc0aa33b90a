//! The page that browsers open. Unlike the plain endpoints, it serves guests too.

use std::time::Duration;

use axum::Router;
use axum::extract::RawQuery;
use axum::routing::get;
use replica::{Counter, Error, Replica, Session, SessionLayer, SignIn};

/// The body for a visitor without a session.
pub(crate) const STRANGER: &str = "stranger";

/// The body for a visitor who is signed in.
pub(crate) const USER: &str = "user";

/// The idle timeout of a user who has signed in at `/reader`.
pub(crate) const READER_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

const CLICKS: Counter = Counter::new("clicks");

/// With `form` in the query, `/page` has a form, and so gives a stranger a session and new cookies.
/// With `write`, it adds 1 to a counter in the session of a user. `/clicks` shows that counter.
/// `/reader` signs in the user that its query names.
pub(crate) fn routes(replica: &Replica) -> Router {
    Router::new()
        .route("/page", get(page))
        .route("/clicks", get(clicks))
        .route("/reader", get(sign_in_reader))
        .layer(SessionLayer::new(replica))
}

async fn page(session: Session, RawQuery(query): RawQuery) -> Result<&'static str, Error> {
    let query = query.unwrap_or_default();
    let visitor = if session.is_signed_in() {
        USER
    } else if session.exists() {
        "guest"
    } else {
        STRANGER
    };
    if query.contains("form") {
        drop(session.csrf_token());
    }
    if query.contains("write") && session.is_signed_in() {
        session.add(CLICKS, 1)?;
    }
    Ok(visitor)
}

async fn clicks(session: Session) -> Result<String, Error> {
    if !session.is_signed_in() {
        return Ok(STRANGER.to_owned());
    }
    Ok(session.count(CLICKS)?.to_string())
}

async fn sign_in_reader(session: Session, RawQuery(user): RawQuery) -> Result<(), Error> {
    let options = SignIn::new().idle_timeout(READER_IDLE_TIMEOUT);
    session.sign_in_with(&user.unwrap_or_default(), options)
}
