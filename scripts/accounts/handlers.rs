//! Handlers that a reader adds to the site of `docs/use/accounts.md`, with its error type.

use anyhow::Context as _;
use axum::Router;
use axum::response::sse::{Event, Sse};
use axum::routing::{get, post};
use futures_util::{Stream, stream};
use replica::{AuthUser, Register, Session};

use crate::error::Result;
use crate::user::User;

/// The attribute that the guide's `admin` checks.
const ROLE: Register<String> = Register::new("role");

pub fn routes() -> Router {
    Router::new()
        .route("/form", get(form).post(submit))
        .route("/greeting", get(greeting))
        .route("/promote", post(promote))
        .route("/events", get(events))
        .fallback(form)
}

async fn form(session: Session) -> Result<String> {
    session.require_user()?;
    Ok(session.csrf_token())
}

async fn submit(session: Session, token: String) -> Result<()> {
    session.check_csrf(&token).context("cannot accept the form")?;
    Ok(())
}

async fn greeting(user: Option<AuthUser>) -> &'static str {
    if user.is_some() { "user" } else { "guest" }
}

async fn promote(session: Session) -> Result<()> {
    Ok(session.set(ROLE, "admin")?)
}

async fn events(_: User) -> Sse<impl Stream<Item = std::io::Result<Event>>> {
    Sse::new(stream::pending())
}
